//! The messages and the durable state of consensus, which puts *ordered updates* into one total order.
//!
//! An ordered update is a log record of a virtual origin, the *sequencer* ([`ReplicaId::SEQUENCER`]). The
//! sequencer's record `n` is the update at *position* `n` of the total order. It depends on record `n - 1`,
//! so every replica applies them in order. Gossip, garbage collection and sessions treat these records like
//! all others.
//!
//! A quorum of the replicas decides which update comes next, as in Paxos. One replica leads: it proposes
//! updates under a [`Ballot`], and a proposal is *chosen* when a quorum has accepted it. Only chosen
//! updates enter a log. If the leader does not answer, another replica starts a new [`View`], asks a quorum
//! for the last proposals that they accepted, and completes the newest one.
//!
//! A *forced* update is ordered only relative to other ordered updates. An *immediate* update is also ordered
//! relative to every causal update. Before the leader proposes one, every member raises its *barrier* to the
//! update's position: the causal updates that it accepts from then on are applied after that position. The
//! immediate update in turn depends on all causal updates accepted before.
//!
//! Causal updates and queries never wait for consensus, except behind a raised barrier. `handlers.rs` has the
//! handlers, and `state.rs` their volatile state. The size of a quorum (`is_quorum`) and the other single
//! decisions are in `ordered/rules.rs`. `membership/configuration.rs` explains configurations and epochs.

pub(super) mod handlers;
pub(super) mod state;

use crate::{
    causal::{ClientId, LogRecord, ReplicaId, Timestamp, Update, records_cmp, update_cmp},
    membership::{Configuration, ConfigurationCommand, configurations_cmp},
    service::{Hashable, Service},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{cmp::Ordering, fmt, sync::Arc};

/// Maximum number of ordered updates in one proposal. Further updates wait for the next proposal.
pub const ORDERED_BATCH_MAX: usize = 4_096;

/// Maximum size of a proposal with several updates, in bytes.
pub const ORDERED_BATCH_BYTES_MAX: usize = 256 << 10;

/// How many times the leader asks the other replicas to raise their barriers, before it refuses an immediate
/// update.
pub const BARRIER_TRIES_MAX: u8 = 20;

/// One replica's term as leader. A view includes the identifier of its leader, so no two leaders share one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct View {
    /// A number above that of every view which the leader knew. The upper 32 bits are the epoch. The lower 32
    /// bits are zero until somebody tries to lead in this epoch.
    pub round: u64,
    /// The replica that leads.
    pub leader: ReplicaId,
}

impl ClientId {
    /// The client identifier of the updates that a leader creates itself: *ticks*, which expire timeouts such
    /// as leases, and *fences*, which fill the position of an abandoned immediate update.
    pub const LEADER: Self = Self(u64::MAX);

    /// Returns the client identifier of the updates with which `member` removes expired values.
    pub fn for_member(member: ReplicaId) -> Self {
        Self(Self::LEADER.0 - 1 - u64::from(member.0))
    }

    /// Returns whether this identifier is reserved for updates that replicas create themselves.
    pub fn is_reserved(self) -> bool {
        self >= Self::for_member(ReplicaId(u16::MAX))
    }
}

impl View {
    /// The view before the first one. It has no leader.
    pub const NONE: Self = Self::first_in_epoch(0);

    /// Returns the view with which an epoch begins. It has no leader.
    pub const fn first_in_epoch(epoch: u64) -> Self {
        Self { round: epoch << u32::BITS, leader: ReplicaId(0) }
    }

    /// Returns the epoch whose members vote in this view.
    pub const fn epoch(self) -> u64 {
        self.round >> u32::BITS
    }

    /// Returns whether a replica has started this view.
    pub fn has_leader(self) -> bool {
        self.round != Self::first_in_epoch(self.epoch()).round
    }
}

/// The number of a proposal. Proposals with higher ballots replace those with lower ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// The view in which the proposal was made.
    pub view: View,
    /// Counts the proposals of this view, from 1.
    pub count: u64,
}

/// Updates for the next positions of the total order, or the next configuration.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct Proposal<S: Service> {
    /// The number of the proposal.
    pub ballot: Ballot,
    /// Records of [`ReplicaId::SEQUENCER`] at consecutive positions. Empty only if a configuration is
    /// proposed.
    pub records: Vec<Arc<LogRecord<S>>>,
    /// The configuration that ends the epoch, if the proposal has no updates.
    pub configuration: Option<Arc<Configuration>>,
}

impl<S: Service> Proposal<S> {
    /// Returns whether the proposal is a tick or a fence, for which no client has asked.
    pub fn is_made_by_leader(&self) -> bool {
        self.records.last().is_some_and(|last| last.update.id.client == ClientId::LEADER)
    }

    /// Returns the last position, or zero for a configuration.
    pub fn last_position(&self) -> u64 {
        self.records.last().map_or(0, |record| record.key().seq)
    }

