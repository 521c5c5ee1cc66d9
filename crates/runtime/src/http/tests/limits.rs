//! Greedy clients, and the room that they leave for others.

use super::{
    common::{Cluster, begin, read_until},
    credentials::{Files, bearer},
};
use crate::http::{
    budget::{Budget, Client, anonymous},
    connections::Connections,
    sessions::SESSIONS_MAX,
    socket::Socket,
};
use chinwag_proto::ReplicaId;
use chinwag_services::Store;
use futures_util::FutureExt;
use serde_json::json;
use std::{
    future::poll_fn,
    io::{ErrorKind, Write},
    iter::from_fn,
    net::TcpStream,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpListener,
    runtime::Runtime,
    sync::oneshot::error::TryRecvError,
    time::timeout,
};

fn client(token: &str, address: u8) -> Client {
    (Some(token.into()), [10, 0, 0, address].into())
}

#[test]
fn each_token_and_address_gets_a_share() {
    let budget = Budget::new(64);
    let take_all = |client| from_fn(|| budget.take(&client, 1).now_or_never()).collect::<Vec<_>>();

    let held = [client("a", 1), client("a", 2), client("a", 3), client("b", 1)].map(take_all);

    assert_eq!(held.each_ref().map(Vec::len), [32, 16, 0, 8]);
}

#[test]
fn client_waits_only_behind_its_own_requests() {
    let budget = Budget::new(64);
    let greedy = client("a", 1);
    let held = budget.try_take(&greedy, 32);
    let mut queued = pin!(budget.take(&greedy, 1));

    assert!(queued.as_mut().now_or_never().is_none());
    assert!(budget.take(&client("b", 1), 1).now_or_never().is_some());
    drop(held);
    assert!(queued.now_or_never().is_some());
}

#[test]
fn full_server_closes_connections_of_the_greediest() {
    for greedy in [client("b", 1), client("a", 2), anonymous([10, 0, 0, 1].into())] {
        let connections = Connections::new(32);
        let open = |client: &Client| {
            let (connection, closed) = connections.open(anonymous(client.1));
            connection.assign(client);
            (connection, closed)
        };
        let mut all = vec![open(&client("a", 1)), open(&anonymous([10, 0, 0, 9].into()))];

        all.extend((0..100).map(|_| open(&greedy)));

        let left: Vec<_> =
            (0..102).filter(|at| all[*at].1.try_recv() == Err(TryRecvError::Empty)).collect();
        assert_eq!(left, (0..2).chain(72..102).collect::<Vec<_>>(), "{greedy:?}");
    }
}

/// Repeats an operation on a socket with little memory, whose client sends a long head and never reads.
fn first_error(operation: impl AsyncFn(&mut Socket) -> std::io::Result<()>) -> ErrorKind {
    Runtime::new().unwrap().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(&[b'x'; 40_000]).unwrap();
        let (stream, from) = listener.accept().await.unwrap();
        let connection = Arc::new(Connections::new(1).open(anonymous(from.ip())).0);
        let mut socket = Socket::new(stream, connection, Budget::new(50_000), Duration::ZERO);
        loop {
            if let Err(error) =
                timeout(Duration::from_secs(60), operation(&mut socket)).await.unwrap()
            {
                return error.kind();
            }
        }
    })
}

#[test]
fn long_head_without_room_ends_its_connection() {
    let error = first_error(async |socket| {
        poll_fn(|context| {
            Pin::new(&mut *socket).poll_read(context, &mut ReadBuf::new(&mut [0; 1_000]))
        })
        .await
    });

    assert_eq!(error, ErrorKind::OutOfMemory);
}

#[test]
fn client_that_never_reads_loses_its_connection() {
    let error = first_error(async |socket| {
        poll_fn(|context| Pin::new(&mut *socket).poll_write(context, &[0; 10_000])).await.map(drop)
    });

    assert_eq!(error, ErrorKind::TimedOut);
}

