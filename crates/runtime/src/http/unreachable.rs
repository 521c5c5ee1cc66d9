//! Remembers the session tokens whose updates the cluster could not get, for example because their site is
//! cut off. `sessions.rs` keeps the requests that need the same updates out of its queues.

use chinwag_proto::causal::Timestamp;
use std::time::Duration;
use tokio::time::Instant;

/// How long a failure is remembered. A request takes about a second to fail, so further ones renew it.
const REMEMBERED_FOR: Duration = Duration::from_secs(3);

/// Maximum number of remembered failures. Beyond it, the oldest is forgotten.
const FAILURES_MAX: usize = 64;

/// The dependencies of the requests that have recently failed with `dependency_unreachable`.
#[derive(Default)]
pub struct UnreachableTokens {
    /// The dependencies and the time of each failure, oldest first.
    failures: Vec<(Timestamp, Instant)>,
}

impl UnreachableTokens {
    /// Notes that no replica can get all of these updates.
    pub fn record(&mut self, needed: Timestamp) {
        // The new failure implies those of the tokens that have seen more.
        self.failures.retain(|(other, _)| !other.covers(&needed));
        if self.failures.len() == FAILURES_MAX {
            self.failures.remove(0);
        }
        self.failures.push((needed, Instant::now()));
    }

    /// Returns whether a token has all dependencies of a recent failure. A failure no longer counts once
    /// `has_served` says that the cluster has answered a request with its dependencies.
    pub fn contains(&mut self, seen: &Timestamp, has_served: impl Fn(&Timestamp) -> bool) -> bool {
        self.failures.retain(|(needed, at)| at.elapsed() < REMEMBERED_FOR && !has_served(needed));
        self.failures.iter().any(|(needed, _)| seen.covers(needed))
    }
}
