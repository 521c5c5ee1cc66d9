//! Reads rows from a fixed set of files. A read that hits corruption repairs the file and retries.
//!
//! "The library" is `lsm_tree`. An *item* is its entry for a key: a small row, a tombstone, or the location
//! of a large row (a *blob*) in a separate file. An *ingestion* writes one checkpoint into the tree.

use super::{
    files::{BLOB_FOLDER, INDEX_FOLDER, ListedFile, TreeFiles},
    lock, system_error,
};
use chinwag_node::storage::StorageError;
use chinwag_proto::storage::{EmptyRanges, EncodedKeys, EncodedRows, Jump, ReadFailure, Rows};
use lsm_tree::{
    AbstractTree, AnyTree, InternalValue, KeyRange, SeqNo, Table, Tree, ValueType,
    table::filter::standard_bloom,
};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    ops::{Bound, Range},
    os::unix::fs::FileExt,
    path::Path,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use xxhash_rust::xxh3::xxh3_128;

/// The size of the header that precedes a blob's key, in bytes.
const BLOB_HEADER_BYTES: usize = 38;

/// The bytes of a blob's header that hold the checksum of its key and value.
const BLOB_CHECKSUM: Range<usize> = 4..20;

/// A search for the next row that takes this long has probably skipped many tombstones. Time stands in for
/// their number, which the library does not report.
const SLOW_SEARCH: Duration = Duration::from_micros(500);

/// The rows after one ingestion. A compaction gives the latest snapshot another view of the same rows, so
/// that the old files can be deleted.
pub struct Snapshot(pub Mutex<Arc<View>>);

type Items = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>>;
type Get = Box<dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync>;

/// A fixed set of files, which stay on disk as long as the view exists. The library does not export its type
/// for such a set, so the closures `get` and `range` capture it.
pub struct View {
    get: Get,
    range: Box<dyn Fn(Range<Vec<u8>>) -> Items + Send + Sync>,
    files: Arc<TreeFiles>,
    /// The files with the keys and the small rows, in the order of their first keys.
    index: Vec<(KeyRange, ListedFile)>,
    blobs: BTreeMap<u64, ListedFile>,
    pub index_bytes: u64,
    pub blob_bytes: u64,
    /// Key ranges that hold only tombstones and were slow to scan. Later scans skip them.
    pub empty_ranges: EmptyRanges<Vec<u8>>,
}

/// An iterator over the items in a key range that skips tombstones.
struct Scan {
    view: Arc<View>,
    /// The keys that are left.
    keys: Range<Vec<u8>>,
    /// The forward iterator, which stops at the next known empty range, and the key at which to resume.
    front: Option<(Items, Vec<u8>)>,
    /// The backward iterator, and the end of the keys that are left after it.
    back: Option<(Items, Vec<u8>)>,
}

impl View {
    pub fn new(
        tree: &AnyTree,
        files: &Arc<TreeFiles>,
        empty_ranges: EmptyRanges<Vec<u8>>,
    ) -> Arc<Self> {
        // Retry if the tree changes between the two reads, or `get` and `range` would see different files.
        let (version, super_version) = loop {
            let version = tree.current_version();
            let super_version = tree.get_version_history_lock().latest_version();
            if tree.current_version().id() == version.id() {
                break (version, super_version);
            }
        };

        let listed =
            |file: &Table| ListedFile::new(INDEX_FOLDER, file.id(), file.checksum().into_u128());
        let mut index: Vec<_> = version
            .iter_tables()
            .map(|file| (file.metadata.key_range.clone(), listed(file)))
            .collect();
        index.sort_by_key(|(keys, _)| keys.min().clone());
        let blobs = version.blob_files.iter().map(|file| {
            (file.id(), ListedFile::new(BLOB_FOLDER, file.id(), file.checksum().into_u128()))
        });

        Arc::new(Self {
            files: Arc::clone(files),
            index,
            blobs: blobs.collect(),
            index_bytes: version.iter_tables().map(|table| table.metadata.file_size).sum(),
            blob_bytes: version.blob_files.on_disk_size(),
            empty_ranges,
            range: Box::new(move |keys| {
                Box::new(Tree::create_internal_range(
                    super_version.clone(),
                    &keys,
                    SeqNo::MAX,
                    None,
                ))
            }),
            get: Box::new(move |key| {
                let hash = standard_bloom::Builder::get_hash(key);
                let newest_first = version.iter_levels().flat_map(|level| level.iter());
                let mut files = newest_first.filter_map(|run| run.get_for_key(key));
                files.find_map(|file| file.get(key, SeqNo::MAX, hash).transpose()).transpose()
            }),
        })
    }

