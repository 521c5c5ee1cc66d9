//! Converts the state of a replica into a checkpoint, which consists of rows (key-value pairs), and back.
//! `storage/file_storage.rs` makes the rows durable.
//!
//! The protocol and the service keep their large data in *tables*: maps that read their rows from the last
//! checkpoint, and hold only later changes in memory. The *root* is the encoded rest of the state. Everything
//! shares one ordered key space:
//!
//! | first byte | rest of the key | row |
//! |---|---|---|
//! | 0 | | the *catalogue*: the prefix and the length of each table |
//! | 1 | name, key | a row of a table of the protocol |
//! | 2 | name, key | a row of a table of the service |
//! | 3 | 0, number | a part of the root |
//! | 4 | | the journal offset and the summary of the replica, which backups leave out |
//!
//! The *summary* is the replica's state without the service's data. A table's *prefix* is the part of the key
//! that all its rows share: the first byte and the name.

use crate::{
    protocol::DurableState,
    storage::{
        Ingestion, StorageError,
        remains::{KeyRanges, intersection, union},
        root,
    },
    wire::StateError,
};
use chinwag_proto::storage::{
    AnyTable, DetachedTable, EncodedChanges, FrozenLayer, Key, Merge, ReadFailure, Rows, Tables,
    encoding::DataError, keys_with_prefix,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, iter,
    ops::Range,
    ptr,
    sync::Arc,
};

const CATALOGUE: &[u8] = &[0];
const PROTOCOL: u8 = 1;
const SERVICE: u8 = 2;
const ROOT: &[u8] = &[3, 0];
pub(super) const JOURNAL_OFFSET_KEY: &[u8] = &[4];

/// The root is split into rows of this many bytes.
const ROOT_PART_BYTES: usize = 1 << 20;

/// Maximum length of the name of a table, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// The number of rows of each table, by its prefix.
type Catalogue = BTreeMap<Vec<u8>, usize>;

/// Receives keys in ascending order, each with its new row, or with `None` if the row is removed.
pub type RowSink<'a> = dyn FnMut(Vec<u8>, Option<Vec<u8>>) -> Result<(), StorageError> + 'a;

type SnapshotCheck = Box<dyn FnOnce() -> Result<(), StateError> + Send>;

/// The state of a replica at one moment, detached so that a background thread can write it.
pub struct Checkpoint {
    root: Vec<u8>,
    /// The tables by their prefixes.
    tables: BTreeMap<Vec<u8>, Box<dyn DetachedTable>>,
    /// The encoded summary of the replica.
    pub(super) summary: Vec<u8>,
    /// Validates a snapshot from a peer before it is written. `None` in an ordinary checkpoint.
    check: Option<SnapshotCheck>,
}

/// Makes a checkpoint without tables from its root.
impl<T: AsRef<[u8]>> From<T> for Checkpoint {
    fn from(root: T) -> Self {
        Self {
            root: root.as_ref().to_vec(),
            tables: BTreeMap::new(),
            summary: Vec::new(),
            check: None,
        }
    }
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a root of {} bytes and {} tables", self.root.len(), self.tables.len())
    }
}

impl Checkpoint {
    /// Encodes the root of a replica, and clones its tables. The replica stays as it is.
    pub fn new(replica: &mut DurableState) -> Result<Self, StateError> {
        check_names(replica)?;

        let mut tables = BTreeMap::new();
        for_each_table(replica, &mut |name, table| {
            drop(tables.insert(name.prefix(), table.detach()))
        });
        let root = root::encode(replica);
        for_each_table(replica, &mut |name, table| table.put_back(&*tables[&name.prefix()]));

        Ok(Self { root: root?, tables, summary: root::encode_summary(replica)?, check: None })
    }

    /// Marks the checkpoint as one that installs a peer's snapshot. `check` validates the snapshot in the
    /// writing thread, because it reads many rows. If it fails, nothing is written.
    pub(crate) fn with_snapshot_check(
        self,
        check: impl FnOnce() -> Result<(), StateError> + Send + 'static,
    ) -> Self {
        Self { check: Some(Box::new(check)), ..self }
    }

    /// Returns whether the checkpoint installs a peer's snapshot, and thus depends on none of the stored
    /// rows.
    pub(super) fn is_from_snapshot(&self) -> bool {
        self.check.is_some()
    }

    /// Returns the size of the root, in bytes.
    pub fn root_bytes(&self) -> usize {
        self.root.len()
    }

