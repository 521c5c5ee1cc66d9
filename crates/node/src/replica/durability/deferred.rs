//! Applies backpressure when checkpoints cannot keep up: incoming updates and gossip are queued here, because
//! handling them would pile up more changed rows in memory. To the protocol, they are delayed in the network.
//!
//! The unopened fragments of `replica/prompt.rs` wait in the same queue.

use crate::{
    replica::{
        Envelope,
        wait::{Wait, WaitingMessage},
    },
    transport::{FairQueue, Lane},
    wire::Packet,
};
use chinwag_proto::membership::Membership;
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
    messages: FairQueue<WaitingMessage>,
    bytes: usize,
    /// When the messages are due, if all of them are unopened fragments.
    unopened_until: Option<Duration>,
}

impl Deferred {
    /// Holds a message until checkpoints have caught up. Returns false if there is no room for it.
    pub fn push(&mut self, envelope: Envelope<'_>, packet: Packet, membership: Membership) -> bool {
        assert!(self.unopened_until.is_none(), "a message would wait for unopened fragments");

        let has_room = self.bytes < DEFERRED_BYTES_MAX;
        if has_room {
            self.enqueue(Wait::Checkpoint, envelope, packet, membership);
        }
        has_room
    }

    /// Returns whether a fragment can stay unopened: it is not too large, and no other message is due.
    pub fn takes_unopened(&self, fragment: &[u8]) -> bool {
        !self.is_due() && self.bytes + OVERHEAD_BYTES + fragment.len() <= BATCH_BYTES
    }

    /// Holds a fragment for at most `wait`. Ask [`Deferred::takes_unopened`] first.
    pub fn push_unopened(
        &mut self,
        envelope: Envelope<'_>,
        fragment: Packet,
        membership: Membership,
        wait: Duration,
    ) {
        assert!(self.takes_unopened(envelope.bytes), "the queue cannot leave a fragment unopened");

        self.unopened_until.get_or_insert(envelope.now + wait);
        self.enqueue(Wait::Sync, envelope, fragment, membership);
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
    pub fn pop(&mut self) -> Option<WaitingMessage> {
        if !self.is_due() {
            return None;
        }
        let message = self.messages.pop()?;
        self.bytes -= OVERHEAD_BYTES + message.bytes().len();
        assert_eq!(self.is_empty(), self.bytes == 0, "the size of the held messages is miscounted");
        Some(message)
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns for how long the oldest update of a client has been held, or zero if there is none.
    pub fn longest_wait(&self, now: Duration) -> Duration {
        let oldest = self.messages.lane(Lane::Clients).next();
        oldest.map_or(Duration::ZERO, |oldest| now.saturating_sub(oldest.since))
    }

    fn enqueue(
        &mut self,
        reason: Wait,
        envelope: Envelope<'_>,
        packet: Packet,
        membership: Membership,
    ) {
        self.bytes += OVERHEAD_BYTES + envelope.bytes.len();
        self.messages.push(WaitingMessage::new(reason, envelope, packet, membership, self.bytes));
    }
}
