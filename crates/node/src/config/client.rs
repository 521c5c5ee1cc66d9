//! The settings for clients in a configuration file.

use crate::config::interval::interval_problem;
use serde::{Deserialize, Serialize};

/// Maximum number of replicas that get one request at once.
pub const COPIES_MAX: u16 = 8;

/// The section `[client]` of a configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClientConfig {
    /// How long to wait for a reply before turning to the next replica: milliseconds, 1 to
    /// [`INTERVAL_MS_MAX`](crate::config::INTERVAL_MS_MAX).
    pub retry_after_ms: u64,
    /// Which late requests are also sent to a second replica.
    pub hedge: Hedge,
    /// How many replicas get each query at once: 1 to [`COPIES_MAX`].
    pub query_copies: u16,
    /// How many replicas get each update at once: 1 to [`COPIES_MAX`].
    pub update_copies: u16,
}

impl Default for ClientConfig {
    fn default() -> Self {
        let RequestPolicy { hedge, query_copies, update_copies } = RequestPolicy::default();
        Self { retry_after_ms: 200, hedge, query_copies, update_copies }
    }
}

impl ClientConfig {
    /// How many replicas a client asks.
    pub fn sending(&self) -> RequestPolicy {
        let Self { hedge, query_copies, update_copies, .. } = *self;
        RequestPolicy { hedge, query_copies, update_copies }
    }

    pub(crate) fn problem(&self) -> Option<(String, String)> {
        if let Some(problem) = interval_problem(self.retry_after_ms) {
            return Some(("client.retry_after_ms".into(), problem));
        }
        let copies = [("query_copies", self.query_copies), ("update_copies", self.update_copies)];
        let wrong = copies.into_iter().find(|(_, count)| !(1..=COPIES_MAX).contains(count));
        wrong.map(|(key, count)| {
            (format!("client.{key}"), format!("use 1 to {COPIES_MAX}, not {count}"))
        })
    }
}

/// How many replicas a client asks, unless it is bound to one. All copies of a request have the same
/// identifier, so an update runs once, however many record it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestPolicy {
    /// How many replicas get each query at once: 1 to [`COPIES_MAX`]. The first answer counts.
    pub query_copies: u16,
    /// How many replicas get each update at once: 1 to [`COPIES_MAX`]. Each makes a record of it, which is
    /// gossiped and held until all have it: two copies cost twice the log.
    pub update_copies: u16,
    /// Which late requests are also sent to a second replica.
    pub hedge: Hedge,
}

impl Default for RequestPolicy {
    fn default() -> Self {
        Self { query_copies: 1, update_copies: 1, hedge: Hedge::Queries }
    }
}

/// Which requests are sent to a second replica when the first one is late. A request is late after the
/// smoothed response time plus four deviations, and at least 5 ms. At most a tenth of all requests is sent
/// again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Hedge {
    /// None. A request is repeated only after `retry_after`.
    Off,
    /// Only queries. A second copy costs only the work of answering it.
    #[default]
    Queries,
    /// Queries and updates. Both replicas may record an update: see [`RequestPolicy::update_copies`].
    All,
}
