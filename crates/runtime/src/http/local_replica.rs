//! Lets the API show the condition of the replica in its process. The API has threads of its own, so it would
//! otherwise look healthy while that replica waits for its disk.
//!
//! | Condition | The API |
//! |---|---|
//! | the member is slow | serves everything, and adds the header [`SLOW`] to each response |
//! | a write is overdue by [`SILENT_AFTER`] | answers no ping, so that clients try other servers |
//! | the disk hangs | fails all requests and ends all watches, as if the replica had stopped |
//!
//! `telemetry/disk_watch.rs` measures the waits, and `readiness.rs` answers load balancers.

use crate::{
    http::problem::Problem,
    net::STOP_POLL,
    telemetry::{DiskWatch, Health, pages::Pages},
};
use axum::http::{HeaderName, StatusCode};
use chinwag_node::{replica::STALL_MAX, wire::Readiness};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// The header with which a slow member asks clients to begin their next calls elsewhere.
pub const SLOW: HeaderName = HeaderName::from_static("chinwag-slow");

/// How long a write must be overdue before pings get no answer. It is well below [`STALL_MAX`], because a
/// client needs a few seconds of silence before it gives up the updates that only this member has.
const SILENT_AFTER: Duration = Duration::from_secs(1);

/// The condition of the replica beside the API. The default, for a gateway, is always healthy.
#[derive(Clone, Default)]
pub struct LocalReplica {
    health: Arc<Health>,
    disk: DiskWatch,
}

impl LocalReplica {
    pub fn new(pages: &Pages) -> Self {
        Self { health: Arc::clone(&pages.health), disk: pages.metrics.disk.watch.clone() }
    }

    /// Returns whether clients that have a choice should begin their calls at another member.
    pub fn is_slow(&self) -> bool {
        self.health.readiness() == Readiness::Slow
    }

    /// Waits until the API may answer a ping.
    pub async fn wait_while_stalled(&self) {
        while self.disk.overdue_for() >= SILENT_AFTER {
            sleep(STOP_POLL).await;
        }
    }

    /// Runs a request, unless the disk hangs before it ends. `is_update` says whether it can change data.
    pub async fn run_unless_hanging<T>(
        &self,
        is_update: bool,
        request: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        let reason = "the disk of this server's replica hangs. Try another server";
        if !self.disk.hangs() {
            tokio::select! {
                biased;
                response = request => return Ok(response),
                () = self.wait_for_hang() => {}
            }

            // The replica may have the update in its queue, and applies it if the disk recovers.
            if is_update {
                return Err(Problem::outcome_unknown(reason));
            }
        }
        Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_answer", reason))
    }

    /// Waits until the disk hangs, which is normally forever.
    pub async fn wait_for_hang(&self) {
        while !self.disk.hangs() {
            sleep(STALL_MAX.saturating_sub(self.disk.overdue_for())).await;
        }
    }
}
