//! Seeded bugs around the steps of the protocol. Every driver of a test runs its steps through
//! [`DriverMutation`], which does nothing more than the real step unless it is a bug.

use super::{ClientBug, CommitBug, ReplicaBug, StoreBug, replica::Step};
use chinwag_proto::{
    Change, Destination, Effects, FrontEnd, FrontEndState, Input, ManagerState, Message, Replica,
    ReplicaManager, Rules, Sequencing, Service, Steps, Timer, causal,
};

/// The behaviour of a node's driver and disk: correct, or with a seeded bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DriverMutation {
    /// The driver runs the real steps, and all journal entries are durable before a message leaves.
    #[default]
    None,
    /// A front end makes a mistake.
    Client(ClientBug),
    /// A handler of a replica makes a mistake.
    Replica(ReplicaBug),
    /// A replica applies or discards records wrongly.
    Commit(CommitBug),
    /// A replica mishandles the copy of a peer.
    Copy(CopyBug),
    /// The driver sends first and journals with the next step.
    SendsBeforeSync,
    /// The disk sometimes loses data that it has confirmed: every change with exactly one record.
    LosesSyncedWrites,
    /// A handler does not write updates from gossip to the journal.
    SkipsGossipRecords,
    /// A handler does not write its barrier to the journal.
    SkipsBarrier,
    /// A handler does not write its view to the journal.
    SkipsViews,
    /// The leader replies to ordered updates as soon as it proposes them.
    RepliesBeforeVote,
    /// The driver ignores one kind of effect.
    Drops(EffectKind),
    /// The store mishandles durations, conditions, batches or checked updates.
    Store(StoreBug),
}

/// A seeded bug in the exchange of copies. The nodes of the models apply it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyBug {
    /// A member does not add its own log to the copy.
    DropsOwnLog,
    /// A member takes over the barrier in the copy.
    TakesBarrier,
    /// A reader takes over the votes in the copy.
    ReaderTakesVotes,
    /// A reader that holds a lost record gets no copy.
    ReaderKeepsLost,
    /// A restore drops the blocked records of its backup.
    RestoreDropsBlocked,
}

/// An effect of a handler, except the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EffectKind {
    /// To start a timer.
    Timers,
    /// To start the timer of the vote.
    VoteTimer,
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
            EffectKind::VoteTimer => fx.start_timers.retain(|timer| *timer != Timer::Order),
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

impl<S: Service> Steps<S> for DriverMutation {
    fn start(
        &self,
        manager: &ReplicaManager,
        saved: Replica<S>,
        fx: &mut Effects<S>,
    ) -> ManagerState<S> {
        let mut state = manager.start(saved, fx);
        match *self {
            Self::Replica(bug) => bug.after_start(&mut state),
            Self::Drops(EffectKind::Timers) => fx.start_timers.clear(),
            _ => {}
        }
        state
    }

    fn replica(
        &self,
        manager: &ReplicaManager,
        state: &mut ManagerState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        let mut fx = Effects::default();
        match *self {
            Self::Replica(bug) => {
                let before = state.clone();
                bug.step(&mut Step { manager: manager.clone(), before, state, fx: &mut fx }, input);
            }
            Self::Commit(bug) => {
                let before = state.clone();
                let mut step = Step { manager: manager.clone(), before, state, fx: &mut fx };
                step.run(input);
                for change in step.undo_journal() {
                    bug.commit(&mut state.replica, manager.rules(), &change, &mut fx.processed);
                    fx.journal.push(change);
                }
                let ManagerState { replica, causal: volatile, .. } = state;
                causal::ReplicaManager::answer_waiting(&replica.causal, volatile, &mut fx);
            }
            Self::Drops(kind) => {
                manager.handle(state, input.clone(), &mut fx);
                kind.drop_from(&input, &mut fx);
            }
            Self::RepliesBeforeVote => {
                manager.handle(state, input, &mut fx);
                reply_to_proposals(&mut fx);
            }
            Self::SkipsGossipRecords => {
                manager.handle(state, input, &mut fx);
                fx.journal.retain(|change| match change {
                    Change::Log { records, .. } => records.iter().all(|r| r.origin == manager.id),
                    _ => true,
                });
            }
            _ => manager.handle(state, input, &mut fx),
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

impl DriverMutation {
    /// Does [`Replica::commit`], to replay a journal.
    pub fn commit<S: Service>(self, replica: &mut Replica<S>, rules: &Rules, change: &Change<S>) {
        match self {
            Self::Commit(bug) => bug.commit(replica, rules, change, &mut Vec::new()),
            _ => replica.commit(rules, change),
        }
    }
}

fn reply_to_proposals<S: Service>(fx: &mut Effects<S>) {
    for (_, message) in fx.sends.clone() {
        let Message::Sequencing(Sequencing::Propose(proposal)) = message else { continue };
        fx.sends.extend(proposal.records.iter().map(|r| {
            let id = r.update.id;
            let ts = r.ts.clone();
            let decided = Some(r.update.op.clone());
            (Destination::FrontEnd(id.client), Message::UpdateReply { id, ts, decided })
        }));
    }
}
