//! Refuses a model with a setting or a property that a search would ignore. The chapter on stateright prints
//! the lines that make the model, so readers change them.

use crate::{Checked, judge::is_liveness, model::ClusterModel};
use stateright::{
    Model,
    actor::{LossyNetwork, Network},
};
use std::{collections::BTreeSet, ptr};

/// The end of each error about a property in the wrong place.
const OWN_PLACE: &str = "Move it into the list in models/src/own_properties.rs";

/// Fails unless every search obeys the settings of a model, and judges its properties. The error names the
/// cause and a remedy.
pub fn validate<S: Checked>(model: &ClusterModel<S>) -> Result<(), String> {
    if let Some((setting, reason)) = ignored_setting(model) {
        return Err(format!(
            "undo your change of `{setting}` in models/src/model.rs, because {reason}"
        ));
    }
    validate_properties(model)
}

/// Returns a setting of the `ActorModel` that some form would ignore, with the reason and the alternative.
fn ignored_setting<S: Checked>(model: &ClusterModel<S>) -> Option<(&'static str, &'static str)> {
    let system = &model.system;

    if !matches!(system.init_network, Network::UnorderedNonDuplicating(_)) {
        return Some((
            "init_network",
            "the bounds and the properties need `Network::new_unordered_nonduplicating`. For duplicated \
             gossip, search a cluster of your own",
        ));
    }
    if system.lossy_network != LossyNetwork::Yes {
        return Some((
            "lossy_network",
            "the faster forms always lose gossip. Clients lose messages only with --retries",
        ));
    }
    if system.max_crashes != usize::from(model.cluster.has_crashes()) {
        return Some((
            "max_crashes",
            "the features of a cluster decide on its crashes. Use --with crashes or --with repeated-crashes",
        ));
    }
    if !ptr::fn_addr_eq(system.within_boundary, model.no_boundary) {
        return Some((
            "within_boundary",
            "the searches bound the timers instead. Use --in-flight and --retries",
        ));
    }
    None
}

fn validate_properties<S: Checked>(model: &ClusterModel<S>) -> Result<(), String> {
    if let Some(property) = model.system.properties.first() {
        let name = property.name;
        return Err(format!(
            "the property \"{name}\" would not be judged, because `ClusterModel` does not ask the \
             `ActorModel` for its properties. {OWN_PLACE}"
        ));
    }

    let properties = model.properties();
    if let Some(property) = properties.iter().find(|property| is_liveness(property)) {
        let name = property.name;
        return Err(format!(
            "the property \"{name}\" would not be judged, because stateright's `eventually` overlooks a run \
             that never ends. {OWN_PLACE}"
        ));
    }

    // Stateright and the verdict keep one result for each name.
    let eventual = model.own_properties.iter().filter(|own| is_liveness(own));
    let names = properties.iter().chain(eventual).map(|property| property.name);
    let mut known = BTreeSet::new();
    for name in names.chain(model.invariants.iter().map(|invariant| invariant.name)) {
        if !known.insert(name) {
            return Err(format!("two properties have the name \"{name}\". Give yours another one"));
        }
    }
    Ok(())
}
