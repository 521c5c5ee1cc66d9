//! Builds the HTTP API from its parts. `listener.rs` accepts its connections, unless a program mounts its
//! router in a server of its own.
//!
//! A *gateway* is a process that serves the API without a replica of its own. `sessions.rs` and
//! `middleware.rs` have the limits for requests and bodies.

use crate::{
    http::{
        credentials::{Credentials, Settings},
        listener::{HttpService, Listener, Listening},
        local_replica::LocalReplica,
        middleware, pages, readiness,
        router::Router,
        sessions::Sessions,
    },
    net::{self, STOP_POLL},
    quic::InProcess,
    settings,
    telemetry::ApiMetrics,
    tls::Role,
};
use axum::routing::any_service;
use chinwag_node::{config::Config, protocol::ServiceVTable, replica::Subscriptions};
use hyper::server::conn::http1;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicBool},
    thread,
    time::Duration,
};
use tokio::{net::TcpSocket, runtime};
use tracing::{info, warn};

/// Maximum number of open connections.
const CONNECTIONS_MAX: usize = 16_384;

/// How many of the connections are reserved for clients that have not sent a valid access token yet.
const ANONYMOUS_MAX: usize = 2_048;

/// The file descriptors that are reserved for the cluster, the health pages and the journal.
const DESCRIPTORS_RESERVED: usize = 384;

/// How long a client can take to send the head of its next request before its connection is closed.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client can stop reading a response before its connection is closed.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the server discards the rest of a refused request, so that its client can read the response.
const LINGER: Duration = Duration::from_secs(5);

/// Maximum size of the head of a request, in bytes. Every connection can have a buffer of this size.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// The stack size of each thread, in bytes. It is large because converting type-erased data to or from JSON
/// takes many stack frames for each level of nesting.
const STACK_BYTES: usize = 32 << 20;

/// The HTTP API of a cluster.
pub struct Api {
    service: HttpService,
    credentials: Arc<Credentials>,
    metrics: ApiMetrics,
    sessions: Arc<Sessions>,
    /// The sessions, if no replica runs in this process.
    gateway_sessions: Option<Arc<Sessions>>,
}

impl Api {
    /// Reads the credentials, and prepares the routes.
    ///
    /// `replica` has the channel to a replica in this process, and its subscriptions. Without it, the API is
    /// a gateway, whose requests and notifications all go over the network.
    ///
    /// An error of the kind [`InvalidInput`](io::ErrorKind::InvalidInput) means that the operator must
    /// correct the settings.
    pub fn new(
        service: &'static ServiceVTable,
        config: Config,
        settings: &Settings,
        replica: Option<(InProcess, Subscriptions)>,
    ) -> io::Result<Self> {
        let (in_process, subscriptions) = replica.unzip();
        // Beside a replica, the API must refuse the same key rings as the replica does.
        let role = if subscriptions.is_some() { Role::Replica } else { Role::Client };
        let credentials =
            Arc::new(Credentials::read(settings, settings::key_file(&config, role)?)?);

        let metrics = settings.pages.as_ref().map(|pages| pages.metrics.api.clone());
        let metrics = metrics.unwrap_or_default();
        reload_in_background(&credentials, metrics.clone())?;

        let sessions = Arc::new(Sessions::new(
            service,
            config,
            Arc::clone(&credentials),
            in_process,
            settings.pages.as_ref().map(LocalReplica::new).unwrap_or_default(),
            metrics.clone(),
        ));

        let gateway_sessions = subscriptions.is_none().then(|| Arc::clone(&sessions));
        let router = Router::new(Arc::clone(&sessions), subscriptions, settings.pages.clone());
        let service = middleware::service(router);
        Ok(Self { service, credentials, metrics, sessions, gateway_sessions })
    }

    /// Refuses all further requests for data, because the replica in this process has ended.
    pub(crate) fn close(&self) {
        self.sessions.close();
    }

    /// Serves the metrics of the API at this address, for a gateway. A replica includes them in its own
    /// metrics.
    pub fn serve_metrics(&self, at: SocketAddr) -> io::Result<Listening> {
        let listening = pages::serve_api_metrics(self.metrics.clone(), at)?;
        info!("the metrics are at http://{}/metrics", listening.address());
        Ok(listening)
    }

