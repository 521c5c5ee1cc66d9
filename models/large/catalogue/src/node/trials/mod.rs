//! A *trial* tries a further input on a clone of a replica, after each step of a small model.
//!
//! Many rules of the protocol matter only in a rare coincidence, such as a duplicate that still waits for its
//! dependencies when its identifier is due to be forgotten. A model with all the steps that lead there would
//! have millions of states. A trial instead adds the missing record or request to a state that the search has
//! reached, and checks the immediate result. It adds no state to the search, so it cannot find later
//! consequences.
//!
//! [`Trial::check`] runs the trials of all files: `commands.rs` (reconfiguration commands), `epochs.rs`
//! (messages around a reconfiguration), `periods.rs` (duplicate detection), `read_replicas.rs`,
//! `restores.rs`, `snapshots.rs` and `store.rs`.

mod commands;
mod epochs;
mod periods;
mod read_replicas;
mod restores;
mod snapshots;
mod store;

use super::{ModelReplica, ModelReplicaState, consensus_step::open_proposal, violation};
use crate::{
    application::{Application, FENCE, Op, Payload},
    view::Record,
};
use chinwag_models::seeded_bugs::DriverBug;
use chinwag_proto::{
    Effects, Message, Sender,
    causal::{ReplicaId, RequestId, Timestamp, Update},
    membership::{MEMBERS_MAX, Period},
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState, Steps},
    ordered::{ConsensusMessage, Proposal},
};
use std::sync::Arc;

type State = ReplicaState<Application>;

/// The result of a trial. The error continues a sentence that begins with the replica's name, for example
/// "forgets a setting".
type Outcome = Result<(), String>;

/// A replica id that no model uses.
pub(super) const UNKNOWN_REPLICA: ReplicaId = ReplicaId(MEMBERS_MAX - 1);

/// A client id that no model uses.
const TRIAL_CLIENT: u64 = 99;

/// One step of a replica: that of the model, or a variation of it.
pub(super) struct Trial<'a> {
    node: &'a ReplicaNode,
    driver: DriverBug,
    /// The model's replica after the real step, including the *ghost state* that only checks read.
    ghost: &'a ModelReplicaState,
    before: State,
    input: Input<Application>,
    after: State,
    fx: Effects<Application>,
}

impl<'a> Trial<'a> {
    /// Reruns the model's step from `before`, to obtain its effects. `ghost` is the state that it led to.
    pub fn new(
        replica: &'a ModelReplica,
        before: &State,
        input: &Input<Application>,
        ghost: &'a ModelReplicaState,
    ) -> Self {
        let ModelReplica { ref node, driver, .. } = *replica;
        let mut after = before.clone();
        let fx = driver.replica(node, &mut after, input.clone());
        Self { node, driver, ghost, before: before.clone(), input: input.clone(), after, fx }
    }

    /// Runs all trials. The error is the first failure, as a bit of [`violation`] and a description.
    pub fn check(&self) -> Result<(), (u64, String)> {
        let differs =
            |failure| (violation::STORE, format!("differs from a plain store: it {failure}"));
        self.compare_with_reference_store().map_err(differs)?;
        judge(violation::STOPWATCH, self.try_stopwatches())?;
        judge(violation::EPOCH, self.try_epochs())?;
        judge(violation::PROGRESS, self.try_commands())?;
        judge(violation::PROPOSAL, self.try_blocked_predecessor())?;

        if self.before.durable != self.after.durable {
            judge(violation::PERIOD, self.try_periods())?;
            judge(violation::READ_REPLICA, self.try_polls())?;
            judge(violation::SNAPSHOT, self.try_snapshots())?;
            judge(violation::RESTORE, self.try_restores())?;
        }
        Ok(())
    }

    /// Runs the trials for a restore that has led from `before` to `ghost`. A restore has no input that could
    /// be rerun, so only the trials that start from the resulting state apply.
    pub fn check_restore(
        replica: &'a ModelReplica,
        before: &State,
        ghost: &'a ModelReplicaState,
    ) -> Result<(), (u64, String)> {
        let idle = Self::new(replica, &ghost.state, &Input::Clock(0), ghost);
        let step = Self { before: before.clone(), ..idle };

        judge(violation::EPOCH, step.try_foreign_messages())?;
        judge(violation::RESTORE, step.try_restores())
    }

