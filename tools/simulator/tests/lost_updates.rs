//! Tests that a session notices an update which was lost with a removed member, even if it merges that
//! update's timestamp with one from after the removal. The merged timestamp no longer shows the loss.

use crate::support::session::{own_session, receive, run, send};
use chinwag_harness::blocking::{SharedCluster, Socket};
use chinwag_node::{
    client::{ClientError, Operation, Output, REQUEST_TIMEOUT, Route, Session},
    protocol::{ErasedOp, ErasedQuery},
    transport::{Clock, Transport},
    wire::{ConfigurationRequest, Packet, SessionError, Since, SubscribeError},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::ReplicaId,
    membership::{ConfigurationAction, ConfigurationCommand, GAP_NUMBERS, Timeline},
};
use chinwag_service::demos::Counter;
use chinwag_simulator::cluster::node_address;
use std::{assert_matches, task::Waker, time::Duration};

const REMOVED: ReplicaId = ReplicaId(0);
const REMAINING: ReplicaId = ReplicaId(1);
const SECOND: Duration = Duration::from_secs(1);

/// The session of a program, in a cluster whose rm0 was removed during a partition and still serves clients.
struct Program {
    cluster: SharedCluster<Counter>,
    session: Session,
    socket: Socket<Counter>,
}

impl Program {
    /// Makes one update at this member, which all members get before the removal.
    fn after_update_at(member: ReplicaId) -> Self {
        let cluster = SharedCluster::new(3);
        let (session, socket) = own_session(&cluster);
        let mut program = Self { cluster: cluster.clone(), session, socket };
        program.run_at(member, update()).unwrap();
        cluster.pass(SECOND);

        cluster.isolate(&[REMOVED.0]);
        cluster.pass(10 * SECOND);
        let action = ConfigurationAction::RemoveLost { id: REMOVED };
        let command = ConfigurationCommand { changes: 0, action };
        let request = ConfigurationRequest::Submit(Timeline::FIRST, command);
        // The operator's tool shares its address with the first client.
        let operator = Sender::Replica(ReplicaId::READ_REPLICA);
        cluster.send(operator, REMAINING.0, &Packet::ConfigurationRequest(request));
        cluster.pass(5 * SECOND);
        cluster.take_replies();

        assert!(cluster.host(REMAINING.0).status().value_ts.get(REMOVED) >= GAP_NUMBERS);
        program
    }

    fn run_at(&mut self, replica: ReplicaId, operation: Operation) -> Result<Output, ClientError> {
        self.session.set_route(Route::Only(replica));
        run(&self.cluster, &mut self.session, &mut self.socket, operation)
    }

    /// Sends a request, and returns the reply without passing it to the session.
    fn reply_from(&mut self, replica: ReplicaId, operation: Operation) -> (ReplicaId, Vec<u8>) {
        self.session.set_route(Route::Only(replica));
        self.session.submit(self.cluster.now(), operation).unwrap();
        send(&mut self.session, &mut self.socket);
        (replica, self.socket.receive(SECOND).unwrap().expect("a reply").1)
    }

    fn deliver(&mut self, (from, bytes): &(ReplicaId, Vec<u8>)) {
        self.session.handle_message(self.cluster.now(), Some(node_address(*from).into()), bytes);
    }
}

fn update() -> Operation {
    Operation::Update(ErasedOp::new::<Counter>(1))
}

fn query() -> Operation {
    Operation::Query(ErasedQuery::new::<Counter>(()))
}

#[test]
fn concurrent_reply_does_not_hide_a_lost_update() {
    let cases: [fn() -> Operation; 2] = [update, query];
    for (at_removed, order) in cases.into_iter().flat_map(|case| [(case, [0, 1]), (case, [1, 0])]) {
        let mut program = Program::after_update_at(REMAINING);
        program.cluster.client_of(REMOVED.0, REQUEST_TIMEOUT).update(1).unwrap();
        let replies =
            [program.reply_from(REMOVED, at_removed()), program.reply_from(REMAINING, query())];

        for index in order {
            program.deliver(&replies[index]);
            program.session.poll_completion().unwrap().result.unwrap();
        }

        let results = [(); 2].map(|()| program.run_at(REMAINING, query()));
        assert_matches!(results, [Err(ClientError::SessionLost { .. }), Ok(_)], "{order:?}");
    }
}

