//! Stores who waits for each request in flight, with an index of the abandoned updates. Without the index,
//! each call and each reply would cause a scan of all requests.

use crate::client::OperationId;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
};

/// Who waits for the end of a request in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiter {
    /// The operation that has submitted the request.
    Caller(OperationId),
    /// The update is abandoned, and the next flush answers for its outcome.
    NextFlush,
    /// The update is abandoned, and this flush waits for it.
    Flush(OperationId),
    /// The update is an abandoned fence. It has no effect, so its outcome is not worth a flush's wait.
    Nobody,
}

impl Waiter {
    pub fn owner(self) -> Option<OperationId> {
        match self {
            Self::Caller(id) | Self::Flush(id) => Some(id),
            Self::NextFlush | Self::Nobody => None,
        }
    }

    /// Returns whether the caller has given up, even if a flush now waits for the update.
    pub fn is_abandoned(self) -> bool {
        !matches!(self, Self::Caller(_))
    }
}

/// The [`Waiter`] of each request, by request number.
#[derive(Default)]
pub(super) struct Waiters {
    all: BTreeMap<u64, Waiter>,
    /// The numbers in `all` whose waiter [is abandoned](Waiter::is_abandoned).
    abandoned: BTreeSet<u64>,
}

impl Waiters {
    /// Sets or replaces the waiter of a request.
    pub fn insert(&mut self, number: u64, waiter: Waiter) {
        self.all.insert(number, waiter);
        if waiter.is_abandoned() {
            self.abandoned.insert(number);
        } else {
            self.abandoned.remove(&number);
        }
    }

    pub fn remove(&mut self, number: u64) -> Option<Waiter> {
        self.abandoned.remove(&number);
        self.all.remove(&number)
    }

    /// Returns the numbers of the updates whose callers have given up.
    pub fn abandoned(&self) -> impl Iterator<Item = u64> {
        self.abandoned.iter().copied()
    }

    /// Returns the number of requests for which an operation waits.
    pub fn owned_count(&self) -> usize {
        let unowned = self.abandoned().filter(|number| self.all[number].owner().is_none());
        self.all.len() - unowned.count()
    }
}

/// Gives read access only, because each change must also reach the index.
impl Deref for Waiters {
    type Target = BTreeMap<u64, Waiter>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}
