//! An append-only list that threads read without locks, and an interner that uses it to give each distinct
//! value an integer id.

use hashbrown::HashTable;
use std::sync::{
    Mutex, OnceLock,
    atomic::{AtomicU32, Ordering::Relaxed},
};

/// The number of slots in the first chunk. Each further chunk is twice as large as the previous one.
const FIRST_CHUNK: usize = 256;
/// The maximum number of chunks in an arena.
const CHUNKS: usize = 22;
/// The capacity of an arena, 2^30 - 256 entries. An id must fit into 30 bits, because `Delivery` in
/// `tables.rs` packs it with two flags.
const ARENA_MAX: usize = FIRST_CHUNK * ((1 << CHUNKS) - 1);
/// The number of separately locked hash tables in an interner.
const SHARDS: usize = 64;

type Chunk<T> = Box<[OnceLock<T>]>;

/// An append-only list. Entries never move, and their indexes serve as ids.
pub(super) struct Arena<T> {
    chunks: [OnceLock<Chunk<T>>; CHUNKS],
    next: AtomicU32,
}

impl<T> Arena<T> {
    pub fn new() -> Self {
        Arena { chunks: [const { OnceLock::new() }; CHUNKS], next: AtomicU32::new(0) }
    }

    /// Adds an entry and returns its id.
    pub fn push(&self, value: T) -> u32 {
        let id = self.next.fetch_add(1, Relaxed);
        assert!((id as usize) < ARENA_MAX, "an arena is full: more than {ARENA_MAX} entries");

        let (chunk, slot) = locate(id);
        let slots = self.chunks[chunk]
            .get_or_init(|| (0..FIRST_CHUNK << chunk).map(|_| OnceLock::new()).collect());
        assert!(slots[slot].set(value).is_ok(), "an arena id was given out twice");
        id
    }

    /// The entry with this id, which `push` returned.
    pub fn get(&self, id: u32) -> &T {
        let (chunk, slot) = locate(id);
        self.chunks[chunk]
            .get()
            .and_then(|slots| slots[slot].get())
            .expect("ids come from push, which fills the slot before it returns")
    }

    /// How many entries there are. Exact when no thread is pushing.
    pub fn len(&self) -> usize {
        self.next.load(Relaxed) as usize
    }

    /// The ids given out so far.
    pub fn ids(&self) -> std::ops::Range<u32> {
        0..self.next.load(Relaxed)
    }

    /// Returns the size of the slots in bytes, without data that the entries own elsewhere.
    pub fn bytes(&self) -> usize {
        let slots: usize = self.chunks.iter().filter_map(|c| c.get()).map(|c| c.len()).sum();
        slots * size_of::<OnceLock<T>>()
    }
}

/// Returns the chunk that holds an id, and the slot within that chunk.
#[inline]
fn locate(id: u32) -> (usize, usize) {
    let shifted = id as usize + FIRST_CHUNK;
    let chunk = (shifted.ilog2() - FIRST_CHUNK.ilog2()) as usize;
    (chunk, shifted - (FIRST_CHUNK << chunk))
}

/// An entry that stores its fingerprint, a 64-bit hash of its content.
pub(super) trait Fingerprinted {
    /// Returns the fingerprint. It is the same in every run, independent of the entry's id.
    fn fingerprint(&self) -> u64;
}

/// Gives every distinct value one id.
pub(super) struct Interner<T> {
    shards: Vec<Mutex<HashTable<u32>>>,
    arena: Arena<T>,
}

impl<T: Fingerprinted> Interner<T> {
    pub fn new() -> Self {
        Interner {
            shards: (0..SHARDS).map(|_| Mutex::new(HashTable::new())).collect(),
            arena: Arena::new(),
        }
    }

    /// Returns the id of the value that has this fingerprint and satisfies `is_same`. Adds the value if
    /// it is new.
    ///
    /// Panics if a different value has the same fingerprint. The search identifies states by their
    /// fingerprints, so it would skip one of the two and still call itself exhaustive.
    pub fn intern(
        &self,
        fingerprint: u64,
        is_same: impl Fn(&T) -> bool,
        make: impl FnOnce() -> T,
    ) -> u32 {
        let mut shard = self.shards[(fingerprint >> 32) as usize % SHARDS]
            .lock()
            .expect("a thread panicked while it interned a value");
        let has_fingerprint = |id: &u32| self.arena.get(*id).fingerprint() == fingerprint;
        if let Some(id) = shard.find(fingerprint, has_fingerprint) {
            assert!(
                is_same(self.arena.get(*id)),
                "two different states or messages have the same fingerprint, so the search would skip \
                 one. Probably a `Hash` ignores a field: derive it"
            );
            return *id;
        }

        let id = self.arena.push(make());
        shard.insert_unique(fingerprint, id, |id| self.arena.get(*id).fingerprint());
        id
    }

    pub fn get(&self, id: u32) -> &T {
        self.arena.get(id)
    }

    pub fn len(&self) -> usize {
        self.arena.len()
    }

    pub fn ids(&self) -> std::ops::Range<u32> {
        self.arena.ids()
    }

    /// Returns the size of the tables in bytes, without data that the values own elsewhere.
    pub fn bytes(&self) -> usize {
        // The hash tables take 5 bytes per bucket (an id and a control byte), and about two buckets per
        // entry.
        self.arena.bytes() + self.len() * 10
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A value with its fingerprint.
    struct Entry(char, u64);

    impl Fingerprinted for Entry {
        fn fingerprint(&self) -> u64 {
            self.1
        }
    }

    fn intern(interner: &Interner<Entry>, value: char, fingerprint: u64) -> u32 {
        interner.intern(fingerprint, |entry| entry.0 == value, || Entry(value, fingerprint))
    }

    #[test]
    #[should_panic(expected = "`Hash` ignores")]
    fn incomplete_hash_stops_the_search() {
        let interner = Interner::new();
        intern(&interner, 'a', 1);

        intern(&interner, 'b', 1);
    }

    #[test]
    fn values_with_different_fingerprints_are_never_merged() {
        let interner = Interner::new();

        // These fingerprints differ only in bits that a small hash table does not look at.
        let ids = [0, 1 << 20].map(|fingerprint| intern(&interner, 'a', fingerprint));

        assert_eq!(ids, [0, 1]);
    }
}
