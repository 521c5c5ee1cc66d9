//! Applies backpressure when checkpoints cannot keep up: incoming updates and gossip are queued here, because
//! handling them would pile up more changed rows in memory. To the protocol, they are delayed in the network.

use crate::transport::Address;
use std::collections::VecDeque;

/// Once the held messages have reached this size in bytes, further messages are dropped.
const DEFERRED_BYTES_MAX: usize = 32 << 20;

/// The memory of a held message besides its content, in bytes.
const OVERHEAD_BYTES: usize = 128;

/// The held messages, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Deferred {
    messages: VecDeque<(Address, Vec<u8>)>,
    bytes: usize,
}

impl Deferred {
    /// Holds a message. Returns false if there is no room for it.
    pub fn push(&mut self, from: Address, message: &[u8]) -> bool {
        let has_room = self.bytes < DEFERRED_BYTES_MAX;
        if has_room {
            self.bytes += OVERHEAD_BYTES + message.len();
            self.messages.push_back((from, message.to_vec()));
        }
        has_room
    }

    pub fn pop(&mut self) -> Option<(Address, Vec<u8>)> {
        let (from, message) = self.messages.pop_front()?;
        self.bytes -= OVERHEAD_BYTES + message.len();
        Some((from, message))
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}
