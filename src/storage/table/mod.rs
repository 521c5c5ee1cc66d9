//! [`Table`]: an ordered map whose older rows are on disk. `storage/encoding/tables.rs` turns its rows into
//! bytes, and the checkpoints of `chinwag-node` store them.
//!
//! Like an LSM tree, a table has up to three layers: the recent changes, the *frozen* changes that a running
//! checkpoint is writing, and a snapshot on disk. The lower two form the *base*. They are immutable, so
//! clones can share them, and a table behaves like an ordinary value.
//!
//! A *row* is the value stored under one key. Each recent change is a *slot* with a row or a tombstone, and
//! *hides* the row with the same key in the base.
//!
//! `key.rs` encodes keys, `stored.rs` reads the layer on disk, `merge.rs` merges the layers during a scan,
//! and `empty_ranges.rs` lets scans skip tombstones.

mod empty_ranges;
mod key;
mod merge;
mod stored;

pub use empty_ranges::{EmptyRanges, Jump};
pub use key::{KEY_BYTES_MAX, Key, TupleKey};
pub use merge::Merge;
pub use stored::{EncodedKeys, EncodedRows, ReadFailure, Rows, Stored, keys_with_prefix};

use crate::{service::Encoding, storage::encoding::Scope};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{
    any::Any,
    borrow::{Borrow, Cow},
    cmp::Ordering,
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    hash::{Hash, Hasher},
    mem,
    ops::{Bound, RangeBounds, RangeInclusive},
    sync::Arc,
};

/// Maximum number of [hidden ranges](Base::hidden_ranges) that a table remembers.
const HIDDEN_RANGES_MAX: usize = 1_024;

/// The number of rows that [`Table::extract_if`] loads beyond its range. Starting a search on disk costs as
/// much as reading them.
const READ_AHEAD_ROWS: usize = 16;

/// A scan that steps over this many consecutive tombstones remembers their range as empty.
const TOMBSTONE_RUN_MIN: usize = 16;

/// The number of rows from which a table estimates the size of its changes.
const SAMPLED_ROWS: usize = 16;

/// An ordered map for data that need not fit into memory. It replaces a `BTreeMap` in a service.
///
/// If [`Service::tables`](crate::service::Service::tables) names a table, a replica keeps only its recent
/// changes in memory, and all other rows on disk. Everywhere else, such as in the model checker and in tests,
/// all rows are in memory. Answers, equality and encoding are the same in both cases.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// # }
/// use chinwag::{AppliedUpdate, Service, Table, Tables};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Views {
///     pages: Table<String, u64>,
/// }
///
/// impl Service for Views {
///     type Op = String;
///     type Query = String;
///     type Answer = u64;
///
///     fn apply(&mut self, update: AppliedUpdate<'_, String>) {
///         *self.pages.or_default(update.op.clone()) += 1;
///     }
///
///     fn answer(&self, page: &String) -> u64 {
///         self.pages.get(page).map_or(0, |count| *count)
///     }
///
///     fn tables(&mut self, tables: &mut Tables<'_>) {
///         tables.add("pages", &mut self.pages);
///     }
/// }
/// ```
///
/// Reads return a [`Cow`]: a row in memory is borrowed, and a row from disk is decoded for the caller. A row
/// is always read and written whole, so give each element of a large collection its own row. If a row on disk
/// is corrupt, the call unwinds, and the replica repairs itself from a peer's snapshot.
///
/// # Panics
///
/// A method that adds a row panics if its key exceeds [`KEY_BYTES_MAX`]. Refuse such operations in
/// [`Service::validate`](crate::service::Service::validate).
#[derive(Clone)]
pub struct Table<K, V> {
    recent: BTreeMap<K, Slot<V>>,
    /// `None` if `recent` has all rows. In that case, it has no tombstones.
    base: Option<Box<Base<K, V>>>,
}

/// Receives the tables of a service: see [`Service::tables`](crate::service::Service::tables).
pub struct Tables<'a> {
    /// The encoding of the rows.
    #[doc(hidden)]
    pub encoding: Encoding,
    /// Selects the version of the service that decodes the stored rows. Two versions are in use during a
    /// migration, which reads the old log while it writes the new one.
    #[doc(hidden)]
    pub scope: Option<&'static dyn Scope>,
    /// Gets the name of each table, and the table. The visit after each batch of updates needs no names, so
    /// they are not formatted yet.
    #[doc(hidden)]
    pub visit: &'a mut dyn FnMut(fmt::Arguments<'_>, &mut dyn AnyTable),
}

