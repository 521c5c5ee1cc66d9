//! Errors of a client, and their guarantees about the effect of the request.
//!
//! A replica *refuses* a request that it cannot serve, whereas the service *declines* an update because of
//! its data, for example a failed condition. An *ordered* update goes through consensus. The [parent
//! module](super) defines sessions and their dependencies.

use crate::{
    client::OPERATIONS_MAX,
    wire::{Cause, EncodeError, Explanation, WIRE_VERSION},
};
use chinwag_proto::{
    Refusal,
    causal::{ReplicaId, RequestId},
    storage::encoding::DataError,
};
use std::{borrow::Cow, fmt, ops::Deref};

/// Updates that a session has seen, but that the replicas lack, so that its request cannot be served.
///
/// The updates may still arrive: after a partition, or with a replica that did not answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnavailableDependencies {
    /// The missing updates: one range for each origin.
    pub missing: Vec<MissingUpdates>,
    /// The replicas that answered.
    pub answered: Vec<ReplicaId>,
    /// The replica that lacks the updates, although another one has them. `None` if no replica that answered
    /// has them.
    pub waiting_at: Option<ReplicaId>,
    /// Whether the context of the update names these updates, and not the session.
    pub is_context: bool,
}

/// A range of the updates that one replica took from clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingUpdates {
    /// The replica that accepted the updates.
    pub origin: ReplicaId,
    /// The number of the first missing update, counted from 1.
    pub from: u64,
    /// The number of the last missing update that the session depends on.
    pub to: u64,
}

/// Prints, for example, `rm2 has not received rm0's updates 4..5, which this session has seen`.
impl fmt::Display for UnavailableDependencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = if self.is_context { "the context" } else { "this session" };
        match self.waiting_at {
            Some(replica) => write!(f, "{replica:?} has not received ")?,
            None => write!(f, "{owner} depends on missing updates: ")?,
        }

        for (index, MissingUpdates { origin, from, to }) in self.missing.iter().enumerate() {
            if index > 0 {
                write!(f, " and ")?;
            }

            // The sequencer is not a replica, so the user would not know its name.
            if *origin == ReplicaId::SEQUENCER {
                write!(f, "ordered ")?;
            } else {
                write!(f, "{origin:?}'s ")?;
            }

            if from == to {
                write!(f, "update {from}")?;
            } else {
                write!(f, "updates {from}..{to}")?;
            }
        }

        if self.waiting_at.is_some() {
            return write!(f, ", which {owner} has seen");
        }

        let is_single_update =
            matches!(self.missing[..], [MissingUpdates { from, to, .. }] if from == to);
        let answered: Vec<_> = self.answered.iter().map(|replica| format!("{replica:?}")).collect();
        let verb = if is_single_update { "is" } else { "are" };
        write!(f, " {verb} on no replica that answered ({})", answered.join(", "))
    }
}

/// The reason for which the service has declined an ordered update. It dereferences to the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decline {
    pub(crate) reason: String,
    pub(crate) key: Option<String>,
}

impl Decline {
    /// Returns the key whose value has led to the decision, if the decided operation has a condition on
    /// exactly one: see [`Service::keys_of_condition`](chinwag_proto::service::Service::keys_of_condition).
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }
}

impl Deref for Decline {
    type Target = str;

    fn deref(&self) -> &str {
        &self.reason
    }
}

impl fmt::Display for Decline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)
    }
}

