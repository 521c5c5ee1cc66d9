//! Tests a client that watches and makes requests in one session, through partitions and crashes.
//!
//! The session depends on each notification. If it got updates from both sides of a partition in this way, no
//! replica could serve it.

use crate::support::session::{own_session, receive};
use chinwag_harness::blocking::{SharedCluster, Socket, first_update};
use chinwag_node::{
    client::{
        ClientError, Operation, OperationId, REQUEST_TIMEOUT, Route, Session, pool::SharedKnowledge,
    },
    protocol::{ErasedOp, ErasedQuery},
    transport::{Clock, Transport},
    wire::{NotificationKind, Packet, Since},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    service::Service,
};
use chinwag_service::{
    demos::Counter,
    store::{Store, StoreOp, StoreQuery},
};
use chinwag_simulator::cluster::node_address;
use std::{collections::BTreeSet, time::Duration};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// A program in which one task waits for notifications all the time, while others make calls.
struct Program<S: Service> {
    cluster: SharedCluster<S>,
    session: Session,
    socket: Socket<S>,
    query: ErasedQuery,
    wait: Option<OperationId>,
    calls: BTreeSet<OperationId>,
    notifications: Vec<NotificationKind>,
    watch_errors: Vec<ClientError>,
    /// The replica that got the last poll.
    polled: u16,
    /// The number of updates that other clients have sent.
    foreign_updates: u64,
}

impl<S: Service> Program<S> {
    /// Subscribes in a cluster of three, of which rm0 is the nearest by far.
    fn near_rm0(query: S::Query) -> Self {
        let cluster = SharedCluster::new(3);
        cluster.set_client_delays([1, 20, 30]);
        Self::watching(&cluster, query)
    }

    /// Subscribes, and waits for the first notification.
    fn watching(cluster: &SharedCluster<S>, query: S::Query) -> Self {
        let (mut session, socket) = own_session(cluster);
        let query = ErasedQuery::new::<S>(query);
        session.subscribe(&query, Since::Now).unwrap();

        let mut program = Self {
            cluster: cluster.clone(),
            session,
            socket,
            query,
            wait: None,
            calls: BTreeSet::new(),
            notifications: Vec::new(),
            watch_errors: Vec::new(),
            polled: 0,
            foreign_updates: 0,
        };
        program.pass(100 * MS);
        assert_eq!(program.take_notifications(), [NotificationKind::Started]);
        program
    }

    /// Makes an update and then a query. Panics if one of them fails or stalls.
    fn write_and_read(&mut self, op: S::Op) {
        self.call(Operation::Update(ErasedOp::new::<S>(op)));
        self.call(Operation::Query(self.query.clone()));
    }

    fn call(&mut self, operation: Operation) {
        let began = self.cluster.now();
        self.begin(operation);
        while !self.calls.is_empty() {
            assert!(
                self.cluster.now() < began + 2 * SECOND,
                "stalled at {:?}",
                self.session.seen()
            );
            self.step();
        }
    }

    fn begin(&mut self, operation: Operation) {
        self.calls.insert(self.session.submit(self.cluster.now(), operation).unwrap());
    }

    /// Lets another client send an update to this member.
    fn change_at(&mut self, member: u16, op: S::Op) {
        self.foreign_updates += 1;
        let update = first_update(1_000 + self.foreign_updates, Timestamp::zero(3), op);
        self.cluster.send_update(member, update);
    }

    fn take_notifications(&mut self) -> Vec<NotificationKind> {
        std::mem::take(&mut self.notifications)
    }

    fn pass(&mut self, time: Duration) {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            self.step();
        }
    }

    fn step(&mut self) {
        if self.wait.is_none() {
            self.wait = self.session.submit(self.cluster.now(), Operation::AwaitNotification).ok();
        }

        let codec = self.session.setup().codec;
        while let Some(transmit) = self.session.poll_transmit() {
            if matches!(codec.decode(&transmit.bytes), Ok((_, Packet::Poll(_)))) {
                self.polled = transmit.to.port() - node_address(ReplicaId(0)).port();
            }
            self.socket.send(transmit.to.into(), transmit.bytes).unwrap();
        }
        receive(&self.cluster, &mut self.session, &mut self.socket);

        while let Some(completion) = self.session.poll_completion() {
            if self.calls.remove(&completion.id) {
                completion.result.unwrap();
                continue;
            }
            self.wait = None;
            self.watch_errors.extend(completion.result.err());
            self.notifications.extend(self.session.take_notification().map(|next| next.kind));
        }
    }
}

