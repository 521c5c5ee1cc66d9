//! Applies backpressure when checkpoints cannot keep up: incoming updates and gossip are queued here, because
//! handling them would pile up more changed rows in memory. To the protocol, they are delayed in the network.

use crate::transport::{Address, FairQueue, Lane, Queued};
use std::time::Duration;

/// Once the held messages have reached this size in bytes, further messages are dropped.
const DEFERRED_BYTES_MAX: usize = 32 << 20;

/// The memory of a held message besides its content, in bytes.
const OVERHEAD_BYTES: usize = 128;

/// The held messages. A client's update waits for the checkpoint, but not for the gossip that was held before
/// it.
#[derive(Debug, Default)]
pub(crate) struct Deferred {
    messages: FairQueue,
    bytes: usize,
}

impl Deferred {
    /// Holds a message. Returns false if there is no room for it.
    pub fn push(&mut self, now: Duration, from: Address, message: &[u8]) -> bool {
        let has_room = self.bytes < DEFERRED_BYTES_MAX;
        if has_room {
            self.bytes += OVERHEAD_BYTES + message.len();
            self.messages.push(Queued { from, bytes: message.to_vec(), since: now });
        }
        has_room
    }

    pub fn pop(&mut self) -> Option<(Address, Vec<u8>)> {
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
