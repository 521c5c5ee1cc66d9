//! Serves a model in stateright's explorer, and writes what the explorer shows for each step. `search.rs`
//! makes the link to a counterexample.

use crate::{
    model::{ClusterModel, State},
    properties, search,
};
use stateright::{Model, actor::Id};
use std::net::SocketAddr;

/// Stateright judges a state only in a search of its own, and calls every other one safe.
const ABOUT_THE_LIST: &str = "\
Believe this box, not the list of properties on the left. That list knows only what \"Run to completion\" \
has found, and can call a violated property safe.";

/// Serves stateright's explorer until the process ends. Panics if it cannot listen at this address.
pub fn explore(model: ClusterModel, address: SocketAddr) {
    search::prepare(&model);

    let steps_max = model.steps_max;
    model.checker().target_state_count(steps_max).serve(address);
}

/// Describes the state after a step: the properties that it violates, and the tables of every actor.
pub(crate) fn describe_step(model: &ClusterModel, before: &State, after: &State) -> String {
    let mut text = String::new();

    for finding in properties::findings(model, after) {
        let when = if finding.is_eventual { " If the faults stop now," } else { "" };
        let reason = finding.violation.reason.replace('\n', "\n     ");
        text += &format!("VIOLATED: {}.\nWhy:{when} {reason}.\n\n", finding.property);
    }
    if text.is_empty() {
        text += "No property fails in this state.\n\n";
    }

    for (index, actor) in after.actor_states.iter().enumerate() {
        let name = model.name(Id::from(index));
        let change = if after.crashed[index] {
            " (crashed)"
        } else if *actor != before.actor_states[index] {
            " (changed)"
        } else {
            ""
        };
        text += &format!("{name}{change}\n{actor:#?}\n\n");
    }
    text + ABOUT_THE_LIST
}

/// Returns a line of HTML for the top of the page if a state violates a property, because a long sequence
/// diagram pushes the description of the step out of sight.
pub(crate) fn banner(model: &ClusterModel, state: &State) -> String {
    let Some(finding) = properties::findings(model, state).into_iter().next() else {
        return String::new();
    };

    let name = finding.property.replace('&', "&amp;").replace('<', "&lt;");
    format!("<div style='color: #ffb3a7'><b>Violated: {name}.</b></div>")
}