/// The client begins to write before rm0 has noticed the cut, when it has lost its quorum, and when it
/// reports its isolation. Other clients then change the watched key on both sides.
#[test]
fn client_watches_and_writes_through_a_cut() {
    let put = |key: &str| StoreOp::Put { key: key.into(), value: "on".into() };

    for first_write_ms in [0, 3_500, 5_600u32] {
        println!("the first write comes {first_write_ms} ms after the cut");
        let mut program = Program::<Store>::near_rm0(StoreQuery::Get("flag".into()));
        program.write_and_read(put("own"));
        program.pass(SECOND);

        program.cluster.isolate(&[0]);
        program.pass(first_write_ms * MS);
        for _ in 0..8 {
            program.write_and_read(put("own"));
            program.change_at(0, put("flag"));
            program.change_at(1, put("flag"));
            program.pass(900 * MS);
        }

        assert!(program.watch_errors.is_empty(), "{:?}", program.watch_errors);
        assert!(program.notifications.contains(&NotificationKind::Changed));
    }
}

/// The change at rm0 comes during the catch-up of an update at rm1, while it is in flight, or afterwards.
#[test]
fn watch_follows_a_session_that_has_moved() {
    for change_after_ms in [1, 30, 70, 200u32] {
        let mut program = Program::<Counter>::near_rm0(());
        program.cluster.isolate(&[0]);

        // The poll is still held at rm0.
        program.session.prefer(ReplicaId(1));
        program.session.set_route(Route::Only(ReplicaId(1)));
        program.call(Operation::Query(program.query.clone()));
        program.session.set_route(Route::Fastest);
        program.begin(Operation::Update(ErasedOp::new::<Counter>(1)));
        program.pass(change_after_ms * MS);
        program.change_at(0, 1);
        program.pass(200 * MS);

        program.write_and_read(1);
    }
}

#[test]
fn watch_leaves_an_isolated_replica_with_a_reading_session() {
    let mut program = Program::<Counter>::near_rm0(());
    program.call(Operation::Query(program.query.clone()));
    program.cluster.isolate(&[0]);
    program.change_at(1, 1);

    for _ in 0..30 {
        program.call(Operation::Query(program.query.clone()));
        program.pass(250 * MS);
    }

    use NotificationKind::{Changed, Connected, Isolated};
    assert_eq!(program.take_notifications(), [Isolated, Changed, Connected]);
}

#[test]
fn cursor_from_the_other_side_does_not_split_the_session() {
    let mut program = Program::<Counter>::near_rm0(());
    program.cluster.isolate(&[0]);
    program.write_and_read(1);
    let mut other = program.cluster.client_of(1, REQUEST_TIMEOUT);
    other.update(1).unwrap();
    other.subscribe(&(), Since::Now).unwrap();
    let cursor = other.next_notification(SECOND).unwrap().unwrap().cursor;
    program.pass(6 * SECOND);

    program.session.subscribe(&program.query, Since::Cursor(cursor)).unwrap();
    program.pass(5 * SECOND);

    program.write_and_read(1);
    assert_eq!(program.session.seen().get(ReplicaId(1)), 0);
}

/// The first replica that fails stays away, and each later one returns.
#[test]
fn watch_fails_over_within_one_poll_after_earlier_failures() {
    let cluster = SharedCluster::<Counter>::new(5);
    let mut program = Program::watching(&cluster, ());
    let dead = program.polled;

    for round in 0..10 {
        let failed = program.polled;
        cluster.cut_off(failed);
        program.change_at((0..5).find(|other| ![dead, failed].contains(other)).unwrap(), 1);
        program.pass(1_300 * MS);

        assert_eq!(program.take_notifications(), [NotificationKind::Changed], "round {round}");

        cluster.isolate(&[]);
        cluster.cut_off(dead);
        program.pass(2 * SECOND);
    }
}

#[test]
fn cancelled_wait_leaves_no_timer_and_sends_no_poll() {
    let Program { cluster, mut session, mut socket, wait, .. } = Program::<Counter>::near_rm0(());

    session.cancel(cluster.now(), wait.unwrap());

    let end = cluster.now() + 3 * SECOND;
    while cluster.now() < end {
        receive(&cluster, &mut session, &mut socket);
        assert!(session.poll_transmit().is_none() && session.next_deadline().is_none());
    }
}

#[test]
fn watch_of_a_gateway_uses_the_replica_of_its_requests() {
    let mut requests = Program::<Counter>::near_rm0(());
    requests.session.set_route(Route::Only(ReplicaId(2)));
    requests.write_and_read(1);
    let mut watch = Program::<Counter>::watching(&requests.cluster, ());
    let mut knowledge = SharedKnowledge::default();

    knowledge.note_replica(&requests.session);
    knowledge.suggest_replica(&mut watch.session);
    watch.pass(2 * SECOND);

    assert_eq!(watch.polled, 2);
}
