//! Builds a model from the options of the command line.
//!
//! A *feature* is a named addition to a model, such as message loss or crashes.
//! `models/large/catalogue/src/pairs.rs` defines them.

use crate::{CliError, cli::Custom};
use chinwag_model_catalogue::{
    model::{DEFAULTS, Model},
    model_checker::NODES_MAX,
    pairs::{self, FEATURES},
};

/// The name under which the user's model appears in the results.
pub const NAME: &str = "custom";

/// Builds the model that the options define, or fails if they contradict each other.
///
/// The model is leaked, because the rest of the program expects `'static` models like those of the catalogue.
pub fn model(options: &Custom) -> Result<&'static Model, CliError> {
    let mut model = Model { name: NAME, purpose: "the model of the command line", ..DEFAULTS };
    let names: Vec<_> = options.with.iter().map(String::as_str).collect();
    for name in &names {
        if !FEATURES.iter().any(|feature| feature.name == *name && feature.add_to(&mut model)) {
            let known = feature_names().join(", ");
            return Err(CliError(format!("--with has no feature \"{name}\", only {known}")));
        }
    }

    if let Some(replicas) = options.replicas {
        if names.contains(&"one-replica") && replicas > 1 {
            return Err(CliError(format!("--with one-replica contradicts --replicas {replicas}")));
        }
        if replicas < model.replicas.max(model.ack_replicas)
            && model.replicas + model.ack_replicas > 3
        {
            return Err(CliError(format!("these features need more than {replicas} replicas")));
        }
        model.replicas = replicas;
    }
    if let Some(reason) = pairs::conflict(&names) {
        return Err(CliError(format!("--with {}: {reason}", names.join(","))));
    }

    let mut requests: Vec<_> = options.requests.iter().map(String::as_str).collect();
    if requests.is_empty() {
        requests.push("uq");
    }
    if !requests.concat().contains(['u', 'i', 'f', 'm']) {
        let reason =
            "--requests: there is no update, so nothing would be verified. Add u, i, f or m";
        return Err(CliError(reason.into()));
    }

    if options.crashes == Some(0) && !model.crashes.is_empty() {
        return Err(CliError(format!("--with {} needs crashes, not --crashes 0", names.join(","))));
    }
    let replicas = usize::from(model.replicas) + usize::from(model.has_read_replica);
    if replicas + requests.len() > NODES_MAX {
        return Err(CliError(format!("a model has at most {NODES_MAX} replicas and clients")));
    }

    if let Some(crashes) = options.crashes.filter(|crashes| *crashes > 0) {
        model.crashes = vec![crashes; replicas].leak();
    }
    model.retries = options.retries.unwrap_or(model.retries);
    let model = model
        .with_requests(&requests)
        .map_err(|reason| CliError(format!("--requests: {reason}")))?;
    let model = pairs::adapt_clients(model).map_err(|reason| CliError(reason.into()))?;
    Ok(Box::leak(Box::new(model)))
}

/// Returns the names of the features that `--with` accepts.
pub fn feature_names() -> Vec<&'static str> {
    let settings = FEATURES.iter().filter(|feature| feature.add_to(&mut DEFAULTS.clone()));
    settings.map(|feature| feature.name).collect()
}
