//! Adapts a [`System`] to `stateright::Model`, so that stateright's checkers can search it, and the explorer
//! of `check-all` can take single steps. The [crate documentation](crate) defines *witness*, *eager* and
//! *fair continuation*.
//!
//! The states are those of our own search, with one difference. Our search folds eager deliveries into the
//! preceding step. Here each is a separate step, and the only one enabled, so that stateright checks it.
//! State counts therefore agree only if [`crate::ModelOptions::eager`] is off. Verdicts always agree.
//!
//! Stateright can check liveness too, because "the fair continuation of this state ends correctly" is an
//! invariant of each state. See [`InternedModel::with_properties`].

use crate::{
    options::ModelOptions,
    packed::PackedState,
    stepper::{Changed, GlobalStep, Stepper},
    system::{Evaluation, Expectation, PropertyInfo, System, TERMINATION},
    tables::Tables,
    trace::{Action, SystemState, resolve_action, snapshot},
    visited::Visited,
    worker::Evaluator,
};
use stateright::{Model, Property};
use std::{
    fmt,
    hash::{Hash, Hasher},
    sync::{Arc, OnceLock},
};

/// A `stateright::Model` for a [`System`], whose states consist of interned ids.
pub struct InternedModel<S: System> {
    tables: Arc<Tables<S>>,
    /// The properties that stateright gets.
    properties: Vec<PropertyInfo>,
    /// The bits of the `Finally` properties among `properties`.
    liveness_bits: u128,
    /// The states on the fair continuations that were followed. A violation at the end of a continuation is
    /// reported only once.
    followed: Visited,
}

/// A clone follows all continuations again, so that a second search finds the same violations.
impl<S: System> Clone for InternedModel<S> {
    fn clone(&self) -> Self {
        InternedModel::from_tables(self.tables.clone()).with_properties(self.properties.clone())
    }
}

impl<S: System> InternedModel<S> {
    /// Creates the model of a system, with the given network and reductions.
    pub fn new(system: Arc<S>, rules: ModelOptions) -> Self {
        InternedModel::from_tables(Arc::new(Tables::new(system, rules)))
    }

    /// Creates a model from tables that other searches may share. It checks all of the system's properties
    /// except the `Finally` ones.
    pub fn from_tables(tables: Arc<Tables<S>>) -> Self {
        let mut properties = tables.system().properties().to_vec();
        properties.retain(|property| property.expectation != Expectation::Finally);
        InternedModel { tables, properties, liveness_bits: 0, followed: Visited::new() }
    }

    /// Replaces the properties that stateright checks. They may include `Finally` properties.
    pub fn with_properties(self, properties: Vec<PropertyInfo>) -> Self {
        let finally = properties.iter().filter(|one| one.expectation == Expectation::Finally);
        let liveness_bits = finally.fold(0, |bits, property| bits | 1 << property.bit);
        InternedModel { properties, liveness_bits, ..self }
    }

    /// Returns the tables of interned states and messages.
    pub fn tables(&self) -> &Arc<Tables<S>> {
        &self.tables
    }

    /// Evaluates the safety properties and witnesses in a state. This does not follow its fair continuation.
    pub fn check(&self, state: &InternedState<S>) -> Evaluation {
        let examine = || {
            Evaluator::new(Stepper::with_small_caches(&self.tables)).evaluate(
                &state.packed,
                ALL_NODES,
                None,
            )
        };
        *state.verdict.get_or_init(|| examine().verdict)
    }