/// Why a request did not succeed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// Nothing was sent: the request is too large.
    #[error("the request is too large: {0}")]
    TooLarge(EncodeError),
    /// Nothing was sent: the request cannot be encoded, or would not arrive unchanged.
    #[error("not sent: the request cannot be encoded and decoded again: {0}")]
    UnencodableRequest(DataError),
    /// The request has no effect, for this reason. Either
    /// [`Service::validate`](chinwag_proto::service::Service::validate) refuses it, or the store does,
    /// because it would lose data or meets another kind of value.
    #[error("invalid operation, without effect: {0}")]
    Invalid(String),
    /// The answer does not fit the types of this program.
    #[error("the answer cannot be decoded: {0}. Check that the replicas have the same types")]
    UnreadableAnswer(DataError),
    /// The request was refused, and has no effect. For an update, every copy that was sent was refused.
    #[error("refused, without effect: {}", explain(*.0))]
    Refused(Refusal),
    /// The request was refused like a [`ClientError::Refused`] one, and the replica has named a cause that
    /// lies in its own state, such as [`Cause::Overdue`].
    #[error("refused, without effect: {text}")]
    Unavailable {
        /// The refusal, which says what a client that does not know the cause should do.
        refusal: Refusal,
        /// The cause.
        cause: Cause,
        /// The cause and its remedy, for the user.
        text: String,
    },
    /// The replicas speak another version of the protocol, so the request has no effect.
    #[error(
        "refused, without effect: the replica speaks wire format {replica}, and this program \
         {WIRE_VERSION}. Upgrade the older program"
    )]
    OtherWireVersion {
        /// The version of a replica.
        replica: u8,
    },
    /// The service refused the update because of its data, for this reason: see
    /// [`Service::refusal`](chinwag_proto::service::Service::refusal). It has no effect, and never will have.
    #[error("declined, without effect: {0}")]
    Declined(Decline),
    /// Nothing was sent: none of these host names of replicas could be resolved.
    #[error(
        "not sent: {}. Correct `replicas` in the config file, or check the name server",
        no_address(.0)
    )]
    NoAddress(Vec<String>),
    /// The client is bound to a replica that has left, or that the cluster never had.
    #[error("the cluster has no replica with the number {}; see `chinwag members`", .0.0)]
    NoSuchReplica(ReplicaId),
    /// Nothing was sent: an earlier request of this session, which must come first, is not answered yet.
    #[error("not sent: an earlier request of this session is not answered yet")]
    EarlierUpdatePending,
    /// Nothing was sent: 10,000 calls of this session are in progress.
    #[error(
        "not sent: {OPERATIONS_MAX} calls of this session are in progress. Wait for some of them, or connect \
         further clients"
    )]
    QueueFull,
    /// Nothing was sent: an earlier update of `post` has failed, and has no effect. A client reports each
    /// failure once, and still sends the other posted updates.
    #[error("posted update {id} and {further} later ones failed: {cause}")]
    PostFailed {
        /// The first update that failed.
        id: RequestId,
        /// The error of this update.
        cause: Box<ClientError>,
        /// The number of later updates that failed as well.
        further: usize,
    },
    /// Nothing was sent: the client's background task has ended, usually because the tokio runtime in which
    /// `connect` ran was shut down.
    #[error(
        "not sent: the task of this client has ended with its tokio runtime, or by a panic. Connect again, \
         and pass the `token` of this client to `merge_token`"
    )]
    Stopped,
    /// A query was not answered in time. It has no effect, and may be asked again.
    #[error(
        "no replica answered in time, and the request has no effect. `chinwag doctor` shows which replicas \
         answer, and which refuse this key or version{}",
        list_tried(.tried)
    )]
    TimedOut {
        /// The host names of the replicas, each with its addresses: `tokyo:4001 (2001:db8::1, 192.0.2.1)`.
        tried: Vec<String>,
    },
    /// A replica answered, but no quorum confirmed a fresh read in time. The read may be tried again.
    #[error(
        "no quorum confirmed the fresh read in time. `chinwag doctor` shows which replicas answer. An \
         ordinary read needs only one"
    )]
    NoQuorum,
    /// Nothing was sent: an immediate update or a fresh read needs a service with an ordered
    /// [`fence`](chinwag_proto::service::Service::fence).
    #[error(
        "not sent: immediate updates and fresh reads need `Service::fence`. Implement it with a forced \
         operation that changes nothing"
    )]
    NoFence,
    /// The request cannot be served at present: it depends on updates that the session has seen, and no
    /// replica that may serve it holds all of them. It has no effect: it is a query, or an update that each
    /// replica refused.
    ///
    /// Try again when the updates have arrived. A new session does not depend on them.
    #[error(
        "dependency unavailable: {0}. Try again later{remedy}",
        remedy = if .0.is_context { ", or read the key again" } else { "" }
    )]
    DependencyUnavailable(UnavailableDependencies),
    /// The client's own session depended on updates that no reachable replica can get, usually after a crash.
    /// The client has begun a new session, so further requests work, but can read older data. The earlier
    /// updates of the old session may still appear.
    ///
    /// A session that has merged a token never starts over. It reports [`ClientError::DependencyUnavailable`]
    /// instead.
    #[error(
        "the session is lost, because it has seen updates that no reachable replica can get. {}. Further \
         requests use a new session, which can read older data",
        if *.may_take_effect { "The update may or may not take effect" } else { "The request has no effect" }
    )]
    SessionLost {
        /// Whether an update of this call was sent, and may take effect now or later.
        may_take_effect: bool,
    },
    /// The answer exceeds the size limit.
    #[error(
        "the answer takes {bytes} bytes, which is more than four times `value_bytes_max`. Ask for less, or \
         increase this setting. If a key of the store has too many concurrent values, an update \
         without a session replaces them"
    )]
    AnswerTooLarge {
        /// The size of the answer, in bytes.
        bytes: u64,
    },
    /// An update was not answered in time: **it may or may not be in effect, now or later**. The session
    /// retries for as long as it is used; the update takes effect at most once. Later requests wait for it,
    /// except that queries and causal updates do not wait for an ordered update. `flush` waits for both
    /// kinds.
    ///
    /// This includes a refused update, if another copy of it got no reply. The session does not retry after
    /// [`Refusal::ServiceFailed`], [`Refusal::Invalid`] and [`Refusal::OutsideWindow`], so its later updates
    /// can overtake this one.
    #[error(
        "update {id} may or may not take effect: {}",
        unknown_cause(*.is_ordered, *.refused, *.cause, .missing)
    )]
    OutcomeUnknown {
        /// The update.
        id: RequestId,
        /// Whether the update is forced or immediate, so that it needs a consensus round.
        is_ordered: bool,
        /// Why a replica refused it, if one did.
        refused: Option<Refusal>,
        /// The cause of that refusal, if the replica has named one.
        cause: Option<Cause>,
        /// The dependencies that are missing, if this is the reason.
        missing: Option<UnavailableDependencies>,
    },
}

