//! `GET /readyz` at the port of the API, for load balancers. It needs no token, so it names no peers.
//! `pages.rs` serves the health pages for operators.

use crate::{
    client::AsyncConnection,
    http::{pages::with_headers, sessions::Sessions},
    telemetry::pages::{Pages, Response},
};
use axum::{Router, routing::get};
use chinwag_node::session::Scope;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

/// How long a gateway waits for the first replica.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a gateway repeats its last result, so that requests without a token cannot load the cluster.
const RESULT_KEPT_FOR: Duration = Duration::from_secs(1);

/// How often a gateway asks the cluster by itself.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The path of the page.
pub const PATH: &str = "/readyz";

/// Returns the route. With the pages of a replica it reports that replica, and otherwise the cluster.
pub fn route(sessions: Arc<Sessions>, pages: Option<Pages>) -> Router {
    let probe = Arc::new(Mutex::new(Probe { sessions, connection: None, last: None }));
    let respond = move || async move {
        with_headers(match pages {
            Some(pages) => of_replica(&pages),
            None => {
                // In a task, so that a client that gives up early does not discard the result.
                let is_ready = tokio::spawn(async move { probe.lock().await.is_ready().await });
                if is_ready.await.unwrap_or(false) {
                    Response::text(200, "ready")
                } else {
                    Response::text(503, "no replica answers")
                }
            }
        })
    };
    Router::new().route(PATH, get(respond))
}

/// Keeps asking the cluster, so that a gateway without requests knows new members before the old ones leave.
pub async fn follow_members(sessions: Arc<Sessions>) {
    let mut probe = Probe { sessions, connection: None, last: None };
    loop {
        sleep(FOLLOW_INTERVAL).await;
        probe.is_ready().await;
    }
}

fn of_replica(pages: &Pages) -> Response {
    let page = pages.get(PATH);
    Response::text(page.status, page.body.lines().next().unwrap_or_default())
}

/// Finds out whether a gateway reaches a replica.
struct Probe {
    sessions: Arc<Sessions>,
    /// Outside the pool, so that a busy gateway stays ready.
    connection: Option<AsyncConnection>,
    last: Option<(Instant, bool)>,
}

impl Probe {
    async fn is_ready(&mut self) -> bool {
        if let Some((_, is_ready)) = self.last.filter(|(at, _)| at.elapsed() < RESULT_KEPT_FOR) {
            return is_ready;
        }
        let is_ready = matches!(timeout(PROBE_TIMEOUT, self.ask()).await, Ok(Some(())));
        self.last = Some((Instant::now(), is_ready));
        is_ready
    }

    /// Keeps the connection only after a success, because a new one knows the newest members.
    async fn ask(&mut self) -> Option<()> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.sessions.connect().await.ok()?,
        };
        connection.restart();
        connection.catch_up(None, Scope::Nearest).await.ok()?;
        self.sessions.exchange_group(&connection);
        self.connection = Some(connection);
        Some(())
    }
}
