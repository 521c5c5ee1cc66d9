//! Tests the async client over real sockets: clones that share a session, cancelled futures, errors, and the
//! shutdown of its runtime. A *posted* update is one that the client sends in the background, without waiting
//! for the acknowledgement.

use chinwag::{
    Client, ClientError, Config, ConnectError, ReplicaId, Route, SessionError, SessionToken,
    blocking, services::Counter, subscription::Since,
};
use chinwag_harness::hosts;
use chinwag_node::{
    client::{ClientSetup, IdempotencyKey, MissingUpdates, Operation},
    config::ClientConfig,
    protocol::{ErasedOp, ServiceVTable},
    replica::{Counters, Host, HostConfig, Input},
    transport::Transport,
};
use chinwag_proto::{causal::ClientId, node::ReplicaNode};
use chinwag_runtime::quic::{ReplicaOptions, ReplicaTransport};
use std::{
    assert_matches,
    cell::Cell,
    collections::BTreeSet,
    pin::pin,
    rc::Rc,
    task::{Context, Waker},
    time::{Duration, Instant},
};
use tokio::{
    runtime::Builder,
    task::{LocalSet, spawn_blocking, spawn_local},
};

/// The time limit for every expected event. After it, the test fails.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Two replicas that run on the test's thread and never gossip with each other.
#[derive(Clone)]
struct Site {
    config: Config,
    /// Whether each replica handles its messages. While a flag is `false`, they queue up in the socket.
    open: Rc<[Cell<bool>; 2]>,
    is_stopping: Rc<Cell<bool>>,
}

/// Starts both replicas, and runs `test` with them on a single-threaded runtime.
fn run<F: Future<Output = ()>>(test: impl FnOnce(Site) -> F) {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let sockets = [0, 1].map(|id| {
        let id = ReplicaId(id);
        let congestion_control = Default::default();
        let options =
            ReplicaOptions { id, keys: None, congestion_control, request_bytes_max: 1 << 20 };
        ReplicaTransport::bind(([127, 0, 0, 1], 0).into(), options).unwrap()
    });

    let config = Config {
        cluster: "test".into(),
        service: "counter".into(),
        replicas: sockets.iter().map(|s| s.address().to_string()).collect(),
        read_replicas: Vec::new(),
        configuration: None,
        value_bytes_max: None,
        described_by: None,
        network: None,
        members_file: None,
        congestion_control: None,
        key_file: None,
        replica: None,
        client: ClientConfig { retry_after_ms: 20, ..ClientConfig::default() },
    };
    let open = Rc::new([Cell::new(true), Cell::new(true)]);
    let site = Site { config, open, is_stopping: Rc::default() };

    LocalSet::new().block_on(&runtime, async {
        for (id, socket) in (0..).zip(sockets) {
            spawn_local(serve(site.clone(), id, socket));
        }
        test(site).await;
    });
}

