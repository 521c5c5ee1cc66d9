//! Interns node states and messages as integer ids, and memoises every *local step*: one call of a node's
//! handler.
//!
//! Many global states share the same node state, so most steps of a search are table lookups instead of calls
//! of the system. The [crate documentation](crate) defines *dead*, *eager* and *fair continuation*.

use crate::{
    arena::{Arena, Fingerprinted, Interner},
    options::{ModelOptions, Network},
    report::Finding,
    system::{
        Envelope, Evaluation, Expectation, NODES_MAX, Receivers, System, TERMINATION, Transition,
    },
};
use ahash::RandomState;
use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasherDefault, Hash, Hasher},
    sync::{Arc, Mutex, OnceLock, RwLock},
};

/// Maximum number of kinds of actions with a counter of their own. Further kinds share the last counter.
const KINDS_MAX: usize = 64;
/// The number of separately locked maps that memoise deliveries.
const DELIVERY_SHARDS: usize = 64;

/// The interned node states and messages of a system, and its memoised local steps.
///
/// Several searches can share the tables if they use the same system and the same [`ModelOptions`].
pub struct Tables<S: System> {
    pub(super) system: Arc<S>,
    pub(super) rules: ModelOptions,
    pub(super) states: Interner<StateEntry<S>>,
    pub(super) messages: Interner<MessageEntry<S>>,
    pub(super) steps: Arena<LocalStep>,
    deliveries: Vec<Mutex<DeliveryMap>>,
    /// The labels under which the report counts steps. Each `kind` field is an index into this list.
    kinds: RwLock<Vec<&'static str>>,
    hasher: RandomState,
}

pub(super) type DeliveryMap = HashMap<u64, Delivery, BuildHasherDefault<KeyHasher>>;

/// An interned node state, with lazily computed results for it.
pub(super) struct StateEntry<S: System> {
    pub node: usize,
    pub local: S::NodeState,
    pub fingerprint: u64,
    /// The steps from [`System::events`].
    pub events: OnceLock<Box<[EnabledEvent<S>]>>,
    /// The steps from [`System::fair`].
    pub fair: OnceLock<Box<[EnabledEvent<S>]>>,
    verdict: OnceLock<Evaluation>,
}

impl<S: System> Fingerprinted for StateEntry<S> {
    fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// An interned message, with the attributes that the search needs at every step.
pub(super) struct MessageEntry<S: System> {
    pub envelope: Envelope<S::Message>,
    pub fingerprint: u64,
    /// The nodes that may take it, as a bit set.
    pub receivers: u32,
    pub kind: u16,
    /// Whether the message stays in the network when it is delivered.
    pub stays: bool,
    /// Whether the fair continuation delivers the message first.
    pub is_urgent: bool,
    /// A bit set that contains the sender if the message can become obsolete, and is empty otherwise.
    pub obsoleted_by: u32,
    /// For a message that [keeps its first receiver](System::keeps_receiver): for each node, the id of the
    /// same message addressed only to that node.
    sticky: Option<Box<[OnceLock<u32>]>>,
}

impl<S: System> Fingerprinted for MessageEntry<S> {
    fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// The result of a local step: the ids of the node's next state and of the messages that it sends.
pub(super) struct LocalStep {
    pub next: u32,
    pub sends: Box<[u32]>,
}

/// An enabled internal step and its result.
pub(super) struct EnabledEvent<S: System> {
    pub event: S::Event,
    pub step: u32,
    pub kind: u16,
}

/// The memoised effect of a message on a node state. The top two bits flag the message as dead or eager. The
/// other bits hold the id of the local step plus one, or zero if the node ignores the message.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Delivery(u32);

impl Delivery {
    const DEAD: u32 = 1 << 31;
    const EAGER: u32 = 1 << 30;

    pub const NONE: Delivery = Delivery(0);

    /// The local step, or `None` when the message is ignored.
    pub fn step(self) -> Option<u32> {
        (self.0 & !(Delivery::DEAD | Delivery::EAGER)).checked_sub(1)
    }

    pub fn is_dead(self) -> bool {
        self.0 & Delivery::DEAD != 0
    }

    pub fn is_eager(self) -> bool {
        self.0 & Delivery::EAGER != 0
    }
}

impl<S: System> Tables<S> {
    /// Creates empty tables for a system.
    ///
    /// Panics if the system has no node, more than [`NODES_MAX`], a property whose bit is too high, or two
    /// properties with the same name.
    pub fn new(system: Arc<S>, rules: ModelOptions) -> Self {
        let nodes = system.nodes();
        assert!((1..=NODES_MAX).contains(&nodes), "a system has 1 to {NODES_MAX} nodes");
        let mut names = HashSet::from([Finding::TERMINATION.name]);
        for property in system.properties() {
            // Results are looked up by name, so one property would hide the violation of the other.
            assert!(names.insert(property.name), "two properties are called \"{}\"", property.name);

            let end = match property.expectation {
                Expectation::Sometimes => u64::BITS,
                Expectation::Always | Expectation::Finally => TERMINATION,
            };
            assert!(property.bit < end, "{}: its bit must be below {end}", property.name);
        }

        Tables {
            system,
            rules,
            states: Interner::new(),
            messages: Interner::new(),
            steps: Arena::new(),
            deliveries: (0..DELIVERY_SHARDS).map(|_| Mutex::default()).collect(),
            kinds: RwLock::default(),
            hasher: RandomState::with_seeds(0x243f_6a88, 0x85a3_08d3, 0x1319_8a2e, 0x0370_7344),
        }
    }

