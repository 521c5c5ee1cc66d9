//! The set of visited states, which all threads share. It stores only an 8-byte fingerprint of each state.

use std::sync::Mutex;

/// The number of shards. Each has its own lock, and the top byte of a fingerprint selects the shard.
const SHARDS: usize = 256;
/// The initial number of slots in a shard.
const FIRST_SLOTS: usize = 64;
/// The maximum load factor is 3/4. Above it, a shard grows by half, so an entry costs between 10.7 and 16
/// bytes.
const LOAD_NUMERATOR: usize = 3;
const LOAD_DENOMINATOR: usize = 4;

/// A set of 64-bit fingerprints.
pub(super) struct Visited {
    shards: Vec<Mutex<Shard>>,
}

/// A hash set with open addressing and linear probing, in which 0 marks an empty slot. At least a quarter of
/// the slots are always empty, so probing terminates.
struct Shard {
    slots: Vec<u64>,
    used: usize,
}

impl Visited {
    pub fn new() -> Self {
        let shard = || Mutex::new(Shard { slots: vec![0; FIRST_SLOTS], used: 0 });
        Visited { shards: (0..SHARDS).map(|_| shard()).collect() }
    }

    /// Adds a fingerprint. Returns whether it is new.
    pub fn insert(&self, fingerprint: u64) -> bool {
        self.with_shard(fingerprint, |shard, key| shard.insert(key))
    }

    pub fn contains(&self, fingerprint: u64) -> bool {
        self.with_shard(fingerprint, |shard, key| shard.slots[shard.find(key)] == key)
    }

    pub fn len(&self) -> u64 {
        self.sum(|shard| shard.used)
    }

    pub fn bytes(&self) -> u64 {
        self.sum(|shard| shard.slots.capacity() * size_of::<u64>())
    }

    fn with_shard<R>(&self, fingerprint: u64, action: impl FnOnce(&mut Shard, u64) -> R) -> R {
        let key = fingerprint.max(1); // 0 is the empty slot.
        let shard = &self.shards[(key >> 56) as usize % SHARDS];
        action(&mut shard.lock().expect("a thread panicked while it grew the visited set"), key)
    }

    fn sum(&self, measure: impl Fn(&Shard) -> usize) -> u64 {
        let measure_locked = |shard: &Mutex<Shard>| {
            measure(&shard.lock().expect("a thread panicked while it grew the visited set")) as u64
        };
        self.shards.iter().map(measure_locked).sum()
    }
}

impl Shard {
    fn insert(&mut self, key: u64) -> bool {
        let slot = self.find(key);
        if self.slots[slot] == key {
            return false;
        }

        self.slots[slot] = key;
        self.used += 1;
        if self.used * LOAD_DENOMINATOR > self.slots.len() * LOAD_NUMERATOR {
            self.grow();
        }
        true
    }

    /// Returns the slot that holds the key, or else the empty slot where it belongs.
    fn find(&self, key: u64) -> usize {
        // Scale the low 32 bits to the number of slots. Unlike a bit mask, this works for any table size.
        let mut slot = ((u64::from(key as u32) * self.slots.len() as u64) >> 32) as usize;
        while self.slots[slot] != 0 && self.slots[slot] != key {
            slot += 1;
            if slot == self.slots.len() {
                slot = 0;
            }
        }
        slot
    }

    fn grow(&mut self) {
        let size = self.slots.len() + self.slots.len() / 2;
        let old = std::mem::replace(&mut self.slots, vec![0; size]);
        for key in old.into_iter().filter(|key| *key != 0) {
            let slot = self.find(key);
            self.slots[slot] = key;
        }
    }
}
