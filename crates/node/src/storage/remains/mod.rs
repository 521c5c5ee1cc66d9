//! Describes a corrupted checkpoint by the rows that are still readable and the key ranges that are lost, and
//! provides set operations on such ranges. `storage/salvage.rs` uses them to combine several corrupted
//! replicas into one.

use crate::storage::{checkpoint::service_keys, engine::LostRows};
use chinwag_proto::storage::{EncodedRows, ReadFailure, Rows};
use std::{ops::Range, sync::Arc};

/// Ranges of encoded keys, in ascending order and without overlaps.
pub type KeyRanges = Vec<Range<Vec<u8>>>;

/// The readable part of damaged rows.
#[derive(Clone, Debug)]
pub struct SurvivingRows {
    /// The surviving rows. Reads skip the known corruption instead of failing.
    pub rows: Arc<dyn Rows>,
    /// The ranges in which rows can be missing or out of date.
    pub lost: KeyRanges,
}

/// A view that reads the key ranges `patches` from `other`, and all remaining keys from `own`.
struct Patched {
    own: Arc<dyn Rows>,
    patches: KeyRanges,
    other: Arc<dyn Rows>,
}

/// Returns rows in which each read of a lost range fails.
pub(crate) fn failing_on_lost_ranges(SurvivingRows { rows, lost }: SurvivingRows) -> Arc<dyn Rows> {
    let failure = ReadFailure::new("these rows are damaged");
    Arc::new(Patched { own: rows, patches: lost, other: Arc::new(LostRows(failure)) })
}

/// Fills the lost ranges of `own` with the rows of `other`, where those are intact. Only the service's tables
/// are filled, because the protocol's tables differ between replicas.
pub(crate) fn fill_lost_ranges(own: &SurvivingRows, other: &SurvivingRows) -> SurvivingRows {
    let patches = difference(&intersection(&own.lost, &[service_keys()]), &other.lost);
    let lost = difference(&own.lost, &patches);
    let rows = Patched { own: Arc::clone(&own.rows), patches, other: Arc::clone(&other.rows) };
    SurvivingRows { rows: Arc::new(rows), lost }
}

/// Sorts ranges, and merges those that overlap or touch.
pub fn union(mut ranges: KeyRanges) -> KeyRanges {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_by(|one, other| one.start.cmp(&other.start));

    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        if touches && next.end > last.end {
            last.end.clone_from(&next.end);
        }
        touches
    });
    ranges
}

/// Returns the keys that are in both lists of ranges.
pub fn intersection(ranges: &[Range<Vec<u8>>], others: &[Range<Vec<u8>>]) -> KeyRanges {
    let parts = ranges.iter().flat_map(|range| split_range(range, others));
    parts.filter(|part| part.is_inside).map(|part| part.keys).collect()
}

fn difference(ranges: &[Range<Vec<u8>>], others: &[Range<Vec<u8>>]) -> KeyRanges {
    let parts = ranges.iter().flat_map(|range| split_range(range, others));
    parts.filter(|part| !part.is_inside).map(|part| part.keys).collect()
}

struct Part {
    keys: Range<Vec<u8>>,
    is_inside: bool,
}

/// Splits `keys` into consecutive parts, each of which is entirely inside or entirely outside `ranges`.
fn split_range(keys: &Range<Vec<u8>>, ranges: &[Range<Vec<u8>>]) -> Vec<Part> {
    let first = ranges.partition_point(|range| range.end <= keys.start);
    let mut parts = Vec::new();
    let mut start = &keys.start;

    for range in ranges[first..].iter().take_while(|range| range.start < keys.end) {
        let [inside, end] = [start.max(&range.start), (&keys.end).min(&range.end)];
        parts.push(Part { keys: start.clone()..inside.clone(), is_inside: false });
        parts.push(Part { keys: inside.clone()..end.clone(), is_inside: true });
        start = end;
    }
    parts.push(Part { keys: start.clone()..keys.end.clone(), is_inside: false });

    parts.retain(|part| !part.keys.is_empty());
    parts
}

impl Rows for Patched {
    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        Box::new(split_range(&keys, &self.patches).into_iter().flat_map(
            |Part { keys, is_inside }| {
                if is_inside { self.other.range(keys) } else { self.own.range(keys) }
            },
        ))
    }

    fn bytes(&self) -> u64 {
        self.own.bytes()
    }
}

#[cfg(test)]
mod tests;