/// A recent change of one key.
#[derive(Clone)]
struct Slot<V> {
    /// `None` for a removed row.
    row: Option<V>,
    /// Whether the base has a row with this key. Always true for a tombstone, because a tombstone that hides
    /// nothing is removed.
    hides: bool,
}

/// The layers below the recent changes.
#[derive(Clone)]
struct Base<K, V> {
    layer: Arc<Layer<K, V>>,
    /// The number of rows in `layer` that no slot hides.
    visible: usize,
    /// The number of slots with a row.
    filled: usize,
    /// The encoded size of the rows that were read from disk to be changed, in bytes.
    loaded_bytes: usize,
    /// Ranges `start..end` in which slots hide all rows of `layer`, so that lookups need not read it. Removed
    /// rows stay on disk until a compaction, and each scan of such a range would step over all of them.
    hidden_ranges: BTreeMap<K, K>,
    /// Ranges in which the whole table has no rows. Unlike `hidden_ranges`, they are split by an insertion,
    /// and forgotten at a checkpoint, because the storage engine then tracks them itself.
    empty_ranges: EmptyRanges<K>,
}

/// The content of a base: a frozen table in memory, or rows on disk.
enum Layer<K, V> {
    /// The table at the beginning of a checkpoint.
    Frozen(Table<K, V>),
    Stored(Stored<V>),
}

type Row<'a, K, V> = (Cow<'a, K>, Cow<'a, V>);

impl<K, V> Table<K, V> {
    /// Creates a table without rows.
    pub const fn new() -> Self {
        Self { recent: BTreeMap::new(), base: None }
    }

    /// Returns the number of rows, in constant time.
    pub fn len(&self) -> usize {
        self.base.as_ref().map_or(self.recent.len(), |base| base.visible + base.filled)
    }

    /// Returns whether the table has no rows.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes all rows. The next checkpoint deletes those on disk.
    pub fn clear(&mut self) {
        *self = Self::new();
    }
}

impl<K: Key + Clone, V: Clone> Table<K, V> {
    /// Returns the row with this key.
    pub fn get<Q: Key + ?Sized>(&self, key: &Q) -> Option<Cow<'_, V>>
    where
        K: Borrow<Q>,
    {
        self.find(key).map(|(row, _)| row)
    }

