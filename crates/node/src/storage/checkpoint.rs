//! Turns a replica into rows, and back. `file_storage.rs` makes the rows durable.
//!
//! The *root* is the encoded replica without the rows of its tables. All data share one order of keys:
//!
//! | first byte | rest of the key | row |
//! |---|---|---|
//! | 0 | | the *catalogue*: the prefix and the length of each table |
//! | 1 | name, key | a row of a table of the protocol |
//! | 2 | name, key | a row of a table of the service |
//! | 3 | 0, number | a part of the root |
//! | 4 | | the position in the journal and the summary of the replica, which backups leave out |

use crate::{
    protocol::Replica,
    storage::{
        Ingestion, StorageError,
        remains::{KeyRanges, intersection, union},
        snapshot,
    },
    wire::StateError,
};
use chinwag_proto::{
    AnyTable, DetachedTable, EncodedChanges, FrozenLayer, Key, Merge, ReadFailure, Rows, Tables,
    encoding::DataError, keys_with,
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
pub(super) const POSITION: &[u8] = &[4];

/// The size of a part of the root, in bytes.
const ROOT_PART_BYTES: usize = 1 << 20;

/// Maximum length of the name of a table, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// The number of rows of each table, by its prefix.
type Catalogue = BTreeMap<Vec<u8>, usize>;

/// Receives keys in ascending order, each with its new row, or with `None` if the row is removed.
pub type RowSink<'a> = dyn FnMut(Vec<u8>, Option<Vec<u8>>) -> Result<(), StorageError> + 'a;

type Check = Box<dyn FnOnce() -> Result<(), StateError> + Send>;

/// A replica at one moment, which any thread can write.
pub struct Checkpoint {
    root: Vec<u8>,
    /// The tables by their prefixes.
    tables: BTreeMap<Vec<u8>, Box<dyn DetachedTable>>,
    /// The encoded summary of the replica.
    pub(super) summary: Vec<u8>,
    /// Only the checkpoint of a copy has one.
    check: Option<Check>,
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
    pub fn of(replica: &mut Replica) -> Result<Self, StateError> {
        check_names(replica)?;
        let mut tables = BTreeMap::new();
        visit(replica, &mut |name, table| drop(tables.insert(name.prefix(), table.detach())));
        let root = snapshot::encode(replica);
        visit(replica, &mut |name, table| table.put_back(&*tables[&name.prefix()]));
        Ok(Self { root: root?, tables, summary: snapshot::encode_summary(replica)?, check: None })
    }

    /// Marks the checkpoint as that of a copy, with a check that reads many rows. If that fails, nothing is
    /// written.
    pub(crate) fn of_copy(
        self,
        check: impl FnOnce() -> Result<(), StateError> + Send + 'static,
    ) -> Self {
        Self { check: Some(Box::new(check)), ..self }
    }

    /// Returns whether the checkpoint needs none of the stored rows.
    pub(super) fn is_of_copy(&self) -> bool {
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
        let old = catalogue_of(&**base)?;
        let new: Catalogue =
            self.tables.iter().map(|(prefix, table)| (prefix.clone(), table.len())).collect();
        out(CATALOGUE.to_vec(), Some(postcard::to_allocvec(&new).expect("it has only numbers")))?;
        for prefix in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let had_rows = old.get(prefix).is_some_and(|len| *len > 0);
            write_table(self.tables.get(prefix).map(Box::as_ref), prefix, base, had_rows, out)?;
        }
        let parts = (0u32..).zip(self.root.chunks(ROOT_PART_BYTES));
        let parts = parts.map(|(n, part)| ([ROOT, &n.to_be_bytes()].concat(), Some(part.to_vec())));
        let old_parts = base.keys(keys_with(ROOT)).map(|key| (key, None));
        for (key, part) in Merge::new(parts, old_parts) {
            out(key, part)?;
        }
        Ok(())
    }
}

