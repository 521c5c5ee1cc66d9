//! Holds the causal updates that the service can judge only after their dependencies. `waiting.rs` limits the
//! requests that the protocol holds.
//!
//! Nothing of a held update is recorded, so to the protocol it is delayed in the network. Each copy is held
//! and answered by itself, because a client counts the refusals to learn that its update has no effect.

use crate::transport::Address;
use chinwag_proto::causal::{RequestId, Timestamp};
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
    /// The update whose copy has just run out of time, and must not be held again.
    overdue: Option<RequestId>,
}

#[derive(Debug)]
struct HeldCopy {
    id: RequestId,
    prev: Timestamp,
    until: Duration,
    from: Address,
    bytes: Vec<u8>,
}

impl HeldUpdates {
    /// Holds the message of an update. Returns false if there is no room, or if it was held long enough.
    pub fn hold(
        &mut self,
        now: Duration,
        id: RequestId,
        prev: &Timestamp,
        from: Address,
        bytes: &[u8],
    ) -> bool {
        let has_room = self.copies.len() < COPIES_MAX && self.bytes < BYTES_MAX;
        if !has_room || self.overdue == Some(id) {
            return false;
        }

        self.bytes += bytes.len();
        let until = now + HELD_FOR;
        self.copies.push_back(HeldCopy {
            id,
            prev: prev.clone(),
            until,
            from,
            bytes: bytes.into(),
        });
        true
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

    /// Returns the next message that the host must handle again, with its sender. Call this until it returns
    /// `None`.
    pub fn release(&mut self, now: Duration, applied: &Timestamp) -> Option<(Address, Vec<u8>)> {
        self.overdue = None;
        let is_due = |copy: &HeldCopy| now >= copy.until || applied.covers(&copy.prev);
        let copy = self.copies.remove(self.copies.iter().position(is_due)?)?;

        self.bytes -= copy.bytes.len();
        self.overdue = Some(copy.id);
        Some((copy.from, copy.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;

    fn hold(held: &mut HeldUpdates, count: u64, bytes: &[u8]) -> bool {
        let from = SocketAddr::from(([10, 0, 0, 1], 1)).into();
        let prev = Timestamp::from_iter([count]);
        held.hold(Duration::ZERO, RequestId::in_model(0, count), &prev, from, bytes)
    }

    #[test]
    fn copy_is_released_by_its_dependencies_or_its_time() {
        let mut held = HeldUpdates::default();
        assert!(hold(&mut held, 2, b"late") && hold(&mut held, 1, b"early"));
        let applied = Timestamp::from_iter([1]);

        let released = [Duration::ZERO, Duration::ZERO, HELD_FOR].map(|now| {
            (held.deadline(now, &applied), held.release(now, &applied).map(|(_, bytes)| bytes))
        });

        let [early, late] = [b"early".to_vec(), b"late".to_vec()].map(Some);
        assert_eq!(
            released,
            [(Some(Duration::ZERO), early), (Some(HELD_FOR), None), (Some(HELD_FOR), late)]
        );
        assert!(!hold(&mut held, 2, b"late"), "an overdue copy is not held again");
        assert!(held.release(HELD_FOR, &applied).is_none() && hold(&mut held, 2, b"its retry"));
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