    /// Creates empty tables with the same system and options.
    ///
    /// A single-threaded search on fresh tables assigns the same ids in every run.
    pub fn fresh(&self) -> Self {
        Tables::new(self.system.clone(), self.rules)
    }

    /// Returns the system that is being checked.
    pub fn system(&self) -> &Arc<S> {
        &self.system
    }

    /// Returns the network and the reductions of the model.
    pub fn rules(&self) -> ModelOptions {
        self.rules
    }

    /// Returns the size of the tables in bytes, without data that node states and messages own elsewhere.
    pub fn bytes(&self) -> u64 {
        // A hash map has 8 buckets per 7 entries of capacity, and a bucket takes 16 bytes and a control byte.
        let deliveries: usize = self.delivery_maps().map(|map| map.capacity() * 8 / 7 * 17).sum();
        (self.states.bytes() + self.messages.bytes() + self.steps.bytes() + deliveries) as u64
    }

    /// Returns whether messages can be lost.
    pub(super) fn may_lose(&self) -> bool {
        self.rules.lossy || self.rules.network == Network::Set || self.system.may_lose_messages()
    }

    /// Returns the initial state and the first messages of each node.
    pub(super) fn start(&self) -> Vec<LocalStep> {
        (0..self.system.nodes()).map(|node| self.intern(node, self.system.start(node))).collect()
    }

    /// Returns the effect of a message on a node state, and computes it on first use. `key` comes from
    /// [`delivery_key`].
    pub(super) fn delivery(&self, key: u64) -> Delivery {
        let shard = &self.deliveries[KeyHasher::mix(key) as usize % DELIVERY_SHARDS];
        let lock = || shard.lock().expect("a thread panicked while it stored a delivery");
        if let Some(delivery) = lock().get(&key) {
            return *delivery;
        }

        // Run the handler without the lock. If two threads race, the first result is kept.
        let (flags, step) = self.compute_delivery((key >> 32) as u32, key as u32);
        let mut map = lock();
        *map.entry(key)
            .or_insert_with(|| Delivery(flags | step.map_or(0, |step| self.steps.push(step) + 1)))
    }

    /// Runs the handler. Returns the flags for a [`Delivery`], and the step unless the message is ignored.
    fn compute_delivery(&self, state_id: u32, message_id: u32) -> (u32, Option<LocalStep>) {
        let state = self.states.get(state_id);
        let entry = self.messages.get(message_id);
        let node = state.node;
        let local = &state.local;
        let src = entry.envelope.src;
        let message = &entry.envelope.message;

        if entry.receivers >> node & 1 == 0 {
            // The node is not a receiver, so it is the sender, and the caller wants to know whether the
            // message is obsolete.
            let is_obsolete = self.system.is_obsolete(node, local, message);
            return (if is_obsolete { Delivery::DEAD } else { 0 }, None);
        }

        let step = self.system.deliver(node, local, src, message).map(|out| self.intern(node, out));
        let mut flags = 0;
        if self.system.is_dead(node, local, src, message) {
            flags |= Delivery::DEAD;
        }
        let may_be_eager = self.rules.eager && entry.receivers.is_power_of_two() && step.is_some();
        if may_be_eager && self.system.is_eager(node, local, src, message) {
            flags |= Delivery::EAGER;
        }
        (flags, step)
    }

    /// The internal steps that are enabled in a node state.
    pub(super) fn events(&self, state_id: u32) -> &[EnabledEvent<S>] {
        let state = self.states.get(state_id);
        state.events.get_or_init(|| {
            let events = self.system.events(state.node, &state.local);
            events.into_iter().map(|event| self.fire_event(state, event)).collect()
        })
    }

    /// The internal steps that a fair continuation takes in a node state.
    pub(super) fn fair_events(&self, state_id: u32) -> &[EnabledEvent<S>] {
        let state = self.states.get(state_id);
        state.fair.get_or_init(|| {
            let events = self.system.fair(state.node, &state.local);
            events.into_iter().map(|event| self.fire_event(state, event)).collect()
        })
    }

    fn fire_event(&self, state: &StateEntry<S>, event: S::Event) -> EnabledEvent<S> {
        let outcome = self.system.fire(state.node, &state.local, &event);
        let step = self.steps.push(self.intern(state.node, outcome));
        let kind = self.kind(self.system.event_kind(&event));
        EnabledEvent { event, step, kind }
    }

