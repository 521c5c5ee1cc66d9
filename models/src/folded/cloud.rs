//! The *cloud*, which stands for very many states of the replicas at once. `gossip.rs` fills it, and
//! `liveness.rs` shrinks it.
//!
//! Its *parts* are states of single replicas, and messages between replicas. Two parts are *linked* if they
//! can exist at the same time. A cloud *covers* a state of the cluster if it has each replica's state and
//! each message that was ever sent, and if all pairs of these are linked.
//!
//! Three parts can be linked in pairs and yet never occur together. So a cloud can cover states that no run
//! reaches. The opposite would be a wrong pass, and each operation here says why it cannot happen.

use crate::{
    assumptions::fingerprint,
    causality::ones,
    compact::{LocalId, PacketId},
};
use ahash::AHashMap;
use smallvec::SmallVec;

/// Maximum number of combinations that [`Cloud::combinations`] returns, and that it tries for one replica.
const COMBINATIONS_MAX: usize = 200_000;
const TRIALS_MAX: usize = 100_000_000;

/// A state of a replica, or a message for a replica from another one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Part {
    State { replica: usize, local: LocalId },
    Message { receiver: usize, packet: PacketId },
}

/// The two parts of a cloud that a step needs, as their indexes. A timer needs only one, and names it twice.
#[derive(Clone, Copy)]
pub(super) struct Cause {
    /// The state of the replica that makes the step.
    pub state: usize,
    /// The message that arrives. In `liveness.rs`, it is the state of the replica that receives the gossip.
    pub other: usize,
}

/// The parts that a step makes: new states of replicas, and the messages that they send to their peers.
pub(super) type Results = SmallVec<Part, 2>;

/// A step that can happen in a cloud.
pub(super) struct CloudStep {
    pub cause: Cause,
    pub results: Results,
}

/// One state for each replica.
pub(super) type Combination = SmallVec<LocalId, 4>;

/// A set of parts, and the links between them. Two states of the same replica are never linked.
#[derive(Default)]
pub(super) struct Cloud {
    parts: Vec<Part>,
    /// The fingerprint of each part.
    hashes: Vec<u64>,
    indexes: AHashMap<Part, usize>,
    /// For each part, one bit for each part with which it is linked.
    links: Vec<Vec<u64>>,
    /// The sum of the fingerprints of all parts and links, which does not depend on their order.
    fingerprint: u64,
}

impl Cloud {
    #[inline]
    pub fn len(&self) -> usize {
        self.parts.len()
    }

    #[inline]
    pub fn part(&self, index: usize) -> Part {
        self.parts[index]
    }

    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the index and the content of each state of a replica.
    pub fn states_of(&self, wanted: usize) -> Vec<(usize, LocalId)> {
        let mut states = Vec::new();
        for (index, part) in self.parts.iter().enumerate() {
            if let Part::State { replica, local } = *part
                && replica == wanted
            {
                states.push((index, local));
            }
        }
        states
    }

    /// Returns the index and the content of each state of any replica.
    pub fn states(&self) -> impl Iterator<Item = (usize, LocalId)> {
        self.parts.iter().enumerate().filter_map(|(index, part)| match *part {
            Part::State { local, .. } => Some((index, local)),
            Part::Message { .. } => None,
        })
    }

    /// Visits each state with itself, and each two linked states, up to the first error.
    pub fn try_each_pair<E>(
        &self,
        mut visit: impl FnMut(LocalId, LocalId) -> Result<(), E>,
    ) -> Result<(), E> {
        for (a, first) in self.states() {
            let earlier = ones(&self.links[a]).take_while(|&b| b < a);
            for b in earlier.chain([a]) {
                if let Part::State { local: second, .. } = self.parts[b] {
                    visit(first, second)?;
                }
            }
        }
        Ok(())
    }

    #[inline]
    pub fn is_linked(&self, a: usize, b: usize) -> bool {
        self.links[a][b / 64] & (1 << (b % 64)) != 0
    }

    /// Returns whether the cloud has all of these parts, and links each pair of them.
    pub fn covers(&self, parts: &[Part]) -> bool {
        let indexes: Option<Vec<_>> = parts.iter().map(|part| self.indexes.get(part)).collect();
        let Some(indexes) = indexes else { return false };
        indexes.iter().all(|&a| indexes.iter().all(|&b| a == b || self.is_linked(*a, *b)))
    }

    /// Adds parts that exist together, and returns their indexes.
    pub fn add_together(&mut self, parts: &[Part]) -> SmallVec<usize, 4> {
        let mut added = SmallVec::<usize, 4>::new();
        for &part in parts {
            let index = self.add(part);
            for &earlier in &added {
                self.link(index, earlier);
            }
            added.push(index);
        }
        added
    }

