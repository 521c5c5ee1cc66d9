//! The data that the threads of a breadth-first search share: the visited set, the counters, and the
//! frontier, which consists of the current level and the next one.
//!
//! A *level* holds all states at the same distance from the initial state. To *expand* a state is to compute
//! its successors.

use crate::visited::Visited;
use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

/// A batch of encoded states, which one thread expands as a unit.
#[derive(Default)]
pub(super) struct Block {
    pub bytes: Vec<u8>,
    pub states: usize,
}

/// The shared data of the threads.
pub(super) struct SharedSearchState {
    pub visited: Visited,
    /// The states that the liveness check has already passed through, or `None` if liveness is not checked.
    pub fair_visited: Option<Visited>,
    /// Blocks leave the current level as they are expanded, so the two levels together are never much
    /// larger than the larger one.
    current: Mutex<Vec<Block>>,
    next: Mutex<Vec<Block>>,
    /// The number of states in the current level that no thread has taken yet.
    pub waiting: AtomicU64,
    /// The number of states in the next level so far.
    pub found: AtomicU64,
    /// The total size of both levels, in bytes.
    pub frontier_bytes: AtomicU64,
    /// The number of distinct states found so far.
    pub unique: AtomicU64,
    /// The number of steps taken so far, plus one for the initial state.
    pub generated: AtomicU64,
    pub stop: AtomicBool,
    states_max: u64,
}

const POISONED: &str = "a thread panicked while it held the frontier";

impl SharedSearchState {
    pub fn new(liveness: bool, states_max: Option<u64>) -> Self {
        SharedSearchState {
            visited: Visited::new(),
            fair_visited: liveness.then(Visited::new),
            current: Mutex::default(),
            next: Mutex::default(),
            waiting: AtomicU64::new(0),
            found: AtomicU64::new(0),
            frontier_bytes: AtomicU64::new(0),
            unique: AtomicU64::new(0),
            generated: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            states_max: states_max.unwrap_or(u64::MAX),
        }
    }

    /// Takes the next block to expand. Returns `None` if the level is exhausted or the search must stop.
    pub fn next_block(&self) -> Option<Block> {
        if self.stop.load(Relaxed) || self.is_full() {
            return None;
        }

        let block = self.current.lock().expect(POISONED).pop()?;
        self.waiting.fetch_sub(block.states as u64, Relaxed);
        self.frontier_bytes.fetch_sub(block.bytes.len() as u64, Relaxed);
        Some(block)
    }

    pub fn add_block(&self, block: Block) {
        self.found.fetch_add(block.states as u64, Relaxed);
        self.frontier_bytes.fetch_add(block.bytes.capacity() as u64, Relaxed);
        self.next.lock().expect(POISONED).push(block);
    }

    /// Returns whether the search has found `states_max` distinct states.
    pub fn is_full(&self) -> bool {
        self.unique.load(Relaxed) >= self.states_max
    }

    /// Makes the next level the current one, and returns how many blocks and states it has.
    pub fn advance_level(&self) -> (usize, u64) {
        let next = std::mem::take(&mut *self.next.lock().expect(POISONED));
        let states = self.found.swap(0, Relaxed);
        self.waiting.store(states, Relaxed);

        let blocks = next.len();
        *self.current.lock().expect(POISONED) = next;
        (blocks, states)
    }

    /// Bytes of the visited sets and the frontier.
    pub fn bytes(&self) -> u64 {
        let known = self.fair_visited.as_ref().map_or(0, Visited::bytes);
        self.visited.bytes() + known + self.frontier_bytes.load(Relaxed)
    }
}
