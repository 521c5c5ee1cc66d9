//! Tests how the events of watches are charged to their access tokens, and what happens without room.

use super::common::{Cluster, begin, open_to_all, read_until};
use crate::{
    http::{
        credentials::Credentials,
        local_replica::LocalReplica,
        middleware,
        quota::Permit,
        router::Router,
        sessions::Sessions,
        watch::memory::{Encoded, EventEncoder, SharedEvents},
    },
    telemetry::ApiMetrics,
};
use axum::{
    body::{Body, BodyDataStream, Bytes},
    extract::ConnectInfo,
    http::Request,
};
use chinwag_node::{
    protocol::{ErasedAnswer, ErasedQuery, ServiceVTable},
    wire::{Notification, NotificationKind, WatchCursor},
};
use chinwag_proto::service::{AppliedUpdate, Service};
use futures_util::{StreamExt, future::join};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, sync::Arc};
use tower::ServiceExt;

/// The memory for the responses and events of one access token, in bytes.
const SHARE: usize = 96 << 20;

/// The size of a large answer, in bytes. Its conversion lets other watches run first.
const LARGE: usize = 100_000;

/// A text to which each update appends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Text(String);

impl Service for Text {
    const NAME: &str = "text";
    type Op = String;
    type Query = u8;
    type Answer = String;

    fn apply(&mut self, update: AppliedUpdate<'_, String>) {
        self.0 += update.op;
    }

    fn answer(&self, _: &u8) -> String {
        self.0.clone()
    }
}

/// The state of a server whose quota a test can fill, and its cluster.
struct Fixture {
    cluster: Cluster,
    api: Arc<Sessions>,
    shared: SharedEvents,
    cursor: WatchCursor,
}

impl Fixture {
    fn new(replicas: u16) -> Self {
        let cluster = Cluster::start::<Text>(replicas, &open_to_all());
        let api = Arc::new(Sessions::new(
            ServiceVTable::for_service::<Text>(),
            cluster.configs[0].clone(),
            Arc::new(Credentials::read(&open_to_all(), None).unwrap()),
            None,
            LocalReplica::default(),
            ApiMetrics::default(),
        ));

        let id = read_until(&mut begin(&cluster.urls[0], "GET watch?query=0", "", ""), "id: ");
        let cursor = id.strip_prefix("id: ").unwrap().parse().unwrap();
        Self { cluster, api, shared: SharedEvents::default(), cursor }
    }

    /// Takes all memory of an access token, apart from this number of bytes.
    fn leave_room(&self, name: &str, bytes: usize) -> Permit {
        self.api.response_memory().try_acquire(name, SHARE - bytes).unwrap()
    }

    fn notification(&self, answer: String) -> Arc<Notification> {
        Arc::new(Notification {
            kind: NotificationKind::Changed,
            updates: Vec::new(),
            answer: Some(ErasedAnswer::new::<Text>(answer)),
            cursor: self.cursor.clone(),
        })
    }

    /// Returns the event for a watch of this access token, or `None` if the watch must wait for memory.
    async fn encode(
        &self,
        name: &str,
        notification: &Arc<Notification>,
        reserved: Option<Permit>,
    ) -> Option<Bytes> {
        let query = ErasedQuery::new::<Text>(0);
        let bytes = notification.answer.as_ref().unwrap().size().unwrap();
        let encoder =
            EventEncoder::new(&self.api, name, self.api.service(), &query, Some(&self.shared));

        match encoder.encode_within_quota(Arc::clone(notification), bytes, reserved).await {
            Ok(Encoded::Event(event)) => Some(event),
            Ok(Encoded::NeedsMemory(_)) => None,
            Err(end) => panic!("{}", end.text()),
        }
    }

    /// Opens a watch, as a client of a gateway without access tokens.
    async fn watch(&self) -> BodyDataStream {
        let request = Request::get("/v1/watch?query=0")
            .header("Host", "localhost")
            .extension(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 9))))
            .body(Body::empty());
        let service = middleware::service(Router::new(Arc::clone(&self.api), None, None));
        service.oneshot(request.unwrap()).await.unwrap().into_body().into_data_stream()
    }
}