    /// Returns the memoised result of [`System::check_node`].
    pub(super) fn verdict(&self, state_id: u32) -> Evaluation {
        let state = self.states.get(state_id);
        *state.verdict.get_or_init(|| self.system.check_node(state.node, &state.local))
    }

    fn intern(&self, node: usize, outcome: Transition<S>) -> LocalStep {
        let next = self.intern_state(node, outcome.local);
        let sends =
            outcome.sends.into_iter().map(|(to, message)| self.intern_message(node, to, message));
        LocalStep { next, sends: sends.collect() }
    }

    /// Returns the id of a node state, and assigns one if the state is new.
    pub(super) fn intern_state(&self, node: usize, local: S::NodeState) -> u32 {
        let fingerprint = self.fingerprint(&(0u8, node, &local));

        self.states.intern(
            fingerprint,
            |state| state.node == node && state.local == local,
            || StateEntry {
                node,
                local: local.clone(),
                fingerprint,
                events: OnceLock::new(),
                fair: OnceLock::new(),
                verdict: OnceLock::new(),
            },
        )
    }

    /// Returns the id of a message, and assigns one if the message is new.
    pub(super) fn intern_message(&self, src: usize, to: Receivers, message: S::Message) -> u32 {
        let envelope = Envelope { src, to, message };
        let fingerprint = self.fingerprint(&(1u8, &envelope));

        self.messages.intern(
            fingerprint,
            |entry| entry.envelope == envelope,
            || {
                let nodes = self.system.nodes();
                assert!(to.receivers().end <= nodes, "{to:?}: there are {nodes} nodes");
                MessageEntry {
                    fingerprint,
                    receivers: to.receivers().fold(0, |set, node| set | 1 << node),
                    kind: self.kind(self.system.message_kind(&envelope.message)),
                    stays: self.rules.network == Network::Set
                        || self.system.may_be_duplicated(&envelope.message),
                    is_urgent: self.system.is_urgent(&envelope.message),
                    obsoleted_by: u32::from(self.system.may_be_obsolete(&envelope.message)) << src,
                    sticky: (to.receivers().len() > 1
                        && self.system.keeps_receiver(&envelope.message))
                    .then(|| (0..nodes).map(|_| OnceLock::new()).collect()),
                    envelope: envelope.clone(),
                }
            },
        )
    }

    /// Returns the message that stays in the network after `node` has received this one. It is the same
    /// message, unless duplicates may go only to the first receiver.
    pub(super) fn message_after_delivery(&self, message_id: u32, node: usize) -> u32 {
        let entry = self.messages.get(message_id);
        let Some(sticky) = &entry.sticky else { return message_id };
        let Envelope { src, message, .. } = &entry.envelope;
        *sticky[node]
            .get_or_init(|| self.intern_message(*src, Receivers::Node(node), message.clone()))
    }

    /// Returns the id under which actions of this kind are counted.
    pub(super) fn kind(&self, name: &'static str) -> u16 {
        let known = |kinds: &[&str]| kinds.iter().position(|kind| *kind == name);
        let poisoned = "a thread panicked while it named a kind";
        if let Some(kind) = known(&self.kinds.read().expect(poisoned)) {
            return kind as u16;
        }

        let mut kinds = self.kinds.write().expect(poisoned);
        let kind = known(&kinds).unwrap_or(kinds.len());
        if kind == kinds.len() && kind < KINDS_MAX {
            kinds.push(name);
        }
        kind.min(KINDS_MAX - 1) as u16
    }

    pub(super) fn kinds(&self) -> Vec<&'static str> {
        self.kinds.read().expect("a thread panicked while it named a kind").clone()
    }

    /// A 64-bit fingerprint that is the same in every run on this kind of machine.
    ///
    /// The fingerprint of a global state is a sum of these. The hash goes through `SplitMix64` as well, so
    /// that sums of related values do not collide.
    fn fingerprint(&self, value: &impl Hash) -> u64 {
        let mut x = self.hasher.hash_one(value).wrapping_add(0x9e37_79b9_7f4a_7c15);
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    pub(super) fn delivery_maps(
        &self,
    ) -> impl Iterator<Item = std::sync::MutexGuard<'_, DeliveryMap>> {
        self.deliveries
            .iter()
            .map(|map| map.lock().expect("a thread panicked while it stored a delivery"))
    }
}

/// Packs the ids of a node state and a message into one key.
pub(super) fn delivery_key(state_id: u32, message_id: u32) -> u64 {
    u64::from(state_id) << 32 | u64::from(message_id)
}

/// A fast hasher for `u64` keys. It multiplies by a constant, and XORs the two halves of the product.
#[derive(Default)]
pub(super) struct KeyHasher(u64);

impl KeyHasher {
    pub fn mix(key: u64) -> u64 {
        let product = u128::from(key ^ 0x9e37_79b9_7f4a_7c15) * 0xd6e8_feb8_6659_fd93;
        (product >> 64) as u64 ^ product as u64
    }
}

impl Hasher for KeyHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64")
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = KeyHasher::mix(key);
    }
}
