//! Compares a step of a Rust replica that orders updates with the proved step.

use crate::{
    error::{Error, Mismatch},
    oracle::{ComparedStep, Oracle, same, same_state},
    reference::{Manager, Record, Ts},
    reference_ordered::{
        Ballot, Given, Note, OrderedWork, Orderer, PendingRequests, Promise, Proposal, Role, Seat,
        View,
    },
    translate::{self, Names, replay, ts},
    value::{CoqValue, Value},
};
use chinwag_proto::{
    Change, Destination, Effects, Hashable, Input, ManagerState, Membership, Message, Order, Phase,
    Replica, ReplicaManager, Sender, Sequencing, Steps, Timer,
};
use std::{rc::Rc, sync::Arc};

const IMMEDIATE: &str = "the comparison has no immediate updates";

impl Oracle {
    /// Starts a replica that orders updates from its durable state, and compares the result with the proved
    /// function.
    ///
    /// # Errors
    ///
    /// If the two states differ, or the proved function cannot be evaluated.
    pub fn start_ordered<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        saved: Replica<S>,
    ) -> Result<ManagerState<S>, Mismatch> {
        let after = manager.start(saved, &mut Effects::default());
        let names = Rc::new(Names::with_ordered(&after, None, &after, &[]));
        let rust = orderer(&names, manager.id.0.into(), &after);
        let mut before = rust.clone();
        before.causal.replica.table.clear();
        let proved =
            self.handle(manager, &names, after.replica.value(), &before, &Given::Restarts())?;
        same_vote(&rust, &proved)?;
        same_state(&rust.causal, proved.base.manager)?;
        Ok(after)
    }

    /// Passes an input to a replica that orders updates, and compares the step with the proved one. Returns
    /// the state after the step and its effects.
    ///
    /// # Panics
    ///
    /// If the cluster has immediate updates, because the proofs do not cover them.
    ///
    /// # Errors
    ///
    /// If the states, messages or journal entries differ, or the proved function cannot be evaluated.
    pub fn step_ordered<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        before: &ManagerState<S>,
        input: &Input<S>,
    ) -> Result<(ManagerState<S>, Effects<S>), Mismatch> {
        let mut after = before.clone();
        let fx = self.driver.get().replica(manager, &mut after, input.clone());

        let names = Rc::new(Names::with_ordered(before, Some(input), &after, &fx.journal));
        let me = manager.id.0.into();
        let state = orderer(&names, me, before);
        let given = given(&names, me, input)?;
        let proved = self.handle(manager, &names, before.replica.value(), &state, &given)?;
        let rust = orderer(&names, me, &after);
        same_vote(&rust, &proved)?;

        let mut causal = Effects { events: fx.events.clone(), ..Effects::default() };
        let mut notes = Vec::new();
        let mut promises = Vec::new();
        for (to, message) in &fx.sends {
            match (to, message) {
                (Destination::Replica(to), Message::Sequencing(message)) => {
                    notes.push((u64::from(to.0), note(&names, message)));
                }
                // As in the state, the entry of ordered updates has a row in Coq, which must stay empty.
                (_, Message::Gossip(gossip)) if !gossip.table.is_empty() => {
                    let mut gossip = gossip.clone();
                    gossip.table.push(manager.membership.zero());
                    causal.sends.push((*to, Message::Gossip(gossip)));
                }
                _ => causal.sends.push((*to, message.clone())),
            }
        }
        for change in &fx.journal {
            match change {
                Change::Join { view } => promises.push(Promise::Join(view_of(*view))),
                Change::Accept { proposal } => {
                    promises.push(Promise::Accept(proposal_of(&names, proposal)));
                }
                Change::RaiseBarrier { .. } => unreachable!("{IMMEDIATE}"),
                Change::PassGap { .. }
                | Change::Trim { .. }
                | Change::Enter { .. }
                | Change::Leave { .. } => {
                    unreachable!("{}", translate::CHANGES)
                }
                Change::Log { .. } | Change::Discard { .. } => causal.journal.push(change.clone()),
            }
        }
        same("messages of the vote", &notes, &proved.notes)?;
        same("promises in the journal", &promises, &proved.promises)?;
        let step = ComparedStep { manager, names: &names, before, input };
        step.same(&after, rust.causal, &causal, proved.base)?;
        Ok((after, fx))
    }

    /// Evaluates the proved handler.
    fn handle<S: Hashable>(
        &self,
        manager: &ReplicaManager,
        names: &Rc<Names<S>>,
        value: &S,
        state: &Orderer,
        given: &Given,
    ) -> Result<OrderedWork, Error> {
        // In Coq, the entry of ordered updates is the place of a replica that does not exist.
        let entry = u64::from(manager.membership.replicas);
        let params = self.params(Membership::of(manager.membership.replicas + 1));
        let mut config = translate::config(manager);
        config.absent.push(entry);
        let decide = decide(Rc::clone(names), manager.membership, value.clone());
        let batch = (manager.limits.ordered_batch as u64).encode();
        let constants = [params, entry.encode(), decide, batch, config.encode()];
        let arguments = constants.into_iter().chain([state.encode(), given.encode()]).collect();
        OrderedWork::decode(&self.program.call(self.handle, arguments, self.depth_max)?)
    }
}

