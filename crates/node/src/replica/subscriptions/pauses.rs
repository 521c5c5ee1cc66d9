//! Makes a subscription wait after a large answer, so that it leaves the replica time for other clients.
//! `mod.rs` and `polls.rs` hold its next notification back, which then combines all updates since.
//!
//! Without a pause, a small change of a large map makes the replica build the whole map again, as often as
//! its thread can. The pause depends on the size and not on the measured time, so that simulations are
//! repeatable.

use chinwag_proto::causal::ClientId;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// An answer of up to this size causes no pause, in bytes.
pub(super) const SMALL_ANSWER_BYTES: usize = 64 << 10;

/// The pause for each byte of a large answer. This is about ten times as long as it takes to build and send
/// it.
const PAUSE_PER_BYTE: Duration = Duration::from_nanos(400);

/// The longest pause, which limits how late a subscriber learns of a change.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The recipient of a notification that is built once. It outlasts a poll or a connection, so that a
/// subscriber does not escape its pause by resuming from its cursor.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Recipient {
    /// All subscribers in this process that have this encoded query.
    Group(Arc<[u8]>),
    /// Those of them that still load their copy page by page. They do not wait for the pauses of the group.
    Loaders(Arc<[u8]>),
    /// A subscriber in another process.
    Client(ClientId),
}

/// The times until which recipients of large answers wait.
#[derive(Default)]
pub(super) struct Pauses {
    /// Each new pause removes those that have ended, so this has only the recipients of the large answers
    /// that the replica could build within [`PAUSE_MAX`].
    ends: BTreeMap<Recipient, Duration>,
    /// The pauses since the last call of [`Pauses::restart_new`], each with its length.
    new: Vec<(Recipient, Duration)>,
}

impl Pauses {
    /// Returns when the pause of a recipient ends, or `None` if it need not wait.
    pub fn end(&self, recipient: &Recipient, now: Duration) -> Option<Duration> {
        self.ends.get(recipient).copied().filter(|end| now < *end)
    }

    /// Begins a pause if the answer that was just built for a recipient is large.
    pub fn on_answer(&mut self, recipient: Recipient, bytes: usize, now: Duration) {
        if bytes <= SMALL_ANSWER_BYTES {
            return;
        }
        self.ends.retain(|other, end| now < *end && *other != recipient);

        // All recipients of large answers share one part of the replica's time. If each had its own, ten of
        // them would take all of it.
        let recipients = self.ends.len() + 1;
        let factor = u32::try_from(bytes.saturating_mul(recipients)).unwrap_or(u32::MAX);
        let pause = PAUSE_MAX.min(PAUSE_PER_BYTE * factor);
        self.ends.insert(recipient.clone(), now + pause);
        self.new.push((recipient, pause));
    }

    /// Returns whether [`Pauses::restart_new`] is due.
    pub fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Counts the new pauses from `now`. The replica reads its clock before it builds an answer, so on a slow
    /// machine the building could otherwise use up the whole pause.
    pub fn restart_new(&mut self, now: Duration) {
        for (recipient, pause) in self.new.drain(..) {
            self.ends.insert(recipient, now + pause);
        }
    }
}
