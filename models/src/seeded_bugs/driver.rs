//! Seeded bugs that wrap the steps of the protocol. A *driver* is the code that feeds inputs to a node and
//! carries out its effects. Test drivers run each step through [`DriverBug`], whose variant `None` runs the
//! real step unchanged.
//!
//! A *barrier* is a replica's promise to order its later updates after an immediate update: see
//! `src/ordered/proposals.rs`.

use super::{ClientBug, CommitBug, ReplicaBug, StoreBug, replica::Step};
use chinwag_proto::{
    Destination, Effects, Message, Rules, Timer,
    causal::{self, FrontEnd, FrontEndState},
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState, Steps},
    ordered::ConsensusMessage,
    service::Service,
};

/// The behaviour of a node's driver and disk: correct, or with a seeded bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DriverBug {
    /// The driver runs the real steps, and all journal entries are durable before a message leaves.
    #[default]
    None,
    /// A front end makes a mistake.
    Client(ClientBug),
    /// A handler of a replica makes a mistake.
    Replica(ReplicaBug),
    /// A replica applies or discards records wrongly.
    Commit(CommitBug),
    /// A replica mishandles the snapshot of a peer.
    Snapshot(SnapshotBug),
    /// The driver sends first and journals with the next step.
    SendsBeforeSync,
    /// The disk loses every journal entry that has exactly one record, although it has confirmed the write.
    LosesSyncedWrites,
    /// A handler does not write updates from gossip to the journal.
    SkipsGossipRecords,
    /// A handler does not write its barrier to the journal.
    SkipsBarrier,
    /// A handler does not write its Paxos view to the journal.
    SkipsViews,
    /// The leader replies to ordered updates as soon as it proposes them.
    RepliesBeforeChosen,
    /// The driver ignores one kind of effect.
    Drops(EffectKind),
    /// The store mishandles durations, conditions, batches or checked updates.
    Store(StoreBug),
}

/// A seeded bug in the exchange of snapshots. The nodes of the models apply it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotBug {
    /// A member does not add its own log to the snapshot.
    DropsOwnLog,
    /// A member takes over the barrier in the snapshot.
    TakesBarrier,
    /// A read replica takes over the acceptor state in the snapshot.
    ReadReplicaTakesPromises,
    /// A read replica that holds a lost record gets no snapshot.
    ReadReplicaKeepsLost,
    /// A restore drops the blocked records of its backup.
    RestoreDropsBlocked,
}

/// A kind of effect that a buggy driver can fail to carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EffectKind {
    /// To start a timer.
    Timers,
    /// To start the consensus timer.
    ConsensusTimer,
    /// To hold a reply until enough replicas have its update.
    Holds,
    /// To tell the client of a reply.
    Reports,
    /// To send a request again.
    Retries,
    /// To ask a peer for a missing update.
    Pulls,
    /// To gossip before the timer fires.
    Batches,
    /// To send more than the first fragment of a message.
    Fragments,
}

impl EffectKind {
    /// Removes this effect from the effects of a step.
    fn drop_from<S: Service>(self, input: &Input<S>, fx: &mut Effects<S>) {
        match self {
            EffectKind::Timers => fx.start_timers.clear(),
            EffectKind::ConsensusTimer => fx.start_timers.retain(|timer| *timer != Timer::Order),
            EffectKind::Reports => fx.events.clear(),
            EffectKind::Retries if matches!(input, Input::Timer(Timer::Retry { .. })) => {
                fx.sends.clear()
            }
            EffectKind::Pulls => fx.sends.retain(|(_, m)| !matches!(m, Message::Pull { .. })),
            EffectKind::Batches if matches!(input, Input::Message(_, Message::Update(_))) => {
                fx.sends.retain(|(_, m)| !matches!(m, Message::Gossip(_)));
            }
            EffectKind::Retries
            | EffectKind::Batches
            | EffectKind::Fragments
            | EffectKind::Holds => {}
        }
    }
}

impl<S: Service> Steps<S> for DriverBug {
    fn start(
        &self,
        node: &ReplicaNode,
        saved: DurableState<S>,
        fx: &mut Effects<S>,
    ) -> ReplicaState<S> {
        let mut state = node.start(saved, fx);
        match *self {
            Self::Replica(bug) => bug.after_start(&mut state),
            Self::Drops(EffectKind::Timers) => fx.start_timers.clear(),
            _ => {}
        }
        state
    }

    fn replica(
        &self,
        node: &ReplicaNode,
        state: &mut ReplicaState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        let mut fx = Effects::default();
        match *self {
            Self::Replica(bug) => {
                let before = state.clone();
                bug.step(&mut Step { node: node.clone(), before, state, fx: &mut fx }, input);
            }
            Self::Commit(bug) => {
                let before = state.clone();
                let mut step = Step { node: node.clone(), before, state, fx: &mut fx };
                step.run(input);

                for change in step.undo_journal() {
                    bug.commit(&mut state.durable, node.rules(), &change, &mut fx.processed);
                    fx.journal.push(change);
                }

                let ReplicaState { durable: replica, causal: volatile, .. } = state;
                causal::ReplicaManager::answer_waiting(&replica.causal, volatile, &mut fx);
            }
            Self::Drops(kind) => {
                node.handle(state, input.clone(), &mut fx);
                kind.drop_from(&input, &mut fx);
            }
            Self::RepliesBeforeChosen => {
                node.handle(state, input, &mut fx);
                reply_to_proposals(&mut fx);
            }
            Self::SkipsGossipRecords => {
                node.handle(state, input, &mut fx);
                fx.journal.retain(|change| match change {
                    Change::Log { records, .. } => records.iter().all(|r| r.origin == node.id),
                    _ => true,
                });
            }
            _ => node.handle(state, input, &mut fx),
        }
        fx
    }

    fn client(
        &self,
        front_end: &FrontEnd,
        state: &mut FrontEndState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        let mut fx = Effects::default();
        match *self {
            Self::Client(bug) => bug.step(front_end, state, input, &mut fx),
            Self::Drops(kind) => {
                front_end.handle(state, input.clone(), &mut fx);
                kind.drop_from(&input, &mut fx);
            }
            _ => front_end.handle(state, input, &mut fx),
        }
        fx
    }
}

impl DriverBug {
    /// Replays one change of a journal like [`DurableState::commit`], including any bug.
    pub fn commit<S: Service>(
        self,
        replica: &mut DurableState<S>,
        rules: &Rules,
        change: &Change<S>,
    ) {
        match self {
            Self::Commit(bug) => bug.commit(replica, rules, change, &mut Vec::new()),
            _ => replica.commit(rules, change),
        }
    }
}

/// Replies to the client of each update that the step has proposed, without waiting for a quorum.
fn reply_to_proposals<S: Service>(fx: &mut Effects<S>) {
    for (_, message) in fx.sends.clone() {
        let Message::Consensus(ConsensusMessage::Propose(proposal)) = message else { continue };
        fx.sends.extend(proposal.records.iter().map(|r| {
            let id = r.update.id;
            let ts = r.ts.clone();
            let decided = Some(r.update.op.clone());
            (Destination::FrontEnd(id.client), Message::UpdateReply { id, ts, decided })
        }));
    }
}