    pub(super) fn into_ingestion(self) -> Ingestion {
        Box::new(|base, out| self.write(base, out))
    }

    /// Writes the changes that turn the rows of `base` into those of this checkpoint.
    pub(super) fn write(
        self,
        base: &Arc<dyn Rows>,
        out: &mut RowSink<'_>,
    ) -> Result<(), StorageError> {
        if let Some(check) = self.check {
            check()?;
        }

        let old = read_catalogue(&**base)?;
        let new: Catalogue =
            self.tables.iter().map(|(prefix, table)| (prefix.clone(), table.len())).collect();
        out(CATALOGUE.to_vec(), Some(postcard::to_vec(&new).expect("it has only numbers")))?;

        for prefix in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let had_rows = old.get(prefix).is_some_and(|len| *len > 0);
            write_table(self.tables.get(prefix).map(Box::as_ref), prefix, base, had_rows, out)?;
        }

        let parts = (0u32..).zip(self.root.chunks(ROOT_PART_BYTES));
        let parts = parts.map(|(n, part)| ([ROOT, &n.to_be_bytes()].concat(), Some(part.to_vec())));
        let old_parts = base.keys(keys_with_prefix(ROOT)).map(|key| (key, None));
        for (key, part) in Merge::new(parts, old_parts) {
            out(key, part)?;
        }
        Ok(())
    }
}

/// Writes the changes that turn the rows of a table in `base` into those of `table`, or removes them if it is
/// `None`.
///
/// Usually the table is backed by `base`, so its changes in memory suffice. It is rewritten in full if it
/// comes from a backup or a migration, or if the service has replaced it by assignment.
fn write_table(
    table: Option<&dyn DetachedTable>,
    prefix: &[u8],
    base: &Arc<dyn Rows>,
    had_rows: bool,
    out: &mut RowSink<'_>,
) -> Result<(), StorageError> {
    let mut changes: EncodedChanges<'_> =
        table.map_or(Box::new(iter::empty()), |table| table.changes(prefix));
    let snapshot = table.and_then(|table| table.snapshot(prefix));
    let is_full_rewrite =
        !snapshot.is_some_and(|rows| ptr::addr_eq(Arc::as_ptr(rows), Arc::as_ptr(base)));

    if is_full_rewrite {
        if let Some(rows) = snapshot {
            let rows = rows.range(keys_with_prefix(prefix)).map(|(key, row)| (key, Some(Ok(row))));
            changes = Box::new(Merge::new(changes, rows));
        }
        changes = Box::new(changes.filter(|(_, row)| row.is_some()));
        if had_rows {
            let removed = base.keys(keys_with_prefix(prefix)).map(|key| (key, None));
            changes = Box::new(Merge::new(changes, removed));
        }
    }

    let mut rows = 0;
    let mut last = Vec::new();
    for (key, row) in changes {
        let row = row.transpose().map_err(unwritable)?;
        if key <= last {
            return Err(
                unwritable("the encoded keys of a table have another order than the keys").into()
            );
        }
        last.clone_from(&key);
        rows += usize::from(row.is_some());
        out(key, row)?;
    }

    if is_full_rewrite && rows != table.map_or(0, DetachedTable::len) {
        return Err(miscounted().into());
    }
    Ok(())
}

/// The changes that a running checkpoint writes, by the prefixes of their tables.
#[derive(Debug, Default)]
pub(crate) struct FrozenChanges(BTreeMap<Vec<u8>, FrozenLayer>);

impl FrozenChanges {
    /// Freezes the tables of a replica, so that [`Checkpoint::new`] does not copy their changes.
    pub fn freeze(replica: &mut DurableState) -> Self {
        let mut layers = BTreeMap::new();
        for_each_table(replica, &mut |name, table| {
            drop(layers.insert(name.prefix(), table.freeze()))
        });
        Self(layers)
    }

    /// Switches the tables to the rows of the finished checkpoint. Dropping `self` afterwards frees the
    /// memory of the frozen changes.
    pub fn rebase(&self, replica: &mut DurableState, rows: &Arc<dyn Rows>) {
        for_each_table(replica, &mut |name, table| {
            let prefix = name.prefix();
            if let Some(layer) = self.0.get(&prefix) {
                table.rebase(layer, rows, &prefix);
            }
        });
    }

