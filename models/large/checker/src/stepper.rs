//! Computes the transitions of a global state: which steps are enabled, and where they lead. Each thread has
//! its own [`Stepper`], with caches that avoid the locks of the shared tables. The [crate
//! documentation](crate) defines *local steps*, and *dead* and *eager* messages.

use crate::{
    options::Network,
    packed::PackedState,
    system::{Evaluation, System},
    tables::{Delivery, KeyHasher, MessageEntry, Tables, delivery_key},
};

/// The maximum number of entries in a thread's cache of deliveries, as a power of two (16 MiB).
const DELIVERY_CACHE_BITS: u32 = 20;
/// The maximum number of entries in a thread's cache of [`System::check_pair`] results, as a power of two.
/// The shared tables do not store these results, because there can be as many pairs as global states.
const PAIR_CACHE_BITS: u32 = 19;

/// The initial number of entries in a cache, as a power of two. Caches grow on demand, so that small searches
/// stay cheap.
const FIRST_CACHE_BITS: u32 = 8;

/// Lists and takes the steps of global states, with one thread's caches in front of the shared tables.
pub(super) struct Stepper<'t, S: System> {
    pub tables: &'t Tables<S>,
    /// How often two eager messages waited for the same node.
    pub eager_conflicts: u64,
    deliveries: Cache<Delivery>,
    pairs: Cache<Evaluation>,
}

/// A transition of a global state. `step` is the id of the memoised local step, and `kind` selects its
/// counter in the report.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum GlobalStep {
    /// A node takes a message.
    Deliver { message_id: u32, node: usize, step: u32, kind: u16 },
    /// A node takes the internal step with this `index` among the enabled events of its state.
    Fire { node: usize, index: usize, step: u32, kind: u16 },
    /// The network loses a message.
    Drop { message_id: u32 },
}

/// The part of a state that a step has changed. Only this part needs to be checked again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Changed {
    /// The nodes whose state changed, as a bit set.
    pub nodes: u32,
    /// The local step that was taken, which identifies the newly sent messages.
    step: Option<u32>,
}

impl Changed {
    pub const ALL: Changed = Changed { nodes: u32::MAX, step: None };
}

impl<'t, S: System> Stepper<'t, S> {
    /// Creates a stepper with large caches, for a whole search.
    pub fn new(tables: &'t Tables<S>) -> Self {
        Stepper::with_caches(tables, DELIVERY_CACHE_BITS, PAIR_CACHE_BITS)
    }

    /// Creates a stepper with minimal caches, which is cheap enough for a single use.
    pub fn with_small_caches(tables: &'t Tables<S>) -> Self {
        Stepper::with_caches(tables, 0, 0)
    }

    fn with_caches(tables: &'t Tables<S>, delivery_bits: u32, pair_bits: u32) -> Self {
        let deliveries = Cache::new(delivery_bits, Delivery::NONE);
        let pairs = Cache::new(pair_bits, Evaluation::NOTHING);
        Stepper { tables, eager_conflicts: 0, deliveries, pairs }
    }

    /// Returns the initial state. Dead messages are removed, but eager messages are not delivered yet.
    pub fn start(&mut self) -> PackedState {
        let mut state = PackedState::default();
        for step in self.tables.start() {
            let fingerprint = self.tables.states.get(step.next).fingerprint;
            state.nodes.push(step.next);
            state.fingerprint = state.fingerprint.wrapping_add(fingerprint);
            self.send(&mut state, &step.sends);
        }

        self.remove_dead(&mut state, Changed::ALL);
        state
    }

    /// Returns the effect of a message on a node state, from this thread's cache if possible.
    pub fn delivery(&mut self, state_id: u32, message_id: u32) -> Delivery {
        let tables = self.tables;
        self.deliveries.get(delivery_key(state_id, message_id), |key| tables.delivery(key))
    }

    /// Fills `out` with the enabled steps of a state: first deliveries and losses by message id, then
    /// internal steps by node.
    pub fn global_steps(&mut self, state: &PackedState, out: &mut Vec<GlobalStep>) {
        out.clear();
        let rules = self.tables.rules;

        let mut last = None;
        for &message_id in &state.net {
            if last.replace(message_id) == Some(message_id) {
                continue; // A duplicate enables the same steps.
            }
            let entry = self.tables.messages.get(message_id);
            for node in bits(entry.receivers) {
                if let Some(step) = self.delivery(state.nodes[node], message_id).step() {
                    out.push(GlobalStep::Deliver { message_id, node, step, kind: entry.kind });
                }
            }
            if rules.lossy && !entry.stays {
                out.push(GlobalStep::Drop { message_id });
            }
        }

        for (node, &state_id) in state.nodes.iter().enumerate() {
            for (index, fired) in self.tables.events(state_id).iter().enumerate() {
                out.push(GlobalStep::Fire { node, index, step: fired.step, kind: fired.kind });
            }
        }
    }

