//! A set of strings in which additions win over concurrent removals.

use crate::crdt::Stamps;
use chinwag_proto::{
    causal::RequestId,
    service::{AppliedUpdate, Encoding, Service},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The observed-remove set: a removal deletes the additions that it had seen, and no others.
///
/// Concurrent updates commute, because a removal deletes only additions among its dependencies, which are the
/// same at every replica. The set needs no tombstones, because a replica applies a removal after these
/// additions. An addition that arrives later is concurrent, and stays.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// # use chinwag::{*, services::{OrSet, OrSetOp}};
/// # let id = |number| RequestId::in_model(0, number);
/// let [nothing, ts1, ts2, ts3] = [[0, 0], [1, 0], [0, 1], [2, 0]].map(Timestamp::from_iter);
/// let (add, remove) = (OrSetOp::Add("milk".into()), OrSetOp::Remove("milk".into()));
///
/// let mut cart = OrSet::default();
/// cart.apply(AppliedUpdate { op: &add, id: id(1), prev: &nothing, ts: &ts1, time_ms: 0 });
/// cart.apply(AppliedUpdate { op: &add, id: id(2), prev: &nothing, ts: &ts2, time_ms: 0 });
/// cart.apply(AppliedUpdate { op: &remove, id: id(3), prev: &ts1, ts: &ts3, time_ms: 0 });
/// assert!(cart.answer(&()).contains("milk"), "the removal had not seen the second addition");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OrSet {
    /// The additions of each element that have not been removed. Invariant: each list is non-empty and sorted
    /// by identifier, and its additions are pairwise concurrent.
    additions: BTreeMap<String, Vec<(RequestId, Stamps)>>,
}

/// An update of an [`OrSet`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum OrSetOp {
    /// Adds an element.
    Add(String),
    /// Undoes the additions of this element that the client had seen.
    Remove(String),
}

impl Service for OrSet {
    const NAME: &str = "set";
    const ENCODING: Encoding = Encoding::Compact;
    type Op = OrSetOp;
    type Query = ();
    /// The elements.
    type Answer = BTreeSet<String>;

    fn apply(&mut self, update: AppliedUpdate<'_, OrSetOp>) {
        let (OrSetOp::Add(element) | OrSetOp::Remove(element)) = update.op;
        let mut additions = self.additions.remove(element).unwrap_or_default();

        // An `Add` also drops the additions that it has seen, because a client that sees the new addition has
        // seen those too. An addition with this update's own identifier can exist if an enclosing service
        // applies several set operations in one update.
        additions.retain(|(id, stamps)| *id != update.id && !stamps.seen_by(update.prev));
        if let OrSetOp::Add(_) = update.op {
            additions.push((update.id, Stamps::new(update.ts)));
            additions.sort();
        }

        if !additions.is_empty() {
            self.additions.insert(element.clone(), additions);
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, OrSetOp>) {
        let OrSetOp::Add(element) = update.op else { return };
        let additions = self.additions.get_mut(element).into_iter().flatten();
        // The addition is missing if an update that covers its first timestamp has deleted it.
        for (_, stamps) in additions.filter(|(id, _)| *id == update.id) {
            stamps.add(update.ts);
        }
    }

    fn concerns(_: &OrSetOp, (): &()) -> Option<bool> {
        Some(true)
    }

    fn may_set_deadline(_: &Self::Op) -> bool {
        false
    }

    fn answer(&self, (): &()) -> BTreeSet<String> {
        self.additions.keys().cloned().collect()
    }
}
