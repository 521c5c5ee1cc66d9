//! Keeps counters small. Each addition has a row, so that a deletion can take back exactly those that its
//! client had seen. A [`Fold`] replaces old additions by their sum.
//!
//! A deletion takes back this sum only as a whole, if its client had seen all of it. So the result depends on
//! the place of the fold among the additions, and the leader of the ordered updates decides it, as a tick.
//!
//! A deletion can be applied before a concurrent fold, and leaves no trace. Therefore the sum lives in some
//! of the additions themselves, its *witnesses*: the latest one in each entry of the timestamps. A deletion
//! that has seen these has seen all others, and it removes them before the fold as well as after it.

use super::{Kind, Store, StoreOp, Tally, collection::Name};
use crate::data::{Data, Register};
use chinwag_proto::{RequestId, Timeout, Timestamp};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, num::Wrapping, ops::Bound};

/// An addition is folded only after all members have had it for this time, in milliseconds. Until then, a
/// client that has read the counter can delete exactly the sum that it has read.
pub const FOLD_AFTER_MS: u64 = 10_000;

/// Maximum number of witnesses of a counter. Only additions with several records can need so many, and these
/// then keep their rows.
const WITNESSES_MAX: usize = 256;

/// The name of an addition's row: its time to live in milliseconds, and its update. The time is zero for the
/// additions that never expire, and only these are folded.
pub(super) type AdditionName = (u64, RequestId);

/// The update that replaces old additions to a counter by their sum. Only the leader of the ordered updates
/// makes it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fold {
    key: String,
    /// The additions from `first` to `last` that `old` covers are folded.
    first: RequestId,
    last: RequestId,
    old: Timestamp,
    /// These additions, together with the earlier sum.
    sum: Folded,
    witnesses: BTreeSet<RequestId>,
}

/// The sum of the folded additions to a counter. Each witness has a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Folded {
    pub total: i128,
    /// The sum of their versions, so that a fold leaves the version of the key as it is.
    pub version: Wrapping<u64>,
}

/// Tells a leader which additions to fold next. Replicas differ in it, and a restart loses it.
#[derive(Clone, Default)]
pub(super) struct Folding {
    /// The updates that all members have.
    settled: Option<Timestamp>,
    /// The same at the last [`StoreOp::BeginFolds`].
    aging: Option<Timestamp>,
    /// The same at least [`FOLD_AFTER_MS`] ago.
    old: Option<Timestamp>,
    /// The place at which the running pass over the long counters continues: a key, and its last addition.
    pass: Option<(String, Option<RequestId>)>,
    /// The position of the last [`StoreOp::BeginFolds`].
    position: u64,
}

impl Fold {
    /// Returns the key of the counter.
    pub fn key(&self) -> &str {
        &self.key
    }
}

impl Folding {
    pub fn on_settled(&mut self, settled: &Timestamp) {
        self.settled = Some(settled.clone());
    }
}

impl Store {
    /// Returns the timeout for the next pass over the long counters, and that for the next fold of a pass.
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

    /// Begins a pass if further additions have become old.
    pub(super) fn begin_folds(&mut self, position: u64) {
        self.end_finished_pass();

        let folding = &mut self.folding;
        if folding.aging != folding.old {
            folding.pass.get_or_insert_default();
        }
        folding.old = std::mem::replace(&mut folding.aging, folding.settled.clone());
        folding.position = position;
    }

    /// Returns the next long counter of the running pass, and the last addition that the pass has read there.
    fn next_to_fold(&self) -> Option<(String, Option<RequestId>)> {
        let (key, last) = self.folding.pass.as_ref()?;
        let next = self.long_counters.range_keys(key..).next()?.into_owned();
        let last = last.filter(|_| next == *key);
        Some((next, last))
    }

    /// Returns the next fold of the running pass.
    fn next_fold(&self) -> Option<Fold> {
        let (key, after) = self.next_to_fold()?;
        let old = self.folding.old.clone()?;
        let tallies = self.keys.rows.get(&key)?.tallies.clone()?;
        let hidden = self.marks.of(&key, Kind::Counter);
        let mut all = tallies.folded;
        hidden.iter().for_each(|seen| all.forget(seen));
        let earlier = all.latest().cloned().unwrap_or_default();
        let earlier_witnesses = all.ids().collect();
        let mut tally =
            Tally { total: earlier.total, version: earlier.version, ..Tally::default() };

        let first = after.unwrap_or(AdditionName::least().1);
        let mut last = LAST_ID;
        // Hidden rows count towards the limit, because the fold removes them too.
        let rows = self.collections.counters.rows(
            &key,
            &tallies.counter,
            Bound::Included((0, first)),
            Vec::new(),
        );
        for (number, (name, row)) in rows.take_while(|((ttl_ms, _), _)| *ttl_ms == 0).enumerate() {
            if row.has_change_seen_by(&old)
                && !hidden.iter().any(|seen| row.has_change_seen_by(seen))
            {
                tally.count(&name, &row);
                all.append(row.into_owned().map(|_| Folded::default()));
            }
            // The first row can be the last one of the fold before.
            if number > self.limits.step_rows {
                last = name.1;
                break;
            }
        }
        let sum = Folded { total: tally.total, version: tally.version };
        let fold = Fold { key, first, last, old, sum, witnesses: all.witnesses() };
        if fold.witnesses.len() > WITNESSES_MAX {
            return Some(Fold {
                old: Timestamp::zero(1),
                sum: earlier,
                witnesses: earlier_witnesses,
                ..fold
            });
        }
        Some(fold)
    }

    pub(super) fn apply_fold(&mut self, fold: &Fold) {
        let Fold { key, first, last, old, sum, witnesses } = fold;
        let hidden: Vec<_> = self.marks.of(key, Kind::Counter).into_iter().cloned().collect();
        self.change(key, |content, collections| {
            let Some(tallies) = &mut content.tallies else { return };
            let mut all: Register<Folded> = std::mem::take(&mut tallies.folded);
            for row in
                collections.counters.take(key, &mut tallies.counter, (0, *first)..=(0, *last), old)
            {
                all.append(row.map(|_| Folded::default()));
            }
            // No mark of a key hides folded additions.
            hidden.iter().for_each(|seen| all.forget(seen));
            all.retain(|id| witnesses.contains(&id));
            tallies.folded = all.map(|_| sum.clone());
        });
        self.folding.pass = Some(match *last {
            LAST_ID => (format!("{key}\0"), None),
            last => (key.clone(), Some(last)),
        });
        self.end_finished_pass();
    }

    /// Lets the next pass begin at the first counter, if this one has passed the last.
    fn end_finished_pass(&mut self) {
        if self.next_to_fold().is_none() {
            self.folding.pass = None;
        }
    }
}

pub(super) const LAST_ID: RequestId = RequestId {
    client: chinwag_proto::ClientId(u64::MAX),
    serial: chinwag_proto::Serial { incarnation: u128::MAX, number: u64::MAX },
};

/// An arbitrary total order, for sorting only.
impl Ord for Fold {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let [own, others] = [self, other]
            .map(|fold| (&fold.key, fold.first, fold.last, &fold.sum, &fold.witnesses));
        own.cmp(&others).then_with(|| self.old.total_cmp(&other.old))
    }
}

impl PartialOrd for Fold {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