/// Writes the differences of a table from `base`. A table that does not rest on `base` is written whole,
/// because it comes from a backup or a migration, or because the service has assigned it.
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
    let is_whole = !snapshot.is_some_and(|rows| ptr::addr_eq(Arc::as_ptr(rows), Arc::as_ptr(base)));
    if is_whole {
        if let Some(rows) = snapshot {
            let rows = rows.range(keys_with(prefix)).map(|(key, row)| (key, Some(Ok(row))));
            changes = Box::new(Merge::new(changes, rows));
        }
        changes = Box::new(changes.filter(|(_, row)| row.is_some()));
        if had_rows {
            let removed = base.keys(keys_with(prefix)).map(|key| (key, None));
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
    if is_whole && rows != table.map_or(0, DetachedTable::len) {
        return Err(miscounted().into());
    }
    Ok(())
}

/// The changes that a running checkpoint writes, by the prefixes of their tables.
#[derive(Debug, Default)]
pub(crate) struct Frozen(BTreeMap<Vec<u8>, FrozenLayer>);

impl Frozen {
    /// Freezes the tables of a replica, so that [`Checkpoint::of`] does not copy their changes.
    pub fn of(replica: &mut Replica) -> Self {
        let mut layers = BTreeMap::new();
        visit(replica, &mut |name, table| drop(layers.insert(name.prefix(), table.freeze())));
        Self(layers)
    }

    /// Lets the tables read the rows that the checkpoint has written. Dropping `self` then frees the changes.
    pub fn rebase(&self, replica: &mut Replica, rows: &Arc<dyn Rows>) {
        visit(replica, &mut |name, table| {
            let prefix = name.prefix();
            if let Some(layer) = self.0.get(&prefix) {
                table.rebase(layer, rows, &prefix);
            }
        });
    }

    /// Turns the changes of a failed checkpoint into recent ones again.
    pub fn thaw(self, replica: &mut Replica) {
        drop(self);
        visit(replica, &mut |_, table| table.thaw());
    }
}

/// The changes in the tables of a replica since the beginning of the last checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Changes {
    pub rows: usize,
    /// The size that the changed rows had on disk.
    pub loaded_bytes: usize,
    /// An estimate of the present size of the service's changed rows, which short operations can make large.
    pub estimated_bytes: usize,
    /// The number of such rows at which the estimate is repeated.
    estimate_at: usize,
}