    /// Returns whether there is a row with this key.
    pub fn contains_key<Q: Key + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_some()
    }

    /// Returns the row with this key for writing.
    pub fn get_mut<Q: Key + ToOwned<Owned = K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        if let Some(base) = &mut self.base
            && !self.recent.contains_key(key)
        {
            let slot = base.load(key)?;
            return self.recent.entry(key.to_owned()).or_insert(slot).row.as_mut();
        }
        self.recent.get_mut(key)?.row.as_mut()
    }

    /// Returns the row with this key for writing. Adds the default value if there is no such row.
    pub fn or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.fill(key).get_or_insert_default()
    }

    /// Does [`Table::or_default`], and also returns whether the row is new.
    #[doc(hidden)]
    pub fn get_or_add(&mut self, key: K) -> (&mut V, bool)
    where
        V: Default,
    {
        let row = self.fill(key);
        let is_new = row.is_none();
        (row.get_or_insert_default(), is_new)
    }

    /// Adds or replaces a row. Returns the replaced one.
    pub fn insert(&mut self, key: K, row: V) -> Option<V> {
        self.fill(key).replace(row)
    }

    /// Removes a row, and returns it.
    pub fn remove<Q: Key + ToOwned<Owned = K> + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Some(base) = &mut self.base else { return self.recent.remove(key)?.row };
        let row = match self.recent.get_mut(key) {
            Some(slot) if slot.hides => slot.row.take()?,
            Some(_) => self.recent.remove(key)?.row?,
            None => {
                let row = base.load(key)?.row?;
                self.recent.insert(key.to_owned(), Slot { row: None, hides: true });
                row
            }
        };

        base.filled -= 1;
        Some(row)
    }

    /// Removes a row that the caller has just read, without reading it again. The row must exist.
    #[doc(hidden)]
    pub fn remove_existing(&mut self, key: K) {
        debug_assert!(self.contains_key(&key), "the table would miscount its rows");
        let Some(base) = &mut self.base else { return drop(self.recent.remove(&key)) };

        match self.recent.entry(key) {
            Entry::Vacant(entry) => {
                base.visible -= 1;
                entry.insert(Slot { row: None, hides: true });
            }
            Entry::Occupied(mut entry) => {
                base.filled -= usize::from(entry.get_mut().row.take().is_some());
                if !entry.get().hides {
                    entry.remove();
                }
            }
        }
    }

    /// Returns all keys with their rows, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Row<'_, K, V>> + ExactSizeIterator {
        Counted { rows: self.range(..), left: self.len() }
    }

    /// Returns all keys in ascending order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = Cow<'_, K>> + ExactSizeIterator {
        Counted { rows: self.range_keys(..), left: self.len() }
    }

    /// Returns the keys in a range, in ascending order. Unlike [`Table::range`], it reads no large rows.
    pub fn range_keys(
        &self,
        keys: impl RangeBounds<K>,
    ) -> Box<dyn DoubleEndedIterator<Item = Cow<'_, K>> + '_> {
        self.keys_between((keys.start_bound(), keys.end_bound()))
    }

    /// Returns all rows in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = Cow<'_, V>> + ExactSizeIterator {
        self.iter().map(|(_, row)| row)
    }

    /// Returns the keys in a range with their rows, in ascending order. It reads only the rows that the
    /// caller takes. A range that ends before its start has no rows.
    pub fn range<R: RangeBounds<K>>(
        &self,
        keys: R,
    ) -> impl DoubleEndedIterator<Item = Row<'_, K, V>> + use<'_, K, V, R> {
        self.between((keys.start_bound(), keys.end_bound()))
    }

    /// Returns the rows whose keys are tuples with this first part, as [`Table::range`] does. For example,
    /// `letters.with_prefix("ann")` returns one mailbox of a `Table<(String, Place), Letter>`.
    ///
    /// # Panics
    ///
    /// If a later part of the key has a custom [`Key::decode`] that does not decode zero bytes as its least
    /// key.
    pub fn with_prefix<'a, 'p, Q: Key + ?Sized>(
        &'a self,
        first: &'p Q,
    ) -> impl DoubleEndedIterator<Item = Row<'a, K, V>> + use<'a, 'p, K, V, Q>
    where
        K: TupleKey<First: Borrow<Q>>,
    {
        self.range(key::prefix_range::<K>(first))
            .filter(move |(key, _)| key.first().borrow() == first)
    }

    /// Returns the keys whose first part is at least this one. It can panic like [`Table::with_prefix`].
    #[doc(hidden)]
    pub fn keys_from(
        &self,
        first: &K::First,
    ) -> Box<dyn DoubleEndedIterator<Item = Cow<'_, K>> + '_>
    where
        K: TupleKey<First: Key>,
    {
        self.range_keys(key::least_with_prefix::<K>(first)..)
    }

    /// Returns the keys whose first part is less than this one. It can panic like [`Table::with_prefix`].
    #[doc(hidden)]
    pub fn keys_before(
        &self,
        first: &K::First,
    ) -> Box<dyn DoubleEndedIterator<Item = Cow<'_, K>> + '_>
    where
        K: TupleKey<First: Key>,
    {
        self.range_keys(..key::least_with_prefix::<K>(first))
    }

    /// Converts all rows, for a [migration](crate::service::MigrateFrom). Rows on disk are converted while
    /// the new table is written, so they need not fit into memory.
    pub fn map_values<W>(self, convert: impl Fn(V) -> W + Send + Sync + 'static) -> Table<K, W>
    where
        V: 'static,
        W: 'static,
    {
        self.converted(Arc::new(convert))
    }

    /// Implements [`Table::map_values`], with a function that all layers can share.
    fn converted<W: 'static>(self, convert: Arc<dyn Fn(V) -> W + Send + Sync>) -> Table<K, W>
    where
        V: 'static,
    {
        let slot = |(key, Slot { row, hides }): (K, Slot<V>)| {
            (key, Slot { row: row.map(&*convert), hides })
        };
        let recent = self.recent.into_iter().map(slot).collect();

        let base = self.base.map(|base| {
            let Base { layer, visible, filled, loaded_bytes, hidden_ranges, empty_ranges } = *base;
            let layer = match &*layer {
                Layer::Frozen(table) => Layer::Frozen(table.clone().converted(convert)),
                Layer::Stored(Stored { rows, prefix, decode, .. }) => {
                    let decode = Arc::clone(decode);
                    Layer::Stored(Stored {
                        rows: Arc::clone(rows),
                        prefix: prefix.clone(),
                        decode: Arc::new(move |bytes| convert(decode(bytes))),
                        encoding: None,
                    })
                }
            };
            let layer = Arc::new(layer);
            Box::new(Base { layer, visible, filled, loaded_bytes, hidden_ranges, empty_ranges })
        });

        Table { recent, base }
    }

    /// Examines the first `rows_max` rows in a range, and removes and returns those that `predicate` accepts.
    ///
    /// If you call this repeatedly with the same start, as when draining a queue, pass a `horizon`: a key
    /// beyond the ends of all those ranges. The table then reads ahead and remembers how far it got, so that
    /// later calls skip the removed rows and rarely read the disk.
    #[doc(hidden)]
    pub fn extract_if(
        &mut self,
        keys: RangeInclusive<K>,
        horizon: Option<K>,
        rows_max: usize,
        mut predicate: impl FnMut(&K) -> bool,
    ) -> Vec<(K, V)> {
        if keys.is_empty() {
            return Vec::new();
        }
        self.load_range(&keys, horizon, rows_max);

        let mut taken = Vec::new();
        let mut seen = 0;
        let unneeded = self.recent.extract_if(keys, |key, slot| {
            seen += usize::from(slot.row.is_some());
            if slot.row.is_some() && seen <= rows_max && predicate(key) {
                taken.extend(slot.row.take().map(|row| (key.clone(), row)));
            }
            slot.row.is_none() && !slot.hides
        });
        unneeded.for_each(drop);

        if let Some(base) = &mut self.base {
            base.filled -= taken.len();
        }
        taken
    }

    /// Moves the first `rows_max` rows in a range from the base to the recent changes. With a `horizon`, it
    /// also moves a few rows beyond the range, and remembers the hidden range.
    fn load_range(&mut self, keys: &RangeInclusive<K>, horizon: Option<K>, rows_max: usize) {
        let Some(base) = &mut self.base else { return };
        let start = base.hidden_ranges.get(keys.start()).unwrap_or(keys.start());
        if start > keys.end() {
            return;
        }

        let end = horizon.as_ref().map_or(Bound::Included(keys.end()), Bound::Excluded);
        let mut loaded = Vec::new();
        let mut ahead = 0;
        let mut first_unloaded = None;
        let rows = base.range((Bound::Included(start), end)).into_iter().flatten();
        for (key, row) in rows {
            ahead += usize::from(*key > *keys.end());
            if loaded.len() == rows_max || ahead > READ_AHEAD_ROWS {
                first_unloaded = Some(key.into_owned());
                break;
            }
            if !self.recent.contains_key(&*key) {
                loaded.push((key.into_owned(), Slot { row: Some(row.into_owned()), hides: true }));
            }
        }

        base.visible -= loaded.len();
        base.filled += loaded.len();
        self.recent.extend(loaded);

        if let Some(horizon) = horizon
            && base.visible > 0
        {
            base.hidden_ranges.insert(keys.start().clone(), first_unloaded.unwrap_or(horizon));
            if base.hidden_ranges.len() > HIDDEN_RANGES_MAX {
                base.hidden_ranges.clear();
            }
        }
    }

    /// Returns a row, and its size if it was read from disk.
    fn find<Q: Key + ?Sized>(&self, key: &Q) -> Option<(Cow<'_, V>, usize)>
    where
        K: Borrow<Q>,
    {
        match self.recent.get(key) {
            Some(slot) => Some((Cow::Borrowed(slot.row.as_ref()?), 0)),
            None => self.base.as_ref()?.find(key),
        }
    }

    /// Returns the slot's content for a key, and counts it as filled. The caller must leave a row in it.
    fn fill(&mut self, key: K) -> &mut Option<V> {
        if let Some(base) = &mut self.base {
            base.empty_ranges.fill(&key);
        }

        match self.recent.entry(key) {
            Entry::Occupied(entry) => {
                let row = &mut entry.into_mut().row;
                if let (None, Some(base)) = (&row, &mut self.base) {
                    base.filled += 1;
                }
                row
            }
            Entry::Vacant(entry) => {
                let bytes = key::size(entry.key());
                assert!(
                    bytes <= KEY_BYTES_MAX,
                    "the key of a table has {bytes} bytes, and {KEY_BYTES_MAX} are allowed"
                );

                let stored = self.base.as_mut().and_then(|base| {
                    let stored = base.load(entry.key());
                    base.filled += usize::from(stored.is_none());
                    stored
                });
                &mut entry.insert(stored.unwrap_or(Slot { row: None, hides: false })).row
            }
        }
    }

    fn keys_between(
        &self,
        keys: (Bound<&K>, Bound<&K>),
    ) -> Box<dyn DoubleEndedIterator<Item = Cow<'_, K>> + '_> {
        Box::new(self.search(keys, Self::key_slots).map(|(key, ())| key))
    }

    fn between<'a>(
        &'a self,
        keys: (Bound<&K>, Bound<&K>),
    ) -> impl DoubleEndedIterator<Item = Row<'a, K, V>> + use<'a, K, V> {
        self.search(keys, |table: &'a Self, keys| table.row_slots(keys))
    }

    /// Returns the rows in a range, skipping the parts that are known to be empty. `slots` reads each of the
    /// remaining parts, and yields `None` for a tombstone.
    fn search<'a, T, I, F>(
        &'a self,
        (start, end): (Bound<&K>, Bound<&K>),
        slots: F,
    ) -> impl DoubleEndedIterator<Item = (Cow<'a, K>, T)> + use<'a, K, V, T, I, F>
    where
        I: DoubleEndedIterator<Item = (Cow<'a, K>, Option<T>)>,
        F: Fn(&'a Self, (Bound<&K>, Bound<&K>)) -> I,
    {
        let empty_ranges = self.base.as_ref().map(|base| &base.empty_ranges);
        let jumps = empty_ranges.map(|ranges| ranges.at_ends_of((start, end)));
        let mut jumps = jumps.unwrap_or_default().into_iter().peekable();

        let first_part = slots(self, (start, jumps.peek().map_or(end, |jump| jump.from.as_ref())));
        let mut later_parts = Vec::new();
        while let Some(Jump { to, .. }) = jumps.next() {
            later_parts.push((to, jumps.peek().map_or(end, |jump| jump.from.as_ref()).cloned()));
        }

        let later = later_parts
            .into_iter()
            .flat_map(move |(start, end)| slots(self, (Bound::Included(&start), end.as_ref())));
        SkipTombstones { slots: first_part.chain(later), empty_ranges }
    }

    /// Merges the keys of all layers in a range. A tombstone comes with `None`.
    fn key_slots<'a>(&'a self, keys: (Bound<&K>, Bound<&K>)) -> KeySlots<'a, K> {
        if is_empty(keys) {
            return Box::new(std::iter::empty());
        }

        let recent = self.recent.range(keys);
        let recent = recent.map(|(key, slot)| (Cow::Borrowed(key), slot.row.as_ref().map(drop)));

        let base = self.base.as_ref().filter(|base| base.visible > 0);
        let older = base.map(|base| match &*base.layer {
            Layer::Frozen(table) => table.keys_between(keys),
            Layer::Stored(stored) => Box::new(stored.keys(keys).map(Cow::Owned)),
        });

        Box::new(Merge::new(recent, older.into_iter().flatten().map(|key| (key, Some(())))))
    }

    /// Merges the rows of all layers in a range. A tombstone comes with `None`.
    fn row_slots<'a>(
        &'a self,
        keys: (Bound<&K>, Bound<&K>),
    ) -> impl DoubleEndedIterator<Item = (Cow<'a, K>, Option<Cow<'a, V>>)> + use<'a, K, V> {
        let recent = if is_empty(keys) { Default::default() } else { self.recent.range(keys) };
        let recent =
            recent.map(|(key, slot)| (Cow::Borrowed(key), slot.row.as_ref().map(Cow::Borrowed)));
        let older = self.base.as_ref().and_then(|base| base.range(keys)).into_iter().flatten();
        Merge::new(recent, older.map(|(key, row)| (key, Some(row))))
    }
}