    /// Returns the next eager message in the changed part, if any.
    ///
    /// Chooses the message with the lowest fingerprint. Choosing by id would be nondeterministic, because ids
    /// depend on thread scheduling.
    pub fn next_eager_step(&mut self, state: &PackedState, touched: Changed) -> Option<GlobalStep> {
        if !self.tables.rules.eager {
            return None;
        }

        let mut best: Option<(u64, GlobalStep)> = None;
        let mut nodes: u32 = 0;
        for &message_id in &state.net {
            let entry = self.tables.messages.get(message_id);
            // Only a message with a single receiver can be eager.
            if !entry.receivers.is_power_of_two() || !self.is_affected(message_id, touched) {
                continue;
            }

            let node = entry.receivers.trailing_zeros() as usize;
            let delivery = self.delivery(state.nodes[node], message_id);
            let Some(step) = delivery.step() else { continue };
            if !delivery.is_eager() {
                continue;
            }

            self.eager_conflicts += u64::from(nodes & entry.receivers != 0);
            nodes |= entry.receivers;
            if best.is_none_or(|(fingerprint, _)| entry.fingerprint < fingerprint) {
                best = Some((
                    entry.fingerprint,
                    GlobalStep::Deliver { message_id, node, step, kind: entry.kind },
                ));
            }
        }

        best.map(|(_, global_step)| global_step)
    }

    /// Takes a step. A delivered message leaves the network, unless it can be delivered again.
    pub fn take(&mut self, state: &mut PackedState, global_step: GlobalStep) -> Changed {
        if let GlobalStep::Deliver { message_id, node, .. } = global_step {
            let stays = self.tables.messages.get(message_id).stays;
            let remaining = if stays {
                Some(self.tables.message_after_delivery(message_id, node))
            } else {
                None
            };
            if remaining != Some(message_id) {
                self.remove(state, message_id);
                self.send(state, remaining.as_slice());
            }
        }

        self.advance(state, global_step)
    }

    /// Updates the node's state, sends its messages, and removes dead messages. Unlike `take`, this leaves it
    /// to the caller to remove a delivered message.
    pub fn advance(&mut self, state: &mut PackedState, global_step: GlobalStep) -> Changed {
        let (node, step) = match global_step {
            GlobalStep::Deliver { node, step, .. } | GlobalStep::Fire { node, step, .. } => {
                (node, step)
            }
            GlobalStep::Drop { message_id } => {
                self.remove(state, message_id);
                return Changed { nodes: 0, step: None };
            }
        };

        let states = &self.tables.states;
        let local_step = self.tables.steps.get(step);
        let old = state.nodes[node];
        let old_fingerprint = states.get(old).fingerprint;
        let new_fingerprint = states.get(local_step.next).fingerprint;
        let changed = state.set_node(node, local_step.next, old_fingerprint, new_fingerprint);
        self.send(state, &local_step.sends);

        let touched = Changed { nodes: u32::from(changed) << node, step: Some(step) };
        self.remove_dead(state, touched);
        touched
    }

    pub fn remove(&self, state: &mut PackedState, message_id: u32) {
        state.remove(message_id, self.tables.messages.get(message_id).fingerprint);
    }

    fn send(&self, state: &mut PackedState, sends: &[u32]) {
        let counts_copies = self.tables.rules.network == Network::Bag;
        for &message_id in sends {
            state.insert(
                message_id,
                self.tables.messages.get(message_id).fingerprint,
                counts_copies,
            );
        }
    }

    /// Removes dead messages from the changed part. No other message can have become dead.
    fn remove_dead(&mut self, state: &mut PackedState, touched: Changed) {
        if !self.tables.rules.drop_dead {
            return;
        }

        let mut kept = 0;
        for at in 0..state.net.len() {
            let message_id = state.net[at];
            if self.is_affected(message_id, touched) && self.is_dead(state, message_id) {
                let fingerprint = self.tables.messages.get(message_id).fingerprint;
                state.fingerprint = state.fingerprint.wrapping_sub(fingerprint);
                continue;
            }
            state.net[kept] = message_id;
            kept += 1;
        }
        state.net.truncate(kept);
    }

    /// Returns whether a change can have made this message dead or eager: it was just sent, or a node that it
    /// depends on has changed.
    #[inline]
    fn is_affected(&self, message_id: u32, touched: Changed) -> bool {
        let entry = self.tables.messages.get(message_id);
        (entry.receivers | entry.obsoleted_by) & touched.nodes != 0
            || touched
                .step
                .is_some_and(|step| self.tables.steps.get(step).sends.contains(&message_id))
    }