    /// Returns a router for the paths below `/v1`.
    pub(crate) fn router(&self) -> axum::Router {
        axum::Router::new().route("/v1/{*path}", any_service(self.service.clone()))
    }

    /// Returns a flag that the API sets whenever it handles a [`Settings::reload`] request.
    pub(crate) fn reloaded(&self) -> Arc<AtomicBool> {
        self.credentials.reloaded()
    }

    /// Checks that the API could listen at this address, but accepts no connection.
    pub(crate) fn check_address(&self, at: SocketAddr) -> io::Result<()> {
        if !at.ip().is_loopback() && self.credentials.tokens().is_none() {
            let reason = format!(
                "{at}: without tokens, anyone who reaches this address could change the data. Name a file \
                 of tokens in `api_tokens`, or use a loopback address"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }

        let socket = if at.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(at).map_err(|error| io::Error::new(error.kind(), format!("{at}: {error}")))
    }

    /// Serves the API and its web page at this address.
    ///
    /// Fails if the address cannot be bound. A server without access tokens accepts only a loopback address,
    /// and otherwise fails with [`InvalidInput`](io::ErrorKind::InvalidInput).
    pub fn listen(&self, at: SocketAddr) -> io::Result<Listening> {
        self.check_address(at)?;
        let has_tls = self.credentials.tls().is_some();
        if !at.ip().is_loopback() && !has_tls {
            warn!(
                "the HTTP API at {at} is not encrypted: set `api_certificate`, or use a proxy that encrypts"
            );
        }

        let socket = net::listen(at)
            .map_err(|error| io::Error::new(error.kind(), format!("{at}: {error}")))?;

        let mut http = http1::Builder::new();
        http.header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
        let connections_max = connections_max();
        let anonymous_max = ANONYMOUS_MAX.min(connections_max.div_ceil(4));
        let listener = Listener {
            service: self.service.clone(),
            http,
            allows_half_close: false,
            anonymous_max,
            authenticated_max: connections_max - anonymous_max,
            send_timeout: SEND_TIMEOUT,
            linger: LINGER,
            credentials: Some(Arc::clone(&self.credentials)),
            is_private: self.credentials.is_private(),
        };

        // A query can block one thread, and pings must still be answered.
        let threads = thread::available_parallelism().map_or(1, usize::from).max(2);
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("api")
            .thread_stack_size(STACK_BYTES)
            .enable_all()
            .build()?;
        if let Some(sessions) = &self.gateway_sessions {
            runtime.spawn(readiness::follow_members(Arc::clone(sessions)));
        }
        let listening = listener.start(socket, runtime)?;

        let scheme = if has_tls { "https" } else { "http" };
        info!("the HTTP API is at {scheme}://{}/v1", listening.address());
        Ok(listening)
    }
}

/// Starts a thread that reloads the credentials on request, because reading a file can block. The thread ends
/// when the credentials are dropped.
fn reload_in_background(credentials: &Arc<Credentials>, metrics: ApiMetrics) -> io::Result<()> {
    let credentials = Arc::downgrade(credentials);
    thread::Builder::new().name("credentials".into()).spawn(move || {
        while let Some(credentials) = credentials.upgrade() {
            credentials.reload_if_asked(&metrics);
            thread::sleep(STOP_POLL);
        }
    })?;
    Ok(())
}

/// Raises the limit of open files, and returns the number of connections that fit.
///
/// Connections must not use all descriptors, because a replica stops if it cannot open its next journal.
fn connections_max() -> usize {
    let wanted = (DESCRIPTORS_RESERVED + CONNECTIONS_MAX) as u64;
    let capped = |limit: Option<u64>| limit.map_or(wanted, |limit| limit.min(wanted));
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if capped(current) < wanted {
        // After a failure, the old limit applies.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(capped(maximum)), maximum });
    }

    let limit = usize::try_from(capped(getrlimit(Resource::Nofile).current)).unwrap_or(usize::MAX);
    let connections = limit.saturating_sub(DESCRIPTORS_RESERVED).max(limit / 4);
    if connections < CONNECTIONS_MAX {
        info!(
            "the HTTP API serves {connections} connections at a time. For {CONNECTIONS_MAX}, raise the \
             limit of open files to {wanted} (`ulimit -n`, `LimitNOFILE`)"
        );
    }
    connections
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::{
        access::Rights,
        connections::Connections,
        middleware::BODY_BYTES_FREE,
        routes,
        sessions::Session,
        tests::common::{Cluster, open_to_all},
    };
    use axum::{
        body::{Body, to_bytes},
        extract::{ConnectInfo, Request},
        http::{StatusCode, header::RETRY_AFTER},
        response::Response,
    };
    use chinwag_proto::service::{AppliedUpdate, Service};
    use chinwag_service::store::Store;
    use futures_util::{StreamExt, stream::FuturesUnordered};
    use serde_json::json;
    use std::{collections::BTreeMap, fs, iter::from_fn, time::Instant};
    use tower::ServiceExt;

    /// Returns an API without a cluster, and a request with a body of this size that needs none.
    fn api_and_request(bytes: usize) -> (Api, Request) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "cluster = 'api'\nservice = 'kv'\nreplicas = ['127.0.0.1:1']").unwrap();
        let config = Config::read(file.path()).unwrap();
        let api =
            Api::new(ServiceVTable::for_service::<Store>(), config, &Settings::default(), None);

