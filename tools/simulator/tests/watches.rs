//! Tests a client that watches and makes requests in one session, through partitions and crashes.
//!
//! The session depends on each notification. If it got updates from both sides of a partition in this way, no
//! replica could serve it.

use crate::support::session::{own_session, receive, run, send};
use chinwag_harness::blocking::{SharedCluster, Socket, first_update};
use chinwag_node::{
    client::{
        CausalContext, ClientError, ClientSetup, Operation, OperationId, Output, REQUEST_TIMEOUT,
        Route, Session,
        pool::{CursorCheck, CursorGuard, SharedKnowledge},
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
    /// The session that sends the posted updates, once there are any.
    sender: Option<(Session, Socket<S>)>,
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
            sender: None,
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

    fn post(&mut self, op: S::Op) {
        let context = self.session.delegate().unwrap();
        self.send_posted(context, op);
    }

    /// Sends an update that was posted in this context, as the runtime's background task does.
    fn send_posted(&mut self, context: CausalContext, op: S::Op) {
        let (mut sender, mut socket) = self.sender.take().unwrap_or_else(|| {
            let (own, socket) = own_session(&self.cluster);
            let setup = ClientSetup { begins_at_nearest: true, ..own.setup().sequential() };
            (Session::new(setup, own.seen().clone()), socket)
        });

        let began = self.cluster.now();
        sender.send_for(&context);
        sender.submit(began, Operation::Persistent(ErasedOp::new::<S>(op))).unwrap();
        while sender.poll_completion().map(|ended| ended.result.unwrap()).is_none() {
            assert!(self.cluster.now() < began + 2 * SECOND, "stalled at {:?}", sender.seen());
            send(&mut sender, &mut socket);
            receive(&self.cluster, &mut sender, &mut socket);
            self.step();
        }
        self.sender = Some((sender, socket));
    }

    /// Makes the session depend on its posted updates, as each call of the runtime's client does.
    fn flush(&mut self) {
        let (sender, _) = self.sender.as_mut().unwrap();
        self.session.adopt(&sender.delegate().unwrap());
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

fn put(key: &str) -> StoreOp {
    StoreOp::Put { key: key.into(), value: "on".into() }
}

/// The client begins to write before rm0 has noticed the cut, when it has lost its quorum, and when it
/// reports its isolation. Other clients then change the watched key on both sides.
#[test]
fn client_watches_and_writes_through_a_cut() {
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

/// By itself, the sender would choose the nearest replica.
#[test]
fn posted_update_goes_to_the_watched_replica() {
    let mut program = Program::<Store>::near_rm0(StoreQuery::Get("flag".into()));
    program.session.prefer(ReplicaId(1));
    program.pass(3 * SECOND);
    program.cluster.isolate(&[0]);
    let posted = program.session.delegate().unwrap();
    program.change_at(1, put("flag"));
    program.pass(SECOND);

    program.send_posted(posted, put("own"));
    program.flush();

    assert_eq!(program.session.seen().get(ReplicaId(0)), 0);
    program.write_and_read(put("own"));
}

/// By itself, the sender would leave the isolated replica, because the update does not depend on it.
#[test]
fn watch_and_pending_post_stay_at_an_isolated_replica() {
    for (changed_at, pending_ms) in [(0, 3_500u32), (0, 8_000), (1, 8_000)] {
        let mut program = Program::<Store>::near_rm0(StoreQuery::Get("flag".into()));
        program.cluster.isolate(&[0]);
        let posted = program.session.delegate().unwrap();
        program.change_at(changed_at, put("flag"));
        program.pass(pending_ms * MS);

        program.send_posted(posted, put("own"));
        program.pass(3 * SECOND);
        program.flush();

        assert_eq!(program.session.seen().get(ReplicaId(1)), 0, "rm{changed_at}, {pending_ms} ms");
        program.write_and_read(put("own"));
    }
}

/// The sender waits for the status of rm1, which is slow, and meanwhile gets those of the majority.
#[test]
fn pending_post_stays_with_the_watch_in_a_minority() {
    let cluster = SharedCluster::<Store>::new(5);
    cluster.set_client_delays([1, 30, 20, 20, 20]);
    let mut program = Program::watching(&cluster, StoreQuery::Get("flag".into()));
    for other in 2..5 {
        cluster.sever(0, other);
        cluster.sever(1, other);
    }
    let posted = program.session.delegate().unwrap();
    program.change_at(0, put("flag"));
    program.pass(8 * SECOND);

    program.send_posted(posted, put("own"));
    program.flush();

    assert_eq!(program.session.seen().get(ReplicaId(0)), 2);
    program.write_and_read(put("own"));
}

#[test]
fn posts_leave_an_isolated_replica_with_the_watch() {
    let mut program = Program::<Counter>::near_rm0(());
    program.post(1);
    program.pass(SECOND);
    program.cluster.isolate(&[0]);
    program.change_at(1, 1);
    program.pass(8 * SECOND);

    program.post(1);
    program.flush();

    assert!(program.notifications.contains(&NotificationKind::Connected));
    assert_eq!(program.session.seen().get(ReplicaId(0)), 1);
}

/// The session has not adopted the acknowledgement, because it has made no call since.
#[test]
fn watch_stays_with_an_acknowledged_post() {
    let mut program = Program::<Counter>::near_rm0(());
    program.cluster.isolate(&[0]);
    program.change_at(1, 1);
    let posted = program.session.delegate().unwrap();
    program.pass(8 * SECOND);

    // The update passes before the watch can learn of it.
    let (mut sender, mut socket) = own_session(&program.cluster);
    sender.send_for(&posted);
    run(
        &program.cluster,
        &mut sender,
        &mut socket,
        Operation::Persistent(ErasedOp::new::<Counter>(1)),
    )
    .unwrap();
    drop(posted);
    program.session.handle_timeout(program.cluster.now());
    program.step();

    assert_eq!(program.polled, 0);
}

/// A gateway whose watch is at rm0, and which has served an update at rm1.
struct Gateway {
    watch: Program<Counter>,
    guard: CursorGuard,
    knowledge: SharedKnowledge,
}

impl Gateway {
    /// Isolates these members before the update.
    fn start(isolated: &[u16]) -> Self {
        let mut watch = Program::<Counter>::near_rm0(());
        watch.session.set_route(Route::Only(ReplicaId(0)));
        let guard = CursorGuard::new(watch.cluster.now(), &watch.session);
        watch.pass(3 * SECOND);
        watch.cluster.isolate(isolated);

        let (mut request, mut socket) = own_session(&watch.cluster);
        request.set_route(Route::Only(ReplicaId(1)));
        let update = Operation::Update(ErasedOp::new::<Counter>(1));
        run(&watch.cluster, &mut request, &mut socket, update).unwrap();
        let mut knowledge = SharedKnowledge::default();
        knowledge.note_token(&request);

        Self { watch, guard, knowledge }
    }

    /// Changes the value at rm0, and returns the first step for the cursor of that change.
    fn change(&mut self) -> CursorCheck {
        let before = self.watch.session.seen().get(ReplicaId(0));
        self.watch.change_at(0, 1);
        while self.watch.session.seen().get(ReplicaId(0)) == before {
            self.watch.step();
        }
        self.guard.check(self.watch.cluster.now(), &self.knowledge, &self.watch.session)
    }

    /// Changes the value at rm0, and returns the final verdict on the cursor of that change.
    fn change_and_decide(&mut self) -> CursorCheck {
        let mut check = self.change();
        let cluster = &self.watch.cluster;
        let (mut session, mut socket) = own_session(cluster);
        while let CursorCheck::Ask(replicas) = check {
            let round = Operation::Status { replicas, wait: SECOND };
            let Ok(Output::Statuses(statuses)) = run(cluster, &mut session, &mut socket, round)
            else {
                panic!("a round of status requests ends with the statuses")
            };
            check = self.guard.on_statuses(cluster.now(), &statuses);
        }
        check
    }
}

#[test]
fn gateway_ends_a_watch_only_in_a_partition() {
    let verdicts =
        [&[][..], &[2], &[0]].map(|isolated| Gateway::start(isolated).change_and_decide());

    assert_eq!(verdicts, [CursorCheck::Send, CursorCheck::Send, CursorCheck::End]);
}

#[test]
fn gateway_keeps_a_watch_that_is_tied_to_its_side() {
    let mut gateway = Gateway::start(&[0]);
    gateway.change();
    gateway.guard = CursorGuard::new(Duration::ZERO, &gateway.watch.session);

    assert_eq!(gateway.change_and_decide(), CursorCheck::Send);
}

#[test]
fn gateway_waits_only_once_for_a_dead_replica() {
    let mut gateway = Gateway::start(&[1]);
    gateway.watch.cluster.cut_off(1);

    let verdicts = [gateway.change_and_decide(), gateway.change()];

    assert_eq!(verdicts, [CursorCheck::Send, CursorCheck::Send]);
}
