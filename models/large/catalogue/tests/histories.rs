//! The history checker sees only the observations of clients. It accepts every history of the protocol, and
//! rejects a violated session guarantee.

use crate::{small, unreduced::UnreducedModel};
use chinwag_model_catalogue::{
    application::Tag,
    consistency::sessions::History,
    histories::{ClientMessage, histories_are_causal, history},
    model::{Model, ReplicaChoice},
    view::View,
};
use small::{bug, explore};
use std::collections::HashMap;

#[rustfmt::skip]
const HISTORY_MODELS: &[Model] = &[
    Model { name: "writes", scripts: &["uq", "uq"], histories: true, replica_choice: ReplicaChoice::Home(&[0, 1]), ..crate::small::PLAIN },
    Model { name: "reads", scripts: &["u", "qq"], histories: true, ..crate::small::PLAIN },
    Model { name: "roams", scripts: &["uuq"], histories: true, ..crate::small::PLAIN },
    Model { name: "client-messages", scripts: &["ut1", "wqq"], histories: true, ..crate::small::PLAIN },
    Model { name: "told twice", scripts: &["ut1t1", "wqu"], histories: true, ..crate::small::PLAIN },
    Model { name: "retries", scripts: &["uq"], retries: 1, histories: true, ..crate::small::PLAIN },
];

/// Returns the number of distinct histories with the seeded bug `name`, and how many of them are not causal.
fn count_histories(model: &Model, name: &str) -> (usize, usize) {
    let (_, variant) = bug(name);
    let unreduced = UnreducedModel::new(model, variant);
    let constants = model.constants();

    let mut verdicts: HashMap<History<Tag, ClientMessage>, bool> = HashMap::new();
    explore(&unreduced, |state| {
        let locals = unreduced.locals(state);
        let view = View::new(&constants, locals.iter().copied().enumerate());
        let history = history(&view);
        verdicts.entry(history).or_insert_with(|| histories_are_causal(&view).is_ok());
    });

    (verdicts.len(), verdicts.values().filter(|is_causal| !**is_causal).count())
}

#[test]
fn all_that_clients_see_is_causal() {
    for model in HISTORY_MODELS {
        let (all, refuted) = count_histories(model, "no bug");
        println!("{:10} {all:4} histories", model.name);

        assert_eq!(refuted, 0, "{}", model.name);
        assert!(all > 1, "{}: {all}", model.name);
    }
}

#[test]
#[ignore = "slow"]
fn session_violations_are_detected() {
    for (name, model) in [
        ("does not wait for timestamps", "roams"),
        ("ignores timestamps of update replies", "roams"),
        ("ignores timestamps of answers", "reads"),
        ("ignores other clients' timestamps", "client-messages"),
        ("answers too early", "roams"),
        ("applies duplicates", "retries"),
    ] {
        let model = HISTORY_MODELS.iter().find(|m| m.name == model).expect("the model exists");
        let (all, refuted) = count_histories(model, name);
        println!("{name}: {refuted} of {all} histories are refuted");

        assert!(refuted > 0, "{name} on {}", model.name);
    }
}
