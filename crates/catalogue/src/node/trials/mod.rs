//! Trials: further inputs that are tried on a copy of a replica after each step of a small model.
//!
//! Many rules exist for a coincidence, such as a record that is blocked at the moment when its period ends.
//! A model with all the steps that lead there would have millions of states. A trial adds the missing record
//! or request to a reached state, and judges one step. It adds no state to the search, and it does not follow
//! the consequences.

mod commands;
mod copies;
mod epochs;
mod periods;
mod readers;
mod restores;
mod store;

use super::{ReplicaNode, ReplicaNodeState, violation, vote_step::open};
use crate::{
    application::{Application, FENCE, Op, Payload},
    view::Record,
};
use chinwag_models::mutants::DriverMutation;
use chinwag_proto::{
    Change, Effects, Input, MEMBERS_MAX, ManagerState, Message, Period, Proposal, Replica,
    ReplicaId, ReplicaManager, RequestId, Sender, Sequencing, Steps, Timestamp, Update,
};
use std::sync::Arc;

type State = ManagerState<Application>;

/// The error says what the replica does wrong, in words that follow its name.
type Outcome = Result<(), String>;

/// An entry that no model uses.
pub(super) const STRANGER: ReplicaId = ReplicaId(MEMBERS_MAX - 1);

/// A client that no model has.
const VISITOR: u64 = 99;

/// One step of a replica: that of the model, or a variation of it.
pub(super) struct Trial<'a> {
    node: &'a ReplicaManager,
    driver: DriverMutation,
    /// The ghost state after the step of the model.
    ghost: &'a ReplicaNodeState,
    before: State,
    input: Input<Application>,
    after: State,
    fx: Effects<Application>,
}

impl<'a> Trial<'a> {
    /// Repeats the step of a model that has led to `ghost`.
    pub fn of(
        replica: &'a ReplicaNode,
        before: &State,
        input: &Input<Application>,
        ghost: &'a ReplicaNodeState,
    ) -> Self {
        let ReplicaNode { ref node, driver, .. } = *replica;
        let mut after = before.clone();
        let fx = driver.replica(node, &mut after, input.clone());
        Self { node, driver, ghost, before: before.clone(), input: input.clone(), after, fx }
    }

    /// Returns the first failed trial, as a bit of [`violation`] and a description.
    pub fn check(&self) -> Result<(), (u64, String)> {
        let judge = |bit, outcome: Outcome| outcome.map_err(|failure| (bit, failure));
        judge(violation::STORE, self.compare_with_plain_store())?;
        judge(violation::STOPWATCH, self.try_stopwatches())?;
        judge(violation::EPOCH, self.try_epochs())?;
        judge(violation::PROGRESS, self.try_commands())?;
        judge(violation::PROPOSAL, self.try_further_position())?;
        if self.before.replica != self.after.replica {
            judge(violation::PERIOD, self.try_periods())?;
            judge(violation::READER, self.try_polls())?;
            judge(violation::COPY, self.try_copies())?;
            judge(violation::RESTORE, self.try_restores())?;
        }
        Ok(())
    }

    /// Does [`Trial::check`] for a restore that has led from `before` to `ghost`. No input causes a restore,
    /// so only the trials that begin after it apply.
    pub fn check_restore(
        replica: &'a ReplicaNode,
        before: &State,
        ghost: &'a ReplicaNodeState,
    ) -> Result<(), (u64, String)> {
        let idle = Self::of(replica, &ghost.state, &Input::Clock(0), ghost);
        let step = Self { before: before.clone(), ..idle };

        step.try_strangers().map_err(|failure| (violation::EPOCH, failure))?;
        step.try_restores().map_err(|failure| (violation::RESTORE, failure))
    }

    /// Runs a step of the same replica from another state.
    fn run(&self, before: State, input: Input<Application>) -> Self {
        let mut after = before.clone();
        let fx = self.driver.replica(self.node, &mut after, input.clone());
        Self { before, input, after, fx, ..*self }
    }

    /// Runs this step again from a changed state.
    fn again(&self, change: impl FnOnce(&mut State)) -> Self {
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
        replica: &mut Replica<Application>,
        origin: ReplicaId,
        update: Update<Application>,
    ) {
        self.append(replica, next_record(replica, origin, update));
    }

    fn append(&self, replica: &mut Replica<Application>, record: Record) {
        let replica_ts = replica.replica_ts().with(record.origin, record.key().seq);
        let records = vec![Arc::new(record)];
        replica.commit(self.node.rules(), &Change::Log { replica_ts, records });
    }

    fn is_member(&self) -> bool {
        let replica = &self.after.replica;
        let name = self.node.group(replica).name_of(self.node.id);
        name.is_some_and(|name| name.generation == replica.member_epoch().generation)
    }

    fn has_entered(&self) -> bool {
        self.after.replica.epoch() > self.before.replica.epoch()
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

    /// Returns the records that the replica has decided in this step, and not taken from an earlier leader.
    fn decided(&self) -> Vec<&Arc<Record>> {
        let earlier = super::clock::known_proposals(&self.before, &self.input);
        let own = self.accepted().filter(|proposal| proposal.ballot.view.leader == self.node.id);
        let records = own.chain(open(&self.after)).flat_map(|proposal| &proposal.records);
        records.filter(|record| earlier.iter().all(|old| !old.records.contains(record))).collect()
    }
}

/// Returns an update of a client that the model does not have. It changes no value.
fn visit(payload: Payload, period: Period, prev: Timestamp) -> Update<Application> {
    let id = RequestId::in_model(VISITOR, period.into());
    let op = Op { tag: FENCE, payload };
    Update { id, period, time_ms: 0, acknowledged: Default::default(), prev, op }
}

fn next_record(
    replica: &Replica<Application>,
    origin: ReplicaId,
    update: Update<Application>,
) -> Record {
    let ts = update.prev.with(origin, replica.count_of(origin) + 1);
    Record { origin, ts, update, is_void: false }
}

/// Returns dependencies that no replica of a model has.
fn missing_dependency() -> Timestamp {
    Timestamp::zero(1).with(ReplicaId(STRANGER.0 - 1), u64::MAX >> 1)
}

fn request(update: Update<Application>) -> Input<Application> {
    Input::Message(Sender::FrontEnd(update.id.client), Message::Update(update))
}

fn vote(from: ReplicaId, message: Sequencing<Application>) -> Input<Application> {
    Input::Message(Sender::Replica(from), Message::Sequencing(message))
}