        let request = Request::post("/v1/unknown")
            .header("Host", "localhost")
            .extension(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 9))))
            .body(Body::from(vec![0; bytes]));
        (api.unwrap(), request.unwrap())
    }

    async fn assert_overloaded(api: Api, request: Request) {
        let response = api.service.oneshot(request).await.unwrap();

        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
    }

    #[tokio::test]
    async fn connection_without_room_is_told_to_retry() {
        let (api, mut request) = api_and_request(0);

        request.extensions_mut().insert(Connections::new(1, 0).open([127, 0, 0, 1].into()));

        assert_overloaded(api, request).await;
    }

    #[tokio::test(start_paused = true)]
    async fn large_body_without_room_is_told_to_retry() {
        let (api, request) = api_and_request(BODY_BYTES_FREE + 1);
        let memory = api.sessions.request_memory();

        let _held = ["one", "other"]
            .map(|token| from_fn(|| memory.try_acquire(token, 1 << 20)).collect::<Vec<_>>());

        assert_overloaded(api, request).await;
    }

    #[tokio::test(start_paused = true)]
    async fn body_has_a_deadline() {
        let (api, request) = api_and_request(0);
        let (mut head, _) = request.into_parts();
        head.uri = "/v1/update".parse().unwrap();
        let endless = Body::from_stream(futures_util::stream::pending::<io::Result<Vec<u8>>>());

        let response = api.service.oneshot(Request::from_parts(head, endless)).await.unwrap();

        assert_eq!(response.status(), StatusCode::REQUEST_TIMEOUT);
    }

    #[tokio::test]
    async fn ping_needs_no_memory() {
        let (api, _) = api_and_request(0);
        let _held = api.sessions.response_memory().try_acquire("", 96 << 20).unwrap();

        let ping = ask(&api, "HEAD openapi.json", "", String::new()).await;

        assert_eq!(ping.status(), StatusCode::OK);
    }

    /// Returns a cluster in which the key `a` has a value, a gateway, and the session token of the write.
    fn cluster_and_gateway() -> (Cluster, Api, String) {
        let cluster = Cluster::start::<Store>(1, &open_to_all());
        let token = cluster.ask(0, "PUT kv/a", &[], "1").session;
        let config = cluster.configs[0].clone();
        let api = Api::new(ServiceVTable::for_service::<Store>(), config, &open_to_all(), None);
        (cluster, api.unwrap(), token)
    }

    /// Sends a request such as `GET watch?key=a`, with these session tokens.
    async fn ask(api: &Api, what: &str, tokens: &str, body: String) -> Response {
        let (method, path) = what.split_once(' ').unwrap();
        let request = Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("Host", "localhost")
            .header("Chinwag-Session", tokens)
            .extension(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 9))));
        api.service.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap()
    }

    /// The number of requests with unserved session tokens that one access token can have in progress.
    const UNSERVED_TURNS: usize = 96;

    /// Borrows sessions for reads with this session token, as the clients of a site that is cut off would.
    async fn borrow(api: &Api, token: &str, count: usize) -> Vec<Session> {
        let (_, mut request) = api_and_request(0);
        request.headers_mut().insert("Chinwag-Session", token.parse().unwrap());
        let from = Some([127, 0, 0, 1].into());
        let rights = Rights::authenticate(request.headers(), None, &[], from).unwrap();

        let mut sessions = Vec::new();
        for _ in 0..count {
            let begun = routes::begin(&api.sessions, &rights, request.headers(), false).await;
            sessions.push(begun.unwrap().0);
        }
        sessions
    }

    #[tokio::test]
    async fn ordered_update_never_waits_behind_blocked_sessions() {
        let (_cluster, api, token) = cluster_and_gateway();
        let _blocked = borrow(&api, &token, UNSERVED_TURNS).await;

        let update = json!({ "compare_and_set": { "key": "lock", "value": "me" } });
        let response = ask(&api, "POST update", "", update.to_string()).await;

        assert_eq!(response.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn unreachable_token_waits_for_no_turn() {
        let (_cluster, api, token) = cluster_and_gateway();
        // The gateway has served the token before its updates become unreachable.
        assert_eq!(ask(&api, "GET kv/a", &token, String::new()).await.status(), StatusCode::OK);
        let lost = borrow(&api, &token, 1).await;
        lost[0].with_session(|session| session.start_over(Duration::ZERO));
        drop(lost);
        let blocked = borrow(&api, &token, UNSERVED_TURNS).await;
        // Fill the pool, because the paused clock could jump while a session connects.
        drop(borrow(&api, "", 25).await);
        tokio::time::pause();

        api.sessions.note_unreachable(blocked[0].seen());
        let _probes = borrow(&api, &token, 24).await;

        for what in ["GET kv/a", "GET session"] {
            let response = ask(&api, what, &token, String::new()).await;
            let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
            assert!(str::from_utf8(&body).unwrap().contains("dependency_unreachable"), "{what}");
        }
    }

    #[tokio::test]
    async fn new_watch_never_waits_behind_blocked_sessions() {
        let (_cluster, api, token) = cluster_and_gateway();
        let _blocked = borrow(&api, &token, UNSERVED_TURNS).await;

        let watch = ask(&api, "GET watch?key=a", "", String::new()).await;

        assert_eq!(watch.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn healthy_token_never_waits_behind_blocked_sessions() {
        let (cluster, api, token) = cluster_and_gateway();
        let _blocked = borrow(&api, &token, UNSERVED_TURNS).await;
        let from_another_server = cluster.ask(0, "PUT kv/a", &[], "2").session;

        let response = ask(&api, "GET kv/a", &from_another_server, String::new()).await;

        assert_eq!(response.status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn watch_keeps_its_query_and_head_charged() {
        let (_cluster, api, token) = cluster_and_gateway();
        let has_whole_share = || api.sessions.charge_parsed("", 48 << 20).is_ok();
        let many_keys = format!("GET watch?key=a{}", "&key=b".repeat(100));
        let many_tokens = [token.as_str(); 100].join(",");

        for (what, tokens, is_free) in [
            ("GET watch?key=a", "", true),
            (&many_keys, "", false),
            ("GET watch?key=a", &many_tokens, false),
        ] {
            let watch = ask(&api, what, tokens, String::new()).await;

            assert_eq!((watch.status(), has_whole_share()), (StatusCode::OK, is_free), "{what}");
            drop(watch);
            assert!(has_whole_share());
        }
    }

    /// A service whose large answer cannot be written as JSON, so that a conversion ends its watch.
    #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Grid;

    impl Service for Grid {
        type Op = u8;
        type Query = u8;
        type Answer = BTreeMap<(u8, u8), String>;

        fn apply(&mut self, _: AppliedUpdate<'_, u8>) {}

        fn answer(&self, _: &u8) -> Self::Answer {
            BTreeMap::from([((0, 0), "v".repeat(BODY_BYTES_FREE))])
        }
    }

    #[tokio::test]
    async fn watch_converts_no_event_without_memory() {
        let cluster = Cluster::start::<Grid>(1, &open_to_all());
        let config = cluster.configs[0].clone();
        let api =
            Api::new(ServiceVTable::for_service::<Grid>(), config, &open_to_all(), None).unwrap();
        let memory = api.sessions.response_memory();
        let held = memory.try_acquire("", (96 << 20) - 1).unwrap();

        let watch = ask(&api, "GET watch?query=0", "", String::new()).await;
        let events = tokio::spawn(to_bytes(watch.into_body(), usize::MAX));
        // The watch takes the last byte when it begins to wait.
        while memory.try_acquire("", 1).is_some() {
            assert!(!events.is_finished(), "the watch has converted its event");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        drop(held);

        let events = events.await.unwrap().unwrap();
        assert!(str::from_utf8(&events).unwrap().contains("cannot be written as JSON"));
    }

    #[tokio::test]
    async fn conversion_passes_the_queue_of_another_token() {
        let (api, _) = api_and_request(0);
        let threads = thread::available_parallelism().unwrap().get();
        let mut names = vec!["greedy"; 4 * threads];
        names.push("modest");

        let conversions: FuturesUnordered<_> =
            names.iter().map(|name| api.sessions.convert(name, 1 << 20, move || *name)).collect();
        let order: Vec<_> = conversions.collect().await;

        assert!(order[..=2 * threads].contains(&"modest"), "{order:?}");
    }

    /// Returns a member in which the key `a` has this value, a further API for it, and the session token of
    /// the write.
    fn member_with_api(value: &str) -> (Cluster, Api, String) {
        let cluster = Cluster::start::<Store>(1, &open_to_all());
        let token = cluster.ask(0, "PUT kv/a", &[], value).session;
        let (config, replica) = (cluster.configs[0].clone(), cluster.replicas[0].clone());
        let service = ServiceVTable::for_service::<Store>();
        (cluster, Api::new(service, config, &open_to_all(), Some(replica)).unwrap(), token)
    }

    #[tokio::test]
    async fn token_for_an_update_needs_no_session() {
        let (cluster, api, old) = member_with_api("1");
        cluster.ask(0, "PUT kv/a", &[], "2");
        // No session can be borrowed from now on.
        api.close();

        let end = Instant::now() + Duration::from_secs(60);
        let mut response = ask(&api, "GET session", &old, String::new()).await;
        while response.status() != StatusCode::OK && Instant::now() < end {
            response = ask(&api, "GET session", &old, String::new()).await;
        }

        let token = response.headers()["Chinwag-Session"].to_str().unwrap();
        let headers = [("Chinwag-Session", token), ("Idempotency-Key", "k")];
        assert_eq!(cluster.ask(0, "PUT kv/a?ttl_ms=600000", &headers, "3").status, 200);
        assert_eq!(
            cluster.ask(0, "GET kv/a", &[], "").body,
            json!({ "values": [{ "text": "3" }] })
        );
    }

    #[tokio::test]
    async fn answers_of_first_tries_are_charged() {
        let (_cluster, api, token) = member_with_api(&"v".repeat(BODY_BYTES_FREE));
        // There is room for the response, but not for the answer beside it.
        let room = 3 * BODY_BYTES_FREE / 2;
        let _held = api.sessions.response_memory().try_acquire("", (96 << 20) - room).unwrap();
        let queries = json!([[token, [{ "get": "a" }]]]).to_string();

        loop {
            let response = ask(&api, "POST queries", "", queries.clone()).await;
            if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                break;
            }
            let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
            assert_eq!(body, "[null]\n", "only a busy member needs no memory");
        }
    }

    #[tokio::test]
    async fn many_keys_in_a_small_body_are_charged() {
        let (_cluster, api, token) = member_with_api("1");
        let _held = api.sessions.charge_parsed("", 48 << 20).unwrap();

        for (count, status) in [(1, StatusCode::OK), (100, StatusCode::SERVICE_UNAVAILABLE)] {
            let keys: Vec<_> = (0..count).map(|number| number.to_string()).collect();
            let changes: Vec<_> = keys.iter().map(|key| json!({ "delete": key })).collect();
            let batch = json!({ "batch": { "conditions": [], "changes": changes } });

            let query = ask(&api, "POST query", "", json!({ "read": keys }).to_string()).await;
            let update = ask(&api, "POST update", "", batch.to_string()).await;
            let gets = keys.iter().map(|key| json!({ "get": key })).collect::<Vec<_>>();
            let queries = ask(&api, "POST queries", "", json!([[token, gets]]).to_string()).await;

            assert_eq!([query.status(), update.status(), queries.status()], [status; 3]);
        }
    }
}
