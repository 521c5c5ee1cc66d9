//! The settings for clients in a config file, and their defaults. `client/requests/attempts.rs` applies
//! exponential backoff to the retry interval.

use crate::config::interval::interval_problem;
use serde::{Deserialize, Serialize};

/// Maximum number of replicas that get one update in parallel.
pub const COPIES_MAX: u16 = 8;

/// The section `[client]` of a config file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClientConfig {
    /// How long to wait for a reply before turning to the next replica: milliseconds, 1 to
    /// [`INTERVAL_MS_MAX`](crate::config::INTERVAL_MS_MAX). A replica that is only busy gets longer.
    pub retry_after_ms: u64,
    /// How many replicas the client sends each update to at once: 1 to [`COPIES_MAX`]. The update is applied
    /// only once, but each of these replicas logs its own record of it.
    pub update_copies: u16,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self { retry_after_ms: 200, update_copies: 1 }
    }
}

impl ClientConfig {
    /// Returns the key of the first invalid setting and an error message, if there is one.
    pub(crate) fn problem(&self) -> Option<(String, String)> {
        if let Some(problem) = interval_problem(self.retry_after_ms) {
            return Some(("client.retry_after_ms".into(), problem));
        }

        let copies = self.update_copies;
        if !(1..=COPIES_MAX).contains(&copies) {
            return Some((
                "client.update_copies".into(),
                format!("use 1 to {COPIES_MAX}, not {copies}"),
            ));
        }
        None
    }
}