impl ClientError {
    /// Returns the error of a request that a replica has refused, with the explanation that it has sent.
    #[doc(hidden)]
    pub fn from_refusal(refusal: Refusal, explanation: Option<&Explanation>) -> Self {
        let Some(explanation) = explanation.filter(|one| one.cause().explains(refusal)) else {
            return Self::Refused(refusal);
        };

        match explanation.cause() {
            Cause::Service => Self::Invalid(explanation.text()),
            cause => Self::Unavailable { refusal, cause, text: explanation.text() },
        }
    }

    /// Returns the refusal in [`ClientError::Refused`] and [`ClientError::Unavailable`].
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Refused(refusal) | Self::Unavailable { refusal, .. } => Some(*refusal),
            _ => None,
        }
    }

    /// Returns whether the request certainly has no effect, now or later.
    pub fn had_no_effect(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown { .. } | Self::SessionLost { may_take_effect: true })
    }

    /// Returns a text for the log. It omits texts of the service, because they can quote the user's data.
    pub(super) fn redacted(&self) -> String {
        match self {
            Self::Invalid(_) | Self::Declined(_) => "rejected by the service".into(),
            Self::UnencodableRequest(_) | Self::UnreadableAnswer(_) => "encoding error".into(),
            _ => format!("{self:?}"),
        }
    }

    /// Turns the error of an earlier update into the error of a request that has waited for it.
    #[doc(hidden)]
    pub fn for_later_request(self) -> Self {
        match self {
            // These errors say that nothing was sent, which is just as true of the later request.
            Self::PostFailed { .. } | Self::Stopped | Self::QueueFull => self,
            // The caller must learn of the loss, but only the earlier update can take effect.
            Self::SessionLost { .. } => Self::SessionLost { may_take_effect: false },
            _ => Self::EarlierUpdatePending,
        }
    }
}

