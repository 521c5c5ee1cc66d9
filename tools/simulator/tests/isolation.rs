//! Tests how requests fail or move elsewhere when a member is cut off from its peers. *Ordered* updates go
//! through consensus and need a quorum, while causal updates, such as deposits, do not.

use crate::support::session::{bound_session, own_session, run};
use chinwag_harness::blocking::{SharedCluster, first_update};
use chinwag_node::{
    client::{ClientError, ClientSetup, Operation, Output, Route, Scope, Session},
    protocol::{ErasedOp, ErasedQuery, Message},
    transport::Clock,
    wire::{Packet, Since},
};
use chinwag_proto::{
    Refusal,
    causal::{ReplicaId, Timestamp},
    service::Order,
};
use chinwag_service::{
    demos::{BankAccount, BankOp},
    store::{Store, StoreOp, StoreQuery},
};
use std::{assert_matches, time::Duration};

type Bank = SharedCluster<BankAccount>;

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);
const ORDERED: BankOp = BankOp::Withdraw(0);

#[test]
fn ordered_update_fails_at_once_and_has_no_effect() {
    let cluster = Bank::new(2);
    cluster.cut_off(1);
    cluster.pass(TIMEOUT);
    let mut client = cluster.client(0, TIMEOUT);
    let began = cluster.now();

    assert!(lacks_quorum(&client.update(ORDERED)));
    assert!(lacks_quorum(&client.update(ORDERED)));
    assert!(lacks_quorum(&client.synchronize()));
    client.update(BankOp::Deposit(1)).unwrap();

    assert!(cluster.now() < began + 2 * SECOND);

    cluster.isolate(&[]);
    cluster.pass(SECOND);
    assert_eq!(client.update(ORDERED).unwrap().ts.ordered(), 1);
}

#[test]
fn refused_update_goes_to_a_member_with_a_quorum() {
    let cluster = Bank::new(3);
    cluster.isolate(&[0]);
    cluster.pass(TIMEOUT);

    cluster.client(0, TIMEOUT).update(ORDERED).unwrap();
}

#[test]
fn member_is_isolated_only_if_its_peers_are_too() {
    let cluster = Bank::new(4);
    cluster.client_of(1, TIMEOUT).update(ORDERED).unwrap();

    let is_refused = [0, 1].map(|member| {
        cluster.sever(member, 2);
        cluster.sever(member, 3);
        cluster.pass(TIMEOUT);
        lacks_quorum(&cluster.client_of(0, TIMEOUT).update(ORDERED))
    });

    assert_eq!(is_refused, [false, true]);
}

#[test]
fn copy_of_a_waiting_update_is_not_refused() {
    let cluster = Bank::new(2);
    let update = |client| first_update(client, Timestamp::zero(2), ORDERED);
    cluster.isolate(&[0]);
    cluster.send_update(0, update(1));
    cluster.pass(TIMEOUT);

    cluster.send_update(0, update(1));
    cluster.send_update(0, update(2));
    cluster.pass(SECOND);

    let refused = Message::Refused { id: update(2).id, reason: Refusal::NoQuorum };
    assert_eq!(cluster.take_replies(), [Packet::Message(refused)]);
}

/// A refusal promises that the update has no effect, but the logged original takes effect when rm1 returns.
#[test]
fn copy_of_a_blocked_update_is_not_refused() {
    let cluster = Bank::new(2);
    let update = |client| first_update(client, Timestamp::from_iter([0, 1]), BankOp::Deposit(1));
    cluster.isolate(&[0]);
    cluster.client_of(1, TIMEOUT).update(BankOp::Deposit(1)).unwrap();
    cluster.send_update(0, update(101));
    cluster.pass(TIMEOUT);

    cluster.send_update(0, update(101));
    cluster.send_update(0, update(102));
    cluster.pass(SECOND);

    let mut refusals = cluster.take_replies();
    refusals.retain(|reply| matches!(reply, Packet::Message(Message::Refused { .. })));
    let refused = Message::Refused { id: update(102).id, reason: Refusal::MissingDependency };
    assert_eq!(refusals, [Packet::Message(refused)]);
}

#[test]
fn lost_session_leaves_a_sent_update_open() {
    let cluster = Bank::new(2);
    let (mut session, mut socket) = own_session(&cluster);
    let deposit = || Operation::Update(ErasedOp::new::<BankAccount>(BankOp::Deposit(1)));
    run(&cluster, &mut session, &mut socket, deposit()).unwrap();

    session.submit(cluster.now(), deposit()).unwrap();
    session.start_over(cluster.now());

    let result = session.poll_completion().unwrap().result;
    assert_matches!(result, Err(ClientError::SessionLost { may_take_effect: true }));
}

