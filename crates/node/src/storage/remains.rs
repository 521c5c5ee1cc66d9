//! The rows that are left of a damaged replica, and how those of several replicas make a whole one.
//! `host/installer` does this while the replicas run, and `salvage.rs` with their directories.

use crate::{
    protocol::{Replica, ServiceTable},
    storage::{
        Checkpoint, StorageError,
        checkpoint::{service_keys, table_keys, verify_tables},
        engine::{LostRows, Overlay},
        migration::recover_rows,
    },
    wire::{Schema, StateError},
};
use chinwag_proto::{EncodedRows, ReadFailure, Remains, Rows};
use std::{ops::Range, sync::Arc};

/// Ranges of encoded keys, in ascending order and without overlaps.
pub type KeyRanges = Vec<Range<Vec<u8>>>;

/// A replica at one moment, whose rows any thread can read.
pub(crate) struct Image {
    checkpoint: Checkpoint,
    /// The rows on which its tables rest.
    base: Arc<dyn Rows>,
}

/// Rows of which some ranges come from another place.
struct Patched {
    own: Arc<dyn Rows>,
    patches: KeyRanges,
    other: Arc<dyn Rows>,
}

/// Rows with holes. A read of a hole fails, as it would at the replica that they come from.
struct Strict {
    rows: Patched,
}

impl Image {
    /// Encodes the root of a replica whose tables rest on these rows, and copies its recent changes.
    pub fn of(replica: &mut Replica, base: &Arc<dyn Rows>) -> Result<Self, StateError> {
        Ok(Self { checkpoint: Checkpoint::of(replica)?, base: Arc::clone(base) })
    }

    /// Returns all rows. A read of damaged ones fails.
    pub fn into_rows(self) -> Result<Arc<dyn Rows>, StorageError> {
        Ok(Arc::new(Overlay::new(&self.base, self.checkpoint.into_ingestion())?))
    }

    /// Returns the readable rows. After damage, this reads all files.
    pub fn into_remains(self) -> Result<Remains, StorageError> {
        let overlay = Overlay::new(&self.base, self.checkpoint.into_ingestion())?;
        let Some(Remains { rows, lost }) = self.base.remains() else {
            return Ok(Remains { rows: Arc::new(overlay), lost: Vec::new() });
        };
        // The catalogue and the root are new.
        let lost = intersection(&lost, &[table_keys()]);
        Ok(Remains { rows: Arc::new(overlay.with_base(rows)), lost })
    }
}

/// Returns rows in which each read of a lost range fails.
pub(crate) fn strict(Remains { rows, lost }: Remains) -> Arc<dyn Rows> {
    if lost.is_empty() {
        return rows;
    }
    let failure = ReadFailure::new("these rows are damaged at the other replica too");
    Arc::new(Strict {
        rows: Patched { own: rows, patches: lost, other: Arc::new(LostRows(failure)) },
    })
}

/// Returns `own` with the rows of `other` in the lost ranges of the service's tables. The tables of the
/// protocol differ between replicas.
pub(crate) fn patched(own: &Remains, other: &Remains) -> Remains {
    let patches = difference(&intersection(&own.lost, &[service_keys()]), &other.lost);
    let lost = difference(&own.lost, &patches);
    let rows = Patched { own: Arc::clone(&own.rows), patches, other: Arc::clone(&other.rows) };
    Remains { rows: Arc::new(rows), lost }
}

/// Returns the first replica, with the rows of the second one in its holes. Both have applied the same
/// updates, and have no garbage.
///
/// A service can store the same value in different rows, which must not be mixed. So this fails unless the
/// two replicas agree in all rows that both have, as an audit would find.
pub(crate) fn combine(
    service: &'static ServiceTable,
    [first, second]: [Image; 2],
) -> Result<Replica, StorageError> {
    let [first, second] = [first.into_remains()?, second.into_remains()?];
    let types = Schema::of_table(service);
    let whole = |own, other| recover_rows(service, &types, strict(patched(own, other)));
    let [mut combined, mirrored] = [whole(&first, &second)?, whole(&second, &first)?];
    let [digest, other] = [&combined, &mirrored]
        .map(|replica| replica.value().digest(replica.value_ts()).ok().flatten());
    if digest.is_none() || digest != other {
        return Err(ReadFailure::new("the two replicas store their values differently").into());
    }
    // A hole in a table of the protocol would otherwise look like own damage to the next checkpoint.
    verify_tables(&mut combined)?;
    Ok(combined)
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

impl Rows for Strict {
    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        self.rows.range(keys)
    }

    fn bytes(&self) -> u64 {
        self.rows.bytes()
    }

    fn remains(&self) -> Option<Remains> {
        Some(Remains { rows: Arc::clone(&self.rows.own), lost: self.rows.patches.clone() })
    }
}

#[cfg(test)]
mod tests;
