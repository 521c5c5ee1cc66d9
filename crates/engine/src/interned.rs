//! The system as a `stateright::Model`, for stateright's own checkers and its explorer.
//!
//! The states are the packed search's, with one difference: with [`super::ModelOptions::eager`] an eager
//! delivery is the only step of a state, so that the explorer shows it. Counts agree when that reduction is
//! off, verdicts always. "The fair continuation of this state ends well" is a property of each state, so
//! stateright can judge the ends of runs too: see [`Interned::judging`].

use super::{
    cursor::{Changed, Cursor, GlobalStep},
    options::ModelOptions,
    packed::PackedState,
    system::{Evaluation, Expectation, PropertyInfo, System, TERMINATION},
    tables::Tables,
    trace::{Action, Snapshot, action_of, snapshot},
    visited::Visited,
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
    /// The properties that stateright gets.
    properties: Vec<PropertyInfo>,
    /// The bits of those of them that are about the ends of runs.
    of_ends: u128,
    /// The states on the fair continuations that were followed. Each end is reported only once.
    followed: Visited,
}

/// A clone follows all continuations again, so that a second search finds the same violations.
impl<S: System> Clone for Interned<S> {
    fn clone(&self) -> Self {
        Interned::over(self.tables.clone()).judging(self.properties.clone())
    }
}

impl<S: System> Interned<S> {
    /// The model of a system under these rules.
    pub fn new(system: Arc<S>, rules: ModelOptions) -> Self {
        Interned::over(Arc::new(Tables::new(system, rules)))
    }

    /// The model over tables that may be in use elsewhere. It has the properties that need no fair
    /// continuation.
    pub fn over(tables: Arc<Tables<S>>) -> Self {
        let mut properties = tables.system().properties().to_vec();
        properties.retain(|property| property.expectation != Expectation::Finally);
        Interned { tables, properties, of_ends: 0, followed: Visited::new() }
    }

    /// Returns the model with exactly these properties, which can be about the ends of runs.
    pub fn judging(self, properties: Vec<PropertyInfo>) -> Self {
        let finally = properties.iter().filter(|one| one.expectation == Expectation::Finally);
        let of_ends = finally.fold(0, |bits, property| bits | 1 << property.bit);
        Interned { properties, of_ends, ..self }
    }

    /// Returns the properties that stateright gets.
    pub fn judged(&self) -> impl Iterator<Item = PropertyInfo> {
        self.properties.iter().copied()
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

    /// Checks the ends of the fair continuations of a state, unless an earlier call has reached them.
    fn check_end(&self, state: &InternedState<S>) -> Evaluation {
        let examine = || {
            let mut evaluator = Evaluator::new(Cursor::with_small_caches(&self.tables));
            evaluator.follow(&state.packed, &self.followed)
        };
        *state.end.get_or_init(examine)
    }

    fn state(&self, packed: PackedState) -> InternedState<S> {
        InternedState {
            packed,
            tables: self.tables.clone(),
            verdict: OnceLock::new(),
            end: OnceLock::new(),
        }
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
    end: OnceLock<Evaluation>,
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
        InternedState { packed, tables, verdict, end: self.end.clone() }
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
        stateright_properties(self.judged())
    }
}

impl<S: System> Judge for Interned<S> {
    fn is_found(&self, state: &InternedState<S>, is_witness: bool, bit: u32) -> bool {
        if is_witness {
            return self.check(state).seen >> bit & 1 == 1;
        }
        let verdict =
            if self.of_ends >> bit & 1 == 1 { self.check_end(state) } else { self.check(state) };
        verdict.violated >> bit & 1 == 1
    }
}

/// A stateright model whose properties are the bits of an [`Evaluation`].
pub trait Judge: Model {
    /// Returns whether a state shows the witness with this bit, or else violates the property with this bit.
    fn is_found(&self, state: &Self::State, is_witness: bool, bit: u32) -> bool;
}

/// Returns the same properties for stateright.
pub fn stateright_properties<M: Judge>(
    properties: impl Iterator<Item = PropertyInfo>,
) -> Vec<Property<M>> {
    // Stateright's conditions capture nothing, so each bit needs a function of its own. The lengths of the
    // arrays ensure that none is missing.
    macro_rules! for_each_bit {
        ($function:ident, $($high:literal)*) => {
            [$([
                $function::<M, { $high * 8 }>, $function::<M, { $high * 8 + 1 }>,
                $function::<M, { $high * 8 + 2 }>, $function::<M, { $high * 8 + 3 }>,
                $function::<M, { $high * 8 + 4 }>, $function::<M, { $high * 8 + 5 }>,
                $function::<M, { $high * 8 + 6 }>, $function::<M, { $high * 8 + 7 }>,
            ]),*]
        };
    }
    let holds: [[Condition<M>; 8]; (TERMINATION as usize + 1) / 8] =
        for_each_bit!(holds, 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
    let seen: [[Condition<M>; 8]; u64::BITS as usize / 8] = for_each_bit!(seen, 0 1 2 3 4 5 6 7);
    let convert = |PropertyInfo { name, expectation, bit }| match expectation {
        Expectation::Always | Expectation::Finally => {
            Property::always(name, holds.as_flattened()[bit as usize])
        }
        Expectation::Sometimes => Property::sometimes(name, seen.as_flattened()[bit as usize]),
    };
    properties.map(convert).collect()
}

type Condition<M> = fn(&M, &<M as Model>::State) -> bool;

fn holds<M: Judge, const BIT: u32>(model: &M, state: &M::State) -> bool {
    !model.is_found(state, false, BIT)
}

fn seen<M: Judge, const BIT: u32>(model: &M, state: &M::State) -> bool {
    model.is_found(state, true, BIT)
}
