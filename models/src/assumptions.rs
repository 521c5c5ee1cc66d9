//! Watches what every search assumes about the actors, because an edit of the protocol can break it.
//! `search.rs` decides what follows from a broken assumption.

use crate::{
    Checked,
    clients::Client,
    history::responds_to,
    model::{Packet, State, in_flight},
};
use ahash::{AHashMap, AHashSet, RandomState};
use chinwag_proto::{
    Message,
    actor::ActorState,
    service::Datum,
    storage::encoding::{self, DataError},
};
use std::{
    hash::Hash,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// How many characters before and after its first change a report shows of a decoded value.
const CONTEXT_CHARS: usize = 45;

/// Maximum number of actors' states, and of messages, that are kept to compare their hashes.
const SAMPLES_MAX: usize = 50_000;

/// The broken assumptions that a search has noticed so far.
#[derive(Default)]
pub struct Assumptions<S: Checked> {
    /// Whether two different states of an actor, or two messages, have had the same hash. Stateright takes
    /// them to be equal, and skips one of them.
    pub has_incomplete_hash: AtomicBool,
    /// Whether a step has had different results when it was repeated.
    pub is_nondeterministic: AtomicBool,
    /// Whether a client has got something other than the response to its only open request. The order in
    /// which its messages arrive can then matter, so the search may not deliver them at once.
    pub has_unexpected_response: AtomicBool,
    /// Describes the first state or message that has changed when it was encoded and decoded. A spawned
    /// actor does that with each of them, but the models only clone them.
    pub encoding_fault: OnceLock<String>,
    /// The fingerprints of the states and messages that have been encoded.
    encoded: Mutex<AHashSet<u64>>,
    actor_states: Samples<Arc<ActorState<S>>>,
    packets: Samples<Packet<S>>,
}

impl<S: Checked> Assumptions<S> {
    /// Compares the parts of a state with those earlier ones that have the same hash.
    pub(crate) fn compare_hashes(&self, state: &State<S>) {
        if state.actor_states.iter().any(|actor| self.actor_states.collides(actor))
            || in_flight(state).any(|packet| self.packets.collides(packet))
        {
            self.has_incomplete_hash.store(true, Relaxed);
        }
    }

    /// Encodes and decodes each message of a state, and each durable state that the one `before` it lacks.
    pub(crate) fn check_encoding(&self, before: Option<&State<S>>, after: &State<S>) {
        for (index, actor) in after.actor_states.iter().enumerate() {
            let is_old =
                before.is_some_and(|before| Arc::ptr_eq(&before.actor_states[index], actor));
            if let Some(durable) = actor.replica()
                && !is_old
            {
                self.check_round_trip("the stored state of a replica", durable);
            }
        }
        for packet in in_flight(after) {
            self.check_round_trip("a message", &packet.msg);
        }
    }

    fn check_round_trip<T: Datum + Hash>(&self, name: &str, value: &T) {
        let is_new =
            self.encoded.lock().expect("inserting cannot panic").insert(fingerprint(value));
        if !is_new || self.encoding_fault.get().is_some() {
            return;
        }

        let bytes = encoding::encode::<S, T>(value);
        let decoded: Result<T, DataError> =
            bytes.and_then(|bytes| encoding::decode::<S, T>(&bytes));
        let fault = match decoded {
            Ok(decoded) if decoded == *value => return,
            Ok(decoded) => {
                let change = first_change(&format!("{value:?}"), &format!("{decoded:?}"));
                format!("{name} changes when it is encoded and decoded:\n{change}")
            }
            Err(error) => format!("{name} cannot be encoded and decoded:\n  {error}"),
        };
        self.encoding_fault.get_or_init(|| fault);
    }

    /// Checks the step in which a message reaches a client that is expected to await a single response.
    pub(crate) fn check_response(
        &self,
        before: &Client<'_, S>,
        message: &Message<S>,
        after: &Client<'_, S>,
    ) {
        let is_alone = before.state.front_end.in_flight.len() == 1;
        let is_expected = responds_to(message)
            .is_some_and(|id| is_alone && before.awaits(id) && !after.awaits(id));
        if !is_expected {
            self.has_unexpected_response.store(true, Relaxed);
        }
    }
}

/// Shows the place at which the printed forms of a value and of its decoded copy first differ, in two lines.
fn first_change(value: &str, decoded: &str) -> String {
    let equal = value.chars().zip(decoded.chars()).take_while(|(a, b)| a == b).count();
    let start = if value == decoded { 0 } else { equal.saturating_sub(CONTEXT_CHARS) };
    let excerpt = |text: &str| {
        let part = String::from_iter(text.chars().skip(start).take(2 * CONTEXT_CHARS));
        let dots = |is_cut| if is_cut { "..." } else { "" };
        format!("{}{part}{}", dots(start > 0), dots(!text.ends_with(&part)))
    };

    let remark =
        if value == decoded { "\n  They differ in a field that is not printed." } else { "" };
    format!("  before: {}\n  after:  {}{remark}", excerpt(value), excerpt(decoded))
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
