//! All messages of the protocol. `causal/record.rs` has the updates and log records that they carry.
//!
//! | message | from | to |
//! |---|---|---|
//! | `Update`, `Query` | client | replica |
//! | `UpdateReply`, `QueryReply`, `Refused` | replica | client |
//! | `Gossip`, `Pull`, `Consensus` | replica | replica |
//! | `Tell` | client | client |
//!
//! `causal/mod.rs` explains gossip and timestamps, and `causal/executed.rs` explains periods.

use crate::{
    causal::{LogRecord, RequestId, Timestamp, Update, records_cmp, update_cmp},
    membership::{ConfigurationReport, Period},
    node::DurableState,
    ordered::ConsensusMessage,
    service::{Hashable, Service, ServiceTypes},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{cmp::Ordering, fmt, sync::Arc};

/// A gossip message, or a fragment of one.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct Gossip<S: Service> {
    /// Records that the receiver may lack, in ascending order of [`LogRecord::key`].
    pub log: Vec<Arc<LogRecord<S>>>,
    /// The replica timestamp of the sender, if `complete` is set. In an earlier fragment, it counts only up
    /// to the records in `log`, because a fragment must not claim records that it does not carry.
    pub ts: Timestamp,
    /// Whether this is the only or the last fragment.
    pub complete: bool,
    /// Whether the sender asks for an acknowledgement. It retransmits until it gets one.
    pub asks: bool,
    /// The timestamp table of the sender, if it forwards gossip for others. Otherwise empty.
    pub table: Vec<Timestamp>,
    /// Tells which cluster configuration the sender is in.
    pub configuration: ConfigurationReport,
}

impl<S: Service> Gossip<S> {
    /// Creates an unfragmented message that asks for no acknowledgement.
    pub fn new(log: Vec<Arc<LogRecord<S>>>, ts: Timestamp) -> Self {
        Self {
            log,
            ts,
            complete: true,
            asks: false,
            table: Vec::new(),
            configuration: ConfigurationReport::default(),
        }
    }

    /// Splits a message into fragments, in order. The records of each fragment add up to at most `size_max`,
    /// as measured by `size`.
    ///
    /// A record that exceeds `size_max` gets a fragment of its own. The runtime never fragments gossip that
    /// contains such a record.
    pub fn fragments(self, size_max: usize, size: impl Fn(&LogRecord<S>) -> usize) -> Vec<Self> {
        let mut fragments = Vec::new();
        let mut log = Vec::new();
        let mut log_size = 0_usize;

        for record in &self.log {
            let size = size(record);
            if !log.is_empty() && log_size.saturating_add(size) > size_max {
                fragments.push(self.fragment(std::mem::take(&mut log)));
                log_size = 0;
            }
            log_size = log_size.saturating_add(size);
            log.push(Arc::clone(record));
        }

        fragments.push(Self { log, ..self });
        fragments
    }

    /// Returns a fragment that is not the last one. It claims only the records that it carries.
    pub fn fragment(&self, log: Vec<Arc<LogRecord<S>>>) -> Self {
        let mut ts = Timestamp::zero(self.ts.len());
        for record in log.iter() {
            ts.set(record.origin, record.key().seq);
        }
        Self {
            log,
            ts,
            complete: false,
            table: Vec::new(),
            configuration: self.configuration.clone(),
            ..*self
        }
    }
}

/// The reason why a replica refuses a request. The refused transmission has no effect, but an earlier
/// transmission of the same request may have had one.
///
/// A refusal tells the client what to do. Add no variant, because released clients would drop the whole
/// reply. A server names a further cause in a packet of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Refusal {
    /// The replica accepts no updates, because it is a read replica, or is leaving or shutting down. Try
    /// another replica.
    ReadOnly,
    /// The request depends on an update that this replica supposedly accepted, but does not have. Either the
    /// client's timestamp is wrong, or the replica has lost data.
    MissingDependency,
    /// The request would have to wait, but too many are waiting here. Try again later, or at another replica.
    Overloaded,
    /// There is no room in the journal. Try again later, or at another replica.
    DiskFull,
    /// The request needs rows that are damaged at this replica, or an audit has outvoted its value. Another
    /// replica can serve it.
    Damaged,
    /// The request builds on updates that are lost: the cluster was restored from an older backup, or the
    /// only member that had them was removed. No replica will ever accept the request.
    Restored,
    /// The replica cannot decode the request, or cannot encode its answer.
    Encoding,
    /// The client uses a version of the service whose types the replica cannot read.
    OtherVersion {
        /// The types of the client.
        client: ServiceTypes,
        /// The types of the replica.
        replica: ServiceTypes,
    },
    /// A different update has already used this idempotency key: see [`RequestId::from_key`].
    KeyReused,
    /// The session, a session token or a watch cursor was not issued by this cluster. It was edited, or comes
    /// from another cluster. No replica will ever accept the request.
    UnknownSession,
    /// [`Service::validate`] refuses the operation, or the store refuses a request because of its data.
    Invalid,
    /// The service panicked on this query or update.
    ServiceFailed,
    /// [`Service::decide`] panicked on this ordered update. No replica will ever apply it.
    DecisionFailed,
    /// The request would wait for a stored update on which the service has panicked at this replica. Another
    /// replica may have applied that update.
    DependencyFailed,
    /// The update is outside this replica's deduplication window: its period is too old or too new. The
    /// replica therefore cannot tell whether the update has already taken effect.
    OutsideWindow {
        /// The period of the replica.
        period: Period,
    },
    /// The client's authentication key is unknown or revoked, or its role does not permit the request.
    NotPermitted,
    /// The replica cannot reach a quorum of the members. The update needs consensus, or the query reads an
    /// expired value that the replica may not remove alone.
    NoQuorum,
    /// The update has asked for an optimistic [check](crate::node::CheckState), and its client has not seen a
    /// value that it should replace. The session retries automatically with newer dependencies.
    Outdated,
}