type KeySlots<'a, K> = Box<dyn DoubleEndedIterator<Item = (Cow<'a, K>, Option<()>)> + 'a>;

/// An iterator that filters out tombstones, and records long runs of them as empty ranges.
struct SkipTombstones<'a, K, I> {
    slots: I,
    empty_ranges: Option<&'a EmptyRanges<K>>,
}

impl<'a, K: Ord + Clone, T, I> Iterator for SkipTombstones<'a, K, I>
where
    I: Iterator<Item = (Cow<'a, K>, Option<T>)>,
{
    type Item = (Cow<'a, K>, T);

    fn next(&mut self) -> Option<Self::Item> {
        let (first, mut row) = self.slots.next()?;
        if let Some(row) = row {
            return Some((first, row));
        }

        let mut last = None;
        let mut skipped = 0;
        while row.is_none()
            && let Some(next) = self.slots.next()
        {
            last = Some(next.0);
            row = next.1;
            skipped += 1;
        }

        let last = last?;
        if skipped >= TOMBSTONE_RUN_MIN
            && let Some(empty_ranges) = self.empty_ranges
        {
            empty_ranges.add(first.into_owned(), K::clone(&last));
        }
        Some((last, row?))
    }
}

impl<'a, K: Ord + Clone, T, I> DoubleEndedIterator for SkipTombstones<'a, K, I>
where
    I: DoubleEndedIterator<Item = (Cow<'a, K>, Option<T>)>,
{
    fn next_back(&mut self) -> Option<Self::Item> {
        let (last, row) = self.slots.next_back()?;
        if let Some(row) = row {
            return Some((last, row));
        }

        let mut first = None;
        let mut skipped = 0;
        let found = self.slots.by_ref().rev().find_map(|(key, row)| match row {
            Some(row) => Some((key, row)),
            None => {
                first = Some(key);
                skipped += 1;
                None
            }
        });

        if skipped >= TOMBSTONE_RUN_MIN
            && let Some((empty_ranges, first)) = self.empty_ranges.zip(first)
        {
            empty_ranges.add(first.into_owned(), last.into_owned());
        }
        found
    }
}

impl<K: Key + Clone, V: Clone> Base<K, V> {
    fn new(layer: Layer<K, V>, len: usize) -> Box<Self> {
        Box::new(Self {
            layer: Arc::new(layer),
            visible: len,
            filled: 0,
            loaded_bytes: 0,
            hidden_ranges: BTreeMap::new(),
            empty_ranges: EmptyRanges::default(),
        })
    }

    /// Does [`Table::find`] for a key without a slot.
    fn find<Q: Key + ?Sized>(&self, key: &Q) -> Option<(Cow<'_, V>, usize)>
    where
        K: Borrow<Q>,
    {
        // The identifier of a new update is usually in a hidden range, so checking the executed operation
        // table for a duplicate needs no disk read.
        let hidden =
            self.hidden_ranges.range::<Q, _>((Bound::Unbounded, Bound::Included(key))).next_back();
        if self.visible == 0 || hidden.is_some_and(|(_, end)| key < end.borrow()) {
            return None;
        }

        match &*self.layer {
            Layer::Frozen(table) => table.find(key),
            Layer::Stored(stored) => stored.get(key).map(|(row, bytes)| (Cow::Owned(row), bytes)),
        }
    }

    /// Returns the slot for a row that has none yet. The caller adds it to the recent changes.
    fn load<Q: Key + ?Sized>(&mut self, key: &Q) -> Option<Slot<V>>
    where
        K: Borrow<Q>,
    {
        let (row, bytes) = self.find(key)?;
        let row = Some(row.into_owned());

        self.visible -= 1;
        self.filled += 1;
        self.loaded_bytes += bytes;
        Some(Slot { row, hides: true })
    }

    /// Returns the rows in a range, or `None` if none of them can be visible.
    fn range<'a>(
        &'a self,
        keys: (Bound<&K>, Bound<&K>),
    ) -> Option<Box<dyn DoubleEndedIterator<Item = Row<'a, K, V>> + 'a>> {
        if self.visible == 0 || is_empty(keys) {
            return None;
        }

        Some(match &*self.layer {
            Layer::Frozen(table) => Box::new(table.between(keys)),
            Layer::Stored(stored) => {
                Box::new(stored.range(keys).map(|(key, row)| (Cow::Owned(key), Cow::Owned(row))))
            }
        })
    }
}

fn is_empty<K: Ord>(keys: (Bound<&K>, Bound<&K>)) -> bool {
    match keys {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (
            Bound::Included(start) | Bound::Excluded(start),
            Bound::Included(end) | Bound::Excluded(end),
        ) => start >= end,
    }
}

// ---- checkpoints ----

/// A table of any type, for checkpoints and backups.
pub trait AnyTable {
    /// Returns the number of changed rows in memory, and the bytes that were read from disk for them.
    fn changes(&self) -> (usize, usize);

    /// Estimates the encoded size of the changed rows, in bytes. The cost is linear in their number.
    fn estimate_changed_bytes(&self) -> usize;

    /// Begins a checkpoint by moving the recent changes into an immutable layer, which it returns. Clones
    /// share that layer, so cloning the table right afterwards takes constant time.
    fn freeze(&mut self) -> FrozenLayer;

    /// Completes a checkpoint: replaces the frozen layer by the rows that were written under `prefix`. Does
    /// nothing if the service has replaced the table in the meantime.
    fn rebase(&mut self, frozen: &FrozenLayer, rows: &Arc<dyn Rows>, prefix: &[u8]);

    /// Undoes [`AnyTable::freeze`] after a failed checkpoint, and keeps the changes made since.
    fn thaw(&mut self);

    /// Replaces the table by one whose `len` rows are stored under this prefix.
    fn attach(&mut self, rows: &Arc<dyn Rows>, prefix: &[u8], len: usize);

    /// Moves the rows out of the table.
    fn detach(&mut self) -> Box<dyn DetachedTable>;

    /// Undoes [`AnyTable::detach`] by cloning the detached table. Only unfrozen changes are copied.
    fn put_back(&mut self, detached: &dyn DetachedTable);

    /// Decodes all rows, and returns whether the table has counted them correctly.
    fn verify(&self) -> bool;
}

/// The changes that a checkpoint writes. Dropping the last reference frees their memory.
pub type FrozenLayer = Arc<dyn Any + Send + Sync>;

/// Encoded keys in ascending order, each with its new row, or with `None` if the row is removed.
pub type EncodedChanges<'a> =
    Box<dyn Iterator<Item = (Vec<u8>, Option<Result<Vec<u8>, String>>)> + 'a>;

/// The rows of a table of any type, to be written under a prefix.
#[expect(clippy::len_without_is_empty, reason = "checkpoints store only the number")]
pub trait DetachedTable: Any + Send + Sync {
    /// Returns the number of rows.
    fn len(&self) -> usize;

    /// Returns the snapshot on disk to which [`DetachedTable::changes`] are relative, or `None` if all rows
    /// must be written under this prefix.
    fn snapshot(&self, prefix: &[u8]) -> Option<&Arc<dyn Rows>>;

    /// Returns the differences from the table's snapshot, or all rows if it has none for this prefix.
    fn changes<'a>(&'a self, prefix: &'a [u8]) -> EncodedChanges<'a>;
}

impl<K: Key + Clone + Send + Sync + 'static, V: Clone + Send + Sync + 'static> Table<K, V> {
    pub(crate) fn stored(stored: Stored<V>, len: usize) -> Self {
        Self {
            recent: BTreeMap::new(),
            base: (len > 0).then(|| Base::new(Layer::Stored(stored), len)),
        }
    }

    pub(crate) fn changes(&self) -> (usize, usize) {
        (self.recent.len(), self.base.as_ref().map_or(0, |base| base.loaded_bytes))
    }

    /// Returns an estimate of the size of the changed rows, from a few of them.
    pub(crate) fn estimate_changed_bytes(&self, size: impl Fn(&V) -> usize) -> usize {
        let step = self.recent.len().div_ceil(SAMPLED_ROWS).max(1);
        let sample = self.recent.values().step_by(step).filter_map(|slot| slot.row.as_ref());
        sample.map(size).sum::<usize>() * step
    }

    pub(crate) fn freeze(&mut self) -> FrozenLayer {
        let mut frozen = mem::take(self);
        let len = frozen.len();

        // The recent rows become a part of the base, so each hidden range must end before the first of them.
        let mut hidden_ranges =
            frozen.base.as_mut().map(|base| mem::take(&mut base.hidden_ranges)).unwrap_or_default();
        for (start, end) in &mut hidden_ranges {
            if *start < *end
                && let Some((key, _)) =
                    frozen.recent.range(start..&*end).find(|(_, slot)| slot.row.is_some())
            {
                *end = key.clone();
            }
        }

        let base = self.base.insert(Base::new(Layer::Frozen(frozen), len));
        base.hidden_ranges = hidden_ranges;
        Arc::clone(&base.layer) as FrozenLayer
    }

    pub(crate) fn rebase(&mut self, frozen: &FrozenLayer, stored: Stored<V>) {
        if let Some(base) = &mut self.base
            && std::ptr::addr_eq(Arc::as_ptr(&base.layer), Arc::as_ptr(frozen))
        {
            base.layer = Arc::new(Layer::Stored(stored));
        }
    }

    pub(crate) fn thaw(&mut self) {
        let Some(base) = self.base.take_if(|base| matches!(*base.layer, Layer::Frozen(_))) else {
            return;
        };
        let mut table = match Arc::try_unwrap(base.layer) {
            Ok(Layer::Frozen(table)) => table,
            Err(ref shared) if let Layer::Frozen(table) = &**shared => table.clone(),
            _ => unreachable!("the layer is frozen"),
        };

        for (key, slot) in mem::take(&mut self.recent) {
            match slot.row {
                Some(row) => table.insert(key, row),
                None => table.remove(&key),
            };
        }
        *self = table;
    }

    /// Returns the lowest layer, if it is on disk.
    #[doc(hidden)]
    pub fn bottom(&self) -> Option<&Stored<V>> {
        match &*self.base.as_ref()?.layer {
            Layer::Frozen(table) => table.bottom(),
            Layer::Stored(stored) => Some(stored),
        }
    }

    /// Returns the differences from [`Table::bottom`] in ascending order, with `None` for a removed row.
    pub(crate) fn differences(&self) -> Box<dyn Iterator<Item = (&K, Option<&V>)> + '_> {
        let recent = self.recent.iter().map(|(key, slot)| (key, slot.row.as_ref()));
        match self.base.as_ref().map(|base| &*base.layer) {
            Some(Layer::Frozen(table)) => Box::new(Merge::new(recent, table.differences())),
            Some(Layer::Stored(_)) | None => Box::new(recent),
        }
    }
}

// ---- the traits of a map ----

/// An iterator whose length is known.
struct Counted<I> {
    rows: I,
    left: usize,
}

impl<I: Iterator> Iterator for Counted<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        self.left = self.left.checked_sub(1)?;
        self.rows.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<I: DoubleEndedIterator> DoubleEndedIterator for Counted<I> {
    fn next_back(&mut self) -> Option<I::Item> {
        self.left = self.left.checked_sub(1)?;
        self.rows.next_back()
    }
}

impl<I: Iterator> ExactSizeIterator for Counted<I> {}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Key + Clone, V: Clone> Extend<(K, V)> for Table<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, rows: I) {
        for (key, row) in rows {
            self.insert(key, row);
        }
    }
}

