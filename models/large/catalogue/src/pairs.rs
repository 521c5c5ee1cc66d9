//! Small models for pairs of features, because mistakes often hide where two features meet.
//!
//! A feature is a kind of request, a fault, a setting or a low limit. For example, the generated model
//! `immediate+outage` has an immediate update while one replica stays down. The handwritten models in
//! `catalogue/mod.rs` are larger.

use crate::{
    model::{DEFAULTS, Links, Model, NetworkModel, ReplicaChoice, Restart, ServiceKind},
    reconfiguration::{ChangeRequest, ConfigurationChange},
};
use chinwag_proto::service::Order;
use std::sync::LazyLock;

/// The search of a pair ends after about this number of states, because a mistake can make it endless. The
/// correct protocol must stay below this limit.
const PAIR_STATES_MAX: u64 = 2_000;

/// The pairs that are small enough for an exhaustive search. The line `a: b c` stands for `a+b` and `a+c`.
const EXHAUSTIVE: &str = include_str!("exhaustive_pairs.txt");

/// One way in which a model can differ from two replicas without faults.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// The name of the feature. The model of the features `a` and `b` is called `a+b`.
    pub name: &'static str,
    /// The requests of each client: see [`Model::with_requests`].
    requests: &'static [&'static str],
    /// Applies a fault, a setting or a limit to a model. It is `None` if the feature is a kind of request.
    /// Paired with a setting, such a feature supplies the clients' scripts.
    change: Option<fn(&mut Model)>,
}

impl Feature {
    /// Adds a fault, a setting or a limit to a model. Returns `false` for a kind of request.
    pub fn add_to(&self, model: &mut Model) -> bool {
        let Some(change) = self.change else { return false };
        change(model);
        true
    }
}

const fn requests(name: &'static str, requests: &'static [&'static str]) -> Feature {
    Feature { name, requests, change: None }
}

const fn setting(
    name: &'static str,
    requests: &'static [&'static str],
    change: fn(&mut Model),
) -> Feature {
    Feature { name, requests, change: Some(change) }
}

/// One *renewal*: a new configuration with the same members.
const RENEWAL: [ChangeRequest; 1] = [ConfigurationChange::Renew.at(0)];

/// Two renewals that each end a *period*, the counter by which replicas forget old request identifiers. The
/// identifiers of the first period expire with a third renewal, which happens after the last fault.
const TWO_PERIODS: [ChangeRequest; 2] = [ConfigurationChange::EndPeriod.at(0); 2];

