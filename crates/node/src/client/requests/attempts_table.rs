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
    all: BTreeMap<u64, Attempts>,
    deadlines: BTreeSet<(Duration, u64)>,
    /// The requests with a failure, and those that may have changed since [`AttemptsTable::reindex`].
    unindexed: BTreeSet<u64>,
}

impl AttemptsTable {
    /// Returns the attempts of a request, and takes it out of the index because the caller may change its
    /// deadline.
    pub fn get_mut(&mut self, number: u64) -> Option<&mut Attempts> {
        let attempts = self.all.get_mut(&number)?;
        if self.unindexed.insert(number) {
            self.deadlines.remove(&(attempts.deadline(), number));
        }
        Some(attempts)
    }

    pub fn get_or_insert_with(
        &mut self,
        number: u64,
        new: impl FnOnce() -> Attempts,
    ) -> &mut Attempts {
        self.all.entry(number).or_insert_with(new);
        self.get_mut(number).expect("it was inserted")
    }

    pub fn remove(&mut self, number: u64) {
        if let Some(attempts) = self.all.remove(&number) {
            self.deadlines.remove(&(attempts.deadline(), number));
            self.unindexed.remove(&number);
        }
    }

    /// Returns the numbers of the requests that no replica has received.
    pub fn unsent(&self) -> Vec<u64> {
        let unsent = self.all.iter().filter(|(_, attempts)| attempts.is_unsent());
        unsent.map(|(number, _)| *number).collect()
    }

    /// Returns the requests with a refusal or an unusable reply.
    pub fn with_failures(&self) -> impl Iterator<Item = (&u64, &Attempts)> {
        let unindexed = self.unindexed.iter().map(|number| (number, &self.all[number]));
        unindexed.filter(|(_, attempts)| attempts.has_failure())
    }

    /// Returns the earliest deadline of all requests.
    pub fn deadline(&self) -> Option<Duration> {
        let unindexed = self.unindexed.iter().map(|number| self.all[number].deadline());
        unindexed.chain(self.deadlines.first().map(|(at, _)| *at)).min()
    }

    /// Returns the numbers of the requests whose deadline has come, in ascending order.
    pub fn due(&self, now: Duration) -> Vec<u64> {
        let indexed = self.deadlines.range(..=(now, u64::MAX)).map(|(_, number)| number);
        let unindexed = self.unindexed.iter().filter(|number| self.all[number].deadline() <= now);
        let mut due: Vec<_> = indexed.chain(unindexed).copied().collect();
        due.sort_unstable();
        due
    }

    /// Indexes the changed requests. This affects only the speed of the other methods.
    pub fn reindex(&mut self) {
        for number in self.unindexed.extract_if(.., |number| !self.all[number].has_failure()) {
            self.deadlines.insert((self.all[&number].deadline(), number));
        }
    }
}

impl Deref for AttemptsTable {
    type Target = BTreeMap<u64, Attempts>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}