    /// Checks the ends of the fair continuations of a state, unless an earlier call has reached them.
    fn check_end(&self, state: &InternedState<S>) -> Evaluation {
        let examine = || {
            let mut evaluator = Evaluator::new(Stepper::with_small_caches(&self.tables));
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

/// The bit set that contains every node.
const ALL_NODES: u32 = u32::MAX;

/// A state of an [`InternedModel`]: interned ids, and the tables that resolve them.
pub struct InternedState<S: System> {
    packed: PackedState,
    tables: Arc<Tables<S>>,
    /// Caches the evaluation of this state, because stateright asks once for each property.
    verdict: OnceLock<Evaluation>,
    /// Caches the evaluation of this state's fair continuations.
    end: OnceLock<Evaluation>,
}

impl<S: System> InternedState<S> {
    /// Returns the fingerprint of the state. It is the same in every process of one version.
    pub fn fingerprint(&self) -> u64 {
        self.packed.fingerprint
    }

    /// Returns the actual node states and messages.
    pub fn snapshot(&self) -> SystemState<S> {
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
    /// Hashes only the fingerprint. Unlike the ids, it is the same in every run, which keeps the explorer's
    /// URLs stable.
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
pub struct InternedAction<S: System> {
    global_step: GlobalStep,
    /// The state of the node that takes an internal step, which is needed to look up the event.
    state_id: u32,
    tables: Arc<Tables<S>>,
}

impl<S: System> InternedAction<S> {
    /// Returns the action with its actual message or event.
    pub fn action(&self) -> Action<S::Message, S::Event> {
        resolve_action(&self.tables, self.state_id, self.global_step)
    }
}

impl<S: System> Clone for InternedAction<S> {
    fn clone(&self) -> Self {
        InternedAction {
            global_step: self.global_step,
            state_id: self.state_id,
            tables: self.tables.clone(),
        }
    }
}

impl<S: System> PartialEq for InternedAction<S> {
    fn eq(&self, other: &Self) -> bool {
        self.global_step == other.global_step && self.state_id == other.state_id
    }
}

impl<S: System> fmt::Debug for InternedAction<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.action().describe(&*self.tables.system))
    }
}

impl<S: System> Model for InternedModel<S> {
    type State = InternedState<S>;
    type Action = InternedAction<S>;

    fn init_states(&self) -> Vec<Self::State> {
        vec![self.state(Stepper::with_small_caches(&self.tables).start())]
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        let mut stepper = Stepper::with_small_caches(&self.tables);
        let mut global_steps = Vec::new();
        match stepper.next_eager_step(&state.packed, Changed::ALL) {
            Some(eager) => global_steps.push(eager),
            None => stepper.global_steps(&state.packed, &mut global_steps),
        }

        actions.extend(global_steps.into_iter().map(|global_step| InternedAction {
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
        Stepper::with_small_caches(&self.tables).take(&mut packed, action.global_step);
        Some(self.state(packed))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        stateright_properties(self.properties.iter().copied())
    }
}

impl<S: System> EvaluatedModel for InternedModel<S> {
    fn is_found(&self, state: &InternedState<S>, is_witness: bool, bit: u32) -> bool {
        if is_witness {
            return self.check(state).seen >> bit & 1 == 1;
        }
        let verdict = if self.liveness_bits >> bit & 1 == 1 {
            self.check_end(state)
        } else {
            self.check(state)
        };
        verdict.violated >> bit & 1 == 1
    }
}

/// A stateright model whose properties are the bits of an [`Evaluation`].
pub trait EvaluatedModel: Model {
    /// If `is_witness`, returns whether the witness with this bit holds in the state. Otherwise returns
    /// whether the state violates the property with this bit.
    fn is_found(&self, state: &Self::State, is_witness: bool, bit: u32) -> bool;
}

/// Converts our properties into stateright's.
pub fn stateright_properties<M: EvaluatedModel>(
    properties: impl Iterator<Item = PropertyInfo>,
) -> Vec<Property<M>> {
    // Stateright takes conditions as function pointers, which cannot capture the bit. So each bit gets its
    // own instance of a generic function. The array lengths ensure that none is missing.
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

fn holds<M: EvaluatedModel, const BIT: u32>(model: &M, state: &M::State) -> bool {
    !model.is_found(state, /* is_witness */ false, BIT)
}

fn seen<M: EvaluatedModel, const BIT: u32>(model: &M, state: &M::State) -> bool {
    model.is_found(state, /* is_witness */ true, BIT)
}