    /// Links a result of a step with each *bystander*: a part that is linked with both causes of the step.
    ///
    /// Whatever exists after a real step is either a result, or existed before it beside both causes. So if
    /// the cloud covers the state before a step, it covers the one after it.
    pub fn link_to_bystanders(&mut self, result: usize, cause: Cause) {
        for word in 0..self.links[result].len() {
            let new = self.bystanders(cause, word) & !self.links[result][word];
            for bit in ones(&[new]) {
                self.link(result, 64 * word + bit);
            }
        }
    }

    /// Returns a cloud that covers the states directly after any one of these steps. It has their results
    /// and their bystanders.
    pub fn after(&self, steps: &[CloudStep]) -> Self {
        let mut new = Self::default();
        let words = self.len().div_ceil(64);

        // Many steps have the same result, so collect all bystanders of each result before linking them.
        let mut bystanders = Vec::new();
        for step in steps {
            for result in new.add_together(&step.results) {
                bystanders.resize_with(new.len(), || vec![0; words]);
                for (word, bits) in bystanders[result].iter_mut().enumerate() {
                    *bits |= self.bystanders(step.cause, word);
                }
            }
        }

        let mut new_index = vec![None; self.len()];
        for (result, bystanders) in bystanders.iter().enumerate() {
            for old in ones(bystanders) {
                let bystander = *new_index[old].get_or_insert_with(|| new.add(self.parts[old]));
                new.link(result, bystander);
            }
        }

        // Two bystanders of a step have existed together before it.
        self.copy_links(&new_index, &mut new);
        new
    }

    /// Returns a cloud without messages, in which each state is replaced by a representative. Two of these
    /// are linked if any two of the states behind them are.
    pub fn merge_states(&self, mut representative: impl FnMut(LocalId) -> LocalId) -> Self {
        let mut new = Self::default();
        let mut new_index = vec![None; self.len()];
        for (old, part) in self.parts.iter().enumerate() {
            if let Part::State { replica, local } = *part {
                new_index[old] =
                    Some(new.add(Part::State { replica, local: representative(local) }));
            }
        }

        self.copy_links(&new_index, &mut new);
        new
    }

    /// Returns each combination of states that the cloud covers, or `None` if there are too many.
    pub fn combinations(&self, replicas: usize) -> Option<Vec<Combination>> {
        let mut partial = vec![SmallVec::<(usize, LocalId), 4>::new()];
        for replica in 0..replicas {
            let states = self.states_of(replica);
            if partial.len() * states.len() > TRIALS_MAX {
                return None;
            }

            let mut longer = Vec::new();
            for chosen in &partial {
                for &(index, local) in &states {
                    if chosen.iter().all(|&(earlier, _)| self.is_linked(earlier, index)) {
                        longer.push(chosen.iter().copied().chain([(index, local)]).collect());
                    }
                }
                if longer.len() > COMBINATIONS_MAX {
                    return None;
                }
            }
            partial = longer;
        }

        Some(
            partial.iter().map(|chosen| chosen.iter().map(|&(_, local)| local).collect()).collect(),
        )
    }

    fn add(&mut self, part: Part) -> usize {
        if let Some(&index) = self.indexes.get(&part) {
            return index;
        }

        let index = self.len();
        if index.is_multiple_of(64) {
            self.links.iter_mut().for_each(|row| row.push(0));
        }
        self.parts.push(part);
        self.hashes.push(fingerprint(&part));
        self.indexes.insert(part, index);
        self.links.push(vec![0; index / 64 + 1]);
        self.fingerprint = self.fingerprint.wrapping_add(self.hashes[index]);

        // This makes a message a bystander of its own delivery. So it stays, and can arrive again and again.
        if let Part::Message { .. } = part {
            self.link(index, index);
        }
        index
    }

    #[inline]
    fn link(&mut self, a: usize, b: usize) {
        if self.is_linked(a, b) {
            return;
        }

        self.links[a][b / 64] |= 1 << (b % 64);
        self.links[b][a / 64] |= 1 << (a % 64);
        let pair = fingerprint(&self.hashes[a].wrapping_add(self.hashes[b]));
        self.fingerprint = self.fingerprint.wrapping_add(pair);
    }

    /// Returns 64 bits of the set of a step's bystanders.
    #[inline]
    fn bystanders(&self, cause: Cause, word: usize) -> u64 {
        self.links[cause.state][word] & self.links[cause.other][word]
    }

    /// Copies the links between those parts that have an index in the `new` cloud.
    fn copy_links(&self, new_index: &[Option<usize>], new: &mut Self) {
        for (a, links) in self.links.iter().enumerate() {
            let Some(new_a) = new_index[a] else { continue };
            for b in ones(links).take_while(|&b| b < a) {
                if let Some(new_b) = new_index[b] {
                    new.link(new_a, new_b);
                }
            }
        }
    }
}