/// Reads a watch up to the part with this text. Fails if none comes among the next parts.
async fn expect_part(watch: &mut BodyDataStream, text: &str) {
    for _ in 0..8 {
        let part = watch.next().await.expect(text).unwrap();
        if str::from_utf8(&part).unwrap().contains(text) {
            return;
        }
    }
    panic!("the watch lacks {text}");
}

#[tokio::test]
async fn large_event_is_charged_until_it_is_sent() {
    let server = Fixture::new(1);
    let has_room = |bytes| server.api.response_memory().try_acquire("shop", bytes).is_some();

    let event = server.encode("shop", &server.notification("a".repeat(LARGE)), None).await.unwrap();

    let rest = SHARE - event.len();
    assert_eq!([rest, rest + 1].map(has_room), [true, false]);
    drop(event);
    assert!(has_room(SHARE));
}

#[tokio::test]
async fn small_event_passes_a_full_quota() {
    let server = Fixture::new(1);
    let _held = server.leave_room("shop", 0);

    let event = server.encode("shop", &server.notification("a".into()), None).await;

    assert!(event.is_some());
}

/// A conversion needs room for two copies, unless the watch has waited and its notification has grown since.
#[tokio::test]
async fn watch_that_has_waited_keeps_its_place() {
    let server = Fixture::new(1);
    let notification = server.notification("a".repeat(LARGE));
    let room = 3 * LARGE / 2;
    let _held = server.leave_room("shop", room);

    let at_once = server.encode("shop", &notification, None).await.is_some();
    let reserved = server.api.response_memory().try_acquire("shop", room);
    let after_waiting = server.encode("shop", &notification, reserved).await.is_some();

    assert_eq!([at_once, after_waiting], [false, true]);
}

/// The room suffices for one reservation and one event, but not for two reservations.
#[tokio::test]
async fn watches_of_one_token_share_a_reservation() {
    let server = Fixture::new(1);
    let notification = server.notification("a".repeat(LARGE));
    let _held = server.leave_room("shop", 7 * LARGE / 2);
    let encode = || server.encode("shop", &notification, None);

    let (first, second) = join(encode(), encode()).await;

    assert_eq!([first.is_some(), second.is_some()], [true, true]);
}

#[tokio::test]
async fn watch_uses_no_reservation_of_another_token() {
    let server = Fixture::new(1);
    let notification = server.notification("a".repeat(LARGE));
    let _held = server.leave_room("greedy", 0);
    let encode = |name| server.encode(name, &notification, None);

    let (modest, greedy) = join(encode("modest"), encode("greedy")).await;

    assert_eq!([modest.is_some(), greedy.is_some()], [true, false]);
}

#[tokio::test]
async fn simultaneous_notifications_keep_their_own_events() {
    let server = Fixture::new(1);
    let answers = ["a", "b"].map(|letter| letter.repeat(LARGE));
    let [first, second] = answers.clone().map(|answer| server.notification(answer));

    let (first, second) =
        join(server.encode("shop", &first, None), server.encode("shop", &second, None)).await;

    for (event, answer) in [first, second].into_iter().zip(answers) {
        assert!(str::from_utf8(&event.unwrap()).unwrap().contains(&answer));
    }
}

/// After a wait for memory, the watch would subscribe again, and could miss the end of the isolation.
#[tokio::test]
async fn isolated_watch_ends_instead_of_waiting_for_memory() {
    let server = Fixture::new(2);
    let append =
        |text: &str| server.cluster.ask(0, "POST update", &[], &format!("{text:?}")).status;
    // A new replica takes updates only after its peers have answered.
    assert_eq!(append("first"), 200);
    let mut watch = server.watch().await;
    expect_part(&mut watch, "started").await;
    server.cluster.stop(1);
    expect_part(&mut watch, "event: isolated").await;
    let _held = server.leave_room("", 0);

    assert_eq!(append(&"a".repeat(LARGE)), 200);

    expect_part(&mut watch, ": the server has no memory for the next event").await;
    assert!(watch.next().await.is_none());
}
