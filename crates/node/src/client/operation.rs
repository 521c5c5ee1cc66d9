//! The operations that a caller submits to a session, and their results.
//!
//! The [parent module](super) defines *dependencies*, *token*, *period* and *catching up*.

use super::{delegation::Delegation, directory::KnownConfiguration, token_verifier::Issuer};
use crate::{
    client::{ClientError, Scope},
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery},
    wire::Status,
};
use chinwag_proto::{
    causal::{ClientId, ReplicaId, RequestId, Timestamp},
    membership::Period,
    service::{Order, Service},
};
use sha2::{Digest, Sha256};
use std::{net::SocketAddr, time::Duration};

/// Identifies an operation within its session. Later operations have higher identifiers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OperationId(pub(super) u64);

/// The work that a caller asks of a session.
///
/// Operations begin in the order of their submission, except for [`Operation::AwaitNotification`], and for
/// the queries of a shared session, which may overtake another caller's catch-up. The timeout counts from the
/// submission.
#[derive(Debug)]
pub enum Operation {
    /// Sends an update after all earlier requests have ended. Ends with [`Output::Acknowledged`].
    Update(ErasedOp),
    /// Sends an update without waiting for earlier updates. Replicas may apply these updates in any order.
    Independent(ErasedOp),
    /// Sends an update without a timeout. It ends only when the session stops retrying it.
    Persistent(ErasedOp),
    /// Sends an update with an idempotency key, so that any client can safely retry it. The session itself
    /// stops retrying once it has reported an error.
    ///
    /// During this operation, the session uses a client identifier derived from the key, so it must have no
    /// other open operation.
    Keyed {
        /// The key, from which the session derives the identifier of the update.
        key: IdempotencyKey,
        /// The operation of the service.
        op: ErasedOp,
        /// How the client reuses the token of its last response. Pass the default if it has fetched a new
        /// token for this update.
        reuse: TokenReuse,
    },
    /// Sends a query after all earlier requests have ended. Ends with [`Output::Answer`].
    Query(ErasedQuery),
    /// Adds the updates of the replicas in the [`Scope`] to the session's dependencies, and selects the
    /// replica for the next request. That request is an update of the given [`Order`], or a query for `None`.
    /// Ends with [`Output::CaughtUp`].
    CatchUp(Option<Order>, Scope),
    /// Waits for a member that has applied the updates in this context of a causal update, and adds what it
    /// has applied to the session's dependencies. Ends with [`Output::CaughtUp`].
    CatchUpWith(Timestamp),
    /// Prepares a fresh read: catches up with the cluster, and then sends [`Service::fence`], an ordered
    /// update without effect. The timeout restarts for the fence. Ends with [`Output::Done`].
    Synchronize,
    /// Waits for the updates that the session retries after an unknown outcome. Ends with [`Output::Done`] if
    /// all have taken effect, also those that have ended since the last flush.
    Flush,
    /// Waits like [`Operation::Flush`], but leaves it to the next flush to report how the updates have ended.
    Drain,
    /// Asks replicas for their status. Ends with [`Output::Statuses`].
    Status {
        /// The replicas to ask.
        replicas: Vec<ReplicaId>,
        /// How long to wait for them.
        wait: Duration,
    },
    /// Asks all members and read replicas for their status, also those that the session learns of meanwhile.
    /// Ends with [`Output::Statuses`].
    StatusOfAll {
        /// How long to wait for them.
        wait: Duration,
    },
    /// Waits until [`Session::take_notification`](super::Session::take_notification) has a notification, or
    /// the session has no subscription. Ends with [`Output::Done`], also after a cancellation.
    AwaitNotification,
}

/// The result of a successful [`Operation`].
#[derive(Debug)]
pub enum Output {
    /// A replica has stored the update.
    Acknowledged(Acknowledged<ErasedOp>),
    /// A replica has answered the query.
    Answer {
        /// The identifier of the query.
        id: RequestId,
        /// The answer.
        answer: ErasedAnswer,
        /// The timestamp of the answer.
        ts: Timestamp,
    },
    /// The session has caught up.
    CaughtUp(Box<CausalContext>),
    /// The status of each replica by its id. `None` if the replica has not answered, or the id is unused.
    Statuses(Vec<Option<Status>>),
    /// The operation has no further result.
    Done,
}

/// The end of an operation. Each submitted operation has exactly one.
#[derive(Debug)]
pub struct Completion {
    /// The operation.
    pub id: OperationId,
    /// The result of the operation.
    pub result: Result<Output, ClientError>,
    /// After a timeout: the addresses that got the request. If the transport has delivered nothing to them,
    /// [`Session::retract`](super::Session::retract) turns an unknown outcome into one without effect.
    pub sent_to: Vec<SocketAddr>,
}

impl Completion {
    /// Creates the completion of an operation, with no addresses in `sent_to`.
    pub(super) fn new(id: OperationId, result: Result<Output, ClientError>) -> Self {
        Self { id, result, sent_to: Vec::new() }
    }
}

/// The confirmation that a replica has stored an update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledged<Op> {
    /// The identifier of the update, which the service gets as
    /// [`AppliedUpdate::id`](chinwag_proto::service::AppliedUpdate::id).
    pub id: RequestId,
    /// The timestamp of the update.
    pub ts: Timestamp,
    /// For an ordered update: the result of [`Service::decide`], for example the seat that was reserved.
    /// `None` for a causal update. A replica with a later version of the service reports it only if that
    /// version is compatible and has the compact encoding, like those of the store.
    pub outcome: Option<Op>,
}

