//! Drives a consensus leader message by message, and checks what it proposes.

use chinwag_harness::hosts::request;
use chinwag_proto::{
    Effects, Message, Sender, Timer,
    causal::{LogRecord, ReplicaId, RequestId, Update},
    membership::Membership,
    node::{DurableState, Input, ReplicaNode, ReplicaState},
    ordered::{Ballot, ConsensusMessage, Phase, Proposal, View},
    service::Service,
};
use chinwag_service::{
    demos::{BankAccount, BankOp},
    store::{Store, StoreOp},
};
use std::{assert_matches, sync::Arc};

const MEMBERSHIP: Membership = Membership::new(3);
const VIEW: View = View { round: 1, leader: ReplicaId(0) };

struct Leader<S: Service>(ReplicaState<S>);

impl<S: Service> Leader<S> {
    /// Starts rm0, and makes it the leader by sending it the ordered update `op` and rm1's promise.
    fn elected_for(op: S::Op) -> Self {
        let mut leader = Self(Self::node().start(DurableState::empty(3), &mut Effects::default()));
        leader.update(request(1), op);
        leader.receive(ConsensusMessage::Joined { view: VIEW, accepted: None });
        leader
    }

    fn node() -> ReplicaNode {
        ReplicaNode::new(VIEW.leader, MEMBERSHIP)
    }

    fn update(&mut self, id: RequestId, op: S::Op) {
        let update = Update::new(op, MEMBERSHIP.zero(), id, id.serial, Default::default());
        self.step(Input::Message(Sender::FrontEnd(id.client), Message::Update(update)));
    }

    fn receive(&mut self, consensus: ConsensusMessage<S>) -> Vec<S::Op> {
        self.step(Input::Message(Sender::Replica(ReplicaId(1)), Message::Consensus(consensus)))
    }

    /// Returns the operations that the leader proposes in this step.
    fn step(&mut self, input: Input<S>) -> Vec<S::Op> {
        let mut fx = Effects::default();
        Self::node().handle(&mut self.0, input, &mut fx);
        let proposed = fx.sends.into_iter().find_map(|(_, message)| {
            let Message::Consensus(ConsensusMessage::Propose(proposal)) = message else {
                return None;
            };
            Some(proposal.records.iter().map(|record| record.update.op.clone()).collect())
        });
        proposed.unwrap_or_default()
    }
}

#[test]
fn waiting_requests_share_proposals() {
    let mut leader = Leader::<BankAccount>::elected_for(BankOp::Withdraw(0));
    for client in 0..3_000 {
        leader.update(request((1 << 60) + client), BankOp::Withdraw(0));
    }

    let accept = |count| {
        leader.receive(ConsensusMessage::Accepted { ballot: Ballot { view: VIEW, count } }).len()
    };
    let lengths: Vec<_> = (1..=5).map(accept).collect();

    assert_eq!(lengths, [3_000, 0, 0, 0, 0]);
}

/// A *tick* is an update that the leader proposes itself, to expire leases. The keys here are so long that
/// each tick expires only one lease, so several ticks compete with the clients' requests.
#[test]
fn clients_and_ticks_take_turns() {
    let fence = || Store::fence().unwrap();
    let mut leader = Leader::<Store>::elected_for(fence());
    for client in 100..104 {
        let key = format!("{client:05000}");
        leader.update(
            request(client),
            StoreOp::Lock { key, holder: "ann".into(), ttl_ms: 1, fence: None },
        );
    }

    let next_is_tick = |count| {
        leader.update(request(2 + count), fence());
        leader.step(Input::Clock(0));
        leader.step(Input::Clock(50));
        let next =
            leader.receive(ConsensusMessage::Accepted { ballot: Ballot { view: VIEW, count } });
        matches!(next[0], StoreOp::Evict(_))
    };
    let is_tick: Vec<_> = (1..=7).map(next_is_tick).collect();

    assert_eq!(is_tick, [false, false, true, false, true, false, true]);
}

#[test]
fn abandoned_immediate_update_frees_its_position() {
    let mut leader = Leader::<BankAccount>::elected_for(BankOp::Interest(1));
    let later = RequestId { serial: request(2).serial, ..request(1) };

    leader.update(later, BankOp::Deposit(1));

    assert_eq!(leader.step(Input::Timer(Timer::Order)), [BankAccount::fence().unwrap()]);
}

/// Only rm1 and the failed leader rm4 hold the dependencies of a proposal. Then rm1 fails, too.
#[test]
fn candidate_stops_waiting_for_a_failed_voter() {
    let membership = Membership::new(5);
    let node = ReplicaNode::new(ReplicaId(0), membership);
    let mut state = node.start(DurableState::<BankAccount>::empty(5), &mut Effects::default());
    let mut step = |input| node.handle(&mut state, input, &mut Effects::default());
    let from_peer = |from, consensus| {
        Input::Message(Sender::Replica(ReplicaId(from)), Message::Consensus(consensus))
    };
    let old = View { round: 1, leader: ReplicaId(4) };
    let view = View { round: 2, ..VIEW };
    let joins = |from, accepted| from_peer(from, ConsensusMessage::Joined { view, accepted });
    let withdrawal = |id: RequestId, prev| Update {
        id,
        period: 0,
        acknowledged: id.serial,
        prev,
        op: BankOp::Withdraw(0),
        time_ms: 0,
    };

    let update = withdrawal(request(1), membership.zero().with(old.leader, 1));
    let ts = update.prev.with(ReplicaId::SEQUENCER, 1);
    let records = vec![Arc::new(LogRecord::new(ReplicaId::SEQUENCER, ts, update))];
    let accepted =
        Arc::new(Proposal { ballot: Ballot { view: old, count: 1 }, records, configuration: None });

    step(from_peer(4, ConsensusMessage::NewView { view: old }));
    let update = Message::Update(withdrawal(request(2), membership.zero()));
    step(Input::Message(Sender::FrontEnd(request(2).client), update));
    step(Input::Timer(Timer::Order));
    step(joins(1, Some(accepted)));

    step(joins(2, None));
    step(joins(3, None));
    step(Input::Timer(Timer::Order));

    let phase = &state.consensus.phase;
    assert_matches!(phase, Phase::Leader { proposal: Some(_), .. });
}
