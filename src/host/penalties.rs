//! Limits how often a client can make a replica reload its value. `host/panics.rs` does the reloading.

use std::{collections::BTreeMap, time::Duration};

/// The penalty that a client can collect without a consequence, so that a single mistake delays nobody.
const PENALTY_FREE: Duration = Duration::from_secs(1);

/// The longest penalty.
const PENALTY_MAX: Duration = Duration::from_secs(60);

/// The time that clients must spend without updates, because their updates made the service panic.
///
/// Each entry has cost a reload and ends within a minute, which bounds their number.
#[derive(Debug)]
pub struct Penalties<Client>(BTreeMap<Client, Duration>);

impl<Client> Default for Penalties<Client> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<Client: Ord> Penalties<Client> {
    /// Adds to the penalty of a client.
    pub fn add(&mut self, now: Duration, client: Client, penalty: Duration) {
        self.0.retain(|_, end| *end > now);
        let end = self.0.entry(client).or_insert(now);
        *end = (*end + penalty).min(now + PENALTY_MAX);
    }

    /// Returns how long the next update of a client must wait.
    pub fn wait(&self, now: Duration, client: &Client) -> Duration {
        self.0.get(client).map_or(Duration::ZERO, |end| end.saturating_sub(now + PENALTY_FREE))
    }
}