#[test]
fn token_keeps_a_loss_that_a_reply_would_hide() {
    let mut program = Program::after_update_at(REMAINING);
    let replies = [program.reply_from(REMAINING, query()), program.reply_from(REMOVED, update())];
    replies.iter().for_each(|reply| program.deliver(reply));

    let mut next = program.cluster.client_of(REMAINING.0, REQUEST_TIMEOUT);
    next.merge_token(&program.session.token()).unwrap();

    assert_matches!(next.query(()), Err(ClientError::Refused(Refusal::Restored)));
}

#[test]
fn session_without_a_lost_update_survives_the_removal() {
    let mut program = Program::after_update_at(REMOVED);

    program.run_at(REMAINING, query()).unwrap();

    assert!(program.session.has_genuine_token(), "a session file would miss this read");
    let mut next = program.cluster.client_of(REMAINING.0, REQUEST_TIMEOUT);
    next.merge_token(&program.session.token()).unwrap();
    assert_eq!(next.query(()).unwrap(), 1);
    program.run_at(REMAINING, update()).unwrap();
}

/// Without a signature for the reply's timestamp, the token would count as forged.
#[test]
fn token_still_names_its_loss_after_a_further_reply() {
    let mut program = Program::after_update_at(REMAINING);
    program.run_at(REMAINING, query()).unwrap();
    let mut loser = program.cluster.client_of(REMOVED.0, REQUEST_TIMEOUT);
    loser.update(1).unwrap();
    program.cluster.client_of(REMAINING.0, REQUEST_TIMEOUT).update(1).unwrap();
    let Program { cluster, session, socket } = &mut program;
    session.submit(cluster.now(), query()).unwrap();
    send(session, socket);

    session.merge_token(&loser.token()).unwrap();
    while session.poll_completion().map(|completion| completion.result.unwrap()).is_none() {
        receive(cluster, session, socket);
        send(session, socket);
    }

    let mut next = program.cluster.client_of(REMAINING.0, REQUEST_TIMEOUT);
    next.merge_token(&program.session.token()).unwrap();
    assert_matches!(next.query(()), Err(ClientError::Refused(Refusal::Restored)));
}

#[test]
fn first_notification_waits_for_the_check_of_merged_tokens() {
    let mut program = Program::after_update_at(REMAINING);
    program.run_at(REMOVED, update()).unwrap();
    let mut newer = program.cluster.client_of(REMAINING.0, REQUEST_TIMEOUT);
    newer.query(()).unwrap();
    let mut watcher = program.cluster.client_of(REMAINING.0, REQUEST_TIMEOUT);

    watcher.merge_token(&program.session.token()).unwrap();
    watcher.subscribe(&(), Since::Session(newer.token())).unwrap();

    let first = watcher.next_notification(REQUEST_TIMEOUT);
    assert_matches!(first, Err(ClientError::Refused(Refusal::Restored)));
}

/// rm0 stands for any replica that has yet to learn of the removal.
#[test]
fn lagging_replica_subscribes_no_token_that_could_hide_a_loss() {
    let mut program = Program::after_update_at(REMAINING);
    let replies = [program.reply_from(REMAINING, query()), program.reply_from(REMOVED, update())];
    replies.iter().for_each(|reply| program.deliver(reply));

    let errors = [REMOVED, REMAINING].map(|replica| {
        let subscriptions = program.cluster.host(replica.0).subscriptions(Waker::noop().clone());
        let since = Since::Session(program.session.token());
        subscriptions.subscribe(ErasedQuery::new::<Counter>(()), since).err()
    });

    use SessionError::{Lost, Unverified};
    assert_matches!(
        errors,
        [Some(SubscribeError::Token(Unverified)), Some(SubscribeError::Token(Lost))]
    );
}