    /// Returns the dependencies of the first update. The others depend on the same updates, and on the
    /// previous ones in this proposal. A configuration depends on its cut.
    pub(crate) fn prev(&self) -> Option<&Timestamp> {
        let cut = self.configuration.as_ref().map(|configuration| &configuration.cut);
        cut.or(self.records.first().map(|record| &record.update.prev))
    }
}

impl<S: Service> LogRecord<S> {
    /// Returns the record with longer timestamps: see [`Timestamp::widened`].
    pub fn widened(&self, entries: usize) -> Self {
        let mut wide = self.clone();
        wide.ts = wide.ts.widened(entries);
        wide.update.prev = wide.update.prev.widened(entries);
        wide
    }

    /// Returns the record for another service, with this operation.
    pub fn with_op<T: Service>(&self, op: T::Op) -> LogRecord<T> {
        let update = self.update.with_op(op);
        LogRecord { origin: self.origin, ts: self.ts.clone(), update, is_void: self.is_void }
    }
}

impl<S: Service> Update<S> {
    /// Returns the size of the encoded update in bytes, or zero if the operation cannot be encoded.
    pub fn bytes(&self) -> usize {
        crate::storage::encoding::size::<S, _>(self).unwrap_or(0)
    }

    /// Returns the update for another service, with this operation.
    pub fn with_op<T: Service>(&self, op: T::Op) -> Update<T> {
        let Self { id, period, time_ms, acknowledged, ref prev, op: _ } = *self;
        Update { id, period, time_ms, acknowledged, prev: prev.clone(), op }
    }
}

impl<S: Service> Proposal<S> {
    /// Returns the proposal for another service, with other operations.
    pub fn map<T: Service>(&self, op: impl Fn(&Update<S>) -> T::Op) -> Arc<Proposal<T>> {
        let record = |record: &Arc<LogRecord<S>>| Arc::new(record.with_op(op(&record.update)));
        Arc::new(Proposal {
            ballot: self.ballot,
            records: self.records.iter().map(record).collect(),
            configuration: self.configuration.clone(),
        })
    }
}

/// The state of a replica as a Paxos acceptor. It survives a crash.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct AcceptorState<S: Service> {
    /// The latest view that the replica has joined. It ignores proposals of earlier ones.
    pub view: View,
    /// The last proposal that it has accepted.
    pub accepted: Option<Arc<Proposal<S>>>,
    /// Causal updates that the replica records from now on run after the ordered update at this position.
    pub barrier: u64,
}

impl<S: Service> AcceptorState<S> {
    /// Returns whether causal updates wait for a position that is still empty. `ordered` is the last position
    /// that this replica has received.
    pub fn is_barrier_open(&self, ordered: u64) -> bool {
        self.barrier > ordered
    }

    /// Returns whether the accepted proposal or the barrier has a position after `ordered`.
    ///
    /// If the leader fails now, another replica must take over even without a request: a client may already
    /// depend on the proposal, and causal updates wait behind the barrier.
    pub fn has_unfinished_round(&self, ordered: u64) -> bool {
        let is_open = |accepted: &Arc<Proposal<S>>| match &accepted.configuration {
            // A later position shows that another proposal has taken the place of the configuration.
            Some(configuration) => configuration.cut.ordered() >= ordered,
            None => accepted.last_position() > ordered,
        };
        self.is_barrier_open(ordered) || self.accepted.as_ref().is_some_and(is_open)
    }
}

impl<S: Service> Default for AcceptorState<S> {
    fn default() -> Self {
        Self { view: View::NONE, accepted: None, barrier: 0 }
    }
}

/// A consensus message between members.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub enum ConsensusMessage<S: Service> {
    /// To the leader: an update of a client that needs a position.
    Forward(Update<S>),
    /// Announces a view, like Paxos's *prepare*. The receiver joins it if it is newer than its own.
    NewView {
        /// The view.
        view: View,
    },
    /// To the leader: the sender has joined its view. This is Paxos's *promise*.
    Joined {
        /// The view.
        view: View,
        /// The last proposal that the sender has accepted.
        accepted: Option<Arc<Proposal<S>>>,
    },
    /// From the leader: asks the receiver to accept a proposal.
    Propose(Arc<Proposal<S>>),
    /// To the leader: the sender has accepted this proposal.
    Accepted {
        /// The number of the proposal.
        ballot: Ballot,
    },
    /// From the leader: a quorum has accepted this proposal, so its updates enter the log.
    Chosen {
        /// The number of the proposal.
        ballot: Ballot,
    },
    /// From the leader: the receiver raises its barrier, because an immediate update follows.
    RaiseBarrier {
        /// The position of the immediate update.
        position: u64,
    },
    /// To the leader: the sender has raised its barrier.
    BarrierRaised {
        /// The position of the immediate update.
        position: u64,
        /// The sender's replica timestamp, which counts every update that it accepted before raising the
        /// barrier.
        replica_ts: Timestamp,
        /// The epoch of the sender.
        epoch: u64,
    },
    /// To the leader: a request to change the members. A replica submits one by sending it to itself.
    Command(ConfigurationCommand),
}

