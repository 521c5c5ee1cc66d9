//! The rows that are left of a damaged replica, and the ranges of keys that it has lost. `salvage.rs` makes a
//! whole replica from them.

use crate::storage::{checkpoint::service_keys, engine::LostRows};
use chinwag_proto::{EncodedRows, ReadFailure, Rows};
use std::{ops::Range, sync::Arc};

/// Ranges of encoded keys, in ascending order and without overlaps.
pub type KeyRanges = Vec<Range<Vec<u8>>>;

/// The readable part of damaged rows.
#[derive(Clone, Debug)]
pub struct Remains {
    /// The rows. No read of them fails because of the known damage.
    pub rows: Arc<dyn Rows>,
    /// The ranges in which rows can be missing or out of date.
    pub lost: KeyRanges,
}

/// Rows of which some ranges come from another place.
struct Patched {
    own: Arc<dyn Rows>,
    patches: KeyRanges,
    other: Arc<dyn Rows>,
}

/// Returns rows in which each read of a lost range fails.
pub(crate) fn strict(Remains { rows, lost }: Remains) -> Arc<dyn Rows> {
    let failure = ReadFailure::new("these rows are damaged");
    Arc::new(Patched { own: rows, patches: lost, other: Arc::new(LostRows(failure)) })
}

/// Returns `own` with the rows of `other` in the lost ranges of the service's tables. The tables of the
/// protocol differ between replicas.
pub(crate) fn patched(own: &Remains, other: &Remains) -> Remains {
    let patches = difference(&intersection(&own.lost, &[service_keys()]), &other.lost);
    let lost = difference(&own.lost, &patches);
    let rows = Patched { own: Arc::clone(&own.rows), patches, other: Arc::clone(&other.rows) };
    Remains { rows: Arc::new(rows), lost }
}

/// Returns the union of ranges in any order.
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
    let parts = ranges.iter().flat_map(|range| parts(range, others));
    parts.filter(|part| part.is_inside).map(|part| part.keys).collect()
}

fn difference(ranges: &[Range<Vec<u8>>], others: &[Range<Vec<u8>>]) -> KeyRanges {
    let parts = ranges.iter().flat_map(|range| parts(range, others));
    parts.filter(|part| !part.is_inside).map(|part| part.keys).collect()
}

struct Part {
    keys: Range<Vec<u8>>,
    is_inside: bool,
}

/// Cuts a range into the parts inside and outside of other ranges.
fn parts(keys: &Range<Vec<u8>>, ranges: &[Range<Vec<u8>>]) -> Vec<Part> {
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
        Box::new(parts(&keys, &self.patches).into_iter().flat_map(|Part { keys, is_inside }| {
            if is_inside { self.other.range(keys) } else { self.own.range(keys) }
        }))
    }

    fn bytes(&self) -> u64 {
        self.own.bytes()
    }
}

#[cfg(test)]
mod tests;