impl<K: Key + Clone, V: Clone> FromIterator<(K, V)> for Table<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Self {
        let mut table = Self::new();
        table.extend(rows);
        table
    }
}

impl<K: Key + Clone, V: Clone + PartialEq> PartialEq for Table<K, V> {
    fn eq(&self, other: &Self) -> bool {
        if self.base.is_none() && other.base.is_none() {
            // The model checker spends much of its time here.
            let mut pairs = self.recent.iter().zip(&other.recent);
            return self.len() == other.len()
                && pairs.all(|(a, b)| a.0 == b.0 && a.1.row == b.1.row);
        }

        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<K: Key + Clone, V: Clone + Eq> Eq for Table<K, V> {}

impl<K: Key + Clone, V: Clone + PartialOrd> PartialOrd for Table<K, V> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        self.iter().partial_cmp(other.iter())
    }
}

impl<K: Key + Clone, V: Clone + Ord> Ord for Table<K, V> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.iter().cmp(other.iter())
    }
}

impl<K: Key + Clone + Hash, V: Clone + Hash> Hash for Table<K, V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.len());
        if self.base.is_none() {
            for row in self.recent.iter().filter_map(|(key, slot)| Some((key, slot.row.as_ref()?)))
            {
                row.hash(state);
            }
            return;
        }

        for row in self.iter() {
            row.hash(state);
        }
    }
}

