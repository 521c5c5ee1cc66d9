//! Compares a step of a Rust replica with the proved step, for a service with forced updates, which consensus
//! orders. This file compares the state and the messages of consensus, and leaves the causal part to
//! `oracle.rs`.
//!
//! Timestamps have an extra entry that counts ordered updates. Coq represents it as one more replica that
//! never runs, so the translation adds an empty row for it to each per-replica table.
//!
//! *Immediate* updates, which are also ordered relative to causal updates, are outside the proofs.
//! `coq_consensus_types.rs` explains the Coq types, such as `Seat`, `Note` and `Given`.

use crate::{
    coq_consensus_types::{
        Ballot, Given, Note, OrderedWork, Orderer, PendingRequests, Promise, Proposal, Role, Seat,
        View,
    },
    coq_types::{Manager, Record},
    error::{Error, Mismatch},
    oracle::{ComparedStep, Oracle, compare_state, ensure_equal},
    translate::{self, Translator, replay, ts},
    value::{CoqValue, Value},
};
use chinwag_proto::{
    Destination, Effects, Message, Sender, Timer,
    membership::Membership,
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState, Steps},
    ordered::{ConsensusMessage, Phase},
    service::{Hashable, Order},
};
use std::{rc::Rc, sync::Arc};

const NO_IMMEDIATE_UPDATES: &str = "the comparison has no immediate updates";

impl Oracle {
    /// Starts a replica that orders updates from its durable state, and compares the result with the proved
    /// function.
    ///
    /// # Errors
    ///
    /// If the two states differ, or the proved function cannot be evaluated.
    pub fn start_ordered<S: Hashable>(
        &self,
        node: &ReplicaNode,
        saved: DurableState<S>,
    ) -> Result<ReplicaState<S>, Mismatch> {
        let after = node.start(saved, &mut Effects::default());
        let translator = Rc::new(Translator::from_ordered_step(&after, None, &after, &[]));
        let rust = translate_state(&translator, node.id.0.into(), &after);

        let mut before = rust.clone();
        before.causal.replica.table.clear();
        let proved =
            self.handle(node, &translator, after.durable.value(), &before, &Given::Restarts())?;

        compare_consensus(&rust, &proved)?;
        compare_state(&rust.causal, proved.base.manager)?;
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
        node: &ReplicaNode,
        before: &ReplicaState<S>,
        input: &Input<S>,
    ) -> Result<(ReplicaState<S>, Effects<S>), Mismatch> {
        let mut after = before.clone();
        let fx = self.driver.get().replica(node, &mut after, input.clone());

        let translator =
            Rc::new(Translator::from_ordered_step(before, Some(input), &after, &fx.journal));
        let me = node.id.0.into();
        let state = translate_state(&translator, me, before);
        let given = translate_input(&translator, me, input)?;
        let proved = self.handle(node, &translator, before.durable.value(), &state, &given)?;

        let rust = translate_state(&translator, me, &after);
        compare_consensus(&rust, &proved)?;

        // Coq lists the effects of consensus separately from those of the causal protocol.
        let mut causal = Effects { events: fx.events.clone(), ..Effects::default() };
        let mut consensus_messages = Vec::new();
        let mut promises = Vec::new();
        for (to, message) in &fx.sends {
            match (to, message) {
                (Destination::Replica(to), Message::Consensus(message)) => {
                    consensus_messages
                        .push((u64::from(to.0), translate_message(&translator, message)));
                }
                _ => causal.sends.push((*to, message.clone())),
            }
        }

        for change in &fx.journal {
            match change {
                Change::JoinView { view } => promises.push(Promise::Join(translate_view(*view))),
                Change::Accept { proposal } => {
                    promises.push(Promise::Accept(translate_proposal(&translator, proposal)));
                }
                Change::RaiseBarrier { .. } => unreachable!("{NO_IMMEDIATE_UPDATES}"),
                Change::PassGap { .. }
                | Change::Trim { .. }
                | Change::EnterEpoch { .. }
                | Change::Leave { .. } => {
                    unreachable!("{}", translate::NO_RECONFIGURATION)
                }
                Change::Log { .. } | Change::Discard { .. } => causal.journal.push(change.clone()),
            }
        }

        ensure_equal("consensus messages", &consensus_messages, &proved.notes)?;
        ensure_equal("promises in the journal", &promises, &proved.promises)?;
        let step = ComparedStep { node, translator: &translator, before, input };
        step.compare(&after, rust.causal, &causal, proved.base)?;
        Ok((after, fx))
    }

    /// Evaluates the proved handler.
    fn handle<S: Hashable>(
        &self,
        node: &ReplicaNode,
        translator: &Rc<Translator<S>>,
        value: &S,
        state: &Orderer,
        given: &Given,
    ) -> Result<OrderedWork, Error> {
        let entry = u64::from(node.membership.replicas);
        let params = self.params(node.membership);
        let config = translate::config(node);

        let decide = decide_callback(Rc::clone(translator), node.membership, value.clone());
        let batch = (node.limits.ordered_batch as u64).encode();
        let constants = [params, entry.encode(), decide, batch, config.encode()];
        let arguments = constants.into_iter().chain([state.encode(), given.encode()]).collect();
        OrderedWork::decode(&self.program.call(self.handle, arguments, self.depth_max)?)
    }
}