/// All features. `tell` is the first one, because its scripts address client 1, and so must come first in a
/// pair.
#[rustfmt::skip]
pub const FEATURES: &[Feature] = &[
    requests("tell", &["ut1", "wq"]),
    requests("query", &["uq"]),
    requests("causal", &["uu"]),
    requests("independent", &["ii"]),
    requests("forced", &["fq"]),
    requests("two-forced", &["f", "f"]),
    requests("dependent-forced", &["uf"]),
    requests("immediate", &["m", "u"]),
    requests("two-immediate", &["m", "m"]),
    setting("one-replica", &["uq"], |m| m.replicas = 1),
    setting("three-replicas", &["u"], |m| m.replicas = 3),
    setting("ring", &["u"], |m| { m.replicas = 3; m.links = Links::Ring }),
    setting("read-replica", &["uq"], |m| m.has_read_replica = true),
    setting("join", &["uq"], |m| m.changes = m.changes.and(&[ConfigurationChange::Join.at(0)])),
    setting("leave", &["uq"], |m| m.changes = m.changes.and(&[ConfigurationChange::Leave(0).at(0)])),
    setting("remove", &["uq"], |m| m.changes = m.changes.and(&[ConfigurationChange::RemoveRunning(0).at(1)])),
    setting("restore", &["uq"], |m| m.changes = m.changes.and(&[ConfigurationChange::Restore(1).at(1)])),
    setting("snapshot", &["uq"], |m| m.changes = m.changes.and(&RENEWAL).with_trims(&[0]).with_repairs(&[(1, 0)])),
    setting("periods", &["uu"], |m| m.changes = m.changes.and(&TWO_PERIODS)),
    setting("outage", &["f"], |m| { m.replicas = 3; m.outage = &[0]; m.late_gossip = true }),
    setting("loss", &["uq"], |m| m.network = NetworkModel::Lossy),
    setting("duplicates", &["uq"], |m| m.network = NetworkModel::DuplicatesAll),
    setting("crash", &["uq"], |m| m.crashes = &[1, 1]),
    setting("handshake", &["u"], |m| { m.restart = Restart::Handshake; if m.crashes.is_empty() { m.crashes = &[1] } }),
    setting("old-copy", &["u"], |m| m.restart = Restart::OldCopy),
    setting("retry", &["uq"], |m| m.retries = 1),
    setting("sent-twice", &["uq"], |m| m.copies = 2),
    setting("client-restart", &["uu"], |m| m.restarts = 1),
    setting("forged", &["u", "u"], |m| { m.forges_dependencies = true; m.gives_up = true }),
    setting("takeover", &["f"], |m| { m.views = 2; m.takeovers = true }),
    setting("batch", &["uu"], |m| m.batch = 1),
    setting("no-pulls", &["uq"], |m| { m.pulls = false; m.relays = false }),
    setting("fragments", &["uu"], |m| m.records_per_gossip_max = 1),
    setting("subscribers", &["uu"], |m| m.subscribers = true),
    setting("settled", &["uu"], |m| m.service = ServiceKind::Settling(&[Order::Causal])),
    setting("held-replies", &["uu"], |m| m.ack_replicas = 2),
    setting("limit-in-flight", &["ii"], |m| m.limits.in_flight = 1),
    setting("limit-blocked", &["uu", "uu"], |m| m.limits.pending_updates = 1),
    setting("limit-queries", &["uq", "uq"], |m| m.limits.waiting_queries = 1),
    setting("limit-gossip", &["uu"], |m| { m.limits.gossip_records = 1; m.limits.answer_records = 1 }),
    setting("limit-proposal", &["f", "f"], |m| m.limits.ordered_batch = 1),
    setting("limit-bytes", &["f", "f"], |m| m.limits.ordered_batch_bytes = 1),
    setting("limit-barrier", &["m"], |m| m.limits.barrier_tries = 2),
];

/// The features that have no effect without gossip.
const GOSSIP_FEATURES: &[&str] =
    &["ring", "read-replica", "batch", "fragments", "limit-gossip", "settled", "held-replies"];

/// The features that reconfigure the cluster.
const RECONFIGURATION_FEATURES: &[&str] =
    &["join", "leave", "remove", "restore", "snapshot", "periods"];

/// The features that exclude all of [`RECONFIGURATION_FEATURES`], with the reason.
const EXCLUDES_RECONFIGURATION: &[(&str, &str)] = &[
    ("outage", "an outage is not combined with reconfigurations"),
    ("handshake", "the startup handshake is not modelled with reconfigurations"),
    ("old-copy", "the startup handshake is not modelled with reconfigurations"),
    ("forged", "the properties cannot tell a lost update from an invented one"),
];

/// Groups of features that exclude each other, with the reason.
const EXCLUSIVE: &[(&[&str], &str)] = &[
    (&["one-replica", "three-replicas", "ring", "outage"], "both set the number of replicas"),
    (&["handshake", "old-copy"], "both set the startup handshake"),
    (&["leave", "remove", "restore"], "both set the members"),
    (&["join", "restore"], "a join must follow the restore: see the model restore-and-join"),
    (&["snapshot", "one-replica"], "a snapshot needs a second member"),
    (&["leave", "remove", "restore", "one-replica"], "a cluster needs one member at least"),
    (
        &["leave", "remove", "restore", "held-replies"],
        "a single member cannot wait for a second one",
    ),
    (&["old-copy", "outage"], "both stop the first replica"),
    (&["loss", "duplicates"], "both set the network"),
    (&["old-copy", "read-replica"], "only the runtime compares the digests of a read replica"),
    (&["one-replica", "held-replies"], "a single replica cannot wait for a second one"),
];

