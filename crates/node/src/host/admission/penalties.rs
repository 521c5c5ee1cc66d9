//! Limits how often a client can make a replica reload its value. `state_machine.rs` does the reloading.

use crate::transport::Address;
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

/// The penalty that a client can collect without a consequence, so that a single mistake delays nobody.
const PENALTY_FREE: Duration = Duration::from_secs(1);

/// The longest penalty.
const PENALTY_MAX: Duration = Duration::from_secs(60);

/// A client that causes a reload has its updates refused for this multiple of the reload's duration.
const PENALTY_FACTOR: u32 = 8;

/// How long the updates of an IP address are refused after a reload, if its sessions together have a penalty.
///
/// This only empties the queue of requests, so that a burst costs few reloads. A longer pause would stop
/// all clients of an HTTP server, which has penalties of its own.
const BURST_REFUSED_FOR: Duration = Duration::from_millis(50);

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

/// The clients of a host that have caused reloads.
#[derive(Debug, Default)]
pub(super) struct ReloadPenalties {
    of_sessions: Penalties<Address>,
    of_addresses: Penalties<IpAddr>,
    /// The client that has just caused a reload, and the time before the reload.
    reloaded_for: Option<(Address, Duration)>,
    burst_refused_until: Duration,
}

impl ReloadPenalties {
    /// Returns whether the updates from this address are refused at present.
    pub fn refuses(&self, now: Duration, client: Address) -> bool {
        !self.of_sessions.wait(now, &client).is_zero()
            || now < self.burst_refused_until
                && !self.of_addresses.wait(now, &client.machine()).is_zero()
    }

    /// Records that an update from this address has caused a reload, which began at `since`.
    pub fn on_reload(&mut self, since: Duration, client: Address) {
        self.reloaded_for = Some((client, since));
    }

    /// Charges a client for its reload. The host reads no clock, so its next call tells the duration.
    pub fn on_time(&mut self, now: Duration) {
        let Some((client, since)) = self.reloaded_for.take() else { return };
        let penalty = now.saturating_sub(since) * PENALTY_FACTOR;
        self.of_sessions.add(now, client, penalty);
        self.of_addresses.add(now, client.machine(), penalty);
        self.burst_refused_until = now + BURST_REFUSED_FOR;
    }
}