/// Wraps `Service::decide` so that the proved functions can call it. They pass a value as the list of calls
/// that the service has received, so the wrapper first replays these calls on `value`.
fn decide_callback<S: Hashable>(
    translator: Rc<Translator<S>>,
    membership: Membership,
    value: S,
) -> Value {
    Value::Native(Rc::new(move |arguments| {
        let [history, so_far, op] = arguments else {
            let found = format!("{} arguments", arguments.len());
            return Err(Error::Shape { expected: "a value, operations, and an operation", found });
        };
        let find_op = |number: u64| {
            let unknown =
                || Error::Shape { expected: "a known operation", found: number.to_string() };
            translator.op(number).cloned().ok_or_else(unknown)
        };

        let value =
            replay(&translator, membership, value.clone(), &Vec::<Record>::decode(history)?)?;
        let so_far =
            Vec::decode(so_far)?.into_iter().map(find_op).collect::<Result<Vec<_>, _>>()?;
        let decided = value.decide(&so_far, &find_op(u64::decode(op)?)?);
        Ok(translator.op_number(&decided).encode())
    }))
}

/// Translates an input of replica `me` to Coq's type.
fn translate_input<S: Hashable>(
    translator: &Translator<S>,
    me: u64,
    input: &Input<S>,
) -> Result<Given, Error> {
    Ok(match input {
        Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
            let request = translator.request(update);
            match S::order(&update.op) {
                Order::Causal => Given::Updates(request),
                Order::Forced => Given::Orders(request),
                Order::Immediate => unreachable!("{NO_IMMEDIATE_UPDATES}"),
            }
        }
        Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, .. }) => {
            Given::Queries(translator.id(*id), ts(prev))
        }
        Input::Message(Sender::Replica(from), Message::Consensus(message)) => {
            Given::Says(from.0.into(), translate_message(translator, message))
        }
        Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => Given::Hears(
            gossip.configuration.sender.epoch,
            translator.gossip(from.0.into(), me, gossip),
        ),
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

fn compare_consensus(rust: &Orderer, proved: &OrderedWork) -> Result<(), Mismatch> {
    ensure_equal("consensus state", &rust.seat, &proved.seat)?;
    ensure_equal("wanted positions", &rust.wanted, &proved.wanted)?;
    ensure_equal("offered proposal", &rust.offered, &proved.offered)
}

fn translate_state<S: Hashable>(
    translator: &Translator<S>,
    me: u64,
    state: &ReplicaState<S>,
) -> Orderer {
    let causal: Manager = translator.manager(me, state);

    let proposals = |all: &Option<Arc<chinwag_proto::ordered::Proposal<S>>>| {
        all.as_ref().map(|one| translate_proposal(translator, one))
    };
    let role = match &state.consensus.phase {
        Phase::Follower => Role::Follower(),
        Phase::Candidate { joined } => Role::Candidate(
            joined.iter().map(|(id, last)| (id.0.into(), proposals(last))).collect(),
        ),
        Phase::Leader { barrier: Some(_), .. } => unreachable!("{NO_IMMEDIATE_UPDATES}"),
        Phase::Leader { count, proposal, accepted_by, barrier: None } => {
            let accepted_by = accepted_by.iter().map(|id| id.0.into()).collect();
            Role::Leader(*count, proposals(proposal), accepted_by)
        }
    };

    let acceptor = state.durable.acceptor();
    let seat =
        Seat { view: translate_view(acceptor.view), accepted: proposals(&acceptor.accepted), role };

    let requests = state.consensus.requests.iter();
    let wanted: PendingRequests = requests
        .map(|(id, request)| {
            (translator.id(*id), (translator.request(&request.update), request.replies))
        })
        .collect();

    Orderer { causal, seat, wanted, offered: proposals(&state.consensus.deferred_proposal) }
}

fn translate_view(view: chinwag_proto::ordered::View) -> View {
    (view.round, view.leader.0.into())
}

fn translate_ballot(ballot: chinwag_proto::ordered::Ballot) -> Ballot {
    (translate_view(ballot.view), ballot.count)
}

fn translate_proposal<S: Hashable>(
    translator: &Translator<S>,
    proposal: &chinwag_proto::ordered::Proposal<S>,
) -> Proposal {
    (translate_ballot(proposal.ballot), translator.records(proposal.records.iter()))
}

fn translate_message<S: Hashable>(
    translator: &Translator<S>,
    message: &ConsensusMessage<S>,
) -> Note {
    match message {
        ConsensusMessage::Forward(update) => Note::Forward(translator.request(update)),
        ConsensusMessage::NewView { view } => Note::NewView(translate_view(*view)),
        ConsensusMessage::Joined { view, accepted, .. } => {
            let accepted =
                accepted.as_ref().map(|proposal| translate_proposal(translator, proposal));
            Note::Joined(translate_view(*view), accepted)
        }
        ConsensusMessage::Propose(proposal) => {
            Note::Propose(translate_proposal(translator, proposal))
        }
        ConsensusMessage::Accepted { ballot } => Note::Accepted(translate_ballot(*ballot)),
        ConsensusMessage::Chosen { ballot } => Note::Chosen(translate_ballot(*ballot)),
        ConsensusMessage::Command(_) => unreachable!("{}", translate::NO_RECONFIGURATION),
        ConsensusMessage::RaiseBarrier { .. } | ConsensusMessage::BarrierRaised { .. } => {
            unreachable!("{NO_IMMEDIATE_UPDATES}")
        }
    }
}