/// The models of the pairs in `exhaustive_pairs.txt`.
pub static PAIRS: LazyLock<Vec<Model>> = LazyLock::new(|| {
    let mut models = Vec::new();
    for line in EXHAUSTIVE.lines() {
        let (first, partners) = line.split_once(':').expect("each line begins with a feature");
        for second in partners.split_whitespace() {
            let model = combine(feature(first), feature(second));
            models.push(model.expect("the listed features do not exclude each other"));
        }
    }
    models
});

/// Returns the reason why two of these features exclude each other, if they do.
pub fn conflict(features: &[&str]) -> Option<&'static str> {
    let count = |names: &[&str]| names.iter().filter(|name| features.contains(name)).count();
    let exclusive = EXCLUSIVE.iter().find(|(names, _)| count(names) > 1).map(|(_, reason)| *reason);
    if exclusive.is_some() || count(RECONFIGURATION_FEATURES) == 0 {
        return exclusive;
    }

    EXCLUDES_RECONFIGURATION
        .iter()
        .find(|(name, _)| features.contains(name))
        .map(|(_, reason)| *reason)
}

fn feature(name: &str) -> &'static Feature {
    FEATURES.iter().find(|feature| feature.name == name).expect("the listed features exist")
}

/// Returns the model with both features, or the reason why they exclude each other.
fn combine(a: &Feature, b: &Feature) -> Result<Model, &'static str> {
    if let Some(reason) = conflict(&[a.name, b.name]) {
        return Err(reason);
    }

    let mut model = Model {
        name: format!("{}+{}", a.name, b.name).leak(),
        purpose: "a pair of features",
        states_max: Some(PAIR_STATES_MAX),
        ..DEFAULTS
    };
    a.add_to(&mut model);
    b.add_to(&mut model);

    let requests = combined_requests(a, b);
    let model = model.with_requests(&requests).expect("the features have valid requests");

    let has_competing_clients =
        requests.iter().filter(|client| client.contains(['f', 'm'])).count() > 1;
    if has_competing_clients
        && !GOSSIP_FEATURES.contains(&a.name)
        && !GOSSIP_FEATURES.contains(&b.name)
    {
        // With gossip before the last fault and a free choice of replicas, the search would reach its limit
        // before a second consensus round ends. The pairs with a single ordered update cover these two
        // freedoms.
        return adapt_clients(Model { replica_choice: homes(&model), late_gossip: true, ..model });
    }
    adapt_clients(model)
}

/// Adapts the clients of a model to its features.
///
/// # Errors
///
/// Gives the reason if the models cannot combine these features.
pub fn adapt_clients(model: Model) -> Result<Model, &'static str> {
    if model.restart != Restart::AtOnce && !model.outage.is_empty() && model.crashes.len() > 1 {
        return Err("the questions to a replica that stays down would never end");
    }

    // Only a client with a home replica is certain to send its copies and retries to different replicas.
    let needs_homes = model.copies > 1 || !model.outage.is_empty();
    if !needs_homes {
        return Ok(model);
    }
    Ok(Model { replica_choice: homes(&model), ..model })
}

/// Assigns rm0 and rm1 alternately as the home replicas of the clients.
fn homes(model: &Model) -> ReplicaChoice {
    let homes = (0..model.scripts.len() as u16).map(|client| client % model.replicas.min(2));
    ReplicaChoice::Home(homes.collect::<Vec<_>>().leak())
}

/// Returns the client scripts for a pair. Two kinds of requests contribute both of their scripts. Otherwise
/// one feature wins: a kind of request before a setting, then the one with immediate updates, then the one
/// with forced updates, then the one with more requests.
fn combined_requests(a: &Feature, b: &Feature) -> Vec<&'static str> {
    let demand = |feature: &&Feature| {
        let letters = feature.requests.concat();
        (feature.change.is_none(), letters.contains('m'), letters.contains('f'), letters.len())
    };
    match (a.change, b.change) {
        (None, None) => [a.requests, b.requests].concat(),
        _ => std::cmp::max_by_key(a, b, demand).requests.to_vec(),
    }
}