    /// Whether a message is dead at all its receivers, or its sender
    /// [no longer needs it](System::is_obsolete).
    pub fn is_dead(&mut self, state: &PackedState, message_id: u32) -> bool {
        let entry = self.tables.messages.get(message_id);
        let is_obsolete = bits(entry.obsoleted_by)
            .any(|node| self.delivery(state.nodes[node], message_id).is_dead());
        is_obsolete
            || bits(entry.receivers)
                .all(|node| self.delivery(state.nodes[node], message_id).is_dead())
    }

    /// Returns whether the state is quiescent: no delivery changes anything, and no node has a step that it
    /// [must eventually take](System::fair).
    pub fn is_idle(&mut self, state: &PackedState) -> bool {
        state.nodes.iter().all(|state_id| self.tables.fair_events(*state_id).is_empty())
            && state.net.iter().all(|message_id| self.has_no_effect_anywhere(state, *message_id))
    }

    /// Returns whether the message changes nothing at any possible receiver.
    fn has_no_effect_anywhere(&mut self, state: &PackedState, message_id: u32) -> bool {
        let MessageEntry { receivers, kind, stays, .. } = *self.tables.messages.get(message_id);
        bits(receivers).all(|node| {
            let Some(step) = self.delivery(state.nodes[node], message_id).step() else {
                return true;
            };
            if !stays {
                return false;
            }

            let mut next = state.clone();
            self.take(&mut next, GlobalStep::Deliver { message_id, node, step, kind });
            next.fingerprint == state.fingerprint
        })
    }

    /// Evaluates the properties of each node in the bit set `changed`, and of each pair that contains such a
    /// node.
    pub fn check(&mut self, state: &PackedState, changed: u32) -> Evaluation {
        let mut verdict = Evaluation::NOTHING;
        for b in 0..state.nodes.len() {
            let is_changed = changed >> b & 1 == 1;
            if is_changed {
                verdict = verdict.and(self.tables.verdict(state.nodes[b]));
            }
            for a in 0..b {
                if is_changed || changed >> a & 1 == 1 {
                    verdict = verdict.and(self.check_pair(state.nodes[a], state.nodes[b]));
                }
            }
        }
        verdict
    }

    fn check_pair(&mut self, a: u32, b: u32) -> Evaluation {
        let tables = self.tables;
        self.pairs.get(delivery_key(a, b), |_| {
            let a = tables.states.get(a);
            let b = tables.states.get(b);
            tables.system.check_pair(a.node, &a.local, b.node, &b.local)
        })
    }

    /// The node states of a state.
    pub fn locals(&self, state: &PackedState) -> Vec<&'t S::NodeState> {
        let tables = self.tables;
        state.nodes.iter().map(|state_id| &tables.states.get(*state_id).local).collect()
    }
}

/// The members of a bit set, in order.
pub(super) fn bits(mut set: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let node = set.checked_ilog2().map(|_| set.trailing_zeros() as usize)?;
        set &= set - 1;
        Some(node)
    })
}

/// A direct-mapped cache: a new entry replaces the previous one in its slot.
struct Cache<V> {
    slots: Box<[(u64, V)]>,
    misses: usize,
    bits_max: u32,
}

impl<V: Copy> Cache<V> {
    /// Marks an empty slot. No real key has this value, because ids have only 30 bits.
    const EMPTY: u64 = u64::MAX;

    fn new(bits_max: u32, filler: V) -> Self {
        let slots = vec![(Self::EMPTY, filler); 1 << bits_max.min(FIRST_CACHE_BITS)].into();
        Cache { slots, misses: 0, bits_max }
    }

    fn get(&mut self, key: u64, compute: impl FnOnce(u64) -> V) -> V {
        let slot = self.slot(key);
        let (found, value) = self.slots[slot];
        if found == key {
            return value;
        }

        let value = compute(key);
        self.slots[slot] = (key, value);
        self.misses += 1;
        if self.misses > self.slots.len() && self.slots.len() < 1 << self.bits_max {
            self.grow(value);
        }
        value
    }

    fn slot(&self, key: u64) -> usize {
        (KeyHasher::mix(key) >> 32) as usize & (self.slots.len() - 1)
    }

    fn grow(&mut self, filler: V) {
        let larger = vec![(Self::EMPTY, filler); self.slots.len() * 2].into();
        let old = std::mem::replace(&mut self.slots, larger);
        self.misses = 0;
        for entry in old.into_iter().filter(|entry| entry.0 != Self::EMPTY) {
            let slot = self.slot(entry.0);
            self.slots[slot] = entry;
        }
    }
}