/// Makes `decide` of the service callable for the proved functions, which know a value as the history of its
/// calls.
fn decide<S: Hashable>(names: Rc<Names<S>>, membership: Membership, value: S) -> Value {
    Value::Native(Rc::new(move |arguments| {
        let [history, so_far, op] = arguments else {
            let found = format!("{} arguments", arguments.len());
            return Err(Error::Shape { expected: "a value, operations, and an operation", found });
        };
        let op_of = |number: u64| {
            let unknown =
                || Error::Shape { expected: "a known operation", found: number.to_string() };
            names.op(number).cloned().ok_or_else(unknown)
        };
        let value = replay(&names, membership, value.clone(), &Vec::<Record>::decode(history)?)?;
        let so_far = Vec::decode(so_far)?.into_iter().map(op_of).collect::<Result<Vec<_>, _>>()?;
        let decided = value.decide(&so_far, &op_of(u64::decode(op)?)?);
        Ok(names.op_number(&decided).encode())
    }))
}

/// Translates an input.
fn given<S: Hashable>(names: &Names<S>, me: u64, input: &Input<S>) -> Result<Given, Error> {
    Ok(match input {
        Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
            let request = names.request(update);
            match S::order(&update.op) {
                Order::Causal => Given::Updates(request),
                Order::Forced => Given::Orders(request),
                Order::Immediate => unreachable!("{IMMEDIATE}"),
            }
        }
        Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
            Given::Queries(names.id(*id), ts(prev))
        }
        Input::Message(Sender::Replica(from), Message::Sequencing(message)) => {
            Given::Says(from.0.into(), note(names, message))
        }
        Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
            Given::Hears(gossip.group.sender.epoch, names.gossip(from.0.into(), me, gossip))
        }
        Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
            Given::Pulls(from.0.into(), ts(replica_ts))
        }
        Input::Timer(Timer::Order) => Given::Clock(),
        Input::Timer(Timer::Gossip { to }) => Given::Ticks(to.0.into()),
        other => {
            let found = format!("{other:?}");
            return Err(Error::Shape { expected: "an input of a replica", found });
        }
    })
}

fn same_vote(rust: &Orderer, proved: &OrderedWork) -> Result<(), Mismatch> {
    same("vote", &rust.seat, &proved.seat)?;
    same("wanted positions", &rust.wanted, &proved.wanted)?;
    same("offered proposal", &rust.offered, &proved.offered)
}

fn orderer<S: Hashable>(names: &Names<S>, me: u64, state: &ManagerState<S>) -> Orderer {
    let mut causal: Manager = names.manager(me, state);
    causal.replica.table.push(Ts::new(Vec::new()));
    causal.owed.push(false);
    let proposals = |all: &Option<Arc<chinwag_proto::Proposal<S>>>| {
        all.as_ref().map(|one| proposal_of(names, one))
    };
    let role = match &state.sequencer.phase {
        Phase::Follower => Role::Follower(),
        Phase::Candidate { joined } => Role::Candidate(
            joined.iter().map(|(id, last)| (id.0.into(), proposals(last))).collect(),
        ),
        Phase::Leader { barrier: Some(_), .. } => unreachable!("{IMMEDIATE}"),
        Phase::Leader { count, proposal, accepted_by, barrier: None } => {
            let accepted_by = accepted_by.iter().map(|id| id.0.into()).collect();
            Role::Leader(*count, proposals(proposal), accepted_by)
        }
    };
    let votes = state.replica.votes();
    let seat = Seat { view: view_of(votes.view), accepted: proposals(&votes.accepted), role };
    let requests = state.sequencer.requests.iter();
    let wanted: PendingRequests = requests
        .map(|(id, request)| (names.id(*id), (names.request(&request.update), request.replies)))
        .collect();
    Orderer { causal, seat, wanted, offered: proposals(&state.sequencer.offered) }
}

fn view_of(view: chinwag_proto::View) -> View {
    (view.round, view.leader.0.into())
}

fn ballot_of(ballot: chinwag_proto::Ballot) -> Ballot {
    (view_of(ballot.view), ballot.count)
}

fn proposal_of<S: Hashable>(names: &Names<S>, proposal: &chinwag_proto::Proposal<S>) -> Proposal {
    (ballot_of(proposal.ballot), names.records(proposal.records.iter()))
}

fn note<S: Hashable>(names: &Names<S>, message: &Sequencing<S>) -> Note {
    match message {
        Sequencing::Forward(update) => Note::Forward(names.request(update)),
        Sequencing::NewView { view } => Note::NewView(view_of(*view)),
        Sequencing::Joined { view, accepted, .. } => {
            let accepted = accepted.as_ref().map(|proposal| proposal_of(names, proposal));
            Note::Joined(view_of(*view), accepted)
        }
        Sequencing::Propose(proposal) => Note::Propose(proposal_of(names, proposal)),
        Sequencing::Accepted { ballot } => Note::Accepted(ballot_of(*ballot)),
        Sequencing::Chosen { ballot } => Note::Chosen(ballot_of(*ballot)),
        Sequencing::Command(_) => unreachable!("{}", translate::CHANGES),
        Sequencing::RaiseBarrier { .. } | Sequencing::BarrierRaised { .. } => {
            unreachable!("{IMMEDIATE}")
        }
    }
}
