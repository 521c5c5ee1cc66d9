//! Judges a state by all properties of its model: the built-in ones, and those of a reader. `properties.rs`
//! has the built-in ones of the [`Transcript`](crate::Transcript), which are the textbook's guarantees.

use crate::{
    Checked,
    fair_run::{Ending, FairRun, Step},
    history::{Delivery, History, Unanswered},
    invariants,
    model::{ClusterModel, State},
    properties::WASTE,
};
use chinwag_proto::node::ReplicaState;
use stateright::{Expectation, Model, Property};
use std::sync::atomic::Ordering::Relaxed;

/// The name of the property that every model has.
pub(crate) const NO_PANIC: &str = "no handler panics";

/// The name under which stateright checks all properties of a reader on each continuation.
const OWN_CONTINUATIONS: &str = "your own properties hold once the faults stop";

/// Describes how a state violates a property.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The text of the [guarantee](crate::properties::Guarantee) that fails, if any. A panic ends the run
    /// before one does.
    pub breaks: Option<&'static str>,
    /// The mistake, in terms of the run's clients, replicas and updates.
    pub reason: String,
}

/// A property that a state violates.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The name of the property.
    pub property: &'static str,
    /// Whether the mistake shows only at the end of the state's continuation.
    pub is_eventual: bool,
    /// The mistake.
    pub violation: Violation,
}

impl Finding {
    /// Returns whether the mistake only wastes disks or the network. A protocol can do that on purpose, so a
    /// search goes on without such a property, to judge the others.
    pub fn is_waste(&self) -> bool {
        WASTE.contains(&self.property)
    }
}

/// What a built-in property looks at. The faster forms of the model rely on this when they remember verdicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The clients' answers, the history, and the [observed](BuiltIn::observe) part of each replica.
    Safety,
    /// The open requests of a quiet state, in addition.
    Quiet,
    /// The continuations without faults.
    Eventual,
    /// Anything, so that only the plain form can judge it.
    WholeState,
}

/// The built-in properties of a service. The defaults of the methods suit properties that ignore the
/// replicas.
pub trait BuiltIn<S: Checked>: Sync {
    /// Returns the name and the kind of each property.
    fn kinds(&self) -> Vec<(&'static str, Kind)>;

    /// Returns the violated properties of this kind, or else of any kind.
    fn findings(
        &self,
        model: &ClusterModel<S>,
        state: &State<S>,
        kind: Option<Kind>,
    ) -> Vec<Finding>;

    /// Returns whether the end of a continuation keeps the properties of the kind [`Kind::Eventual`].
    fn is_good_end(&self, _: &ClusterModel<S>, _: &Ending<S>) -> bool {
        true
    }

    /// Returns a fingerprint of all that the safety properties get to see of the replica with this index.
    fn observe(&self, _: usize, _: &ReplicaState<S>) -> u64 {
        0
    }

    /// Returns the request that a step should have completed or held back, but has not.
    fn unanswered(&self, _: &Delivery<'_, S>) -> Option<Unanswered> {
        None
    }

    /// Adds to the reason of a finding what only its whole run shows. That run ends in the state `end`.
    fn explain(&self, _: &ClusterModel<S>, _: &[Step<S>], _end: &State<S>, _: &mut Finding) {}
}

/// The only built-in property for a reader's service. The guarantees concern the protocol, whose handlers
/// are the same for every service.
pub(crate) struct NoPanic;

impl NoPanic {
    /// Returns the property in the form that stateright checks.
    pub fn for_stateright<S: Checked>() -> Property<ClusterModel<S>> {
        Property::always(NO_PANIC, |model, state| Self.findings(model, state, None).is_empty())
    }
}

impl<S: Checked> BuiltIn<S> for NoPanic {
    fn kinds(&self) -> Vec<(&'static str, Kind)> {
        vec![(NO_PANIC, Kind::Safety)]
    }