    /// Unfreezes the changes after a failed checkpoint, so that the next checkpoint includes them.
    pub fn thaw(self, replica: &mut DurableState) {
        drop(self);
        for_each_table(replica, &mut |_, table| table.thaw());
    }
}

/// Measures how much the tables of a replica have changed since the last checkpoint began.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChangeStats {
    pub rows: usize,
    /// The size that the changed rows had on disk.
    pub loaded_bytes: usize,
    /// The estimated current size of the service's changed rows. The size of the journal does not bound it,
    /// because a short operation can create a large row.
    pub estimated_bytes: usize,
    /// `estimated_bytes` is recomputed when the service has more changed rows than this.
    estimate_at: usize,
}

impl ChangeStats {
    /// Updates the counts, in amortised constant time. After a checkpoint has begun, start from a default
    /// value instead.
    pub fn recount(&mut self, replica: &mut DurableState) {
        let mut service_rows = 0;
        *self = Self { rows: 0, loaded_bytes: 0, ..*self };
        for_each_table(replica, &mut |name, table| {
            let (rows, bytes) = table.changes();
            self.rows += rows;
            self.loaded_bytes += bytes;
            service_rows += if name.owner == SERVICE { rows } else { 0 };
        });

        if service_rows > self.estimate_at {
            self.estimate_at = service_rows + service_rows / 4;
            self.estimated_bytes = 0;
            let visit = &mut |_: fmt::Arguments<'_>, table: &mut dyn AnyTable| {
                self.estimated_bytes += table.estimate_changed_bytes();
            };
            let service = replica.value().service();
            replica.value_tables(&mut Tables {
                encoding: service.encoding,
                scope: Some(service),
                visit,
            });
        }
    }
}

/// Returns whether the service declares any table in `Service::tables`.
pub(crate) fn has_tables(replica: &mut DurableState) -> bool {
    let mut found = false;
    for_each_table(replica, &mut |name, _| found |= name.owner == SERVICE);
    found
}

/// Reassembles the root from its parts in `rows`. Returns `None` before the first checkpoint.
pub fn read_root(rows: &dyn Rows) -> Option<Vec<u8>> {
    rows.range(keys_with_prefix(ROOT)).map(|(_, part)| part).reduce(|mut root, part| {
        root.extend(part);
        root
    })
}

/// Connects the tables of a freshly decoded replica to their stored rows. Fails if there are rows of a table
/// that the service no longer declares.
pub(crate) fn attach(replica: &mut DurableState, rows: &Arc<dyn Rows>) -> Result<(), StateError> {
    let mut catalogue = read_catalogue(&**rows)?;
    for_each_table(replica, &mut |name, table| {
        let prefix = name.prefix();
        // If the service did not declare this table when the checkpoint was written, it is not in the
        // catalogue, and its rows were decoded with the root.
        if let Some(len) = catalogue.remove(&prefix) {
            table.attach(rows, &prefix, len);
        }
    });

    let Some((prefix, _)) = catalogue.iter().find(|(_, len)| **len > 0) else { return Ok(()) };
    let name = String::decode(&mut &prefix[1..]).unwrap_or_default();
    let reason =
        format!("it has rows of the table {name:?}, which `Service::tables` does not name");
    Err(StateError::Unreadable { what: "checkpoint", reason })
}

/// Connects the tables of a freshly decoded replica to the surviving rows of a corrupted checkpoint, and
/// recounts each table that overlaps a `lost` range. Returns the parts of `lost` that may have contained rows
/// of a table.
pub(crate) fn attach_surviving_rows(
    replica: &mut DurableState,
    rows: &Arc<dyn Rows>,
    lost: &[Range<Vec<u8>>],
) -> KeyRanges {
    let has_catalogue = !lost.iter().any(|range| range.contains(&CATALOGUE.to_vec()));
    let catalogue = match read_catalogue(&**rows) {
        Ok(catalogue) if has_catalogue => Some(catalogue),
        _ => None,
    };

    let mut parts = Vec::new();
    for_each_table(replica, &mut |name, table| {
        let prefix = name.prefix();
        let recorded_len = catalogue.as_ref().map(|all| all.get(&prefix).copied().unwrap_or(0));
        let own = intersection(&[keys_with_prefix(&prefix)], lost);
        let len = match recorded_len {
            Some(len) if len == 0 || own.is_empty() => len,
            _ => rows.keys(keys_with_prefix(&prefix)).count(),
        };

        let may_have_had_rows = recorded_len != Some(0);
        if may_have_had_rows {
            parts.extend(own);
        }
        if len > 0 || may_have_had_rows {
            table.attach(rows, &prefix, len);
        }
    });

    union(parts)
}

