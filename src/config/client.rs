//! The settings for clients in a configuration file.

use crate::{
    config::interval::interval_problem,
    session::{COPIES_MAX, Hedge, RequestPolicy},
};
use serde::{Deserialize, Serialize};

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