    pub fn listed(&self) -> impl Iterator<Item = &ListedFile> {
        self.index.iter().map(|(_, file)| file).chain(self.blobs.values())
    }

    /// Returns the size of the row with this key if it is known to be in a blob file, and otherwise zero.
    pub fn blob_bytes_of(&self, key: &[u8]) -> u64 {
        let item = (self.get)(key).ok().flatten();
        item.and_then(|item| blob_location(&item)).map_or(0, |location| location.bytes as u64)
    }

    /// Runs a read. After each error, verifies or repairs the next file in `suspects` and retries. Unwinds
    /// with a [`ReadFailure`] if a repair fails or no suspect is left.
    fn read<'a, T>(
        &self,
        mut suspects: impl Iterator<Item = &'a ListedFile>,
        mut read: impl FnMut() -> lsm_tree::Result<T>,
    ) -> T {
        let error = loop {
            let result = read();
            self.files.check_current().unwrap_or_else(|failure| failure.unwind());
            let error = match result {
                Ok(found) => return found,
                Err(error) => error,
            };

            // Retry even if the file is intact, because another thread may have just repaired it.
            match suspects.next().map(|file| self.files.repair(file)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => break error,
                None => {
                    let path = self.files.directory.clone();
                    break StorageError::Io { doing: "read it", path, error: system_error(error) };
                }
            }
        };

        self.files.stats.errors.fetch_add(1, Relaxed);
        match error {
            StorageError::Unreadable(damage) => damage.unwind(),
            error => ReadFailure::transient(error.to_string()).unwind(),
        }
    }

    /// Returns the files that can have keys from `first` to `last`.
    fn files_overlapping(
        &self,
        first: &[u8],
        last: &[u8],
    ) -> impl DoubleEndedIterator<Item = &ListedFile> {
        let overlaps = move |keys: &KeyRange| **keys.min() <= *last && *first <= **keys.max();
        self.index.iter().filter(move |(keys, _)| overlaps(keys)).map(|(_, file)| file)
    }

    /// Returns the row of an item. Blobs are read directly from their files, because the library would wait
    /// for a lock that compactions hold.
    fn row(&self, item: &InternalValue) -> Vec<u8> {
        let Some(location) = blob_location(item) else { return item.value.to_vec() };
        let read = || Ok(read_blob(&self.files.directory, item, &location)?);
        self.read(self.blobs.get(&location.file).into_iter(), read)
    }

    /// Returns the items in `keys` up to the first known empty range, and the key at which to resume.
    fn first_part(&self, keys: &Range<Vec<u8>>) -> (Items, Vec<u8>) {
        let jump =
            self.empty_ranges.first_in((Bound::Included(&keys.start), Bound::Excluded(&keys.end)));
        let (end, next) = match jump {
            Some(Jump { from: Bound::Included(last), to }) => ([last, vec![0]].concat(), to),
            Some(Jump { from: Bound::Excluded(end), to }) => (end, to),
            _ => (keys.end.clone(), keys.end.clone()),
        };

        let part = keys.start.clone()..end;
        (if part.is_empty() { Box::new(std::iter::empty()) } else { (self.range)(part) }, next)
    }

    /// Returns the items after the last known empty range, and the end of the keys before that range.
    fn last_part(&self, keys: &Range<Vec<u8>>) -> (Items, Vec<u8>) {
        let last_before = |end: &Vec<u8>| {
            self.empty_ranges.last_in((Bound::Included(&keys.start), Bound::Excluded(end)))
        };
        let mut jump = last_before(&keys.end);
        // A range that begins after the last of the keys skips none of them, so the search would not advance.
        if let Some(Jump { from: Bound::Included(last), .. }) = &jump
            && keys.end.strip_suffix(&[0]) == Some(last)
        {
            jump = last_before(last);
        }

        let (next, start) = match jump {
            Some(Jump { from: Bound::Included(last), to }) => ([last, vec![0]].concat(), to),
            Some(Jump { from: Bound::Excluded(end), to }) => (end, to),
            _ => (keys.start.clone(), keys.start.clone()),
        };

        let part = start..keys.end.clone();
        (if part.is_empty() { Box::new(std::iter::empty()) } else { (self.range)(part) }, next)
    }
}