impl Refusal {
    /// Returns whether the session or watch cursor can never continue, so that its user must begin a new one.
    pub fn ends_session(self) -> bool {
        matches!(self, Self::Restored | Self::UnknownSession)
    }

    /// Returns whether the service has refused the request or panicked on it. In that case, the client does
    /// not try other replicas, because they run the same service.
    #[doc(hidden)]
    pub fn is_from_service(self) -> bool {
        matches!(self, Self::Invalid | Self::ServiceFailed | Self::DecisionFailed)
    }
}

/// All messages of the protocol.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub enum Message<S: Service> {
    /// A client changes data.
    Update(Update<S>),
    /// An update is in the log. The client merges `ts` into its timestamp.
    UpdateReply {
        /// The request that is answered.
        id: RequestId,
        /// Covers every record of the update that the replica has.
        ts: Timestamp,
        /// The decided operation, if the update is an ordered one. See [`Service::decide`].
        decided: Option<S::Op>,
    },
    /// A client reads data.
    Query {
        /// The identifier of the query.
        id: RequestId,
        /// The dependencies, which the answer must reflect.
        prev: Timestamp,
        /// The content of the query.
        query: S::Query,
    },
    /// The answer to a query.
    QueryReply {
        /// The request that is answered.
        id: RequestId,
        /// The value timestamp at the time of the answer.
        ts: Timestamp,
        /// The answer.
        answer: S::Answer,
    },
    /// The replica refuses the request.
    Refused {
        /// The request that is answered.
        id: RequestId,
        /// The reason.
        reason: Refusal,
    },
    /// Records, and the replica timestamp of the sender.
    Gossip(Gossip<S>),
    /// A replica lacks a record, and asks for all records that it does not have.
    Pull {
        /// The replica timestamp of the sender.
        replica_ts: Timestamp,
    },
    /// A message of the consensus protocol, which puts ordered updates into one total order.
    Consensus(ConsensusMessage<S>),
    /// A message from one client to another, with the timestamp of its sender.
    Tell {
        /// Everything that the sender had seen.
        ts: Timestamp,
        /// The content, which the protocol does not interpret.
        body: Vec<u8>,
    },
}

impl<S: Service> Message<S> {
    /// Builds the reply to an update that this replica has already recorded with the timestamp `ts`.
    pub(crate) fn reply_to_update(replica: &DurableState<S>, id: RequestId, ts: Timestamp) -> Self {
        if replica.is_void(id) {
            return Self::Refused { id, reason: Refusal::DecisionFailed };
        }
        Self::UpdateReply { id, ts, decided: replica.decided(id) }
    }

    /// Returns the kind of the message, for counters and diagrams.
    pub fn kind(&self) -> &'static str {
        match self {
            Message::Update(_) => "update",
            Message::UpdateReply { .. } => "update reply",
            Message::Query { .. } => "query",
            Message::QueryReply { .. } => "query reply",
            Message::Refused { .. } => "refused",
            Message::Gossip(_) => "gossip",
            Message::Pull { .. } => "pull",
            Message::Consensus(ConsensusMessage::Forward(_)) => "forward",
            Message::Consensus(ConsensusMessage::NewView { .. }) => "new view",
            Message::Consensus(ConsensusMessage::Joined { .. }) => "joined",
            Message::Consensus(ConsensusMessage::Propose(_)) => "propose",
            Message::Consensus(ConsensusMessage::Accepted { .. }) => "accepted",
            Message::Consensus(ConsensusMessage::Chosen { .. }) => "chosen",
            Message::Consensus(ConsensusMessage::RaiseBarrier { .. }) => "raise barrier",
            Message::Consensus(ConsensusMessage::BarrierRaised { .. }) => "barrier raised",
            Message::Consensus(ConsensusMessage::Command(_)) => "command",
            Message::Tell { .. } => "tell",
        }
    }
}

