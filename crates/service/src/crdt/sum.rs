//! A counter CRDT that can be reset: a removal undoes exactly the additions that its client had seen.
//!
//! `mod.rs` defines *change*, and what a client *had seen*.

use super::{Changes, Data};
use chinwag_proto::{
    causal::{RequestId, Timestamp},
    service::AppliedUpdate,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A counter that can be nested in other CRDTs and removed from them.
///
/// A sum remembers every addition, so that a removal from a [`Map`](super::Map) can take back those that its
/// client had seen. For a number that is never removed, use a plain integer.
///
/// Reading takes constant time. Adding, and merging a duplicate of an addition, take logarithmic time.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Changes<i64>", into = "Changes<i64>")]
pub struct Sum {
    /// Invariant: the sum of all additions.
    total: i128,
    /// Invariant: each update has at least one addition.
    additions: BTreeMap<RequestId, Changes<i64>>,
}

impl Sum {
    /// Adds to the number.
    pub fn add<Op>(&mut self, update: AppliedUpdate<'_, Op>, amount: i64) {
        self.additions.entry(update.id).or_default().add(update, amount);
        self.total += i128::from(amount);
    }

    /// Returns the sum.
    pub fn get(&self) -> i128 {
        self.total
    }

    fn recount(&mut self) {
        let changes = self.additions.values().flat_map(|changes| &changes.0);
        self.total = changes.map(|change| i128::from(change.value)).sum();
    }
}

impl Data for Sum {
    fn forget(&mut self, seen: &Timestamp) {
        self.additions.retain(|_, changes| {
            changes.forget(seen);
            !changes.0.is_empty()
        });
        self.recount();
    }

    fn is_empty(&self) -> bool {
        self.additions.is_empty()
    }

    fn merge_duplicate(&mut self, id: RequestId, ts: &Timestamp) {
        if let Some(changes) = self.additions.get_mut(&id) {
            changes.merge_duplicate(id, ts);
        }
    }

    fn list_updates(&self, ids: &mut BTreeSet<RequestId>) {
        ids.extend(self.additions.keys());
    }
}

impl From<Changes<i64>> for Sum {
    fn from(changes: Changes<i64>) -> Self {
        let mut sum = Self::default();
        for change in changes.0 {
            let additions = &mut sum.additions.entry(change.id).or_default().0;
            additions.reserve_exact(1);
            additions.push(change);
        }
        sum.recount();
        sum
    }
}

impl From<Sum> for Changes<i64> {
    fn from(sum: Sum) -> Self {
        Self(sum.additions.into_values().flat_map(|changes| changes.0).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_follows_removals_and_decoding() {
        let [nothing, first, second, duplicate] =
            [[0, 0], [1, 0], [2, 0], [0, 1]].map(Timestamp::from_iter);
        let id = |number| RequestId::in_model(0, number);
        let update =
            |number, ts| AppliedUpdate { op: &(), id: id(number), prev: &nothing, ts, time_ms: 0 };
        let mut sum = Sum::default();
        sum.add(update(1, &first), 1);
        sum.add(update(2, &second), 10);
        sum.add(update(2, &second), 100);

        sum.merge_duplicate(id(1), &duplicate);
        sum.forget(&duplicate);

        assert_eq!(sum.get(), 110);
        assert_eq!(serde_json::from_value::<Sum>(serde_json::json!(sum)).unwrap(), sum);
    }
}
