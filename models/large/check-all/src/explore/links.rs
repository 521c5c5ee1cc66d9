//! The index on the explorer's page, which links to models, seeded bugs and reachability checks.
//!
//! A *reachability check*, or *witness*, is a situation that must occur in some state of a model.

use super::FIRST_MODEL;
use crate::cli::lookup;
use chinwag_model_catalogue::{
    model::{ExpectedVerdict, Family, Model, Tier},
    properties::{Kind, PROPERTIES},
};
use chinwag_models::seeded_bugs::{Expected, SEEDED_BUGS};
use serde_json::{Value, json};

/// Returns the index as JSON. It omits the largest models, and the generated ones that combine two features.
pub fn catalogue() -> Value {
    let is_listed = |model: &&Model| model.tier() != Tier::All && model.family() != Family::Pairs;
    let models = lookup::models().filter(is_listed).map(|model| {
        let refutes = match model.expected {
            ExpectedVerdict::Violated(property_name) => Some(property_name),
            ExpectedVerdict::Holds => None,
        };
        json!({ "name": model.name, "purpose": model.purpose, "refutes": refutes })
    });

    let seeded_bugs = SEEDED_BUGS.iter().map(|seeded_bug| {
        let (model, by, reason) = match seeded_bug.expected {
            Expected::Killed { model, by } => (model, Some(by), None),
            Expected::Equivalent(reason) => ("two-clients", None, Some(reason)),
        };
        json!({
            "name": seeded_bug.name, "assumption": seeded_bug.assumption, "model": model, "by": by,
            "why": reason,
        })
    });

    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes).map(|p| {
        let listed = WITNESS_MODELS.iter().find(|(property_name, _)| *property_name == p.name);
        let model = listed.map_or(FIRST_MODEL, |(_, model)| *model);
        json!({ "name": p.name, "model": model })
    });
    json!({
        "models": models.collect::<Vec<_>>(),
        "seeded_bugs": seeded_bugs.collect::<Vec<_>>(),
        "witnesses": witnesses.collect::<Vec<_>>(),
    })
}

/// For each reachability check, the model that reaches it fastest. The default is [`FIRST_MODEL`].
const WITNESS_MODELS: &[(&str, &str)] = &[
    ("a client reads twice", "monotonic-reads"),
    ("a client reads after it was told about an update", "client-messages"),
    ("a client writes twice", "loss"),
    ("a client writes after a read", "histories"),
    ("an update waits for its dependencies", "client-messages"),
    ("an ordered update is applied at two replicas", "bank"),
    ("an immediate update is applied at two replicas", "bank-interest"),
    ("a bank has money", "bank"),
    ("one update is recorded twice", "retry"),
    ("an identifier leaves the executed operation table", "loss"),
    ("a late duplicate arrives", "late-duplicates"),
    ("a client is told about an update before it has read it", "client-messages"),
    ("a value timestamp covers an update that is not applied yet", "loss"),
    ("two proposals compete for one position", "bank-competing"),
    ("a new leader completes the proposal of another one", "bank-competing"),
    ("a subscriber can change to a replica with further updates", "subscribers"),
    ("an update is settled", "settled"),
    ("a new member records an update", "join-immediate"),
    ("a member is removed", "leave"),
    ("a new member takes the entry of an earlier one", "replace"),
    ("an update is applied without its lost dependency", "remove"),
    ("a log is trimmed", "trim"),
    ("a member takes a snapshot", "repair"),
    ("the identifiers of a period expire", "periods"),
    ("an update of a later period is recorded", "periods"),
    ("a read replica takes a snapshot", "read-replica"),
    ("a reply waits for another replica", "held-replies"),
    ("a key expires", "expiry"),
    ("the store declines an update", "versions"),
    ("a client waits for a lock", "lease-competing"),
    ("a batch of two changes is applied", "batches"),
    ("a lease is renewed", "lease"),
    ("a second leader makes a tick", "lease-leader-change"),
    ("a checked update takes one round trip", "checked"),
    ("a checked update takes two round trips", "checked"),
    ("a value stays after a checked update times out", "checked-retry"),
];