/// Returns the key range that covers all tables of the protocol and of the service.
pub fn table_keys() -> Range<Vec<u8>> {
    vec![PROTOCOL]..vec![SERVICE + 1]
}

pub(super) fn service_keys() -> Range<Vec<u8>> {
    vec![SERVICE]..vec![SERVICE + 1]
}

pub(super) fn root_keys() -> [Range<Vec<u8>>; 1] {
    [keys_with_prefix(ROOT)]
}

/// Describes an encoded key for an operator, for example as `"users/ann" in the table keys`.
pub(super) fn describe_key(key: &[u8]) -> String {
    let mut rest = key.get(1..).unwrap_or_default();
    let Some(table) = String::decode(&mut rest) else { return "the end of that table".into() };
    if rest.is_empty() {
        return format!("the beginning of the table `{table}`");
    }

    // The type of the key is unknown here, but most keys begin with a string.
    match String::decode(&mut { rest }).filter(|text| !text.contains(char::is_control)) {
        Some(text) => format!("{text:?} in the table `{table}`"),
        None => format!("the bytes {rest:?} in the table `{table}`"),
    }
}

/// Reads and decodes every row of a replica.
pub fn verify_tables(replica: &mut DurableState) -> Result<(), StorageError> {
    super::catch_read_failure(|| {
        let mut is_complete = true;
        for_each_table(replica, &mut |_, table| is_complete &= table.verify());
        if !is_complete {
            ReadFailure::new(miscounted().to_string()).unwind();
        }
    })
}

#[derive(Clone, Copy)]
struct TableName<'a> {
    /// [`PROTOCOL`] or [`SERVICE`].
    owner: u8,
    text: fmt::Arguments<'a>,
}

impl TableName<'_> {
    fn prefix(self) -> Vec<u8> {
        let mut prefix = vec![self.owner];
        self.text.to_string().encode(&mut prefix);
        prefix
    }
}

/// Calls `call` for each table of the protocol, and then for each table of the service.
fn for_each_table(
    replica: &mut DurableState,
    call: &mut dyn FnMut(TableName<'_>, &mut dyn AnyTable),
) {
    let service = replica.value().service();
    let encoding = service.encoding;
    let visit = &mut |text: fmt::Arguments<'_>, table: &mut dyn AnyTable| {
        call(TableName { owner: PROTOCOL, text }, table)
    };
    replica.own_tables(&mut Tables { encoding, scope: Some(service), visit });
    let visit = &mut |text: fmt::Arguments<'_>, table: &mut dyn AnyTable| {
        call(TableName { owner: SERVICE, text }, table)
    };
    replica.value_tables(&mut Tables { encoding, scope: Some(service), visit });
}

/// Checks that the name of each table is unique and not too long.
fn check_names(replica: &mut DurableState) -> Result<(), StateError> {
    let mut prefixes = BTreeSet::new();
    let mut result = Ok(());
    for_each_table(replica, &mut |name, _| {
        let text = name.text.to_string();
        if text.len() > NAME_BYTES_MAX || !prefixes.insert(name.prefix()) {
            result = Err(unwritable(format_args!(
                "`Service::tables` must give each table its own name of at most {NAME_BYTES_MAX} \
                 bytes, but uses {text:?}"
            )));
        }
    });
    result
}

fn read_catalogue(rows: &dyn Rows) -> Result<Catalogue, StateError> {
    let Some(bytes) = rows.get(CATALOGUE) else { return Ok(Catalogue::new()) };
    let is_prefix = |prefix: &Vec<u8>| matches!(prefix[..], [PROTOCOL | SERVICE, .., 0]);
    let catalogue = postcard::from_bytes::<Catalogue>(&bytes).ok();
    catalogue.filter(|catalogue| catalogue.keys().all(is_prefix)).ok_or_else(|| {
        StateError::Unreadable {
            what: "checkpoint",
            reason: "its list of tables is invalid".into(),
        }
    })
}

fn unwritable(reason: impl fmt::Display) -> StateError {
    StateError::Unwritable(DataError::new(reason))
}

fn miscounted() -> StateError {
    let reason = "a table has another number of rows than it states".into();
    StateError::Unreadable { what: "checkpoint", reason }
}

#[cfg(test)]
mod tests;
