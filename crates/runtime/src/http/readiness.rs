//! `GET /readyz` at the port of the API, for load balancers. It needs no access token, so it names no peers.
//! `pages.rs` serves the health pages for operators.
//!
//! A *gateway* serves the API without a replica of its own, so it is ready whenever it reaches any replica.

use crate::{
    client::AsyncConnection,
    http::{pages::with_headers, sessions::Sessions},
    telemetry::pages::{Pages, Response},
};
use chinwag_node::client::Scope;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

/// How long a probe of a gateway waits for any replica to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a gateway caches the result of a probe, so that unauthenticated requests cannot load the cluster.
const RESULT_KEPT_FOR: Duration = Duration::from_secs(1);

/// How often a gateway probes the cluster in the background.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The path of the page.
pub const PATH: &str = "/readyz";

/// The handler of `/readyz`.
pub struct Readiness {
    api: Arc<Sessions>,
    pages: Option<Pages>,
    probe: Arc<Mutex<Probe>>,
}

impl Readiness {
    /// With `pages`, the handler reports the readiness of the local replica. Without them, it reports whether
    /// the gateway reaches any replica.
    pub fn new(api: Arc<Sessions>, pages: Option<Pages>) -> Self {
        let probe = Probe { sessions: Arc::clone(&api), connection: None, last: None };
        Self { api, pages, probe: Arc::new(Mutex::new(probe)) }
    }

    pub async fn respond(&self) -> axum::response::Response {
        with_headers(match (self.api.credentials().problem(), &self.pages) {
            (Some(problem), _) => Response::text(503, problem),
            (None, Some(pages)) => replica_readiness(pages),
            (None, None) => gateway_readiness(Arc::clone(&self.probe)).await,
        })
    }
}

/// Probes the cluster forever, so that an idle gateway learns of new members before the old ones leave.
pub async fn follow_members(sessions: Arc<Sessions>) {
    let mut probe = Probe { sessions, connection: None, last: None };
    loop {
        sleep(FOLLOW_INTERVAL).await;
        probe.is_ready().await;
    }
}

/// Returns only the first line of the replica's page, because the other lines name its peers.
fn replica_readiness(pages: &Pages) -> Response {
    let page = pages.get(PATH);
    Response::text(page.status, page.body.lines().next().unwrap_or_default())
}

async fn gateway_readiness(probe: Arc<Mutex<Probe>>) -> Response {
    // The probe runs in its own task, so that its result is cached even if the client disconnects.
    let is_ready = tokio::spawn(async move { probe.lock().await.is_ready().await });
    if is_ready.await.unwrap_or(false) {
        Response::text(200, "ready")
    } else {
        Response::text(503, "no replica answers")
    }
}

/// Finds out whether a gateway reaches a replica.
struct Probe {
    sessions: Arc<Sessions>,
    /// A connection outside the pool, so that a gateway stays ready when all of its sessions are busy.
    connection: Option<AsyncConnection>,
    /// The time and the result of the last probe.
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

    /// Sends one probe. A failure drops the connection, so that the next probe connects to the most recently
    /// known members.
    async fn ask(&mut self) -> Option<()> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.sessions.connect().await.ok()?,
        };

        connection.restart();
        connection.catch_up(None, Scope::Nearest).await.ok()?;

        self.sessions.exchange_configuration(&connection);
        self.connection = Some(connection);
        Some(())
    }
}