/// Returns the sentence that ends the message of [`ClientError::TimedOut`], or nothing without names.
fn list_tried(names: &[String]) -> String {
    if names.is_empty() {
        return String::new();
    }
    format!(". Tried {}", names.join(", "))
}

/// Tells the user which host names could not be resolved.
fn no_address(names: &[String]) -> String {
    let verb = if names.len() == 1 { "has" } else { "have" };
    format!("{} {verb} no address", names.join(", "))
}

/// Explains to the user why the outcome of an update is unknown.
fn unknown_cause(
    is_ordered: bool,
    refused: Option<Refusal>,
    cause: Option<Cause>,
    missing: &Option<UnavailableDependencies>,
) -> String {
    let cause = match refused {
        None if is_ordered => {
            "no reply in time. An ordered update waits until its replica reaches a quorum, and `chinwag \
             doctor` shows the broken links"
                .into()
        }
        None => "no reply in time".into(),
        Some(_) if let Some(cause) = cause => format!("one attempt was refused: {}", cause.text()),
        Some(reason) => format!("one attempt was refused: {}", explain(reason)),
    };

    match missing {
        None => cause,
        Some(missing) => format!("{cause}; {missing}"),
    }
}

/// Explains a refusal to the user, with a remedy where there is one.
fn explain(reason: Refusal) -> Cow<'static, str> {
    let text = match reason {
        Refusal::OtherVersion { client, replica } => {
            let remedy = if client.version == replica.version {
                "One of the programs changed a type. Increase `Service::VERSION` there"
            } else {
                "Use a client of the same version, or upgrade the replicas"
            };
            return format!(
                "this client has {client} of the service, and the replica has {replica}, which cannot read \
                 this request. {remedy}"
            )
            .into();
        }
        Refusal::KeyReused => {
            "another update has the same idempotency key. Use a new key for each update, and the same one \
             only to retry an update with the same content and the same session token"
        }
        Refusal::NotPermitted => {
            "the key is missing, revoked, of another cluster, or only for a read replica. `chinwag keys \
             issue` makes a new one"
        }
        Refusal::Encoding => {
            "the replica cannot decode the request, or cannot encode the answer. Check that it has the same \
             types as this client, and that the answer is not nested too deeply"
        }
        Refusal::Invalid => Cause::Service.text(),
        Refusal::ServiceFailed | Refusal::DecisionFailed => {
            "the service panicked on this request. `chinwag doctor` and the log of the replica show the panic"
        }
        Refusal::DependencyFailed => {
            "the request would wait for a stored update on which the service has panicked. `chinwag doctor` \
             shows that update"
        }
        Refusal::ReadOnly => "the replica takes no updates at present. Use another replica",
        Refusal::Outdated => {
            "the replica has a value that the update should replace, but its session token does not cover \
             that value. Send a new update with the token of this response"
        }
        Refusal::NoQuorum => {
            "the replica cannot reach a quorum, which conditions, locks, fresh reads and other ordered \
             updates need. `chinwag doctor` shows the broken links"
        }
        Refusal::MissingDependency => {
            "this session has seen updates that the replica has not received. Try again later"
        }
        Refusal::Overloaded => {
            "too many requests are waiting, at the replica or in this client. Try again later"
        }
        Refusal::OutsideWindow { .. } => {
            "the update or its session token is too old for the replica, or the replica has been cut off \
             from the others for too long. The replica cannot tell whether an earlier attempt has taken \
             effect"
        }
        Refusal::Damaged => {
            "its rows for this request are damaged. Use another replica, and run `chinwag doctor` for the \
             remedy"
        }
        Refusal::DiskFull => "its disk is full",
        Refusal::UnknownSession => {
            "this cluster has not issued the session token or cursor: it was edited, or its cluster was \
             deleted. Start a new session: on the command line, with another file for `--session`"
        }
        Refusal::Restored => {
            "this session has seen updates that are lost, because the cluster was restored from an older \
             backup, or their replicas were removed as lost. Start a new session: on the command line, \
             with another file for `--session`"
        }
    };
    text.into()
}
