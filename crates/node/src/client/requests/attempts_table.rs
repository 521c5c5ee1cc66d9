//! Stores the retry state of all requests in flight, indexed by deadline. Without the index, each message
//! would cause a scan of all requests, which would slow down a session with many callers.

use super::attempts::Attempts;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
    time::Duration,
};

/// The [`Attempts`] of each request, by request number. Each request is in exactly one of `deadlines` and
/// `unindexed`.
#[derive(Default)]
pub(super) struct AttemptsTable {
    /// Boxed, because the map shifts its entries whenever the oldest request ends.
    all: BTreeMap<u64, Box<Attempts>>,
    deadlines: BTreeSet<Deadline>,
    /// The requests that may have changed since [`AttemptsTable::reindex`]. Those with a failure stay here,
    /// so that [`AttemptsTable::with_failures`] need not look at the others.
    unindexed: BTreeSet<u64>,
}

/// The deadline of the request with this number. The earliest one sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Deadline {
    at: Duration,
    number: u64,
}

impl AttemptsTable {
    /// Adds a request that is not in the table yet.
    pub fn insert(&mut self, number: u64, attempts: Attempts) {
        let earlier = self.all.insert(number, Box::new(attempts));
        assert!(earlier.is_none(), "two requests in flight have the same number");
        self.unindexed.insert(number);
    }

    /// Returns the attempts of a request, and takes it out of the index because the caller may change its
    /// deadline.
    pub fn get_mut(&mut self, number: u64) -> Option<&mut Attempts> {
        let attempts = self.all.get_mut(&number)?;
        if self.unindexed.insert(number) {
            self.deadlines.remove(&Deadline { at: attempts.deadline(), number });
        }
        Some(attempts)
    }

    /// Forgets a request. Does nothing if it is not in the table.
    pub fn remove(&mut self, number: u64) {
        if let Some(attempts) = self.all.remove(&number) {
            self.deadlines.remove(&Deadline { at: attempts.deadline(), number });
            self.unindexed.remove(&number);
        }
    }

    /// Returns the numbers of all requests, in ascending order.
    pub fn numbers(&self) -> Vec<u64> {
        self.all.keys().copied().collect()
    }

    /// Returns the numbers of the requests that no replica has received.
    pub fn unsent(&self) -> Vec<u64> {
        let unsent = self.all.iter().filter(|(_, attempts)| attempts.is_unsent());
        unsent.map(|(number, _)| *number).collect()
    }

    /// Returns the numbers of the requests with a refusal or an unusable reply.
    pub fn with_failures(&self) -> impl Iterator<Item = u64> {
        self.unindexed.iter().copied().filter(|number| self.all[number].has_failure())
    }

    /// Returns the earliest deadline of all requests.
    pub fn deadline(&self) -> Option<Duration> {
        let first_indexed = self.deadlines.first().map(|deadline| deadline.at);
        let unindexed = self.unindexed.iter().map(|number| self.all[number].deadline());
        unindexed.chain(first_indexed).min()
    }

    /// Returns the numbers of the requests whose deadline has come, in ascending order.
    pub fn due(&self, now: Duration) -> Vec<u64> {
        let mut due = Vec::new();
        for deadline in &self.deadlines {
            if deadline.at > now {
                break;
            }
            due.push(deadline.number);
        }
        for &number in &self.unindexed {
            if self.all[&number].deadline() <= now {
                due.push(number);
            }
        }

        due.sort_unstable();
        due
    }

    /// Indexes the changed requests. This affects only the speed of the other methods.
    pub fn reindex(&mut self) {
        for number in self.unindexed.extract_if(.., |number| !self.all[number].has_failure()) {
            self.deadlines.insert(Deadline { at: self.all[&number].deadline(), number });
        }
    }

    /// Checks that the index agrees with the requests, if debug assertions are on.
    pub fn assert_invariants(&self) {
        // The compiler would keep the loop and its searches.
        if !cfg!(debug_assertions) {
            return;
        }

        debug_assert_eq!(
            self.deadlines.len() + self.unindexed.len(),
            self.all.len(),
            "a request is not in exactly one of `deadlines` and `unindexed`"
        );
        for (&number, attempts) in &self.all {
            if self.unindexed.contains(&number) {
                continue;
            }
            debug_assert!(
                self.deadlines.contains(&Deadline { at: attempts.deadline(), number }),
                "the index lacks the current deadline of a request"
            );
            debug_assert!(!attempts.has_failure(), "`with_failures` would miss a request");
        }
    }
}

/// Gives read access only, because each change must go through [`AttemptsTable::get_mut`].
impl Deref for AttemptsTable {
    type Target = BTreeMap<u64, Box<Attempts>>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}
