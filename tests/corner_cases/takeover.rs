//! Consensus after the leader has crashed, or after the dependencies of an ordered update were lost. See
//! `docs/learn/corner-cases.md#c22-totally-ordered-updates`.

use crate::common::{rm, variant};
use chinwag_models::test_cluster::{Hook, TestCluster};
use chinwag_proto::{
    Message, Sender, Timer,
    membership::Membership,
    node::Input,
    ordered::{ConsensusMessage, View},
};
use chinwag_service::demos::{BankAccount, BankOp};

struct Unobserved;

impl Hook<BankAccount> for Unobserved {
    type Failure = ();
}

/// The leader replies to the client, and crashes before the others learn that its proposal is chosen. An
/// acceptor must take over even though it has no update to propose, because the client's next query depends
/// on that proposal.
#[test]
fn acceptor_completes_the_proposal_of_a_lost_leader() {
    let mut cluster = TestCluster::new(Membership::new(3), variant(), Unobserved, |_| ());
    let ann = cluster.client(rm(0));
    cluster.post(ann, BankOp::Deposit(10));
    cluster.settle();

    let withdrawal = cluster.update(ann, BankOp::Withdraw(3));
    cluster.exchange(withdrawal);
    // The first round trip gets rm1's promise, and the second one gets it to accept the proposal.
    for (from, to) in [(0, 1), (1, 0), (0, 1), (1, 0)] {
        cluster.deliver_where(|packet| packet.goes(rm(from), rm(to)));
    }
    cluster.exchange(withdrawal);
    assert!(cluster.acknowledged_ts(withdrawal).is_some());

    cluster.crash(rm(0));
    cluster.network.clear();
    cluster.turn_to(ann, rm(1));
    assert_eq!(cluster.ask(ann), None);
    assert!(cluster.replicas[1].timers.contains(&Timer::Order));

    // An acceptor can wait for several timeouts before it gives up on its leader.
    for _ in 0..10 {
        cluster.step_replica(rm(1), Input::Timer(Timer::Order));
        cluster.deliver_all();
    }

    assert_eq!(cluster.clients[ann].answers, [7]);
}

#[test]
fn missing_dependencies_delay_nothing_else() {
    let mut cluster = TestCluster::new(Membership::new(3), variant(), Unobserved, |_| ());
    let [ann, bob] = [2, 0].map(|home| cluster.client(rm(home)));
    cluster.post(ann, BankOp::Deposit(10));
    cluster.crash(rm(2));
    cluster.network.clear();
    cluster.turn_to(ann, rm(0));

    let dependent = cluster.update(ann, BankOp::Withdraw(3));
    cluster.deliver_all();
    let independent = cluster.update(bob, BankOp::Withdraw(0));
    cluster.deliver_all();

    assert!(cluster.acknowledged_ts(independent).is_some());
    assert_eq!(cluster.acknowledged_ts(dependent), None);
    assert_eq!(cluster.state(rm(0)).consensus.requests.len(), 1, "the dependent update waits");
}

/// A replica that starts from an old copy of its data can hear of a view that it has led. It must not lead
/// that view again, because it has forgotten its proposals.
#[test]
fn leader_of_a_forgotten_view_starts_a_newer_one() {
    let mut cluster = TestCluster::new(Membership::new(3), variant(), Unobserved, |_| ());
    let view = View { round: 5, leader: rm(0) };
    let correction = Message::Consensus(ConsensusMessage::NewView { view });

    cluster.step_replica(rm(0), Input::Message(Sender::Replica(rm(1)), correction));
    cluster.deliver_all();

    assert_eq!(cluster.replica(rm(1)).acceptor().view, View { round: 6, ..view });
}
