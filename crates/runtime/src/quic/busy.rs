//! Tells the other end of a connection how busy a replica is. That end then waits instead of retrying, and
//! does not blame the network: see [`Link::delay`](chinwag_node::transport::Link::delay).
//!
//! A *notice* is sent only in response to traffic, and only if it has news, so an idle connection and a
//! steady load cost nothing.

use chinwag_node::wire::payload::Kind;
use std::time::{Duration, Instant};

/// How often a connection reports a wait for the disk at most, and how long the receiver believes it.
const SLOW_DISK_INTERVAL: Duration = Duration::from_secs(1);
const SLOW_DISK_BELIEVED_FOR: Duration = Duration::from_secs(5);

/// A notice is `kind u8 | waits for the disk u8 | delay in milliseconds u16`, little-endian.
type Notice = [u8; 4];

/// The notice that a waiting client sends if it has no other traffic. A dead replica does not acknowledge it,
/// and one whose disk hangs responds with a delay of zero.
pub(super) const PING: Notice = [Kind::Busy as u8, 0, 0, 0];

/// The shortest time without traffic before a ping.
const PING_AFTER_MIN: Duration = Duration::from_millis(150);

/// What the two ends of one connection have told each other.
#[derive(Default)]
pub(super) struct BusyNotices {
    announced_delay: Duration,
    slow_disk_announced_at: Option<Instant>,
    heard_delay: Duration,
    slow_disk_heard_at: Option<Instant>,
}

impl BusyNotices {
    /// Returns the notice to send now, if the other end's knowledge is outdated.
    pub fn poll(&mut self, now: Instant, delay: Duration, waits_for_disk: bool) -> Option<Notice> {
        let has_changed = delay > self.announced_delay * 5 / 4 || delay < self.announced_delay / 2;
        let is_disk_due = waits_for_disk
            && self.slow_disk_announced_at.is_none_or(|at| now >= at + SLOW_DISK_INTERVAL);
        if !has_changed && !is_disk_due {
            return None;
        }

        self.announced_delay = delay;
        if waits_for_disk {
            self.slow_disk_announced_at = Some(now);
        }
        let [low, high] = u16::try_from(delay.as_millis()).unwrap_or(u16::MAX).to_le_bytes();
        Some([Kind::Busy as u8, waits_for_disk.into(), low, high])
    }

    /// Records a message of the other end if it is a notice, and returns whether it is one.
    pub fn on_message(&mut self, now: Instant, message: &[u8]) -> bool {
        let &[kind, waits_for_disk, low, high] = message else { return false };
        if kind != Kind::Busy as u8 {
            return false;
        }

        self.heard_delay = Duration::from_millis(u16::from_le_bytes([low, high]).into());
        if waits_for_disk != 0 {
            self.slow_disk_heard_at = Some(now);
        }
        true
    }

    /// Returns whether a waiting client should send a [`PING`], if it has sent nothing for this time. The
    /// interval grows with the delay, so that a longer wait costs no more pings.
    pub fn needs_ping(&self, quiet_for: Duration) -> bool {
        !self.heard_delay.is_zero() && quiet_for >= PING_AFTER_MIN.max(self.heard_delay / 2)
    }

    /// Returns the delay that the other end has announced last.
    pub fn delay(&self) -> Duration {
        self.heard_delay
    }

    /// Returns the delay that this end has announced last.
    pub fn own_delay(&self) -> Duration {
        self.announced_delay
    }

    /// Returns whether the other end has lately said that it is waiting for its disk.
    pub fn has_slow_disk(&self, now: Instant) -> bool {
        self.slow_disk_heard_at.is_some_and(|at| now < at + SLOW_DISK_BELIEVED_FOR)
    }
}