impl<S: Hashable> Message<S> {
    /// Compares in an arbitrary total order, for sorting only.
    pub fn total_cmp(&self, other: &Self) -> Ordering {
        use Message::*;
        match (self, other) {
            (Update(a), Update(b)) => update_cmp(a, b),
            (
                UpdateReply { id: a, ts: x, decided: p },
                UpdateReply { id: b, ts: y, decided: q },
            ) => a.cmp(b).then_with(|| x.total_cmp(y)).then_with(|| p.cmp(q)),
            (Query { id: a, prev: x, query: p }, Query { id: b, prev: y, query: q }) => {
                a.cmp(b).then_with(|| x.total_cmp(y)).then_with(|| p.cmp(q))
            }
            (QueryReply { id: a, ts: x, answer: p }, QueryReply { id: b, ts: y, answer: q }) => {
                a.cmp(b).then_with(|| x.total_cmp(y)).then_with(|| p.cmp(q))
            }
            (Refused { id: a, reason: p }, Refused { id: b, reason: q }) => (a, p).cmp(&(b, q)),
            (Gossip(a), Gossip(b)) => gossip_cmp(a, b),
            (Pull { replica_ts: a }, Pull { replica_ts: b }) => a.total_cmp(b),
            (Consensus(a), Consensus(b)) => a.total_cmp(b),
            // Consensus messages sort last. Comparing them by `kind` would interleave them with other
            // messages, and contradict their own order above.
            (Consensus(_), _) => Ordering::Greater,
            (_, Consensus(_)) => Ordering::Less,
            (Tell { ts: a, body: p }, Tell { ts: b, body: q }) => {
                a.total_cmp(b).then_with(|| p.cmp(q))
            }
            // The kinds differ. A new variant needs a case above, or all its messages would compare as equal.
            (
                Update(_)
                | UpdateReply { .. }
                | Query { .. }
                | QueryReply { .. }
                | Refused { .. }
                | Gossip(_)
                | Pull { .. }
                | Tell { .. },
                _,
            ) => self.kind().cmp(other.kind()),
        }
    }
}

fn gossip_cmp<S: Hashable>(a: &Gossip<S>, b: &Gossip<S>) -> Ordering {
    let tables = || {
        let pairs = a.table.iter().zip(&b.table).map(|(x, y)| x.total_cmp(y));
        pairs.fold(a.table.len().cmp(&b.table.len()), Ordering::then)
    };
    let records = || records_cmp(&a.log, &b.log);

    (a.configuration.sender, a.complete, a.asks)
        .cmp(&(b.configuration.sender, b.complete, b.asks))
        .then_with(|| a.configuration.total_cmp(&b.configuration))
        .then_with(|| a.ts.total_cmp(&b.ts))
        .then_with(records)
        .then_with(tables)
}

/// Prints `gossip [2,0] +1 [rm0:2]`, with `(more follows)` in a fragment that is not the last.
impl<S: Service> fmt::Debug for Gossip<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.complete { "" } else { " (more follows)" };
        write!(f, "gossip {:?}{more}", self.ts)?;
        if !self.log.is_empty() {
            let keys: Vec<_> = self.log.iter().map(|r| r.key()).collect();
            write!(f, " +{} {keys:?}", keys.len())?;
        }
        if self.asks {
            f.write_str(" (asks)")?;
        }

        match &self.configuration.record {
            Some(configuration) => write!(f, " with {configuration}")?,
            None if self.configuration.sender.epoch > 0 => {
                write!(f, " in epoch {}", self.configuration.sender.epoch)?
            }
            None => {}
        }
        if let Some(trimmed) = &self.configuration.trimmed {
            write!(f, " trimmed to {trimmed:?}")?;
        }

        if !self.table.is_empty() {
            write!(f, " table {:?}", self.table)?;
        }
        Ok(())
    }
}

impl<S: Service> fmt::Debug for Message<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Update(update) => write!(f, "update {update:?}"),
            Message::UpdateReply { id, ts, decided: None } => write!(f, "reply {id:?} at {ts:?}"),
            Message::UpdateReply { id, ts, decided: Some(op) } => {
                write!(f, "reply {id:?} {op:?} at {ts:?}")
            }
            Message::Query { id, prev, query } => {
                write!(f, "query {id:?} {query:?} after {prev:?}")
            }
            Message::QueryReply { id, ts, answer } => {
                write!(f, "answer {id:?} {answer:?} at {ts:?}")
            }
            Message::Refused { id, reason } => write!(f, "refused {id:?} {reason:?}"),
            Message::Gossip(gossip) => gossip.fmt(f),
            Message::Pull { replica_ts } => write!(f, "pull beyond {replica_ts:?}"),
            Message::Consensus(message) => message.fmt(f),
            Message::Tell { ts, body } => {
                write!(f, "tell {:?} at {ts:?}", String::from_utf8_lossy(body))
            }
        }
    }
}
