//! All messages of the protocol. `record.rs` has the updates and log records that they carry.
//!
//! | message | from | to |
//! |---|---|---|
//! | `Update`, `Query` | client | replica |
//! | `UpdateReply`, `QueryReply`, `Refused` | replica | client |
//! | `Gossip`, `Pull`, `Sequencing` | replica | replica |
//! | `Tell` | client | client |

use super::{
    GroupReport, LogRecord, Period, Replica, RequestId, Sequencing, Service, ServiceTypes,
    Timestamp, Update,
    record::{records_cmp, update_cmp},
};
use crate::Hashable;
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
    /// The replica timestamp of the sender, if `complete`. Otherwise only the records in `log`, because a
    /// fragment must not claim records that it does not carry.
    pub ts: Timestamp,
    /// Whether this is the only or the last fragment.
    pub complete: bool,
    /// The sender needs an acknowledgement, and will repeat the message until it gets one.
    pub asks: bool,
    /// The timestamp table of the sender, if it forwards gossip for others. Otherwise empty.
    pub table: Vec<Timestamp>,
    /// The group of the sender.
    pub group: GroupReport,
}

impl<S: Service> Gossip<S> {
    /// Creates a complete message with these records and this replica timestamp, which asks for nothing.
    pub fn new(log: Vec<Arc<LogRecord<S>>>, ts: Timestamp) -> Self {
        Self {
            log,
            ts,
            complete: true,
            asks: false,
            table: Vec::new(),
            group: GroupReport::default(),
        }
    }

    /// Cuts a message into fragments, in order, so that the sizes of the records in each add up to at most
    /// `room`.
    ///
    /// A larger record gets a fragment of its own. The runtime does not cut gossip with such a record.
    pub fn fragments(self, room: usize, size: impl Fn(&LogRecord<S>) -> usize) -> Vec<Self> {
        let mut cut = Vec::new();
        let mut log = Vec::new();
        let mut taken = 0_usize;
        for record in &self.log {
            let size = size(record);
            if !log.is_empty() && taken.saturating_add(size) > room {
                cut.push(self.fragment(std::mem::take(&mut log)));
                taken = 0;
            }
            taken = taken.saturating_add(size);
            log.push(Arc::clone(record));
        }
        cut.push(Self { log, ..self });
        cut
    }

    /// Returns a fragment that is not the last one. It claims only the records that it carries.
    pub(crate) fn fragment(&self, log: Vec<Arc<LogRecord<S>>>) -> Self {
        let mut ts = Timestamp::zero(self.ts.len());
        for record in log.iter() {
            ts.set(record.origin, record.key().seq);
        }
        Self { log, ts, complete: false, table: Vec::new(), group: self.group.clone(), ..*self }
    }
}

/// The reason why a replica refuses a request. Each one means that this copy of the request has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Refusal {
    /// A reader, or a member that leaves or stops, accepts no updates. Any other replica does.
    ReadOnly,
    /// The request depends on an update of this replica that it does not have. Either the client is wrong, or
    /// the replica has lost data.
    MissingDependency,
    /// The request would have to wait, but too many are waiting here. Try again later, or at another replica.
    Overloaded,
    /// There is no room in the journal. Try again later, or at another replica.
    DiskFull,
    /// The query needs rows that are damaged at this replica. Another replica can answer it.
    Damaged,
    /// The request builds on updates that are lost: the cluster was restored from an older backup, or the
    /// only member that had them was removed. No replica will ever accept the request.
    Restored,
    /// The replica cannot decode the request, or cannot encode its answer.
    Encoding,
    /// The request has data of other types than the replica can read.
    OtherVersion {
        /// The types of the client.
        client: ServiceTypes,
        /// The types of the replica.
        replica: ServiceTypes,
    },
    /// The replica knows another update with the same key: see [`RequestId::of_key`].
    KeyReused,
    /// The session, one of its tokens or a position was not issued by this cluster: it was edited, or belongs
    /// to another or a deleted cluster. No replica will ever accept the request.
    UnknownSession,
    /// [`Service::validate`] refuses the operation.
    Invalid,
    /// The service panicked on this query or update.
    ServiceFailed,
    /// [`Service::decide`] panicked on this ordered update. No replica will ever apply it.
    DecisionFailed,
    /// The request would wait for a stored update on which the service has panicked at this replica. Another
    /// replica may have applied that update.
    DependencyFailed,
    /// The period of the update is too old or too new for this replica, which therefore cannot tell whether
    /// the update has taken effect before.
    OutsideWindow {
        /// The period of the replica.
        period: Period,
    },
    /// The key of the client is unknown or revoked, or its role does not permit the request.
    NotPermitted,
    /// The update needs a vote, and the replica has lost contact with a majority of the members.
    NoMajority,
    /// The update has asked for a [check](crate::Check), and would miss a value that it should replace. A
    /// session then sends it again by itself.
    Outdated,
}

