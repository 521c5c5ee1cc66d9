//! Watches what every search assumes about the actors, because an edit of the protocol can break it.
//! `search.rs` decides what follows from a broken assumption.

use crate::{
    Transcript,
    history::responds_to,
    model::{Packet, State, in_flight},
};
use ahash::{AHashMap, RandomState};
use chinwag_proto::actor::ActorState;
use std::{
    hash::Hash,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// Maximum number of actors' states, and of messages, that are kept to compare their hashes.
const SAMPLES_MAX: usize = 50_000;

/// The broken assumptions that a search has noticed so far.
#[derive(Default)]
pub struct Assumptions {
    /// Whether two different states of an actor, or two messages, have had the same hash. Stateright takes
    /// them to be equal, and skips one of them.
    pub has_incomplete_hash: AtomicBool,
    /// Whether a step has had different results when it was repeated.
    pub is_nondeterministic: AtomicBool,
    /// Whether a client has got something other than the response to its only open request. The order in
    /// which its messages arrive can then matter, so the search may not deliver them at once.
    pub has_unexpected_response: AtomicBool,
    actor_states: Samples<Arc<ActorState<Transcript>>>,
    packets: Samples<Packet>,
}

impl Assumptions {
    /// Compares the parts of a state with those earlier ones that have the same hash.
    pub(crate) fn compare_hashes(&self, state: &State) {
        if state.actor_states.iter().any(|actor| self.actor_states.collides(actor))
            || in_flight(state).any(|packet| self.packets.collides(packet))
        {
            self.has_incomplete_hash.store(true, Relaxed);
        }
    }

    /// Checks the step in which a message reaches a client that is expected to await a single response.
    pub(crate) fn check_response(&self, before: &State, packet: &Packet, after: &State) {
        let open_requests = |state: &State| match &*state.actor_states[usize::from(packet.dst)] {
            ActorState::Client(client) => {
                Vec::from_iter(client.front_end.in_flight.keys().copied())
            }
            ActorState::Replica(_) => Vec::new(),
        };

        let is_expected = responds_to(&packet.msg.0).is_some_and(|id| {
            let number = id.serial.number;
            open_requests(before) == [number] && !open_requests(after).contains(&number)
        });
        if !is_expected {
            self.has_unexpected_response.store(true, Relaxed);
        }
    }
}

/// Values by their fingerprints.
pub struct Samples<T>(Mutex<AHashMap<u64, T>>);

impl<T> Default for Samples<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone + PartialEq + Hash> Samples<T> {
    /// Remembers a value, and returns whether a different one has had the same fingerprint.
    pub fn collides(&self, value: &T) -> bool {
        let fingerprint = fingerprint(value);
        let mut samples = self.0.lock().expect("comparing two values cannot panic");
        if let Some(known) = samples.get(&fingerprint) {
            return known != value;
        }

        if samples.len() < SAMPLES_MAX {
            samples.insert(fingerprint, value.clone());
        }
        false
    }
}

/// Returns a hash of 64 bits. Like stateright, we take whole states with equal fingerprints to be equal.
pub(crate) fn fingerprint(value: &impl Hash) -> u64 {
    RandomState::with_seeds(1, 2, 3, 4).hash_one(value)
}
