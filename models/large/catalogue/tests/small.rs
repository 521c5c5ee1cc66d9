//! Helpers for the tests of the model checker: small models of every kind, and searches with comparable
//! results.

use chinwag_model_catalogue::{
    application::BankAction::{Interest, Withdraw},
    catalogue,
    model::{DEFAULTS, Family, Links, Model, NetworkModel, ReplicaChoice, ServiceKind},
    model_checker::{self, Options, Report, Tables, search},
    system::System,
};
use chinwag_models::seeded_bugs::{self, Expected, SEEDED_BUGS, SeededBug, Variant};
use std::{
    collections::{BTreeMap, HashSet},
    hash::Hash,
    sync::Arc,
};

/// Defaults without pulls and relayed tables, which keeps the models small enough for the slow reference
/// checkers.
pub const PLAIN: Model = Model { pulls: false, relays: false, ..DEFAULTS };

/// Models that are small enough to search without reductions.
#[rustfmt::skip]
pub const SMALL: &[Model] = &[
    Model { name: "two-clients", scripts: &["uq", "uq"], ..PLAIN },
    Model { name: "retry", scripts: &["uq"], retries: 1, ..PLAIN },
    Model { name: "copies", scripts: &["uq"], copies: 2, replica_choice: ReplicaChoice::Home(&[0]), ..PLAIN },
    Model { name: "independent-updates", scripts: &["iuq"], ..PLAIN },
    Model { name: "client-messages", scripts: &["ut1", "wq"], ..PLAIN },
    Model { name: "told twice", scripts: &["ut1t1", "wqu"], ..PLAIN },
    Model { name: "lossy", scripts: &["uq"], network: NetworkModel::Lossy, ..PLAIN },
    Model { name: "lossy retry", scripts: &["u"], retries: 1, network: NetworkModel::Lossy, ..PLAIN },
    Model { name: "crash", scripts: &["uq"], crashes: &[1, 1], ..PLAIN },
    Model { name: "crash retry", scripts: &["u"], crashes: &[1], retries: 1, ..PLAIN },
    Model { name: "late-duplicates", scripts: &["uu"], tracks_late_duplicates: true, retries: 1, replica_choice: ReplicaChoice::Home(&[0]), ..PLAIN },
    Model { name: "duplicates", scripts: &["uq"], network: NetworkModel::DuplicatesAll, ..PLAIN },
    Model { name: "requests", scripts: &["uq"], network: NetworkModel::DuplicatesRequests, ..PLAIN },
    Model { name: "requests late", scripts: &["uu"], network: NetworkModel::DuplicatesRequests, tracks_late_duplicates: true, replica_choice: ReplicaChoice::Home(&[0]), ..PLAIN },
    Model { name: "two copies", scripts: &["uq"], network: NetworkModel::CountsCopies, copies: 2, ..PLAIN },
    Model { name: "two copies crash", scripts: &["u"], network: NetworkModel::CountsCopies, copies: 2, crashes: &[1], ..PLAIN },
    Model { name: "echoes", scripts: &["uq", "q"], network: NetworkModel::DuplicatesToSameReplica, ..PLAIN },
    Model { name: "echoes late", scripts: &["uu"], network: NetworkModel::DuplicatesToSameReplica, crashes: &[1], tracks_late_duplicates: true, ..PLAIN },
    Model { name: "pulls", scripts: &["uu"], ..DEFAULTS },
    Model { name: "batch", scripts: &["uu"], batch: 1, records_per_gossip_max: 1, ..PLAIN },
    Model { name: "ring", replicas: 3, links: Links::Ring, scripts: &["u"], ..PLAIN },
    Model { name: "three", replicas: 3, scripts: &["u"], ..PLAIN },
    Model { name: "forged-timestamp", scripts: &["u", "uq"], forges_dependencies: true, ..PLAIN },
    Model { name: "set", scripts: &["u", "uq"], service: ServiceKind::Set, ..PLAIN },
    Model { name: "forced", scripts: &["uq"], service: ServiceKind::Bank(&[Withdraw]), replica_choice: ReplicaChoice::Home(&[0]), views: 2, takeovers: true, late_gossip: true, ..PLAIN },
    Model { name: "forced twice", scripts: &["u", "u"], service: ServiceKind::Bank(&[Withdraw]), replica_choice: ReplicaChoice::Home(&[0, 1]), late_gossip: true, ..PLAIN },
    Model { name: "forced crash", scripts: &["u"], service: ServiceKind::Bank(&[Withdraw]), replica_choice: ReplicaChoice::Home(&[0]), crashes: &[1], ..PLAIN },
    Model { name: "forced three", replicas: 3, scripts: &["u"], service: ServiceKind::Bank(&[Withdraw]), replica_choice: ReplicaChoice::Home(&[0]), links: Links::Only(&[]), ..PLAIN },
    Model { name: "immediate", scripts: &["u"], service: ServiceKind::Bank(&[Interest]), replica_choice: ReplicaChoice::Home(&[0]), retries: 1, ..PLAIN },
    Model { name: "bank-naive", scripts: &["u", "uq"], service: ServiceKind::NaiveBank, ..PLAIN },
];