/// The location of a row in a blob file, as the library encodes it.
#[derive(serde::Deserialize)]
pub struct BlobLocation {
    offset: u64,
    file: u64,
    bytes: usize,
}

/// Reads a row from a blob file of the tree in this directory, and verifies it.
pub fn read_blob(
    directory: &Path,
    item: &InternalValue,
    location: &BlobLocation,
) -> io::Result<Vec<u8>> {
    let path = directory.join(BLOB_FOLDER).join(location.file.to_string());
    let start = BLOB_HEADER_BYTES + item.key.user_key.len();
    let mut bytes = vec![0; start + location.bytes];
    File::open(&path)?.read_exact_at(&mut bytes, location.offset)?;

    let is_intact = bytes[BLOB_CHECKSUM] == xxh3_128(&bytes[BLOB_HEADER_BYTES..]).to_le_bytes()
        && bytes[BLOB_HEADER_BYTES..start] == *item.key.user_key;
    if !is_intact {
        return Err(io::ErrorKind::InvalidData.into());
    }

    bytes.drain(..start);
    Ok(bytes)
}

/// Returns where an item's row is in a blob file, or `None` if the item has no blob.
pub fn blob_location(item: &InternalValue) -> Option<BlobLocation> {
    (item.key.value_type == ValueType::Indirection)
        .then(|| postcard::from_bytes(&item.value).expect("its block has the right checksum"))
}

impl Iterator for Scan {
    type Item = InternalValue;

    fn next(&mut self) -> Option<InternalValue> {
        let Self { view, keys, front, back } = self;
        *back = None;
        while keys.start < keys.end {
            let began = Instant::now();
            let (item, items, next) =
                view.read(view.files_overlapping(&keys.start, &keys.end), || {
                    let (mut items, next) = front.take().unwrap_or_else(|| view.first_part(keys));
                    Ok((items.find(is_row).transpose()?, items, next))
                });

            // Inserted rows split an empty range. After those rows are deleted again, each piece is quick to
            // scan but all of them together are not, so merge the pieces again.
            let has_reached_empty_range = item.is_none() && next != keys.end;
            if has_reached_empty_range || began.elapsed() > SLOW_SEARCH {
                let end = item.as_ref().map_or(&next[..], |item| &item.key.user_key);
                view.empty_ranges.add(keys.start.clone(), end.to_vec());
            }

            let Some(item) = item else {
                keys.start = next;
                continue;
            };
            // Appending a zero byte gives the smallest key after this one.
            item.key.user_key[..].clone_into(&mut keys.start);
            keys.start.push(0);
            *front = Some((items, next));
            return Some(item);
        }
        None
    }
}