impl Acknowledged<ErasedOp> {
    /// Returns the acknowledgement with the types of its service. Panics if `S` is another service.
    #[doc(hidden)]
    pub fn typed<S: Service>(self) -> Acknowledged<S::Op> {
        let Self { id, ts, outcome } = self;
        Acknowledged { id, ts, outcome: outcome.map(ErasedOp::into_typed::<S>) }
    }
}

/// The updates that a session has seen, for another session in the same process. Unlike a token, it needs no
/// verification.
#[derive(Clone, Debug)]
pub struct CausalContext {
    /// The session's timestamp.
    pub(super) seen: Timestamp,
    /// The address of a replica that has applied these updates, if one is known.
    pub(super) replica: Option<SocketAddr>,
    /// The cluster configuration, if the session knows it.
    pub(super) configuration: Option<KnownConfiguration>,
    /// The cluster and the timeline to which `seen` belongs, if the session has learnt them.
    pub(super) issuer: Option<Issuer>,
    /// The latest period that the session knows.
    pub(super) period: Period,
    /// The members' time when the context was created, in milliseconds since 1970, if the session knew it.
    pub(super) time_ms: Option<u64>,
    /// The address of the replica that the session has used last, if it has a subscription.
    pub(super) watched: Option<SocketAddr>,
    /// `Some` if the context belongs to a delegated update, which is pending until the context is dropped.
    pub(super) delegation: Option<Delegation>,
}

/// The parameters of an update that reuses the session token from its client's last response.
///
/// An update with an idempotency key needs a token, and reusing one saves the round trip for a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TokenReuse {
    /// The milliseconds from that response to the call. They are added to the time in the token, and must be
    /// equal in all retries.
    pub age_ms: u16,
    /// Whether the replica should check that the token covers all values that the update is meant to replace.
    /// If it does not, the update ends with [`Refusal::Outdated`](chinwag_proto::Refusal::Outdated). Only the
    /// first attempt may ask for this check.
    pub is_checked: bool,
}

/// Identifies an update, so that it takes effect at most once, whichever client retries it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The name that the user has chosen. It must include the user's identity if users do not trust each
    /// other.
    pub name: String,
    /// A sequence number among the updates with this name, up to [`RequestId::KEY_NUMBER_MAX`]. Once a
    /// replica has seen a number, it forgets and ignores the updates with lower ones.
    pub number: u64,
    /// A collision-resistant digest of the operation. Replicas can differ permanently if two different
    /// operations have the same one.
    pub operation: [u8; 32],
    /// The version of the service that the client has named, before any migration. With `None`, it is
    /// [`Service::COMPATIBLE_SINCE`], which stays the same if the service grows between two attempts.
    pub version: Option<u32>,
}

impl IdempotencyKey {
    /// Returns the identifier of the update with these dependencies, this period, this time, and this
    /// version of the service.
    ///
    /// Among records with the same identifier, each replica applies the first that it gets, so these records
    /// must be interchangeable. The identifier is therefore a digest of everything that `Service::apply` can
    /// see, and of the version that gives the operation its meaning.
    pub fn identifier(
        &self,
        prev: &Timestamp,
        period: Period,
        time_ms: u64,
        version: u32,
    ) -> RequestId {
        // All updates with this name share a client identifier.
        let name = Sha256::digest(&self.name);
        let client =
            ClientId(u64::from_be_bytes(*name.first_chunk().expect("a digest has 32 bytes")));

        let mut digest = Sha256::new().chain_update(name).chain_update(self.operation);
        digest.update(self.number.to_be_bytes());
        digest.update(version.to_be_bytes());
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::RuntimeSwitch::KeyOmitsDependencies.is_active() {
            return RequestId::from_key(client, self.number, digest.finalize().into());
        }

        digest.update(period.to_be_bytes());
        digest.update(time_ms.to_be_bytes());

        // Skip zeros, because a joining member adds a zero to each timestamp, which must not change the
        // identifier.
        for (origin, count) in prev.entries().filter(|(_, count)| *count > 0) {
            digest.update(origin.0.to_be_bytes());
            digest.update(count.to_be_bytes());
        }

        RequestId::from_key(client, self.number, digest.finalize().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifier_keeps_158_bits_of_a_digest() {
        let id = |number, digest| RequestId::from_key(ClientId(1), number, digest);
        let with_bit =
            |bit: usize| id(5, std::array::from_fn(|at| u8::from(at == bit / 8) << (bit % 8)));

        let all: std::collections::BTreeSet<_> = (0..256).map(with_bit).collect();

        assert_eq!(all.len(), 1 + 158);
        let same_key = id(5, [255; 32]).same_key().unwrap();
        assert!(id(4, [255; 32]) < *same_key.start() && *same_key.end() < id(6, [0; 32]));
        for id in all {
            assert!(same_key.contains(&id));
            assert_eq!(id.to_string().parse(), Ok(id));
            assert_eq!(postcard::from_bytes(&postcard::to_vec(&id).unwrap()), Ok(id));
        }
        assert_eq!(size_of::<RequestId>(), 32);
    }

    #[test]
    fn identifier_of_a_key_tells_origins_apart() {
        let key =
            IdempotencyKey { name: "order".into(), number: 0, operation: [1; 32], version: None };
        let ordered = Timestamp::zero(2).with(ReplicaId::SEQUENCER, 1);
        let all = [Timestamp::from_iter([1, 0]), Timestamp::from_iter([0, 1]), ordered];

        let ids: std::collections::BTreeSet<_> =
            all.iter().map(|prev| key.identifier(prev, 0, 0, 1)).collect();

        assert_eq!(ids.len(), 3);
    }
}
