//! A cache of key ranges that are known to be empty, so that scans can skip them.
//!
//! A removed row leaves a tombstone until the next checkpoint and compaction. Without this cache, every scan
//! would step over all of those tombstones again.

use derive_where::derive_where;
use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Maximum number of ranges. Beyond it, all are forgotten.
const EMPTY_RANGES_MAX: usize = 256;

/// Maximum number of empty ranges that one scan skips at each of its ends. It is limited because they are all
/// looked up before the scan begins.
const JUMPS_MAX: usize = 16;

/// Ranges in which an ordered map has no rows. The mutex lets read-only scans add what they discover.
#[derive(Debug)]
#[derive_where(Default)]
pub struct EmptyRanges<K>(Mutex<BTreeMap<K, EmptyRange<K>>>);

/// An empty range, stored in the map under its start key. Invariant: no two ranges overlap.
#[derive(Clone, Debug)]
struct EmptyRange<K> {
    /// Whether the start key itself has a row, so that the empty range begins just after it.
    excludes_start: bool,
    /// The first key after the range.
    end: K,
}

/// Tells a scan how to skip an empty range: stop at `from`, and continue at `to`.
#[derive(Debug)]
pub struct Jump<K> {
    /// The upper bound at which the scan stops, just before the empty range.
    pub from: Bound<K>,
    /// The first key after the range.
    pub to: K,
}

impl<K: Ord + Clone> EmptyRanges<K> {
    /// Notes that `start..end` has no rows, and merges this range with those that it overlaps.
    pub fn add(&self, mut start: K, mut end: K) {
        if start >= end {
            return;
        }

        let mut ranges = self.lock();
        let mut excludes_start = false;
        if let Some((earlier_start, earlier)) = ranges.range(..&start).next_back()
            && earlier.end >= start
        {
            start = earlier_start.clone();
            excludes_start = earlier.excludes_start;
        }
        for (_, overlapping) in ranges.extract_if(start.clone()..end.clone(), |_, _| true) {
            end = end.max(overlapping.end);
        }

        if ranges.len() == EMPTY_RANGES_MAX {
            ranges.clear();
        }
        ranges.insert(start, EmptyRange { excludes_start, end });
    }

    /// Notes that a row was inserted at `key`, and splits the empty range that contains it.
    pub fn fill(&mut self, key: &K) {
        let ranges = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let Some((_, range)) = ranges.range_mut(..=key).next_back() else { return };
        if range.end > *key {
            let end = std::mem::replace(&mut range.end, key.clone());
            if ranges.len() < EMPTY_RANGES_MAX || ranges.contains_key(key) {
                ranges.insert(key.clone(), EmptyRange { excludes_start: true, end });
            }
        }
    }

    /// Returns the empty ranges that a search of these keys meets first from either end, in ascending order.
    pub(super) fn at_ends_of(&self, (start, end): (Bound<&K>, Bound<&K>)) -> Vec<Jump<K>> {
        let mut front: Vec<Jump<K>> = Vec::new();
        while front.len() < JUMPS_MAX {
            let start = front.last().map_or(start, |jump| Bound::Included(&jump.to));
            let Some(jump) = self.first_in((start, end)) else { return front };
            front.push(jump);
        }

        let start = Bound::Included(&front[JUMPS_MAX - 1].to);
        let mut back: Vec<Jump<K>> = Vec::new();
        while back.len() < JUMPS_MAX {
            let end = back.last().map_or(end, |jump| jump.from.as_ref());
            let Some(jump) = self.last_in((start, end)) else { break };
            back.push(jump);
        }

        front.extend(back.into_iter().rev());
        front
    }

    /// Returns the first empty range that a search of these keys meets.
    pub fn first_in(&self, (start, end): (Bound<&K>, Bound<&K>)) -> Option<Jump<K>> {
        let ranges = self.lock();
        let (first, range) = match start {
            Bound::Included(start) | Bound::Excluded(start) => {
                let around = ranges.range(..=start).next_back();
                around
                    .filter(|(_, range)| range.end > *start)
                    .or_else(|| ranges.range((Bound::Excluded(start), Bound::Unbounded)).next())?
            }
            Bound::Unbounded => ranges.first_key_value()?,
        };

        if matches!(end, Bound::Included(end) | Bound::Excluded(end) if first >= end) {
            return None;
        }

        let first = first.clone();
        let from =
            if range.excludes_start { Bound::Included(first) } else { Bound::Excluded(first) };
        Some(Jump { from, to: range.end.clone() })
    }

    /// Returns the last empty range that begins before `end`, if a search from `start` meets it.
    pub fn last_in(&self, (start, end): (Bound<&K>, Bound<&K>)) -> Option<Jump<K>> {
        let ranges = self.lock();
        let before = match end {
            Bound::Included(end) | Bound::Excluded(end) => Bound::Excluded(end),
            Bound::Unbounded => Bound::Unbounded,
        };
        let (first, range) = ranges.range((Bound::Unbounded, before)).next_back()?;
        if matches!(start, Bound::Included(start) | Bound::Excluded(start) if range.end <= *start) {
            return None;
        }

        let first = first.clone();
        let from =
            if range.excludes_start { Bound::Included(first) } else { Bound::Excluded(first) };
        Some(Jump { from, to: range.end.clone() })
    }
}

impl<K> EmptyRanges<K> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, EmptyRange<K>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Clone> Clone for EmptyRanges<K> {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.lock().clone()))
    }
}
