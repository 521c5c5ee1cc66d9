//! Compacts counters. Each addition has its own row, so that a deletion can undo exactly the additions that
//! its client had seen. To keep these rows from piling up, a [`Fold`] replaces old additions by their sum. A
//! counter with enough rows to need this is *long*, and a *pass* folds all long counters in key order. The
//! thresholds are in `Limits` in `mod.rs`.
//!
//! A deletion removes a folded sum only if its client had seen every addition in it. Replicas must therefore
//! agree on which additions are folded, so the consensus leader issues each fold as a *tick*: an ordered
//! update that a timeout triggers.
//!
//! A fold must also commute with a concurrent deletion, which leaves no trace once it is applied. The sum is
//! therefore attached to a few of the folded additions, its *witnesses*: the latest addition that each
//! replica has accepted. A deletion that has seen the witnesses has seen all other folded additions. It
//! removes the witnesses, and with them the sum, whether it is applied before or after the fold.
//!
//! The sum is exact only if each deletion either precedes the fold, or has seen all or none of its additions.
//! For that, each [`StoreOp::BeginFolds`] makes the timestamp of the one before it the *floor*. A member
//! refuses to delete a long or folded counter as of a state that lacks the floor. The leader folds up to a
//! floor only when the update that has set it is settled. By then, every member refuses such deletions, and
//! the leader has applied all that they have accepted earlier.

use super::{
    CollectionStats, KeyRow, Store, StoreOp, ValueKind, collection::Name, deletions::end_of_prefix,
};
use crate::crdt::{Data, Register};
use chinwag_proto::{
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp},
    service::{Keys, Timeout},
};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Ordering,
    collections::BTreeSet,
    hash::{Hash, Hasher},
    mem,
    num::Wrapping,
    ops::Bound,
};

/// The least age of the floor, in milliseconds. For this time, a client that has read a counter can delete
/// exactly the sum that it has read.
///
/// It exceeds the default retry window of a minute, because a retried deletion has seen no more than its
/// first attempt had.
pub const FOLD_AFTER_MS: u64 = 70_000;

/// Maximum number of witnesses of a counter. Only retried additions, which have several timestamps, can need
/// so many. A fold that would exceed the limit leaves its additions in their rows.
const WITNESSES_MAX: usize = 256;

/// Maximum number of keys in which a late deletion by prefix looks for counters. It is refused if there are
/// more.
const PREFIX_KEYS_MAX: usize = 1_024;

/// The name of an addition's row: its time to live in milliseconds, and its update. The time to live is zero
/// for the additions that never expire, and only these are folded.
pub(super) type AdditionName = (u64, RequestId);

/// The update that replaces old additions to a counter by their sum. Only the consensus leader issues it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fold {
    key: String,
    /// The additions from `first` to `last` that `old` covers are folded.
    first: RequestId,
    last: RequestId,
    old: Timestamp,
    /// The new sum, which includes the sum of all earlier folds.
    sum: FoldedSum,
    witnesses: BTreeSet<RequestId>,
}

/// The sum of the folded additions to a counter. Each witness has a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct FoldedSum {
    pub total: i128,
    /// The sum of the additions' versions, so that a fold does not change the version of the key.
    pub version: Wrapping<u64>,
}

/// Tracks which additions a leader should fold next. This state is local to a replica and lost in a restart.
#[derive(Clone, Default, Hash)]
pub(super) struct FoldProgress {
    /// `None` until the first ordered update after the value was loaded.
    floors: Option<Floors>,
    /// The last floor that every member is known to obey. The additions that it covers may be folded.
    old: Option<Timestamp>,
    /// Where the running pass resumes: a key, and the last addition that the pass has read there.
    pass: Option<(String, Option<RequestId>)>,
    /// The position of the last [`StoreOp::BeginFolds`] among the ordered updates.
    position: u64,
}

/// The timestamps of the last two [`StoreOp::BeginFolds`], or stand-ins for them that are no easier to cover.
#[derive(Clone, Hash)]
struct Floors {
    floor: Timestamp,
    next: Timestamp,
}

impl Fold {
    /// Returns the key of the counter.
    pub fn key(&self) -> &str {
        &self.key
    }
}

impl Floors {
    /// Returns the floors of a value that was loaded with this number of ordered updates. Whoever has seen
    /// them all has also seen each earlier [`StoreOp::BeginFolds`], and all that it depends on.
    fn after_load(position: u64) -> Self {
        let floor = Timestamp::zero(1).with(ReplicaId::SEQUENCER, position);
        Self { next: floor.clone(), floor }
    }
}