impl DoubleEndedIterator for Scan {
    fn next_back(&mut self) -> Option<InternalValue> {
        let Self { view, keys, front, back } = self;
        *front = None;
        while keys.start < keys.end {
            let began = Instant::now();
            let (item, items, next) =
                view.read(view.files_overlapping(&keys.start, &keys.end).rev(), || {
                    let (mut items, next) = back.take().unwrap_or_else(|| view.last_part(keys));
                    Ok((items.rfind(is_row).transpose()?, items, next))
                });

            let has_reached_empty_range = item.is_none() && next != keys.start;
            if has_reached_empty_range || began.elapsed() > SLOW_SEARCH {
                let start = item
                    .as_ref()
                    .map_or(next.clone(), |item| [&item.key.user_key[..], &[0]].concat());
                view.empty_ranges.add(start, keys.end.clone());
            }

            let Some(item) = item else {
                keys.end = next;
                continue;
            };
            item.key.user_key[..].clone_into(&mut keys.end);
            *back = Some((items, next));
            return Some(item);
        }
        None
    }
}

/// Returns false only for a tombstone, so that a search also stops at an error.
fn is_row(item: &lsm_tree::Result<InternalValue>) -> bool {
    !item.as_ref().is_ok_and(InternalValue::is_tombstone)
}

impl Snapshot {
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.0))
    }

    fn scan(&self, keys: Range<Vec<u8>>) -> Scan {
        Scan { view: self.view(), keys, front: None, back: None }
    }
}

impl Rows for Snapshot {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let view = self.view();
        let item = view.read(view.files_overlapping(key, key), || (view.get)(key))?;
        (!item.is_tombstone()).then(|| view.row(&item))
    }

    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        let scan = self.scan(keys);
        let view = Arc::clone(&scan.view);
        Box::new(scan.map(move |item| (item.key.user_key.to_vec(), view.row(&item))))
    }

    fn keys(&self, keys: Range<Vec<u8>>) -> EncodedKeys<'_> {
        Box::new(self.scan(keys).map(|item| item.key.user_key.to_vec()))
    }

    fn bytes(&self) -> u64 {
        let view = self.view();
        view.index_bytes + view.blob_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::lsm::Shared;

    #[test]
    fn backward_search_finds_the_rows_within_an_empty_range() {
        let directory = tempfile::tempdir().unwrap();
        let shared = Shared::create(TreeFiles::new(directory.path(), Arc::default())).unwrap();
        let write = |keys: Vec<u8>, row: Option<Vec<u8>>| {
            shared.ingest(Box::new(move |_, out| {
                keys.iter().try_for_each(|key| out(vec![*key], row.clone()))
            }))
        };
        write((1..50).collect(), None).unwrap().view().empty_ranges.add(vec![0], vec![50]);
        let snapshot = write(vec![0, 20, 21, 49, 60], Some(Vec::new())).unwrap();

        for (end, expected) in
            [(99, &[60, 49, 21, 20, 0][..]), (21, &[20, 0]), (30, &[21, 20, 0]), (1, &[0])]
        {
            let found: Vec<_> = snapshot.keys(vec![0]..vec![end]).rev().collect();

            assert_eq!(found.concat(), expected);
        }
    }

    #[test]
    fn search_joins_the_pieces_of_an_empty_range() {
        let directory = tempfile::tempdir().unwrap();
        let shared = Shared::create(TreeFiles::new(directory.path(), Arc::default())).unwrap();
        let write_all = |row: Option<Vec<u8>>| {
            shared.ingest(Box::new(move |_, out| {
                (1..50).try_for_each(|key| out(vec![key], row.clone()))
            }))
        };
        write_all(None).unwrap().view().empty_ranges.add(vec![0], vec![50]);
        write_all(Some(Vec::new())).unwrap();
        let snapshot = write_all(None).unwrap();

        assert_eq!(snapshot.keys(vec![0]..vec![99]).next(), None);

        let jump =
            snapshot.view().empty_ranges.first_in((Bound::Unbounded, Bound::Unbounded)).unwrap();
        assert!(jump.to >= vec![50], "{jump:?}");
    }
}