/// Runs the event loop of one replica.
async fn serve(site: Site, id: u16, mut socket: ReplicaTransport) {
    let node = ReplicaNode::new(ReplicaId(id), site.config.membership());
    let config = HostConfig {
        gossip_interval: TIMEOUT,
        grace: Duration::ZERO,
        ..HostConfig::new(node, site.config.codec(ServiceVTable::for_service::<Counter>()))
    };
    let storage = hosts::founded_storage::<Counter>(site.config.membership());
    let counters = Counters::default();
    let mut host = Host::open(config, storage, counters, Duration::ZERO).unwrap();

    let start = Instant::now();
    loop {
        if site.is_stopping.get() {
            host.begin_stop(start.elapsed());
        }

        while site.open[usize::from(id)].get() {
            let Some((from, bytes)) = socket.receive(Duration::ZERO).unwrap() else { break };
            let input = Input::Message { from, bytes: &bytes };
            for (to, bytes) in host.handle(start.elapsed(), input).unwrap().messages {
                socket.send(to, bytes).unwrap();
            }
        }

        socket.flush().unwrap();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Site {
    async fn client(&self, number: u64, give_up_after: Duration) -> Client<Counter> {
        Client::builder(&self.config)
            .client_id(ClientId(number))
            .timeout(give_up_after)
            .connect()
            .await
            .unwrap()
    }

    async fn client_of(&self, replica: u16, number: u64) -> Client<Counter> {
        let client = self.client(number, TIMEOUT).await;
        client.set_route(Route::Only(ReplicaId(replica)));
        client
    }

    /// Returns a client of the first replica that skips the initial catch-up, so that it sends its first
    /// update at once.
    async fn client_without_catch_up(&self) -> Client<Counter> {
        let builder = Client::builder(&self.config).client_id(ClientId(1)).timeout(TIMEOUT);
        let builder = builder.adapt_setup(|setup| ClientSetup { builds_on_latest: false, ..setup });
        let client = builder.connect().await.unwrap();
        client.set_route(Route::Only(ReplicaId(0)));
        client
    }

    /// Returns a client whose only replica refuses all updates.
    async fn refused_client(&self) -> Client<Counter> {
        self.is_stopping.set(true);
        self.client_of(0, 1).await
    }
}

/// Polls a future once, and drops it.
fn poll_once<F: Future>(future: F) {
    let polled = pin!(future).poll(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending(), "no replica answers");
}

async fn count_to_five(site: Site, number: u64) {
    let client = site.client_of(0, number).await;
    for own in 1..=5 {
        client.update(1).await.unwrap();
        assert!(client.query(()).await.unwrap() >= own);
    }
}

#[test]
fn many_sessions_share_one_thread() {
    run(async |site| {
        let start = |number| spawn_local(count_to_five(site.clone(), number));
        let sessions: Vec<_> = (0..50).map(start).collect();
        for session in sessions {
            session.await.unwrap();
        }

        assert_eq!(site.client_of(0, 99).await.query(()).await.unwrap(), 250);
    });
}

#[test]
fn dropped_futures_leave_the_session_consistent() {
    run(async |site| {
        let client = site.client_without_catch_up().await;
        client.query(()).await.unwrap(); // Without a connection, a dropped update would never leave.

        let mut total = 0;
        for _ in 0..20 {
            site.open[0].set(false);
            poll_once(client.query(()));
            poll_once(client.update(1)); // This update was sent, so the session retries it.
            // This update is never sent, because its future is dropped while it waits for the first one.
            poll_once(client.update(100));
            poll_once(client.query(()));
            site.open[0].set(true);

            client.update(10).await.unwrap();
            total += 11;
            assert_eq!(client.query(()).await.unwrap(), total);
        }
    });
}

#[test]
fn update_of_a_dropped_future_is_applied_once() {
    run(async |site| {
        let client = site.client_without_catch_up().await;
        // An update that is dropped during the handshake is never sent.
        client.query(()).await.unwrap();

        for total in 1..=30 {
            // The future is dropped before, while or after the answer arrives.
            let timeout = Duration::from_micros(300 * total);
            let _ = tokio::time::timeout(timeout, client.update(1)).await;
            assert_eq!(client.query(()).await.unwrap(), i128::from(total));
        }
    });
}

#[test]
fn flush_waits_for_all_posted_updates() {
    run(async |site| {
        let client = site.client_without_catch_up().await;

        site.open[0].set(false);
        for _ in 0..100 {
            client.post(1).await.unwrap();
        }
        poll_once(client.flush());
        site.open[0].set(true);

        client.flush().await.unwrap();

        let reader = site.client_of(0, 2).await;
        assert_eq!(reader.query(()).await.unwrap(), 100);
    });
}

#[test]
fn posted_updates_need_no_further_call() {
    run(async |site| {
        let kept = site.client_of(0, 1).await;
        let dropped = site.client_of(0, 2).await;

        for _ in 0..10 {
            kept.post(1).await.unwrap();
            dropped.post(100).await.unwrap();
        }
        drop(dropped);

        let reader = site.client_of(0, 3).await;
        let all_arrived = async { while reader.query(()).await.unwrap() != 1_010 {} };
        tokio::time::timeout(TIMEOUT, all_arrived).await.unwrap();
        kept.flush().await.unwrap();
        assert!(kept.connection().seen().weight() >= 10);
    });
}

#[test]
fn refused_post_is_reported_once() {
    run(async |site| {
        let client = site.refused_client().await;

        let posted = client.post(1).await.unwrap();

        let error = client.flush().await.unwrap_err();
        assert_matches!(error, ClientError::PostFailed { id, further: 0, .. } if id == posted);
        client.flush().await.unwrap();
    });
}

#[test]
fn flush_reports_a_failure_that_a_clone_has_seen() {
    run(async |site| {
        let client = site.refused_client().await;
        let clone = client.clone();
        client.post(1).await.unwrap();

        let clone_result = clone.query(()).await.map(drop);
        let poster_result = client.flush().await;

        for result in [clone_result, poster_result] {
            assert_matches!(result, Err(ClientError::PostFailed { .. }));
        }
        for informed in [&client, &clone, &client.clone()] {
            informed.flush().await.unwrap();
        }
    });
}

#[test]
fn late_replies_never_reach_the_next_session() {
    run(async |site| {
        let client = site.client_without_catch_up().await;
        poll_once(client.query(()));
        poll_once(client.update(1));
        site.client_of(0, 2).await.query(()).await.unwrap(); // Both replies are in the socket now.

        client.connection().restart();
        client.set_route(Route::Only(ReplicaId(1)));
        client.query(()).await.unwrap();

        assert_eq!(client.connection().seen().weight(), 0);
    });
}

#[test]
fn late_status_does_not_end_a_later_round() {
    run(async |site| {
        let client = site.client_of(0, 1).await;
        poll_once(client.catch_up());
        let done = site.client_of(0, 2).await.update(1).await.unwrap();

        client.catch_up().await.unwrap();

        assert_eq!(client.connection().seen(), done.ts);
    });
}

#[test]
fn dropped_update_with_key_leaves_no_identifier() {
    run(async |site| {
        let key =
            IdempotencyKey { name: "order".into(), number: 0, operation: [1; 32], version: None };
        let client = site.client_of(0, 1).await;
        let before = client.update(1).await.unwrap().id;

        let op = ErasedOp::new::<Counter>(1);
        let keyed = Operation::Keyed { key, op, reuse: Default::default() };
        poll_once(client.connection().execute(keyed));

        let after = client.update(1).await.unwrap().id;
        assert!(after.client == before.client && after > before, "{after:?}");
    });
}

#[test]
fn errors_tell_the_cause_and_the_effect() {
    run(async |site| {
        let writer = site.client_of(0, 1).await;
        writer.update(1).await.unwrap();
        let token: SessionToken = writer.token().to_string().parse().unwrap();
        site.open[0].set(false);

        let reader = site.client(3, TIMEOUT).await;
        assert_eq!(reader.query(()).await.unwrap(), 0, "the other replica answers");

        reader.set_timeout(Duration::from_secs(2));
        reader.merge_token(&token).unwrap();
        let error = reader.query(()).await.unwrap_err();
        let ClientError::DependencyUnavailable(past) = error else { panic!("{error}") };
        assert_eq!(past.missing, [MissingUpdates { origin: ReplicaId(0), from: 1, to: 1 }]);
        assert_eq!(past.answered, [ReplicaId(1)]);

        let statuses = reader.connection().statuses(Duration::from_secs(2)).await;
        assert!(statuses[0].is_none() && statuses[1].is_some());

        site.open[1].set(false);
        reader.set_timeout(Duration::from_millis(100));
        assert_matches!(reader.query(()).await, Err(ClientError::TimedOut { .. }));
        assert_matches!(reader.update(1).await, Err(ClientError::OutcomeUnknown { .. }));
        assert_matches!(reader.query(()).await, Err(ClientError::EarlierUpdatePending));

        site.open[0].set(true);
        reader.set_timeout(TIMEOUT);
        assert_eq!(reader.query(()).await.unwrap(), 2);
    });
}

#[test]
fn timeout_names_the_addresses_of_a_name() {
    run(async |site| {
        let mut config = site.config.clone();
        config.replicas = vec!["localhost:1".into()];
        let builder = Client::<Counter>::builder(&config).timeout(Duration::from_millis(10));

        let error = builder.connect().await.unwrap().query(()).await.unwrap_err().to_string();

        assert!(error.contains("localhost:1 (") && error.contains("127.0.0.1"), "{error}");
    });
}

#[test]
fn client_and_its_futures_may_move_between_threads() {
    fn is_shareable<T: Clone + Send + Sync>(_: &T) {}
    fn is_send<T: Send>(_: &T) {}
    run(async |site| {
        let client = site.client(1, TIMEOUT).await;

        is_shareable(&client);
        is_send(&Client::<Counter>::connect(&site.config));
        is_send(&client.update(1));
        is_send(&client.post(1));
        is_send(&client.query(()));
        is_send(&client.next_notification());
    });
}

#[test]
fn clones_share_one_session() {
    run(async |site| {
        let client = site.client_of(0, 1).await;
        let update = |clone: Client<Counter>| async move { clone.update(1).await.unwrap() };

        let tasks: Vec<_> = (0..50).map(|_| tokio::spawn(update(client.clone()))).collect();

        let mut numbers = BTreeSet::new();
        for task in tasks {
            let done = task.await.unwrap();
            assert!(client.connection().seen().covers(&done.ts));
            numbers.insert(done.id.serial.number);
        }
        assert_eq!(numbers, (0..50).collect());
        assert_eq!(client.query(()).await.unwrap(), 50);
    });
}

#[test]
fn paused_request_delays_no_clone() {
    run(async |site| {
        let client = site.client_of(0, 1).await;
        let mut paused = pin!(client.update(1));
        poll_once(&mut paused);

        client.clone().query(()).await.unwrap();

        paused.await.unwrap();
        assert_eq!(client.query(()).await.unwrap(), 1);
    });
}

#[test]
fn waiting_subscriber_delays_no_clone_and_loses_nothing() {
    run(async |site| {
        let client = site.client_of(0, 1).await;
        client.subscribe(&(), Since::Now).unwrap();
        client.next_notification().await.unwrap();
        let mut waiting = Box::pin(client.next_notification());
        poll_once(&mut waiting);

        // The clone receives the notification, before the answer to its query.
        let clone = client.clone();
        clone.update(5).await.unwrap();
        clone.query(()).await.unwrap();
        drop(waiting);

        let next = tokio::time::timeout(TIMEOUT, clone.next_notification()).await.unwrap();
        assert_eq!(next.unwrap().unwrap().answer, Some(5));
    });
}

#[test]
fn two_waiting_clones_get_one_notification_each() {
    run(async |site| {
        let client = site.client_of(0, 1).await;
        client.subscribe(&(), Since::Now).unwrap();
        client.next_notification().await.unwrap();
        let mut first = Box::pin(client.next_notification());
        let mut second = Box::pin(client.next_notification());
        poll_once(&mut first);
        poll_once(&mut second);

        client.update(5).await.unwrap();
        assert_eq!(first.await.unwrap().unwrap().answer, Some(5));
        poll_once(&mut second);
        client.update(1).await.unwrap();

        assert_eq!(second.await.unwrap().unwrap().answer, Some(6));
    });
}

#[test]
fn builder_continues_after_a_token() {
    run(async |site| {
        let writer = site.client_of(0, 1).await;
        writer.update(5).await.unwrap();
        let foreign = Config { cluster: "other".into(), ..site.config.clone() };
        let connect = |config| Client::<Counter>::builder(config).token(writer.token()).connect();

        let reader = connect(&site.config).await.unwrap();
        let refused = connect(&foreign).await;

        assert_eq!(reader.connection().seen(), writer.connection().seen());
        assert_matches!(refused, Err(ConnectError::Token(SessionError::Foreign)));
    });
}

#[test]
fn calls_end_with_the_runtime_of_their_client() {
    run(async |site| {
        site.open[0].set(false);
        let other = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let connecting = Client::<Counter>::builder(&site.config).timeout(TIMEOUT).connect();
        let client = other.spawn(connecting).await.unwrap().unwrap();
        client.set_route(Route::Only(ReplicaId(0)));
        let mut open = pin!(client.query(()));
        poll_once(&mut open);

        other.shutdown_background();

        assert!(tokio::time::timeout(TIMEOUT, open).await.unwrap().unwrap_err().had_no_effect());
        assert_matches!(client.post(1).await, Err(ClientError::Stopped));
    });
}

#[test]
fn blocking_client_works_and_drops_inside_a_runtime() {
    run(async |site| {
        let config = site.config.clone();
        let work = async move {
            let client =
                blocking::Client::<Counter>::builder(&config).timeout(TIMEOUT).connect().unwrap();
            client.set_route(Route::Only(ReplicaId(0)));
            // Make more calls than tokio's cooperative budget allows a task without yielding.
            for _ in 0..150 {
                client.clone().post(1).unwrap();
            }
        };

        spawn_blocking(|| Builder::new_current_thread().build().unwrap().block_on(work))
            .await
            .unwrap();

        assert_eq!(site.client_of(0, 1).await.query(()).await.unwrap(), 150);
    });
}
