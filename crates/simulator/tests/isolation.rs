//! Requests at a member that is cut off from its peers.

use crate::support::blocking::{Shared, Socket, first_update};
use chinwag_node::{
    protocol::{ErasedOp, Message},
    session::{ClientError, Operation, Output, Scope, Session},
    transport::{Clock, Transport},
    wire::Packet,
};
use chinwag_proto::{Refusal, ReplicaId, Timestamp};
use chinwag_services::{BankAccount, BankOp};
use chinwag_simulator::cluster::node_address;
use std::time::Duration;

type Bank = Shared<BankAccount>;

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

    assert!(lacks_majority(&client.update(ORDERED)));
    assert!(lacks_majority(&client.update(ORDERED)));
    assert!(lacks_majority(&client.synchronize()));
    client.update(BankOp::Deposit(1)).unwrap();

    assert!(cluster.now() < began + 2 * SECOND);
    cluster.isolate(&[]);
    cluster.pass(SECOND);
    assert_eq!(client.update(ORDERED).unwrap().ts.ordered(), 1);
}

#[test]
fn refused_update_goes_to_a_member_with_a_majority() {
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
        lacks_majority(&cluster.client_of(0, TIMEOUT).update(ORDERED))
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

    let refused = Message::Refused { id: update(2).id, reason: Refusal::NoMajority };
    assert_eq!(cluster.take_replies(), [Packet::Message(refused)]);
}

#[test]
fn undecided_update_keeps_no_later_one_waiting() {
    let cluster = Bank::new(2);
    let (setup, mut socket) = cluster.socket(0);
    let mut session = Session::new(setup, Timestamp::zero(2));
    session.share();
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

    assert!(!first.unwrap_err().had_no_effect() && lacks_majority(&second));
}

#[test]
fn bound_session_sees_only_the_peers_of_its_member() {
    let cluster = Bank::new(3);
    cluster.restart_with(|config| config.gossip_interval = 1_000 * SECOND);
    let (mut setup, mut socket) = cluster.socket(0);
    setup.replicas.fill(Some(node_address(ReplicaId(1))));
    let mut session = Session::new(setup, Timestamp::zero(3));
    session.bind_to_member(ReplicaId(1));
    session.set_timeout(TIMEOUT);
    cluster.isolate(&[2]);

    for peer in [0, 2] {
        cluster.client_of(peer, TIMEOUT).update(BankOp::Deposit(1)).unwrap();
    }
    run(&cluster, &mut session, &mut socket, Operation::CatchUp(None, Scope::Site)).unwrap();

    assert_eq!(*session.seen(), Timestamp::from_iter([1, 0, 0]));
}

fn lacks_majority<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Refused(Refusal::NoMajority)))
}

fn run(
    cluster: &Bank,
    session: &mut Session,
    socket: &mut Socket<BankAccount>,
    operation: Operation,
) -> Result<Output, ClientError> {
    session.submit(cluster.now(), operation)?;
    loop {
        while let Some(transmit) = session.poll_transmit() {
            socket.send(transmit.to.into(), transmit.bytes).unwrap();
        }
        if let Some(completion) = session.poll_completion() {
            return completion.result;
        }

        match socket.receive(SECOND / 100).unwrap() {
            Some((from, bytes)) => session.handle_message_from(cluster.now(), from.socket, &bytes),
            None => session.handle_timeout(cluster.now()),
        }
    }
}