impl Refusal {
    /// Returns whether the session or position can never continue, so that its user must begin a new one.
    pub fn ends_session(self) -> bool {
        matches!(self, Self::Restored | Self::UnknownSession)
    }

    /// Returns whether the service has refused the request or panicked on it. A client does not try other
    /// replicas then, because they run the same service.
    pub fn is_of_service(self) -> bool {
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
    /// A step of the vote on ordered updates.
    Sequencing(Sequencing<S>),
    /// A message from one client to another, with the timestamp of its sender.
    Tell {
        /// Everything that the sender had seen.
        ts: Timestamp,
        /// The content, which the protocol does not interpret.
        body: Vec<u8>,
    },
}

impl<S: Service> Message<S> {
    /// Returns the reply to an update that this replica knows with this timestamp.
    pub(crate) fn reply_to_update(replica: &Replica<S>, id: RequestId, ts: Timestamp) -> Self {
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
            Message::Sequencing(Sequencing::Forward(_)) => "forward",
            Message::Sequencing(Sequencing::NewView { .. }) => "new view",
            Message::Sequencing(Sequencing::Joined { .. }) => "joined",
            Message::Sequencing(Sequencing::Propose(_)) => "propose",
            Message::Sequencing(Sequencing::Accepted { .. }) => "accepted",
            Message::Sequencing(Sequencing::Chosen { .. }) => "chosen",
            Message::Sequencing(Sequencing::RaiseBarrier { .. }) => "raise barrier",
            Message::Sequencing(Sequencing::BarrierRaised { .. }) => "barrier raised",
            Message::Sequencing(Sequencing::Command(_)) => "command",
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
            (Sequencing(a), Sequencing(b)) => a.total_cmp(b),
            // These have several kinds, whose names would sort between those of other messages.
            (Sequencing(_), _) => Ordering::Greater,
            (_, Sequencing(_)) => Ordering::Less,
            (Tell { ts: a, body: p }, Tell { ts: b, body: q }) => {
                a.total_cmp(b).then_with(|| p.cmp(q))
            }
            _ => self.kind().cmp(other.kind()),
        }
    }
}

fn gossip_cmp<S: Hashable>(a: &Gossip<S>, b: &Gossip<S>) -> Ordering {
    let tables = || {
        let pairs = a.table.iter().zip(&b.table).map(|(x, y)| x.total_cmp(y));
        pairs.fold(a.table.len().cmp(&b.table.len()), Ordering::then)
    };
    let records = || records_cmp(&a.log, &b.log);
    (a.group.sender, a.complete, a.asks)
        .cmp(&(b.group.sender, b.complete, b.asks))
        .then_with(|| a.group.total_cmp(&b.group))
        .then_with(|| a.ts.total_cmp(&b.ts))
        .then_with(records)
        .then_with(tables)
}

/// `gossip [2,0] +1 {rm0:2}`; a fragment that is not the last has `..` after its timestamp.
impl<S: Service> fmt::Debug for Gossip<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.complete { "" } else { ".." };
        write!(f, "gossip {:?}{more}", self.ts)?;
        if !self.log.is_empty() {
            let keys: Vec<_> = self.log.iter().map(|r| r.key()).collect();
            write!(f, " +{} {keys:?}", keys.len())?;
        }
        if self.asks {
            f.write_str(" (asks)")?;
        }
        match &self.group.record {
            Some(group) => write!(f, " with {group}")?,
            None if self.group.sender.epoch > 0 => {
                write!(f, " in epoch {}", self.group.sender.epoch)?
            }
            None => {}
        }
        if let Some(trimmed) = &self.group.trimmed {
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
            Message::Sequencing(message) => message.fmt(f),
            Message::Tell { ts, body } => {
                write!(f, "tell {:?} at {ts:?}", String::from_utf8_lossy(body))
            }
        }
    }
}
