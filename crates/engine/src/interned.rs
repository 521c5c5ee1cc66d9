//! The system as a `stateright::Model`, for stateright's own checkers and its explorer.
//!
//! The states are the packed search's, with one difference: with [`super::ModelOptions::eager`] an eager
//! delivery is the only step of a state, so that the explorer shows it. Counts agree when that reduction is
//! off, verdicts always. Fair continuations are not checked: properties that are expected `Finally` are left
//! out.

use super::{
    cursor::{Changed, Cursor, GlobalStep},
    options::ModelOptions,
    packed::PackedState,
    system::{ALWAYS_BITS, Evaluation, Expectation, System},
    tables::Tables,
    trace::{Action, Snapshot, action_of, snapshot},
    worker::Evaluator,
};
use stateright::{Model, Property};
use std::{
    fmt,
    hash::{Hash, Hasher},
    sync::{Arc, OnceLock},
};

/// A system and its tables as a model.
pub struct Interned<S: System> {
    tables: Arc<Tables<S>>,
}

impl<S: System> Clone for Interned<S> {
    fn clone(&self) -> Self {
        Interned { tables: self.tables.clone() }
    }
}

impl<S: System> Interned<S> {
    /// The model of a system under these rules.
    pub fn new(system: Arc<S>, rules: ModelOptions) -> Self {
        Interned::over(Arc::new(Tables::new(system, rules)))
    }

    /// The model over tables that may be in use elsewhere.
    pub fn over(tables: Arc<Tables<S>>) -> Self {
        Interned { tables }
    }

    /// The tables.
    pub fn tables(&self) -> &Arc<Tables<S>> {
        &self.tables
    }

    /// Checks a state, including idle states, but without fair continuations.
    pub fn check(&self, state: &InternedState<S>) -> Evaluation {
        let examine = || {
            Evaluator::new(Cursor::with_small_caches(&self.tables)).evaluate(
                &state.packed,
                ALL,
                None,
            )
        };
        *state.verdict.get_or_init(|| examine().verdict)
    }

    fn state(&self, packed: PackedState) -> InternedState<S> {
        InternedState { packed, tables: self.tables.clone(), verdict: OnceLock::new() }
    }
}

/// All nodes.
const ALL: u32 = u32::MAX;

/// A state of the model: numbers, and the tables that explain them.
pub struct InternedState<S: System> {
    packed: PackedState,
    tables: Arc<Tables<S>>,
    /// Computed when first asked for: stateright asks once for each property.
    verdict: OnceLock<Evaluation>,
}

impl<S: System> InternedState<S> {
    /// Returns the fingerprint of the state. It is the same in every process of one version.
    pub fn fingerprint(&self) -> u64 {
        self.packed.fingerprint
    }

    /// The state as people read it.
    pub fn snapshot(&self) -> Snapshot<S> {
        snapshot(&self.tables, &self.packed)
    }
}

impl<S: System> Clone for InternedState<S> {
    fn clone(&self) -> Self {
        let packed = self.packed.clone();
        let tables = self.tables.clone();
        let verdict = self.verdict.clone();
        InternedState { packed, tables, verdict }
    }
}

impl<S: System> PartialEq for InternedState<S> {
    fn eq(&self, other: &Self) -> bool {
        self.packed.nodes == other.packed.nodes && self.packed.net == other.packed.net
    }
}

impl<S: System> Eq for InternedState<S> {}

impl<S: System> Hash for InternedState<S> {
    /// The fingerprint alone: it does not depend on numbers, so neither do the explorer's addresses.
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.packed.fingerprint.hash(state);
    }
}

impl<S: System> fmt::Debug for InternedState<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.snapshot().write(&*self.tables.system, f)
    }
}

/// An action of the model.
pub struct Move<S: System> {
    global_step: GlobalStep,
    /// The node state that fires, for `Debug`.
    state_id: u32,
    tables: Arc<Tables<S>>,
}

impl<S: System> Move<S> {
    /// The action as people read it.
    pub fn action(&self) -> Action<S::Message, S::Event> {
        action_of(&self.tables, self.state_id, self.global_step)
    }
}

impl<S: System> Clone for Move<S> {
    fn clone(&self) -> Self {
        Move { global_step: self.global_step, state_id: self.state_id, tables: self.tables.clone() }
    }
}

impl<S: System> PartialEq for Move<S> {
    fn eq(&self, other: &Self) -> bool {
        self.global_step == other.global_step && self.state_id == other.state_id
    }
}

impl<S: System> fmt::Debug for Move<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.action().describe(&*self.tables.system))
    }
}

impl<S: System> Model for Interned<S> {
    type State = InternedState<S>;
    type Action = Move<S>;

    fn init_states(&self) -> Vec<Self::State> {
        vec![self.state(Cursor::with_small_caches(&self.tables).start())]
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        let mut cursor = Cursor::with_small_caches(&self.tables);
        let mut global_steps = Vec::new();
        match cursor.eager(&state.packed, Changed::ALL) {
            Some(eager) => global_steps.push(eager),
            None => cursor.global_steps(&state.packed, &mut global_steps),
        }
        actions.extend(global_steps.into_iter().map(|global_step| Move {
            global_step,
            state_id: match global_step {
                GlobalStep::Fire { node, .. } => state.packed.nodes[node],
                GlobalStep::Deliver { .. } | GlobalStep::Drop { .. } => 0,
            },
            tables: self.tables.clone(),
        }));
    }

    fn next_state(&self, last: &Self::State, action: Self::Action) -> Option<Self::State> {
        let mut packed = last.packed.clone();
        Cursor::with_small_caches(&self.tables).take(&mut packed, action.global_step);
        Some(self.state(packed))
    }

    fn format_action(&self, action: &Self::Action) -> String {
        action.action().describe(&*self.tables.system)
    }

    fn format_step(&self, last: &Self::State, action: Self::Action) -> Option<String> {
        let after = self.next_state(last, action)?.snapshot();
        Some(last.snapshot().difference(&after, &*self.tables.system))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let properties = self.tables.system().properties().iter();
        let known = properties.filter_map(|property| {
            let bit = property.bit as usize;
            match property.expectation {
                Expectation::Always => Some(Property::always(property.name, Self::HOLDS[bit])),
                Expectation::Sometimes => Some(Property::sometimes(property.name, Self::SEEN[bit])),
                Expectation::Finally => None,
            }
        });
        known.collect()
    }
}

type Condition<S> = fn(&Interned<S>, &InternedState<S>) -> bool;

/// stateright's conditions capture nothing: the bit has to be part of the function.
fn holds<S: System, const BIT: u32>(model: &Interned<S>, state: &InternedState<S>) -> bool {
    model.check(state).violated >> BIT & 1 == 0
}

fn seen<S: System, const BIT: u32>(model: &Interned<S>, state: &InternedState<S>) -> bool {
    model.check(state).seen >> BIT & 1 == 1
}

/// `function::<S, 0>` to `function::<S, 63>`, and further ones.
macro_rules! for_each_bit {
    ($function:ident: $($bit:literal)*) => { [$($function::<S, $bit>),*] };
    ($function:ident, and $($more:literal)*) => {
        for_each_bit!($function:
            0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31
            32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56 57 58 59 60
            61 62 63 $($more)*)
    };
}

impl<S: System> Interned<S> {
    const HOLDS: [Condition<S>; ALWAYS_BITS as usize] = for_each_bit!(holds, and
        64 65 66 67 68 69 70 71 72 73 74 75 76 77 78 79 80 81 82 83 84 85 86 87);
    const SEEN: [Condition<S>; 64] = for_each_bit!(seen, and);
}
