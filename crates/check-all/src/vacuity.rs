//! Finds steps that a model allows and that never occurred. They were not checked.

use crate::verify::ModelResult;
use chinwag_catalogue::{
    engine::Report,
    model::{Links, Model, NetworkModel},
    node::ClientAction,
    properties::{Premise, TERMINATION, premise_of},
};

/// Returns whether the premise of a property occurred in this search.
pub fn is_premise_met(report: &Report, invariant: &str) -> bool {
    match premise_of(invariant) {
        Some(Premise::Witness(witness)) => {
            report.finding(witness).is_some_and(|w| w.depth.is_some())
        }
        Some(Premise::Action(kind)) => happened(report, kind),
        // Every search that checks it follows fair continuations.
        None => invariant == TERMINATION.name,
    }
}

fn happened(report: &Report, kind: &str) -> bool {
    report.kinds.iter().any(|(name, times)| *name == kind && *times > 0)
}

/// The kinds of actions that the model of a complete search allows, and that it never took.
pub fn unused_actions(one: &ModelResult) -> Vec<&'static str> {
    match &one.report {
        // A generated model does not promise that each of its features takes effect.
        Some(report) if report.is_exhaustive() && one.model.states_max.is_none() => {
            unused(one.model, report)
        }
        _ => Vec::new(),
    }
}

fn unused(model: &Model, report: &Report) -> Vec<&'static str> {
    allowed(model).into_iter().filter(|kind| !happened(report, kind)).collect()
}

/// Lists the kinds of actions that a model allows, by the names of the engine's counters.
fn allowed(model: &Model) -> Vec<&'static str> {
    let lines: Vec<ClientAction> = model.client_scripts().into_iter().flatten().collect();
    let says = |what: fn(&ClientAction) -> bool| lines.iter().any(what);
    let updates =
        says(|line| matches!(line, ClientAction::Update(_) | ClientAction::Independent(_)));
    let queries = says(|line| matches!(line, ClientAction::Query | ClientAction::AsyncQuery));
    let has_partners = model.replicas > 1 && model.links != Links::Only(&[]);
    let gossips =
        updates && has_partners && !model.late_gossip && model.changes.early_gossip.is_none();
    let kinds = [
        ("update", updates),
        ("update reply", updates),
        ("query", queries),
        ("query reply", queries),
        ("tell", says(|line| matches!(line, ClientAction::Tell(_)))),
        ("gossip timer", gossips),
        ("gossip", gossips),
        ("retry", model.retries > 0),
        ("crash", model.restarts > 0 || model.crashes.iter().any(|times| *times > 0)),
        ("lose", model.network == NetworkModel::Lossy),
    ];
    kinds.into_iter().filter(|(_, is_allowed)| *is_allowed).map(|(kind, _)| kind).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner;
    use chinwag_catalogue::{
        engine::{Options, search},
        model::DEFAULTS,
    };

    fn unused_in(model: &Model) -> Vec<&'static str> {
        unused(model, &search(&runner::tables(model, None), &Options::default(), &mut |_| {}))
    }

    #[test]
    fn allowed_event_that_never_occurs_is_reported() {
        let idle = Model { retries: 1, scripts: &[""], ..DEFAULTS };
        assert_eq!(unused_in(&idle), ["retry"]);
    }

    #[test]
    fn event_that_occurs_is_not_reported() {
        let busy = Model {
            retries: 1,
            crashes: &[1],
            network: NetworkModel::Lossy,
            scripts: &["uq"],
            ..DEFAULTS
        };
        assert_eq!(unused_in(&busy), [""; 0]);
    }
}
