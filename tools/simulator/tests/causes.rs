//! Tests that the cause of a failure reaches whoever has to report it.

use crate::support::session::{own_session, receive, run, send};
use chinwag_harness::blocking::{SharedCluster, first_update};
use chinwag_node::{
    client::{ClientError, Operation, Route},
    protocol::{ErasedOp, Message},
    transport::Clock,
    wire::{Cause, ConfigurationRequest, Explanation, Packet},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ReplicaId, Timestamp},
    membership::{ConfigurationAction, ConfigurationCommand, Timeline},
};
use chinwag_service::store::{Condition, Store, StoreOp};
use chinwag_simulator::machine::Node;
use std::{assert_matches, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

fn put() -> StoreOp {
    StoreOp::Put { key: "k".into(), value: "text".into() }
}

/// Sends an update without the checks of a client, and returns its refusal with the explanation before it.
#[track_caller]
fn refusal_of(cluster: &SharedCluster<Store>, replica: u16, op: StoreOp) -> (Refusal, Explanation) {
    cluster.keep_replies_in_order();
    cluster.take_replies();

    cluster.send_update(replica, first_update(9, Timestamp::zero(3), op));
    cluster.pass(SECOND);

    match &cluster.take_replies()[..] {
        [Packet::Explanation(_, explanation), Packet::Message(Message::Refused { reason, .. })] => {
            (*reason, explanation.clone())
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn replica_explains_an_invalid_update_that_its_client_has_let_through() {
    let cluster = SharedCluster::new(3);

    let (reason, explanation) = refusal_of(&cluster, 0, StoreOp::DeletePrefix(String::new()));

    assert_eq!(reason, Refusal::Invalid);
    assert!(explanation.text().starts_with("the prefix is empty"), "{explanation:?}");
}

#[test]
fn read_replica_says_why_it_takes_no_update() {
    let cluster = SharedCluster::new(3);
    let node = Node::new(ReplicaId(3), cluster.cluster().config.service);
    cluster.cluster().nodes.push(node);
    cluster.restart_on(3, Default::default());
    cluster.pass(5 * SECOND);

    assert_eq!(refusal_of(&cluster, 3, put()), (Refusal::ReadOnly, Cause::ReadReplica.into()));
}

#[test]
fn leaving_member_says_why_it_takes_no_update() {
    let cluster = SharedCluster::new(3);
    let action = ConfigurationAction::Leave { id: ReplicaId(2), replica_ts: Timestamp::zero(3) };
    let request =
        ConfigurationRequest::Submit(Timeline::FIRST, ConfigurationCommand { changes: 0, action });
    // The member keeps running, because no peer hears of its request.
    cluster.watch().borrow_mut().loses = |from, _, _| from == 2;

    let operator = Sender::Replica(ReplicaId::READ_REPLICA);
    cluster.send(operator, 2, &Packet::ConfigurationRequest(request));
    cluster.pass(SECOND);

    assert_eq!(refusal_of(&cluster, 2, put()), (Refusal::ReadOnly, Cause::Leaving.into()));
}

/// The member refuses the first update, and the leader declines the second.
#[test]
fn flush_reports_a_failure_for_which_another_operation_has_waited() {
    let add = StoreOp::Add { key: "k".into(), amount: 1, ttl_ms: None };
    let update = |op| Operation::Update(ErasedOp::new::<Store>(op));

    for op in [add.clone(), add.only_if(Condition::Present("k".into()))] {
        let cluster = SharedCluster::<Store>::new(3);
        cluster.keep_replies_in_order();
        let (mut session, mut socket) = own_session(&cluster);
        session.set_route(Route::Only(ReplicaId(0)));
        run(&cluster, &mut session, &mut socket, update(put())).unwrap();

        cluster.sent();
        let abandoned = session.submit(cluster.now(), update(op)).unwrap();
        send(&mut session, &mut socket);
        // The session may catch up before it sends the update.
        while cluster.sent()[0] == [0; 3] {
            assert!(session.poll_completion().is_none());
            receive(&cluster, &mut session, &mut socket);
            send(&mut session, &mut socket);
        }
        session.cancel(cluster.now(), abandoned);
        let unknown = session.poll_completion().unwrap().result;
        assert_matches!(unknown, Err(ClientError::OutcomeUnknown { .. }));

        let [_, first, second] = [Operation::Drain, Operation::Flush, Operation::Flush]
            .map(|operation| run(&cluster, &mut session, &mut socket, operation));

        assert_matches!(first, Err(error) if error.to_string().contains("another kind"));
        second.unwrap();
    }
}
