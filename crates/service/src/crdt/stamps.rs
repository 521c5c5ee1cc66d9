//! The timestamps of an update, for services that distinguish concurrent updates from causally related ones.

use chinwag_proto::causal::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// The timestamps of one applied update, as far as this replica has received them.
///
/// An update gets several timestamps if its client retries it at another replica. A later update has seen
/// this one if its dependencies (`prev`) cover *any* of them, so storing only one is not sufficient. For
/// example, a client sends the addition `a` to two replicas, gets the first one's reply, and then removes the
/// element:
///
/// 1. rm0 records and applies `a` as `[1,0]`, rm1 as `[0,1]`;
/// 2. the client gets the reply of rm0, so its removal `d` has `prev` `[1,0]`;
/// 3. rm0 applies `d`, whose `prev` covers the `[1,0]` that it has for `a`: `d` had seen `a`;
/// 4. rm1 receives all, merges `[1,0]` without applying `a` again, applies `d`, whose `prev` does not cover
///    the `[0,1]` that it has for `a`: `d` had *not* seen `a`, and the two values differ permanently.
///
/// Storing all timestamps solves this. A replica applies `d` after every record that its `prev` covers,
/// including duplicates. By then, each replica knows all timestamps of `a` that `d` covers, so all replicas
/// agree on whether `d` had seen `a`. This requires that all records of one update have the same `prev`, and
/// that the service implements [`merge_duplicate`](chinwag_proto::service::Service::merge_duplicate).
///
/// "Had seen" refers to timestamps, not to answers: a client that has merged the replies of two replicas can
/// cover an update that no query has shown yet. All replicas still decide alike, and the next query of that
/// client would have shown the update.
///
/// Invariant: the list is non-empty, sorted by [`Timestamp::total_cmp`] and free of duplicates, and it has at
/// most one timestamp per member. Replicas that applied the same records have equal `Stamps`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamps(Vec<Timestamp>);

impl Stamps {
    /// Creates the stamps of an update that is being applied.
    pub fn new(ts: &Timestamp) -> Self {
        Self(vec![ts.clone()])
    }

    /// Adds the timestamp of a duplicate record of the update.
    pub fn add(&mut self, ts: &Timestamp) {
        if let Err(at) = self.0.binary_search_by(|have| have.total_cmp(ts)) {
            self.0.insert(at, ts.clone());
        }
    }

    /// Returns whether a client with these dependencies had seen the update.
    pub fn seen_by(&self, prev: &Timestamp) -> bool {
        self.0.iter().any(|ts| prev.covers(ts))
    }

    pub(crate) fn first(&self) -> &Timestamp {
        &self.0[0]
    }

    /// Returns the entry-wise minimum of the timestamps. Every client that has seen the update covers it.
    pub(crate) fn lower_bound(&self) -> Timestamp {
        let mut least = self.first().clone();
        self.0.iter().for_each(|ts| least.meet(ts));
        least
    }
}

/// An arbitrary total order, for sorting only: lexicographic by [`Timestamp::total_cmp`].
impl Ord for Stamps {
    fn cmp(&self, other: &Self) -> Ordering {
        let differing =
            self.0.iter().zip(&other.0).map(|(a, b)| a.total_cmp(b)).find(|o| o.is_ne());
        differing.unwrap_or(self.0.len().cmp(&other.0.len()))
    }
}

impl PartialOrd for Stamps {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
