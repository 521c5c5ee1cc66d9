//! Applies backpressure when checkpoints cannot keep up: incoming updates and gossip are queued here, because
//! handling them would pile up more changed rows in memory. To the protocol, they are delayed in the network.
//!
//! The unopened fragments of `replica/prompt.rs` wait in the same queue.

use crate::transport::{Address, FairQueue, Lane, Queued};
use std::time::Duration;

/// Once the held messages have reached this size in bytes, further messages are dropped.
const DEFERRED_BYTES_MAX: usize = 32 << 20;

/// The maximum size of one batch of deferred messages, in bytes. It is small because queries must wait until
/// the batch has been handled. The unopened fragments fit into one batch.
pub const BATCH_BYTES: usize = 32 << 10;

/// The memory of a held message besides its content, in bytes.
const OVERHEAD_BYTES: usize = 128;

/// The held messages. A client's update waits for the checkpoint, but not for the gossip that was held before
/// it.
#[derive(Debug, Default)]
pub(crate) struct Deferred {
    messages: FairQueue,
    bytes: usize,
    /// When the messages are due, if all of them are unopened fragments.
    unopened_until: Option<Duration>,
}

impl Deferred {
    /// Holds a message. Returns false if there is no room for it.
    pub fn push(&mut self, now: Duration, from: Address, message: &[u8]) -> bool {
        self.unopened_until = None;
        let has_room = self.bytes < DEFERRED_BYTES_MAX;
        if has_room {
            self.bytes += OVERHEAD_BYTES + message.len();
            self.messages.push(Queued { from, bytes: message.to_vec(), since: now });
        }
        has_room
    }

    /// Holds a fragment for at most `wait`. Returns false if it is too large, or if other messages are due.
    pub fn push_unopened(
        &mut self,
        now: Duration,
        from: Address,
        fragment: &[u8],
        wait: Duration,
    ) -> bool {
        let until = self.unopened_until.unwrap_or(now + wait);
        let is_held = !self.is_due()
            && self.bytes + OVERHEAD_BYTES + fragment.len() <= BATCH_BYTES
            && self.push(now, from, fragment);
        if is_held {
            self.unopened_until = Some(until);
        }
        is_held
    }

    pub fn unopened_until(&self) -> Option<Duration> {
        self.unopened_until
    }

    /// Returns the number of unopened fragments.
    pub fn unopened_count(&self) -> usize {
        if self.unopened_until.is_some() { self.messages.len() } else { 0 }
    }

    /// Makes the unopened fragments due.
    pub fn open(&mut self) {
        self.unopened_until = None;
    }

    /// Returns whether there are messages that wait only for room in the journal.
    pub fn is_due(&self) -> bool {
        !self.is_empty() && self.unopened_until.is_none()
    }

    /// Returns the next message that is due.
    pub fn pop(&mut self) -> Option<(Address, Vec<u8>)> {
        if !self.is_due() {
            return None;
        }
        let Queued { from, bytes, .. } = self.messages.pop()?;
        self.bytes -= OVERHEAD_BYTES + bytes.len();
        assert_eq!(self.is_empty(), self.bytes == 0, "the size of the held messages is miscounted");
        Some((from, bytes))
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns for how long the oldest update of a client has been held, or zero if there is none.
    pub fn longest_wait(&self, now: Duration) -> Duration {
        let oldest = self.messages.lane(Lane::Clients).next();
        oldest.map_or(Duration::ZERO, |oldest| now.saturating_sub(oldest.since))
    }
}