impl Changes {
    /// Counts the changes again, if no checkpoint has begun meanwhile. On average, this takes constant time.
    pub fn recount(&mut self, replica: &mut Replica) {
        let mut of_service = 0;
        *self = Self { rows: 0, loaded_bytes: 0, ..*self };
        visit(replica, &mut |name, table| {
            let (rows, bytes) = table.changes();
            self.rows += rows;
            self.loaded_bytes += bytes;
            of_service += if name.owner == SERVICE { rows } else { 0 };
        });
        if of_service > self.estimate_at {
            self.estimate_at = of_service + of_service / 4;
            self.estimated_bytes = 0;
            let visit = &mut |_: &str, table: &mut dyn AnyTable| {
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

/// Returns whether the service names any table.
pub(crate) fn has_tables(replica: &mut Replica) -> bool {
    let mut found = false;
    visit(replica, &mut |name, _| found |= name.owner == SERVICE);
    found
}

/// Returns the root among these rows, or `None` before the first checkpoint.
pub fn root_of(rows: &dyn Rows) -> Option<Vec<u8>> {
    rows.range(keys_with(ROOT)).map(|(_, part)| part).reduce(|mut root, part| {
        root.extend(part);
        root
    })
}

/// Gives the tables of a decoded root their rows.
pub(crate) fn attach(replica: &mut Replica, rows: &Arc<dyn Rows>) -> Result<(), StateError> {
    let mut catalogue = catalogue_of(&**rows)?;
    visit(replica, &mut |name, table| {
        let prefix = name.prefix();
        // A table that was not named when the root was written has its rows in the root.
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

/// Gives the tables of a decoded root the rows that are left, and counts those with a `lost` range again.
/// Returns the parts of these ranges in which a table can have had rows.
pub(crate) fn attach_remains(
    replica: &mut Replica,
    rows: &Arc<dyn Rows>,
    lost: &[Range<Vec<u8>>],
) -> KeyRanges {
    let has_catalogue = !lost.iter().any(|range| range.contains(&CATALOGUE.to_vec()));
    let catalogue = catalogue_of(&**rows).ok().filter(|_| has_catalogue);
    let mut parts = Vec::new();
    visit(replica, &mut |name, table| {
        let prefix = name.prefix();
        let stated = catalogue.as_ref().map(|all| all.get(&prefix).copied().unwrap_or(0));
        let own = intersection(&[keys_with(&prefix)], lost);
        let len = match stated {
            Some(len) if len == 0 || own.is_empty() => len,
            _ => rows.keys(keys_with(&prefix)).count(),
        };
        parts.extend(own.into_iter().filter(|_| stated != Some(0)));
        if len > 0 || stated != Some(0) {
            table.attach(rows, &prefix, len);
        }
    });
    union(parts)
}

/// Returns the keys of the rows of all tables.
pub fn table_keys() -> Range<Vec<u8>> {
    vec![PROTOCOL]..vec![SERVICE + 1]
}

pub(super) fn service_keys() -> Range<Vec<u8>> {
    vec![SERVICE]..vec![SERVICE + 1]
}

pub(super) fn root_keys() -> [Range<Vec<u8>>; 1] {
    [keys_with(ROOT)]
}

/// Describes a bound of a range in a table: `"users/ann" in the table keys`.
pub(super) fn describe_key(key: &[u8]) -> String {
    let mut rest = key.get(1..).unwrap_or_default();
    let Some(table) = String::decode(&mut rest) else { return "the end of that table".into() };
    if rest.is_empty() {
        return format!("the beginning of the table `{table}`");
    }
    // The types of the keys are unknown here. Most begin with a text.
    match String::decode(&mut { rest }).filter(|text| !text.contains(char::is_control)) {
        Some(text) => format!("{text:?} in the table `{table}`"),
        None => format!("the bytes {rest:?} in the table `{table}`"),
    }
}

/// Reads and decodes every row of a replica.
pub fn verify_tables(replica: &mut Replica) -> Result<(), StorageError> {
    super::catch_read_failure(|| {
        let mut is_complete = true;
        visit(replica, &mut |_, table| is_complete &= table.verify());
        if !is_complete {
            ReadFailure::new(miscounted().to_string()).unwind();
        }
    })
}

#[derive(Clone, Copy)]
struct Name<'a> {
    /// [`PROTOCOL`] or [`SERVICE`].
    owner: u8,
    text: &'a str,
}

impl Name<'_> {
    fn prefix(self) -> Vec<u8> {
        let mut prefix = vec![self.owner];
        self.text.encode(&mut prefix);
        prefix
    }
}

fn visit(replica: &mut Replica, call: &mut dyn FnMut(Name<'_>, &mut dyn AnyTable)) {
    let service = replica.value().service();
    let encoding = service.encoding;
    let visit =
        &mut |text: &str, table: &mut dyn AnyTable| call(Name { owner: PROTOCOL, text }, table);
    replica.own_tables(&mut Tables { encoding, scope: Some(service), visit });
    let visit =
        &mut |text: &str, table: &mut dyn AnyTable| call(Name { owner: SERVICE, text }, table);
    replica.value_tables(&mut Tables { encoding, scope: Some(service), visit });
}

fn check_names(replica: &mut Replica) -> Result<(), StateError> {
    let mut prefixes = BTreeSet::new();
    let mut result = Ok(());
    visit(replica, &mut |name, _| {
        if name.text.len() > NAME_BYTES_MAX || !prefixes.insert(name.prefix()) {
            result = Err(unwritable(format_args!(
                "`Service::tables` must give each table its own name of at most {NAME_BYTES_MAX} \
                 bytes, but uses {:?}",
                name.text
            )));
        }
    });
    result
}

fn catalogue_of(rows: &dyn Rows) -> Result<Catalogue, StateError> {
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