/// The share fills with unread responses. A watcher of that token then waits, and loses no update.
#[test]
fn unread_responses_fill_only_their_own_share() {
    let files = Files::new(&[("greedy", ""), ("modest", "")]);
    let cluster = Cluster::start::<Store>(1, &files.settings);
    let put = |key: &str, text: &str| {
        let reply =
            cluster.ask(0, &format!("PUT kv/{key}"), &[("Authorization", &bearer("modest"))], text);
        assert_eq!(reply.status, 200);
    };
    let get =
        |token, path: &str| begin(&cluster.urls[0], &format!("GET {path}"), &bearer(token), "");
    // Six megabytes in JSON.
    let large = "\u{1}".repeat(1_000_000);
    put("a", &large);
    let mut watcher = get("greedy", "watch?key=b");
    read_until(&mut watcher, "started");

    let accepted = |token| {
        let mut response = get(token, "kv/a");
        read_until(&mut response, "HTTP").contains("200").then_some(response)
    };
    let unread: Vec<_> = from_fn(|| accepted("greedy")).take(30).collect();
    put("b", &large);

    assert!((10..30).contains(&unread.len()), "{}", unread.len());
    assert!(accepted("modest").is_some());
    drop(unread);
    assert_eq!(read_until(&mut watcher, "changed").matches(r#""put""#).count(), 1);
}

#[test]
fn requests_without_a_majority_leave_room_for_others() {
    let files = Files::new(&[("shop", "")]);
    let cluster = Cluster::start::<Store>(2, &files.settings);
    let token = bearer("shop");
    let put = || cluster.ask(0, "PUT kv/a", &[("Authorization", &token)], "1").status;
    // A new replica takes updates only after its peers have answered.
    let config = &cluster.configs[0];
    let patience = Duration::from_secs(60);
    let mut client =
        crate::client::Client::<Store>::builder(config).timeout(patience).connect().unwrap();
    while client.connection().status(ReplicaId(0), patience).unwrap().recovering {}
    cluster.stop(1);
    let lock = json!({ "compare_and_set": { "key": "lock", "value": "me" } }).to_string();
    while cluster.ask(0, "GET replicas", &[("Authorization", &token)], "").body["replicas"][1]["answers"]
        == true
    {}

    let waiting: Vec<_> = (0..SESSIONS_MAX / 2 + 20)
        .map(|_| begin(&cluster.urls[0], "POST update", &token, &lock))
        .collect();

    assert_eq!(put(), 200);
    for request in waiting.iter().map(|request| request.get_ref()) {
        request.set_nonblocking(true).unwrap();
        assert!(request.peek(&mut [0]).is_err(), "the write has waited for another request");
    }
}

#[test]
fn large_values_end_neither_listings_nor_watches() {
    let cluster = Cluster::start::<Store>(1, &super::common::open_to_all());
    let watch =
        |since: &str| begin(&cluster.urls[0], &format!("GET watch?prefix=s{since}"), "", "");
    let mut first = watch("");
    assert!(read_until(&mut first, "x-accel-buffering").contains("no"));
    let position = read_until(&mut first, "id: ").replace("id: ", "&since=");
    drop(first);

    for number in 0..5 {
        let field =
            json!({ "key": "set", "field": number.to_string(), "value": "v".repeat(999_999) });
        let write = json!({ "set_field": field });
        cluster.ask(0, "POST update", &[], &write.to_string());
    }

    let page = json!({ "entries": [["set", [{ "too_large": "5000000" }]]] });
    let event = read_until(&mut watch(position.trim()), "data: ");
    assert!(event.contains(&page["entries"][0][1].to_string()), "{} bytes", event.len());
    assert_eq!(cluster.ask(0, "GET kv", &[], "").body, page);
    assert_eq!(cluster.ask(0, "GET kv/set", &[], "").body["values"], page["entries"][0][1]);
}
