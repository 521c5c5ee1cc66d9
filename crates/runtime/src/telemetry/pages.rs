//! The content of a replica's pages: metrics, health and the snapshot for the live view. `http/pages.rs`
//! serves it.

use crate::{
    net::SystemClock,
    telemetry::{Health, METRICS_MEDIA_TYPE, Metrics, ReloadedFile},
};
use chinwag_node::{transport::Clock, wire::Readiness};
use std::sync::Arc;

/// The media type of JSON.
pub const JSON: &str = "application/json";

/// Why a server is not ready after a reload that has found a mistake in its token file.
pub const INVALID_TOKENS: &str = "the token file is unusable, so the API accepts no token. Repair it as the \
    server's log says, and send SIGHUP";

/// Why a server is not ready after a reload that has found a mistake in its key ring.
pub const INVALID_KEYS: &str = "the key ring is unusable, so the old keys are in use. Repair it as the \
    server's log says, and send SIGHUP";

const PLAIN: &str = "text/plain; charset=utf-8";

/// The sources of a replica's pages.
#[derive(Clone, Debug)]
pub struct Pages {
    /// The metrics of the replica.
    pub metrics: Metrics,
    /// The readiness of the replica, and its snapshot for the live view.
    pub health: Arc<Health>,
    /// The clock of the replica.
    pub clock: SystemClock,
}

/// The content of a page, independent of the HTTP library.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The media type of the body.
    pub kind: &'static str,
    /// The body.
    pub body: String,
}

impl Pages {
    /// Returns the page with this path. `/state` is meant only for clients on this machine.
    pub fn get(&self, path: &str) -> Response {
        match path {
            "/metrics" => {
                // A replica reloads its key ring even if it has no API.
                if let Some(keys) = self.health.keys.get() {
                    self.metrics.api.set_reload_failed(ReloadedFile::KeyRing, keys.is_invalid());
                }
                Response::ok(METRICS_MEDIA_TYPE, self.metrics.text())
            }
            "/healthz" | "/readyz" if self.metrics.disk.watch.hangs() => {
                Response::text(503, "the disk of the replica hangs")
            }
            "/healthz" if self.health.is_alive(self.clock.now()) => Response::text(200, "alive"),
            "/healthz" => Response::text(503, "the replica hangs, or has not started"),
            // `chinwag doctor` must fail whenever this page does. A replica whose disk hangs does not answer
            // it, and the status has both the server's problem and the readiness.
            "/readyz" if let Some(problem) = self.health.server_problem() => {
                Response::text(503, problem)
            }
            "/readyz" => match self.health.readiness() {
                // A replica without contact to a peer stays ready, because it still acknowledges updates.
                readiness @ Readiness::Ready => {
                    let lost = self.health.lost_peers();
                    let lost = lost.iter().map(|lost| format!("\n{lost}"));
                    Response::text(200, &format!("{readiness}{}", lost.collect::<String>()))
                }
                other => Response::text(503, &other.to_string()),
            },
            "/state" => Response::ok(JSON, self.health.live.request(self.clock.now()).to_string()),
            _ => Response::text(404, "there are /metrics, /healthz, /readyz and /state"),
        }
    }
}

impl Response {
    /// Creates a response with status 200 and this media type.
    pub fn ok(kind: &'static str, body: impl Into<String>) -> Self {
        Self { status: 200, kind, body: body.into() }
    }

    /// Creates a plain-text response with this status, and appends a line break.
    pub fn text(status: u16, line: &str) -> Self {
        Self { status, kind: PLAIN, body: format!("{line}\n") }
    }

    /// The response for an unknown path.
    pub fn not_found() -> Self {
        Self::text(404, "there is no such page")
    }
}