    /// Runs a step of the same replica from another state.
    fn run(&self, before: State, input: Input<Application>) -> Self {
        let mut after = before.clone();
        let fx = self.driver.replica(self.node, &mut after, input.clone());
        Self { before, input, after, fx, ..*self }
    }

    /// Runs this step again from a changed state.
    fn rerun_with(&self, change: impl FnOnce(&mut State)) -> Self {
        let mut before = self.before.clone();
        change(&mut before);
        self.run(before, self.input.clone())
    }

    /// Runs a further step after this one.
    fn then(&self, input: Input<Application>) -> Self {
        self.run(self.after.clone(), input)
    }

    /// Adds the next record of an origin to a log, as a fragment of gossip would.
    fn add_record(
        &self,
        replica: &mut DurableState<Application>,
        origin: ReplicaId,
        update: Update<Application>,
    ) {
        self.append(replica, next_record(replica, origin, update));
    }

    fn append(&self, replica: &mut DurableState<Application>, record: Record) {
        let replica_ts = replica.replica_ts().with(record.origin, record.key().seq);
        let records = vec![Arc::new(record)];
        replica.commit(self.node.rules(), &Change::Log { replica_ts, records });
    }

    fn is_member(&self) -> bool {
        let replica = &self.after.durable;
        let name = self.node.configuration(replica).name_of(self.node.id);
        name.is_some_and(|name| name.generation == replica.member_epoch().generation)
    }

    /// Returns whether the replica has entered a new epoch, that is, adopted a new configuration.
    fn entered_epoch(&self) -> bool {
        self.after.durable.epoch() > self.before.durable.epoch()
    }

    fn has_no_effect(&self) -> bool {
        self.before == self.after && self.fx.sends.is_empty()
    }

    fn sent(&self) -> impl Iterator<Item = &Message<Application>> {
        self.fx.sends.iter().map(|(_, message)| message)
    }

    /// Returns the proposals for which the replica has voted in this step.
    fn accepted(&self) -> impl Iterator<Item = &Arc<Proposal<Application>>> {
        self.fx.journal.iter().filter_map(|change| match change {
            Change::Accept { proposal } => Some(proposal),
            _ => None,
        })
    }

    /// Returns the records that the replica has newly proposed as leader in this step, without those that it
    /// has inherited from an earlier leader.
    fn decided(&self) -> Vec<&Arc<Record>> {
        let earlier = super::clock::known_proposals(&self.before, &self.input);
        let own = self.accepted().filter(|proposal| proposal.ballot.view.leader == self.node.id);
        let records = own.chain(open_proposal(&self.after)).flat_map(|proposal| &proposal.records);
        records.filter(|record| earlier.iter().all(|old| !old.records.contains(record))).collect()
    }
}

/// Turns the failure of a trial into a bit of [`violation`] and the mistake of the replica.
fn judge(bit: u64, outcome: Outcome) -> Result<(), (u64, String)> {
    outcome
        .map_err(|failure| (bit, format!("fails a test on a copy of its new state: it {failure}")))
}

/// Returns an update for a trial, from a client outside the model. It does not change the value.
fn trial_update(payload: Payload, period: Period, prev: Timestamp) -> Update<Application> {
    let id = RequestId::in_model(TRIAL_CLIENT, period.into());
    let op = Op { tag: FENCE, payload };
    Update { id, period, time_ms: 0, acknowledged: Default::default(), prev, op }
}

fn next_record(
    replica: &DurableState<Application>,
    origin: ReplicaId,
    update: Update<Application>,
) -> Record {
    let ts = update.prev.with(origin, replica.count_of(origin) + 1);
    Record { origin, ts, update, is_void: false }
}

/// Returns dependencies that no replica of a model has.
fn missing_dependency() -> Timestamp {
    Timestamp::zero(1).with(ReplicaId(UNKNOWN_REPLICA.0 - 1), u64::MAX >> 1)
}

fn request(update: Update<Application>) -> Input<Application> {
    Input::Message(Sender::FrontEnd(update.id.client), Message::Update(update))
}

fn consensus_input(from: ReplicaId, message: ConsensusMessage<Application>) -> Input<Application> {
    Input::Message(Sender::Replica(from), Message::Consensus(message))
}