impl<S: Service> ConsensusMessage<S> {
    /// Returns the epoch in which the message is valid, or `None` if it is valid in any.
    pub fn epoch(&self) -> Option<u64> {
        match self {
            Self::NewView { view } | Self::Joined { view, .. } => Some(view.epoch()),
            Self::Propose(proposal) => Some(proposal.ballot.view.epoch()),
            Self::Accepted { ballot } | Self::Chosen { ballot } => Some(ballot.view.epoch()),
            Self::BarrierRaised { epoch, .. } => Some(*epoch),
            Self::Forward(_) | Self::RaiseBarrier { .. } | Self::Command(_) => None,
        }
    }
}

impl<S: Hashable> ConsensusMessage<S> {
    /// Compares in an arbitrary total order, for sorting only.
    pub(crate) fn total_cmp(&self, other: &Self) -> Ordering {
        use ConsensusMessage::*;
        let proposals = |a: &Proposal<S>, b: &Proposal<S>| {
            let records = || records_cmp(&a.records, &b.records);
            a.ballot
                .cmp(&b.ballot)
                .then_with(records)
                .then_with(|| configurations_cmp(&a.configuration, &b.configuration))
        };

        match (self, other) {
            (Forward(a), Forward(b)) => update_cmp(a, b),
            (NewView { view: a }, NewView { view: b }) => a.cmp(b),
            (Joined { view: a, accepted: p }, Joined { view: b, accepted: q }) => {
                let accepted = || match (p, q) {
                    (Some(p), Some(q)) => proposals(p, q),
                    _ => p.is_some().cmp(&q.is_some()),
                };
                a.cmp(b).then_with(accepted)
            }
            (Propose(a), Propose(b)) => proposals(a, b),
            (Accepted { ballot: a }, Accepted { ballot: b }) => a.cmp(b),
            (Chosen { ballot: a }, Chosen { ballot: b }) => a.cmp(b),
            (RaiseBarrier { position: a }, RaiseBarrier { position: b }) => a.cmp(b),
            (
                BarrierRaised { position: a, replica_ts: x, epoch: p },
                BarrierRaised { position: b, replica_ts: y, epoch: q },
            ) => (a, p).cmp(&(b, q)).then_with(|| x.total_cmp(y)),
            (Command(a), Command(b)) => a.total_cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }

    /// Numbers the variants, so that different kinds of message can be sorted.
    fn rank(&self) -> u8 {
        match self {
            Self::Forward(_) => 0,
            Self::NewView { .. } => 1,
            Self::Joined { .. } => 2,
            Self::Propose(_) => 3,
            Self::Accepted { .. } => 4,
            Self::Chosen { .. } => 5,
            Self::RaiseBarrier { .. } => 6,
            Self::BarrierRaised { .. } => 7,
            Self::Command(_) => 8,
        }
    }
}

/// `view 1 of rm0`, or `view 2.1 of rm0` in epoch 2.
impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let round = self.round - Self::first_in_epoch(self.epoch()).round;
        match self.epoch() {
            0 => write!(f, "view {round} of {:?}", self.leader),
            epoch => write!(f, "view {epoch}.{round} of {:?}", self.leader),
        }
    }
}

/// `proposal 2 in view 1 of rm0`.
impl fmt::Debug for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proposal {} in {:?}", self.count, self.view)
    }
}

/// `proposal 2 in view 1 of rm0 [ordered:3 fe1#0 Withdraw(10)]`.
impl<S: Service> fmt::Debug for Proposal<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} [", self.ballot)?;
        for (i, record) in self.records.iter().enumerate() {
            let Update { id, op, .. } = &record.update;
            write!(f, "{}{:?} {id:?} {op:?}", if i == 0 { "" } else { ", " }, record.key())?;
        }
        if let Some(configuration) = &self.configuration {
            write!(f, "{configuration}")?;
        }
        f.write_str("]")
    }
}

impl<S: Service> fmt::Debug for ConsensusMessage<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forward(update) => write!(f, "forward {update:?}"),
            Self::NewView { view } => write!(f, "{view:?}?"),
            Self::Joined { view, accepted: None, .. } => write!(f, "joined {view:?}"),
            Self::Joined { view, accepted: Some(last), .. } => {
                write!(f, "joined {view:?}, accepted {last:?}")
            }
            Self::Propose(proposal) => write!(f, "{proposal:?}?"),
            Self::Accepted { ballot } => write!(f, "accepted {ballot:?}"),
            Self::Chosen { ballot } => write!(f, "chosen {ballot:?}"),
            Self::RaiseBarrier { position } => write!(f, "raise the barrier to {position}"),
            Self::BarrierRaised { position, replica_ts, .. } => {
                write!(f, "raised the barrier to {position} with {replica_ts:?}")
            }
            Self::Command(ConfigurationCommand { changes, action }) => {
                write!(f, "{action:?} as change {}", changes.saturating_add(1))
            }
        }
    }
}
