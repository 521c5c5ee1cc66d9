//! Explains in words why a run violates a property: which nodes and updates are at fault.
//!
//! Each invariant of the catalogue returns its own [`Reason`]. This module adds what no single state shows.
//! `step.rs` explains a mistake in one step, with the states that `facts.rs` describes, and `endless.rs`
//! explains a run that never ends.

mod endless;
mod facts;
mod step;

use super::ModelState;
use chinwag_diagrams::Run;
use chinwag_model_catalogue::{
    model_checker::{PropertyInfo, TERMINATION, Trace},
    properties::{PROPERTIES, index_of, reason::Reason},
    system::System,
    view::View,
};

/// Explains why the first `steps` steps of a trace violate a property. `run` has the steps in words.
///
/// Panics if the property holds there.
pub fn explain(
    system: &System,
    trace: &Trace<System>,
    steps: usize,
    property: &PropertyInfo,
    run: &Run,
) -> Vec<String> {
    if property.bit == TERMINATION {
        return endless::explain(run, trace.end());
    }

    let steps = &trace.steps[..steps];
    let state: &ModelState = steps.last().map_or(&trace.start, |step| &step.after);
    let constants = system.model.constants();
    let view = View::new(&constants, state.locals.iter().enumerate());
    let row = index_of(property.name).expect("all other properties are in the table");

    match (PROPERTIES[row].violation)(&view).expect("the model checker has found a violation here")
    {
        Reason::State(text) => vec![text],
        Reason::Step(bit) => step::explain(system, &trace.start, steps, bit),
    }
}
