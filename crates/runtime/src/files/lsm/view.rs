//! Reads the rows in one set of files. A read that meets damage repairs the file, and tries again.

use super::{
    files::{BLOB_FOLDER, INDEX_FOLDER, Listed, TreeFiles},
    lock, system_error,
};
use chinwag_node::storage::StorageError;
use chinwag_proto::{EmptyRanges, EncodedKeys, EncodedRows, Jump, ReadFailure, Rows};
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

/// The size of the fields before the key of a blob, and the place of their checksum.
const BLOB_HEADER_BYTES: usize = 38;
const BLOB_CHECKSUM: Range<usize> = 4..20;

/// A search for the next row that takes so long has probably passed many removed ones, which the library
/// does not count.
const SLOW_SEARCH: Duration = Duration::from_micros(500);

/// The rows after one ingestion. A compaction gives the latest snapshot another view of the same rows, so
/// that the old files can be deleted.
pub struct Snapshot(pub Mutex<Arc<View>>);

type Items = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>>;
type Get = Box<dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync>;

/// One set of files, which stay on disk while it exists. The library does not export the type of this set, so
/// closures hold it.
pub struct View {
    get: Get,
    range: Box<dyn Fn(Range<Vec<u8>>) -> Items + Send + Sync>,
    files: Arc<TreeFiles>,
    /// The files with the keys and the small rows, in the order of their first keys.
    index: Vec<(KeyRange, Listed)>,
    blobs: BTreeMap<u64, Listed>,
    pub index_bytes: u64,
    pub blob_bytes: u64,
    /// Each of these was slow to pass, and later scans jump over it.
    pub empty_ranges: EmptyRanges<Vec<u8>>,
}

/// The items of a range, without those of removed rows.
struct Scan {
    view: Arc<View>,
    /// The keys that are left.
    keys: Range<Vec<u8>>,
    /// The items from the start on, up to the end or to an empty range, and the key at which to continue.
    front: Option<(Items, Vec<u8>)>,
    back: Option<Items>,
}

impl View {
    pub fn of(
        tree: &AnyTree,
        files: &Arc<TreeFiles>,
        empty_ranges: EmptyRanges<Vec<u8>>,
    ) -> Arc<Self> {
        // A compaction in between would give the two closures different files.
        let (version, whole) = loop {
            let version = tree.current_version();
            let whole = tree.get_version_history_lock().latest_version();
            if tree.current_version().id() == version.id() {
                break (version, whole);
            }
        };
        let listed =
            |file: &Table| Listed::new(INDEX_FOLDER, file.id(), file.checksum().into_u128());
        let mut index: Vec<_> = version
            .iter_tables()
            .map(|file| (file.metadata.key_range.clone(), listed(file)))
            .collect();
        index.sort_by_key(|(keys, _)| keys.min().clone());
        let blobs = version.blob_files.iter().map(|file| {
            (file.id(), Listed::new(BLOB_FOLDER, file.id(), file.checksum().into_u128()))
        });
        Arc::new(Self {
            files: Arc::clone(files),
            index,
            blobs: blobs.collect(),
            index_bytes: version.iter_tables().map(|table| table.metadata.file_size).sum(),
            blob_bytes: version.blob_files.on_disk_size(),
            empty_ranges,
            range: Box::new(move |keys| {
                Box::new(Tree::create_internal_range(whole.clone(), &keys, SeqNo::MAX, None))
            }),
            get: Box::new(move |key| {
                let hash = standard_bloom::Builder::get_hash(key);
                let newest_first = version.iter_levels().flat_map(|level| level.iter());
                let mut files = newest_first.filter_map(|run| run.get_for_key(key));
                files.find_map(|file| file.get(key, SeqNo::MAX, hash).transpose()).transpose()
            }),
        })
    }

    pub fn listed(&self) -> impl Iterator<Item = &Listed> {
        self.index.iter().map(|(_, file)| file).chain(self.blobs.values())
    }

