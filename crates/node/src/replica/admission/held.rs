//! Holds the causal updates that the service can judge only after their dependencies. `waiting.rs` limits the
//! requests that the protocol holds.
//!
//! Nothing of a held update is recorded, so to the protocol it is delayed in the network. Each copy is held
//! and answered by itself, because a client counts the refusals to learn that its update has no effect.

use crate::{
    protocol::{Message, Update},
    replica::{
        Envelope,
        wait::{Wait, WaitingMessage},
    },
    wire::Packet,
};
use chinwag_proto::{causal::Timestamp, membership::Membership};
use std::{collections::VecDeque, time::Duration};

/// How long a copy is held. It is then refused, so that its client does not end with an unknown outcome. The
/// time covers a pull from a distant site.
const HELD_FOR: Duration = Duration::from_secs(1);

/// Maximum number of held copies. Each commit looks at all of them.
const COPIES_MAX: usize = 1_024;

/// Once the held copies have reached this size in bytes, no further one is held.
const BYTES_MAX: usize = 32 << 20;

/// The held copies of updates, the oldest first.
#[derive(Debug, Default)]
pub(in crate::replica) struct HeldUpdates {
    copies: VecDeque<HeldCopy>,
    bytes: usize,
}

#[derive(Debug)]
struct HeldCopy {
    prev: Timestamp,
    until: Duration,
    message: WaitingMessage,
}

impl HeldUpdates {
    /// Returns whether there is room for the copy in this envelope, and it has not just been released.
    pub fn may_hold(&self, envelope: Envelope<'_>) -> bool {
        let has_room = self.copies.len() < COPIES_MAX && self.bytes < BYTES_MAX;
        has_room && envelope.waited_for != Some(Wait::Dependencies)
    }

    /// Holds a copy of an update. Ask [`HeldUpdates::may_hold`] first.
    pub fn hold(&mut self, envelope: Envelope<'_>, update: Update, membership: Membership) {
        assert!(self.may_hold(envelope), "a copy would be held without room, or forever");

        self.bytes += envelope.bytes.len();
        let prev = update.prev.clone();
        let packet = Packet::Message(Message::Update(update));
        let message =
            WaitingMessage::new(Wait::Dependencies, envelope, packet, membership, self.bytes);
        self.copies.push_back(HeldCopy { prev, until: envelope.now + HELD_FOR, message });
    }

    pub fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Returns when [`HeldUpdates::release`] has a message, unless further updates are `applied` earlier.
    pub fn deadline(&self, now: Duration, applied: &Timestamp) -> Option<Duration> {
        if self.copies.iter().any(|copy| applied.covers(&copy.prev)) {
            return Some(now);
        }
        self.copies.front().map(|copy| copy.until)
    }

    /// Returns the next copy whose dependencies are `applied`, or whose time is over.
    pub fn release(&mut self, now: Duration, applied: &Timestamp) -> Option<WaitingMessage> {
        let is_due = |copy: &HeldCopy| now >= copy.until || applied.covers(&copy.prev);
        let copy = self.copies.remove(self.copies.iter().position(is_due)?)?;

        self.bytes -= copy.message.bytes().len();
        Some(copy.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{MEMBERS, from_client, update};
    use chinwag_proto::causal::ClientId;

    fn hold(held: &mut HeldUpdates, count: u64, bytes: &[u8]) -> bool {
        let envelope = Envelope { bytes, ..from_client(Duration::ZERO, ClientId(1)) };
        let may_hold = held.may_hold(envelope);
        if may_hold {
            held.hold(
                envelope,
                Update { prev: Timestamp::from_iter([count]), ..update(1, 0) },
                MEMBERS,
            );
        }
        may_hold
    }

    #[test]
    fn copy_is_released_by_its_dependencies_or_its_time() {
        let mut held = HeldUpdates::default();
        assert!(hold(&mut held, 2, b"late") && hold(&mut held, 1, b"early"));
        let applied = Timestamp::from_iter([1]);

        let released = [Duration::ZERO, Duration::ZERO, HELD_FOR].map(|now| {
            (
                held.deadline(now, &applied),
                held.release(now, &applied).map(|copy| copy.bytes().to_vec()),
            )
        });

        let [early, late] = [b"early".to_vec(), b"late".to_vec()].map(Some);
        assert_eq!(
            released,
            [(Some(Duration::ZERO), early), (Some(HELD_FOR), None), (Some(HELD_FOR), late)]
        );
    }

    #[test]
    fn released_copy_is_not_held_again() {
        let held = HeldUpdates::default();
        let envelope = from_client(Duration::ZERO, ClientId(1));

        let may_hold = [None, Some(Wait::Checkpoint), Some(Wait::Dependencies)]
            .map(|waited_for| held.may_hold(Envelope { waited_for, ..envelope }));

        assert_eq!(may_hold, [true, true, false]);
    }

    #[test]
    fn number_and_size_of_the_copies_are_limited() {
        for (bytes, expected) in [(1, COPIES_MAX), (BYTES_MAX / 2, 2)] {
            let mut held = HeldUpdates::default();
            let message = vec![0; bytes];

            assert_eq!((0..).take_while(|_| hold(&mut held, 1, &message)).count(), expected);
            held.release(HELD_FOR, &Timestamp::zero(1));
            assert!(hold(&mut held, 2, &message));
        }
    }
}