#[test]
fn undecided_update_keeps_no_later_one_waiting() {
    let cluster = Bank::new(2);
    let (setup, mut socket) = cluster.socket(0);
    let mut session = Session::new(ClientSetup { is_shared: true, ..setup }, Timestamp::zero(2));
    session.set_timeout(TIMEOUT);
    cluster.cut_off(1);

    let [first, second] = [ORDERED; 2].map(|op| {
        run(
            &cluster,
            &mut session,
            &mut socket,
            Operation::Update(ErasedOp::new::<BankAccount>(op)),
        )
    });

    assert!(!first.unwrap_err().had_no_effect() && lacks_quorum(&second));
}

#[test]
fn bound_session_sees_only_the_peers_of_its_member() {
    let cluster = Bank::new(3);
    cluster.restart_with(|config| config.gossip_interval = 1_000 * SECOND);
    let (mut session, mut socket) = bound_session(&cluster);
    cluster.isolate(&[2]);

    for peer in [0, 2] {
        cluster.client_of(peer, TIMEOUT).update(BankOp::Deposit(1)).unwrap();
    }
    run(&cluster, &mut session, &mut socket, Operation::CatchUp(None, Scope::Site)).unwrap();

    assert_eq!(*session.seen(), Timestamp::from_iter([1, 0, 0]));
}

#[test]
fn bound_session_awaits_no_member_with_a_quorum() {
    let cluster = Bank::connected(12_500, 200);
    cluster.isolate(&[1]);
    cluster.pass(TIMEOUT);
    let (mut session, mut socket) = bound_session(&cluster);
    let began = cluster.now();

    let catch_up = Operation::CatchUp(Some(Order::Forced), Scope::Site);
    run(&cluster, &mut session, &mut socket, catch_up).unwrap();

    assert!(cluster.now() < began + SECOND / 10);
}

/// The other two sites are 200 ms away. The crash comes at the worst time, directly after a heartbeat.
#[test]
fn readers_writers_and_watchers_begin_again_within_five_seconds() {
    let get = || ErasedQuery::new::<Store>(StoreQuery::Get("door".into()));
    let delete = || Operation::Update(ErasedOp::new::<Store>(StoreOp::Delete("door".into())));
    let calls: [&dyn Fn() -> Operation; 3] =
        [&|| Operation::Query(get()), &delete, &|| Operation::AwaitNotification];

    for call in calls {
        let cluster = SharedCluster::<Store>::connected(12_500, 200);
        cluster.set_round_trip((1, 3), 200);
        cluster.set_round_trip((2, 3), 200);
        cluster.pass(SECOND * 11 / 10);

        let (mut session, mut socket) = own_session(&cluster);
        session.set_route(Route::Only(ReplicaId(0)));
        cluster.isolate(&[0]);
        run(&cluster, &mut session, &mut socket, delete()).unwrap();
        session.set_route(Route::Fastest);
        session.subscribe(&get(), Since::Now).unwrap();

        cluster.cut_off(0);
        let deadline = cluster.now() + 5 * SECOND;
        let mut result = Ok(Output::Done);
        while result.is_ok() && cluster.now() < deadline {
            result = run(&cluster, &mut session, &mut socket, call());
        }

        assert_matches!(result, Err(ClientError::SessionLost { .. }));
        run(&cluster, &mut session, &mut socket, call()).unwrap();
        assert!(cluster.now() < deadline);
    }
}

#[test]
fn silent_first_replica_costs_less_than_a_second() {
    let cluster = Bank::new(3);
    cluster.cut_off(0);
    let (mut session, mut socket) = own_session(&cluster);
    let began = cluster.now();

    let deposit = Operation::Update(ErasedOp::new::<BankAccount>(BankOp::Deposit(1)));
    run(&cluster, &mut session, &mut socket, deposit).unwrap();

    assert!(cluster.now() < began + SECOND);
}

#[test]
fn search_for_dependencies_backs_off_from_a_silent_replica() {
    let cluster = Bank::new(1);
    let (mut session, mut socket) = own_session(&cluster);
    let deposit = || Operation::Update(ErasedOp::new::<BankAccount>(BankOp::Deposit(1)));
    run(&cluster, &mut session, &mut socket, deposit()).unwrap();
    cluster.cut_off(0);
    cluster.sent();

    run(&cluster, &mut session, &mut socket, deposit()).unwrap_err();

    let [_, _, status_requests] = cluster.sent();
    assert!(status_requests[0] < 25, "{status_requests:?} in {TIMEOUT:?}");
}

fn lacks_quorum<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Refused(Refusal::NoQuorum)))
}