    /// Returns the size of the row with this key if it is known to be in a blob file, and otherwise zero.
    pub fn blob_bytes_of(&self, key: &[u8]) -> u64 {
        let item = (self.get)(key).ok().flatten();
        item.and_then(|item| place_of(&item)).map_or(0, |place| place.bytes as u64)
    }

    /// Runs a read. After an error, it repairs the first damaged file among `suspects`, and begins again.
    fn read<'a, T>(
        &self,
        mut suspects: impl Iterator<Item = &'a Listed>,
        mut read: impl FnMut() -> lsm_tree::Result<T>,
    ) -> T {
        let error = loop {
            let result = read();
            self.files.check_current().unwrap_or_else(|failure| failure.unwind());
            let error = match result {
                Ok(found) => return found,
                Err(error) => error,
            };
            // An intact file is worth a further attempt too, because another thread can have repaired it.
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
    fn files_with(&self, first: &[u8], last: &[u8]) -> impl DoubleEndedIterator<Item = &Listed> {
        let overlaps = move |keys: &KeyRange| **keys.min() <= *last && *first <= **keys.max();
        self.index.iter().filter(move |(keys, _)| overlaps(keys)).map(|(_, file)| file)
    }

    /// Returns the row of an item. For a large one, the library would wait for a lock that compactions hold.
    fn row(&self, item: &InternalValue) -> Vec<u8> {
        let Some(place) = place_of(item) else { return item.value.to_vec() };
        let read = || Ok(read_blob(&self.files.directory, item, &place)?);
        self.read(self.blobs.get(&place.file).into_iter(), read)
    }

    /// Returns the items of a range up to the first empty range in it, and the key after that one.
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
}

/// The place of a row in a blob file, as the library encodes it.
#[derive(serde::Deserialize)]
pub struct BlobPlace {
    offset: u64,
    file: u64,
    bytes: usize,
}

/// Reads a row from a blob file of the tree in this directory, and verifies it.
pub fn read_blob(directory: &Path, item: &InternalValue, place: &BlobPlace) -> io::Result<Vec<u8>> {
    let path = directory.join(BLOB_FOLDER).join(place.file.to_string());
    let start = BLOB_HEADER_BYTES + item.key.user_key.len();
    let mut bytes = vec![0; start + place.bytes];
    File::open(&path)?.read_exact_at(&mut bytes, place.offset)?;
    let is_intact = bytes[BLOB_CHECKSUM] == xxh3_128(&bytes[BLOB_HEADER_BYTES..]).to_le_bytes()
        && bytes[BLOB_HEADER_BYTES..start] == *item.key.user_key;
    if !is_intact {
        return Err(io::ErrorKind::InvalidData.into());
    }
    bytes.drain(..start);
    Ok(bytes)
}

pub fn place_of(item: &InternalValue) -> Option<BlobPlace> {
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
            let (item, items, next) = view.read(view.files_with(&keys.start, &keys.end), || {
                let (mut items, next) = front.take().unwrap_or_else(|| view.first_part(keys));
                Ok((items.find(is_row).transpose()?, items, next))
            });

            // Rows divide an empty range. Once they are removed, each piece is fast, but their sum is not.
            let has_reached_empty_range = item.is_none() && next != keys.end;
            if has_reached_empty_range || began.elapsed() > SLOW_SEARCH {
                let end = item.as_ref().map_or(&next[..], |item| &item.key.user_key);
                view.empty_ranges.add(keys.start.clone(), end.to_vec());
            }

            let Some(item) = item else {
                keys.start = next;
                continue;
            };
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
        if keys.start >= keys.end {
            return None;
        }
        let item = view.read(view.files_with(&keys.start, &keys.end).rev(), || {
            let mut items = back.take().unwrap_or_else(|| (view.range)(keys.clone()));
            let item = items.rfind(is_row).transpose()?;
            *back = Some(items);
            Ok(item)
        })?;
        item.key.user_key[..].clone_into(&mut keys.end);
        Some(item)
    }
}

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
        let item = view.read(view.files_with(key, key), || (view.get)(key))?;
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
    use crate::files::lsm::Shared;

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
