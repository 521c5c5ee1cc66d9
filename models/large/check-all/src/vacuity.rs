//! Detects checks that passed vacuously. For example, a model that allows retries says nothing about them if
//! no client ever retried during the search.
//!
//! The *premise* of a property is the situation or the kind of action that must occur for the property to be
//! tested at all.

use crate::verify::ModelResult;
use chinwag_model_catalogue::{
    model::{Links, Model, NetworkModel},
    model_checker::Report,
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
        // Termination needs no premise, because every liveness search exercises it.
        None => invariant == TERMINATION.name,
    }
}

fn happened(report: &Report, kind: &str) -> bool {
    report.kinds.iter().any(|(name, times)| *name == kind && *times > 0)
}

/// Returns the kinds of actions that a model allows but that never occurred. The list is empty unless the
/// search was exhaustive.
pub fn unused_actions(result: &ModelResult) -> Vec<&'static str> {
    match &result.report {
        // Models with `states_max` are generated from pairs of features, which need not both take effect.
        Some(report) if report.is_exhaustive() && result.model.states_max.is_none() => {
            unused(result.model, report)
        }
        _ => Vec::new(),
    }
}

fn unused(model: &Model, report: &Report) -> Vec<&'static str> {
    allowed(model).into_iter().filter(|kind| !happened(report, kind)).collect()
}

/// Lists the kinds of actions that a model allows, under the names by which the model checker counts them.
fn allowed(model: &Model) -> Vec<&'static str> {
    let actions: Vec<ClientAction> = model.client_scripts().into_iter().flatten().collect();
    let scripts_contain = |predicate: fn(&ClientAction) -> bool| actions.iter().any(predicate);
    let updates = scripts_contain(|action| {
        matches!(action, ClientAction::Update(_) | ClientAction::Independent(_))
    });
    let queries =
        scripts_contain(|action| matches!(action, ClientAction::Query | ClientAction::AsyncQuery));
    let has_peers = model.replicas > 1 && model.links != Links::Only(&[]);
    let gossips =
        updates && has_peers && !model.late_gossip && model.changes.early_gossip.is_none();

    let kinds = [
        ("update", updates),
        ("update reply", updates),
        ("query", queries),
        ("query reply", queries),
        ("tell", scripts_contain(|action| matches!(action, ClientAction::Tell(_)))),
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
    use chinwag_model_catalogue::{
        model::DEFAULTS,
        model_checker::{Options, search},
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