impl FoldProgress {
    /// Notes that the store is about to apply an ordered update with this timestamp.
    pub fn on_ordered_update(&mut self, ts: &Timestamp) {
        self.floors.get_or_insert_with(|| Floors::after_load(ts.ordered().saturating_sub(1)));
    }

    /// Starts a pass if every member now obeys a later floor.
    pub fn on_settled(&mut self, settled: &Timestamp) {
        let Some(Floors { floor, next }) = &self.floors else { return };

        // The floor after a load covers no addition.
        let covers_additions = floor.counts().any(|count| count > 0);
        if covers_additions && settled.covers(next) && self.old.as_ref() != Some(floor) {
            self.old = Some(floor.clone());
            self.pass.get_or_insert_default();
        }
    }
}

impl Store {
    /// Returns whether a deletion that has `seen` these updates may have seen only a part of a folded sum.
    pub(super) fn is_late(&self, seen: &Timestamp, applied: &Timestamp) -> bool {
        let covers_floor = match &self.folding.floors {
            Some(floors) => seen.covers(&floors.floor),
            None => seen.covers(&Floors::after_load(applied.ordered()).floor),
        };
        !covers_floor && seen.weight() > 0
    }

    /// Returns whether one of these keys has a folded sum, or can get one from a fold up to the floor.
    pub(super) fn may_be_folded(&self, keys: Keys<'_>) -> bool {
        let is_foldable = |row: &KeyRow| {
            let Some(stats) = &row.stats else { return false };
            !stats.folded.is_empty() || stats.foldable_rows() > self.limits.counter_rows
        };

        match keys {
            Keys::One(key) => self.keys.rows.get(key).is_some_and(|row| is_foldable(&row)),
            Keys::Prefix(prefix) => {
                let end = end_of_prefix(prefix).map_or(Bound::Unbounded, Bound::Excluded);
                let rows = self.keys.rows.range((Bound::Included(prefix.to_owned()), end));
                rows.enumerate()
                    .any(|(index, (_, row))| index == PREFIX_KEYS_MAX || is_foldable(&row))
            }
        }
    }

    /// Hashes the state of the folds, which is no part of the value. A search needs it to tell stores apart.
    #[doc(hidden)]
    pub fn hash_folds(&self, hasher: &mut impl Hasher) {
        self.folding.hash(hasher);
    }

    /// Returns the timeout that starts the next pass and, during a pass, an immediate one for its next fold.
    pub(super) fn fold_timeouts(&self) -> Vec<Timeout> {
        if self.long_counters.is_empty() {
            return Vec::new();
        }

        let position = self.folding.position;
        let mut timeouts = vec![Timeout { position, after_ms: FOLD_AFTER_MS }];
        if self.next_to_fold().is_some() {
            timeouts.push(Timeout { position, after_ms: 0 });
        }
        timeouts
    }

    /// Returns the update for the first of the [`Store::fold_timeouts`] that is due.
    pub(super) fn fold_tick(&self, due: &[Timeout]) -> Option<StoreOp> {
        let timeout = self.fold_timeouts().into_iter().find(|timeout| due.contains(timeout))?;
        if timeout.after_ms > 0 {
            return Some(StoreOp::BeginFolds);
        }
        Some(StoreOp::Fold(Box::new(self.next_fold()?)))
    }

    /// Applies a [`StoreOp::BeginFolds`] with this timestamp, which raises the floor.
    pub(super) fn begin_folds(&mut self, ts: &Timestamp) {
        self.end_finished_pass();

        let Floors { floor, next } = self.folding.floors.as_mut().expect("`apply` has set them");
        *floor = mem::replace(next, ts.clone());
        self.folding.position = ts.ordered();
    }

    /// Returns the next long counter of the running pass, and the last addition that the pass has read there.
    fn next_to_fold(&self) -> Option<(String, Option<RequestId>)> {
        let (key, last) = self.folding.pass.as_ref()?;
        let next = self.long_counters.range_keys(key..).next()?.into_owned();
        let last = if next == *key { *last } else { None };
        Some((next, last))
    }

