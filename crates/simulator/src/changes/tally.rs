//! The service of runs with changes. Its value shows how often each update was applied, and in which order.

use chinwag_proto::{AppliedUpdate, Encoding, Order, Service};
use serde::{Deserialize, Serialize};

/// An update with its number among all updates of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    /// A causal update.
    Causal(u32),
    /// A forced update.
    Forced(u32),
    /// An immediate update.
    Immediate(u32),
    /// An immediate update that the leader has declined, and that counts as a forced one.
    Declined(u32),
    /// The empty update of a leader.
    Fence,
}

impl Mark {
    pub(super) fn tag(self) -> Option<u32> {
        match self {
            Self::Causal(tag) | Self::Forced(tag) | Self::Immediate(tag) | Self::Declined(tag) => {
                Some(tag)
            }
            Self::Fence => None,
        }
    }
}

/// The applied updates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// How often each update was applied, by its number.
    pub counts: Vec<u8>,
    /// The updates that were applied more than once.
    pub repeated: Vec<u32>,
    /// The ordered updates, in their order.
    pub ordered: Vec<u32>,
    /// Each immediate update, with the sum of the numbers of the updates before it.
    pub places: Vec<(u32, u64)>,
    sum: u64,
}

/// Returns whether these counts include an update.
pub(super) fn has(counts: &[u8], tag: u32) -> bool {
    counts.get(tag as usize).is_some_and(|count| *count > 0)
}

impl Service for Tally {
    const ENCODING: Encoding = Encoding::Compact;
    type Op = Mark;
    type Query = ();
    type Answer = Vec<u8>;

    fn apply(&mut self, update: AppliedUpdate<'_, Mark>) {
        let Some(tag) = update.op.tag() else { return };
        if has(&self.counts, tag) {
            self.repeated.push(tag);
        }
        if Self::order(update.op) != Order::Causal {
            self.ordered.push(tag);
        }
        if matches!(update.op, Mark::Immediate(_)) {
            self.places.push((tag, self.sum));
        }
        self.counts.resize(self.counts.len().max(tag as usize + 1), 0);
        self.counts[tag as usize] += 1;
        self.sum += u64::from(tag) + 1;
    }

    fn order(mark: &Mark) -> Order {
        match mark {
            Mark::Causal(_) => Order::Causal,
            Mark::Forced(_) | Mark::Declined(_) | Mark::Fence => Order::Forced,
            Mark::Immediate(_) => Order::Immediate,
        }
    }

    fn fence() -> Option<Mark> {
        Some(Mark::Fence)
    }

    fn declined(mark: &Mark) -> Option<Mark> {
        mark.tag().map(Mark::Declined)
    }

    fn answer(&self, (): &()) -> Vec<u8> {
        self.counts.clone()
    }
}