    fn findings(
        &self,
        model: &ClusterModel<S>,
        state: &State<S>,
        kind: Option<Kind>,
    ) -> Vec<Finding> {
        // A continuation can leave the bounds of the search, and meet a panic only there.
        let is_continued =
            matches!(kind, None | Some(Kind::Eventual)) && state.history.panic.is_none();
        let run = if is_continued { FairRun::of(model, state) } else { None };
        let end = run.as_ref().map_or(state, |run| &run.ending.state);

        let Err(violation) = no_handler_panics(&end.history) else { return Vec::new() };
        vec![Finding { property: NO_PANIC, is_eventual: run.is_some(), violation }]
    }
}

pub(crate) fn no_handler_panics(history: &History) -> Result<(), Violation> {
    match &history.panic {
        Some(message) => {
            Err(Violation { breaks: None, reason: format!("the last step panics: {message}") })
        }
        None => Ok(()),
    }
}

/// Returns whether a state keeps all built-in properties of one kind.
pub(crate) fn keeps<S: Checked>(model: &ClusterModel<S>, state: &State<S>, kind: Kind) -> bool {
    model.built_in.findings(model, state, Some(kind)).is_empty()
}

/// Returns whether a state itself violates a safety property, or an invariant of a reader.
pub(crate) fn is_unsafe<S: Checked>(model: &ClusterModel<S>, state: &State<S>) -> bool {
    !keeps(model, state, Kind::Safety)
        || invariants::finding(model, state).is_some()
        || added(model).iter().any(|own| fails_in(own, model, state))
}

/// Returns all properties that a state violates, beginning with the reader's own.
pub(crate) fn findings<S: Checked>(model: &ClusterModel<S>, state: &State<S>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(broken_invariant(model, state));
    for property in added(model) {
        let (is_eventual, place) = if fails_in(&property, model, state) {
            (false, "in this state")
        } else if !holds_in_continuation(&property, model, state) {
            (true, "at the end of the run")
        } else {
            continue;
        };

        let reason = format!("the condition of \"{}\" is false {place}", property.name);
        let violation = Violation { breaks: None, reason };
        findings.push(Finding { property: property.name, is_eventual, violation });
    }

    for new in model.built_in.findings(model, state, None) {
        // Two properties can see the same mistake, and one reason for each guarantee is enough.
        let is_known = |known: &Finding| {
            let Violation { breaks, reason } = &known.violation;
            (breaks.is_some() && *breaks == new.violation.breaks) || *reason == new.violation.reason
        };
        if !findings.iter().any(is_known) {
            findings.push(new);
        }
    }
    findings
}

/// Returns the reader's own properties, in the form that stateright checks.
pub(crate) fn own_for_stateright<S: Checked>(
    model: &ClusterModel<S>,
) -> Vec<Property<ClusterModel<S>>> {
    // Stateright's own `eventually` knows no fairness, and overlooks a run that ends in a cycle.
    let mut own = model.own_properties.clone();
    own.retain(|property| !is_liveness(property));

    if model.progress.has_added_properties.load(Relaxed) {
        own.push(Property::always(OWN_CONTINUATIONS, |model, state| {
            broken_invariant(model, state).is_none()
                && (FairRun::of(model, state).is_none()
                    || added(model).iter().all(|own| holds_in_continuation(own, model, state)))
        }));
    }
    own
}

/// Returns whether the continuations of a quiet state keep all properties that every form judges.
pub(crate) fn is_live<S: Checked>(model: &ClusterModel<S>, state: &State<S>) -> bool {
    let mut own = model.own_properties.iter().filter(|own| is_liveness(own));

    keeps(model, state, Kind::Eventual)
        && own.all(|own| holds_in_continuation(own, model, state))
        && broken_invariant(model, state).is_none()
}

/// Returns whether the end of a continuation keeps the liveness properties, also those of a reader.
pub(crate) fn is_good_end<S: Checked>(model: &ClusterModel<S>, ending: &Ending<S>) -> bool {
    let mut own = model.own_properties.iter().filter(|own| is_liveness(own));
    model.built_in.is_good_end(model, ending)
        && own.all(|own| (own.condition)(model, &ending.state))
}

/// Returns the properties that a reader has added, in `own_properties.rs` or directly to the model.
pub fn added<S: Checked>(model: &ClusterModel<S>) -> Vec<Property<ClusterModel<S>>> {
    let built_in = model.built_in.kinds();
    let is_ours = |name| {
        name == OWN_CONTINUATIONS
            || model.witnesses.contains(&name)
            || built_in.iter().any(|(ours, _)| *ours == name)
    };

    let mut added = model.properties();
    added.retain(|property| !is_ours(property.name));
    added.extend(model.own_properties.iter().filter(|own| is_liveness(own)).cloned());
    added
}

/// Returns the names of the statements about every state that may look at more of it than the faster forms
/// keep.
pub fn on_whole_state<S: Checked>(model: &ClusterModel<S>) -> Vec<&'static str> {
    let built_in = model.built_in.kinds().into_iter().filter(|(_, kind)| *kind == Kind::WholeState);
    let mut names = Vec::from_iter(built_in.map(|(name, _)| name));

    // An `eventually` sees only the end of a continuation, which every form has in full.
    names.extend(added_with(model, Expectation::Always));
    names
}

/// Returns whether a property could tell the states apart in which a response is on its way. An `eventually`
/// sees only the ends of runs, in which none is.
pub fn sees_any_moment<S: Checked>(model: &ClusterModel<S>) -> bool {
    !model.invariants.is_empty()
        || !on_whole_state(model).is_empty()
        || !added_with(model, Expectation::Sometimes).is_empty()
}

/// Returns the names of the reader's properties with this expectation.
pub fn added_with<S: Checked>(model: &ClusterModel<S>, wanted: Expectation) -> Vec<&'static str> {
    let added = added(model).into_iter().filter(|own| own.expectation == wanted);
    added.map(|own| own.name).collect()
}

pub(crate) fn is_liveness<M: Model>(property: &Property<M>) -> bool {
    property.expectation == Expectation::Eventually
}

/// Returns an invariant of a reader that fails in a state, or else in its continuation.
fn broken_invariant<S: Checked>(model: &ClusterModel<S>, state: &State<S>) -> Option<Finding> {
    if model.invariants.is_empty() {
        return None;
    }
    if let Some(finding) = invariants::finding(model, state) {
        return Some(finding);
    }

    let run = FairRun::of(model, state)?;
    let finding = run.steps.iter().find_map(|step| invariants::finding(model, &step.state))?;
    Some(Finding { is_eventual: true, ..finding })
}

/// Returns whether a reader's `always` is false in this state itself.
fn fails_in<M: Model>(property: &Property<M>, model: &M, state: &M::State) -> bool {
    property.expectation == Expectation::Always && !(property.condition)(model, state)
}

/// Judges a reader's property on the continuation of a state, which can leave the bounds of the search.
fn holds_in_continuation<S: Checked>(
    property: &Property<ClusterModel<S>>,
    model: &ClusterModel<S>,
    state: &State<S>,
) -> bool {
    let Some(run) = FairRun::of(model, state) else { return true };

    match property.expectation {
        Expectation::Always => !run.steps.iter().any(|step| fails_in(property, model, &step.state)),
        Expectation::Eventually => (property.condition)(model, &run.ending.state),
        Expectation::Sometimes => true,
    }
}
