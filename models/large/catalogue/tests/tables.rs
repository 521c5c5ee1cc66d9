//! The tables of models, witnesses, premises and fields are complete, and agree with each other.

use chinwag_model_catalogue::{
    application::{
        Application,
        BankAction::{Deposit, Interest},
        ServiceKind,
    },
    catalogue::CATALOGUE,
    pairs::PAIRS,
    properties::{Kind, PREMISES, PROPERTIES, Premise, fields::checked_paths},
    reachability::REQUIRED,
};
use chinwag_proto::{
    causal::{RequestId, Timestamp, Update},
    node::DurableState,
    service::Service,
};

#[test]
fn pair_has_both_features() {
    let model = PAIRS.iter().find(|model| model.name == "immediate+outage").unwrap();

    assert_eq!((model.service, model.outage), (ServiceKind::Bank(&[Interest, Deposit]), &[0][..]));
}

#[test]
fn only_requests_sent_once_get_eager_replies() {
    for model in CATALOGUE.iter().filter(|model| model.eager) {
        assert!(model.may_be_eager(), "{}: the reduction may hide violations", model.name);
    }
}

#[test]
fn every_model_has_one_row_of_reachability_checks() {
    for model in CATALOGUE {
        let rows = REQUIRED.iter().filter(|(models, _)| models.contains(&model.name)).count();
        assert_eq!(rows, 1, "rows of {}", model.name);
    }

    let is_witness =
        |name: &str| PROPERTIES.iter().any(|p| p.kind == Kind::Sometimes && p.name == name);
    for (models, witnesses) in REQUIRED {
        assert!(models.iter().all(|name| CATALOGUE.iter().any(|m| m.name == *name)), "{models:?}");
        assert!(witnesses.iter().all(|name| is_witness(name)), "{models:?}: {witnesses:?}");
    }
}

/// Returns the invariants that do not occur exactly once in [`PREMISES`], and the premises that name no
/// witness.
fn misplaced() -> Vec<&'static str> {
    let times = |invariant: &str| {
        PREMISES.iter().flat_map(|(_, invariants)| *invariants).filter(|p| **p == invariant).count()
    };
    let names_with_kind = |kind| PROPERTIES.iter().filter(move |p| p.kind == kind).map(|p| p.name);

    let unplaced = names_with_kind(Kind::Always).filter(|invariant| times(invariant) != 1);
    let unknown = PREMISES.iter().filter_map(|(premise, _)| match premise {
        Premise::Witness(witness)
            if names_with_kind(Kind::Sometimes).all(|known| known != *witness) =>
        {
            Some(*witness)
        }
        _ => None,
    });
    unplaced.chain(unknown).collect()
}

#[test]
fn every_property_has_one_reachability_check_as_premise() {
    assert_eq!(misplaced(), [""; 0]);
}

#[test]
fn each_field_of_a_replica_has_a_row() {
    let mut replica = DurableState::<Application>::empty(1);
    let id = RequestId::in_model(0, 0);
    let op = Application::fence().unwrap();
    let update =
        Update { id, period: 0, time_ms: 0, acknowledged: id.serial, prev: Timestamp::zero(1), op };
    replica.causal.executed.note_acknowledgement(&update);

    // Each field is a line `name: value`, and its indentation shows the fields that enclose it.
    let mut paths = Vec::new();
    let mut parents: Vec<(usize, String)> = Vec::new();
    for line in format!("{replica:#?}").lines() {
        let Some((name, _)) = line.trim_start().split_once(": ") else { continue };
        if name.chars().all(|c| c.is_ascii_lowercase() || c == '_') {
            let depth = line.len() - line.trim_start().len();
            parents.retain(|(outer, _)| *outer < depth);
            let path = format!("{}{name}.", parents.last().map_or("", |(_, path)| path));
            parents.push((depth, path.clone()));
            paths.push(path);
        }
    }

    let rows: Vec<_> = checked_paths().map(|path| format!("{path}.")).collect();
    assert!(rows.iter().all(|row| paths.contains(row)), "{paths:?}");
    paths.retain(|path| rows.iter().all(|row| !row.starts_with(path) && !path.starts_with(row)));
    assert_eq!(paths, [""; 0]);
}