impl<K: Key + Clone + fmt::Debug, V: Clone + fmt::Debug> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// A table is serialized like a `BTreeMap`.
impl<K: Key + Clone + Serialize, V: Clone + Serialize> Serialize for Table<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, K: Key + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>> Deserialize<'de>
    for Table<K, V>
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let rows = BTreeMap::<K, V>::deserialize(deserializer)?;
        if rows.keys().any(|key| key::size(key) > KEY_BYTES_MAX) {
            return Err(serde::de::Error::custom("the key of a table is too long"));
        }
        Ok(rows.into_iter().collect())
    }
}

/// For the exhaustive test of checkpoints.
#[doc(hidden)]
impl<V: Clone> Table<u8, V> {
    /// Returns the number of layers that wait for a checkpoint.
    pub fn frozen_layers(&self) -> usize {
        match self.base.as_ref().map(|base| &*base.layer) {
            Some(Layer::Frozen(table)) => 1 + table.frozen_layers(),
            Some(Layer::Stored(_)) | None => 0,
        }
    }

    /// Appends a fingerprint of the keys and flags of all layers. The highest byte values are separators.
    pub fn write_shape(&self, out: &mut Vec<u8>) {
        let slots = self.recent.iter();
        out.extend(
            slots.flat_map(|(key, slot)| [*key, slot.row.is_some().into(), slot.hides.into()]),
        );
        out.push(u8::MAX);

        let Some(base) = &self.base else { return out.push(u8::MAX) };
        out.extend(base.hidden_ranges.values());
        match &*base.layer {
            Layer::Frozen(table) => {
                out.push(u8::MAX - 1);
                table.write_shape(out);
            }
            Layer::Stored(stored) => {
                out.push(u8::MAX - 2);
                out.extend(
                    stored.range::<u8>((Bound::Unbounded, Bound::Unbounded)).map(|(key, _)| key),
                );
                out.push(u8::MAX);
            }
        }
    }
}