    /// Returns the next fold of the running pass.
    fn next_fold(&self) -> Option<Fold> {
        let (key, after) = self.next_to_fold()?;
        let old = self.folding.old.clone()?;
        let key_stats = self.keys.rows.get(&key)?.stats.clone()?;

        // Start from the sum of the earlier folds, unless a tombstone hides it.
        let hidden = self.tombstones.hiding(&key, ValueKind::Counter);
        let mut additions = key_stats.folded;
        hidden.iter().for_each(|seen| additions.forget(seen));
        let earlier = additions.latest().cloned().unwrap_or_default();
        let earlier_witnesses: BTreeSet<_> = additions.ids().collect();
        let mut stats = CollectionStats {
            total: earlier.total,
            version: earlier.version,
            ..CollectionStats::default()
        };

        let first = after.unwrap_or(AdditionName::least().1);
        let mut last = LAST_ID;
        // Rows that a tombstone hides count towards the limit of a step, because the fold removes them too.
        let start = Bound::Included((0, first));
        let rows = self.collections.counters.rows(&key, &key_stats.counter, start, Vec::new());
        for (number, (name, row)) in rows.take_while(|((ttl_ms, _), _)| *ttl_ms == 0).enumerate() {
            let is_deleted = hidden.iter().any(|seen| row.has_change_seen_by(seen));
            if row.has_change_seen_by(&old) && !is_deleted {
                stats.add_row(&name, &row);
                additions.append(row.into_owned().map(|_| FoldedSum::default()));
            }

            // Read beyond the limit to ensure progress, because the first row can be the previous fold's last
            // one.
            if number > self.limits.step_rows {
                last = name.1;
                break;
            }
        }

        let sum = FoldedSum { total: stats.total, version: stats.version };
        let fold = Fold { key, first, last, old, sum, witnesses: additions.witnesses() };

        // A member refuses late deletions only of counters that it sees to be long or folded. Every member
        // has the additions of this fold, but not the younger ones.
        let is_long_everywhere =
            !earlier_witnesses.is_empty() || stats.rows > self.limits.counter_rows;
        if !is_long_everywhere || fold.witnesses.len() > WITNESSES_MAX {
            // A zero timestamp covers no addition, so this fold only moves the pass forward.
            return Some(Fold {
                old: Timestamp::zero(1),
                sum: earlier,
                witnesses: earlier_witnesses,
                ..fold
            });
        }
        Some(fold)
    }

    /// Removes the rows of the folded additions, attaches their sum to the witnesses, and advances the pass.
    pub(super) fn apply_fold(&mut self, fold: &Fold) {
        let Fold { key, first, last, old, sum, witnesses } = fold;
        let hidden: Vec<_> =
            self.tombstones.hiding(key, ValueKind::Counter).into_iter().cloned().collect();

        self.change(key, |key_row, collections| {
            let Some(key_stats) = &mut key_row.stats else { return };
            let mut additions: Register<FoldedSum> = mem::take(&mut key_stats.folded);
            let names = (0, *first)..=(0, *last);
            for row in collections.counters.take(key, &mut key_stats.counter, names, old) {
                additions.append(row.map(|_| FoldedSum::default()));
            }

            // Reads do not apply a key's tombstones to its folded sum, so drop the deleted additions now.
            hidden.iter().for_each(|seen| additions.forget(seen));
            additions.retain(|id| witnesses.contains(&id));
            key_stats.folded = additions.map(|_| sum.clone());
        });

        self.folding.pass = Some(match *last {
            LAST_ID => (format!("{key}\0"), None),
            last => (key.clone(), Some(last)),
        });
        self.end_finished_pass();
    }

    /// Ends the pass if no long counter is left, so that the next pass starts at the first one.
    fn end_finished_pass(&mut self) {
        if self.next_to_fold().is_none() {
            self.folding.pass = None;
        }
    }
}

/// The greatest possible identifier, as the upper bound of a range of additions.
pub(super) const LAST_ID: RequestId = RequestId {
    client: ClientId(u64::MAX),
    serial: Serial { incarnation: u128::MAX, number: u64::MAX },
};

/// An arbitrary total order, for sorting only.
impl Ord for Fold {
    fn cmp(&self, other: &Self) -> Ordering {
        let [own, others] = [self, other]
            .map(|fold| (&fold.key, fold.first, fold.last, &fold.sum, &fold.witnesses));
        own.cmp(&others).then_with(|| self.old.total_cmp(&other.old))
    }
}

impl PartialOrd for Fold {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