/// A seeded bug.
pub type Bug = (&'static str, Variant);

/// Returns the correct protocol, under the name "no bug", and all seeded bugs.
pub fn bugs() -> Vec<Bug> {
    let seeded_bugs = SEEDED_BUGS.iter().map(|seeded_bug| (seeded_bug.name, seeded_bug.variant));
    [("no bug", Variant::CORRECT)].into_iter().chain(seeded_bugs).collect()
}

/// Returns the correct protocol and the seeded bugs that can show in a model: consensus bugs if it has
/// ordered updates, and otherwise bugs of the causal protocol.
pub fn bugs_for(small: &Model) -> impl Iterator<Item = Bug> {
    let can_show = |seeded_bug: &SeededBug| match seeded_bug.expected {
        Expected::Killed { model, .. } => catalogue::find(model).is_some_and(|model| {
            model.service.has_ordered_updates() == small.service.has_ordered_updates()
                && !matches!(
                    model.family(),
                    Family::Observed
                        | Family::Handshake
                        | Family::ReadReplicas
                        | Family::Reconfiguration
                        | Family::Store
                )
        }),
        Expected::Equivalent(_) => true,
    };

    bugs().into_iter().filter(move |bug| seeded_bugs::find(bug.0).is_none_or(can_show))
}

/// Returns the seeded bug with this name. Panics if there is none.
pub fn bug(name: &str) -> Bug {
    bugs().into_iter().find(|bug| bug.0 == name).expect("a bug of the list")
}

/// Creates the model checker's transition tables for a model with a bug. `reduce` enables the model's
/// reductions.
pub fn tables(model: &Model, (_, variant): Bug, reduce: bool) -> Arc<Tables<System>> {
    let system = Arc::new(System::new(model, variant));
    let mut network = system.model_options();
    if !reduce {
        network = model_checker::ModelOptions {
            lossy: network.lossy,
            ..model_checker::ModelOptions::plain(network.network)
        };
    }
    Arc::new(Tables::new(system, network))
}

/// Runs our model checker, and continues after violations.
pub fn search_all(tables: &Tables<System>, liveness: bool, states_max: Option<u64>) -> Report {
    let options =
        Options { threads: 1, keep_going: true, liveness, states_max, ..Options::default() };
    search(tables, &options, &mut |_| {})
}

/// The violated properties and the reached witnesses, with their depths.
pub type Verdicts = BTreeMap<&'static str, usize>;

/// Returns the verdicts in a report of our model checker.
pub fn verdicts(report: &Report) -> Verdicts {
    let found = report.findings.iter().filter_map(|f| Some((f.property.name, f.depth?)));
    found.collect()
}

/// The result of a search, in a form that can be compared between model checkers.
#[derive(Debug, PartialEq)]
pub struct SearchResult {
    pub unique: u64,
    pub generated: u64,
    pub depth: usize,
    pub verdicts: Verdicts,
}

/// Runs a textbook breadth-first search, which compares whole states, and calls `visit` for each state.
///
/// Stateright's search is unsuitable, because it reports the last violating state instead of the first (see
/// its `checker::bfs`). So its paths are not the shortest, even with one thread.
pub fn explore<M: stateright::Model>(model: &M, mut visit: impl FnMut(&M::State)) -> SearchResult
where
    M::State: Eq + Hash + Clone,
{
    let mut level = model.init_states();
    let mut undecided = model.properties();
    let mut seen: HashSet<M::State, ahash::RandomState> = level.iter().cloned().collect();
    let mut result = SearchResult { unique: 0, generated: 1, depth: 0, verdicts: Verdicts::new() };

    for depth in 0.. {
        result.unique += level.len() as u64;
        result.depth = depth;
        let mut next = Vec::new();
        for state in level {
            visit(&state);
            let is_decided = |property: &mut stateright::Property<M>| {
                (property.condition)(model, &state)
                    == (property.expectation == stateright::Expectation::Sometimes)
            };
            result
                .verdicts
                .extend(undecided.extract_if(.., is_decided).map(|found| (found.name, depth)));

            let mut actions = Vec::new();
            model.actions(&state, &mut actions);
            for after in actions.into_iter().filter_map(|a| model.next_state(&state, a)) {
                result.generated += 1;
                if seen.insert(after.clone()) {
                    next.push(after);
                }
            }
        }

        if next.is_empty() {
            break;
        }
        level = next;
    }
    result
}
