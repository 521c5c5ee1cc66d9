//! Checks that the state-space reductions are sound. With and without them, the search must find the same
//! violations and witnesses, for the correct protocol and for every seeded bug.

use crate::small;
use chinwag_model_catalogue::{
    model::{Model, NetworkModel},
    model_checker::check_dead,
};
use small::{Bug, SMALL, bug, bugs_for, search_all, tables, verdicts};
use std::collections::BTreeSet;

/// A model is skipped if it has more states than this without reductions.
const STATES_MAX: u64 = 2_000;

/// The seeded bugs for which liveness is compared too. With other bugs, a run may never end while its states
/// keep growing, which takes gigabytes of memory.
#[rustfmt::skip]
const LIVENESS_BUGS: &[&str] = &[
    "no bug", "drops queries that must wait", "scans blocked updates only once", "drops an update's second record",
    "sends only its own records", "sends no gossip without records", "assumes that sent messages arrive", "never acknowledges gossip",
    "counts records that gossip omitted", "accepts records beyond a gap", "never drops identifiers",
];

/// Returns the findings without and with reductions, or `None` if the unreduced search is too large.
fn compare(model: &Model, bug: Bug, eager: bool) -> Option<[BTreeSet<&'static str>; 2]> {
    let whole = search_all(&tables(model, bug, false), false, Some(STATES_MAX));
    if !whole.is_exhaustive() {
        return None;
    }

    let liveness = LIVENESS_BUGS.contains(&bug.0);
    let found = |model: &Model, reduce| {
        let report = search_all(&tables(model, bug, reduce), liveness, Some(STATES_MAX));
        assert!(report.is_exhaustive(), "{} {}", model.name, bug.0);
        verdicts(&report).into_keys().collect()
    };
    let unreduced =
        if liveness { found(model, false) } else { verdicts(&whole).into_keys().collect() };
    Some([unreduced, found(&Model { eager, ..model.clone() }, true)])
}

/// Bugs with which a node forgets state. The reduction of dead messages assumes that nodes do not do this, so
/// it may find fewer violations of these bugs. It still finds each bug (`check-all seeded-bugs`).
const WITHOUT_MONOTONICITY: &[&str] = &["overwrites its timestamp with a reply's"];

#[test]
#[ignore = "slow"]
fn dropping_dead_or_obsolete_messages_hides_nothing() {
    let mut compared = 0;
    for (model, bug) in SMALL.iter().flat_map(|m| bugs_for(m).map(move |b| (m, b))) {
        if WITHOUT_MONOTONICITY.contains(&bug.0) {
            continue;
        }
        let Some([whole, reduced]) = compare(model, bug, false) else { continue };
        compared += 1;
        assert_eq!(whole, reduced, "{} / {}", model.name, bug.0);
    }

    println!("{compared} compared");
    assert!(compared > 300, "{compared}");
}

/// Without timeouts, loss and crashes, the delay of a reply does not matter, because its client does nothing
/// until it arrives.
#[test]
#[ignore = "slow"]
fn late_replies_do_not_matter_without_timeouts() {
    let mut compared = 0;
    let never_times_out = |m: &&Model| {
        m.retries == 0
            && m.network == NetworkModel::Reorders
            && m.crashes.is_empty()
            && m.copies == 1
    };

    for model in SMALL.iter().filter(never_times_out) {
        for bug in bugs_for(model) {
            let Some([whole, reduced]) = compare(model, bug, true) else { continue };
            compared += 1;
            assert_eq!(whole, reduced, "{} / {}", model.name, bug.0);
        }
    }

    println!("{compared} compared");
    assert!(compared > 200, "{compared}");
}

/// A client times out because of a late reply, and `eager` hides late replies. So no model of the catalogue
/// may have both timeouts and `eager`.
#[test]
fn eager_replies_hide_the_effects_of_timeouts() {
    let model = SMALL.iter().find(|model| model.name == "retry").expect("it is there");

    let [whole, reduced] = compare(model, bug("applies duplicates"), true).expect("it is small");

    let hidden = "an update is applied at most once";
    assert!(whole.contains(hidden) && !reduced.contains(hidden));
}

#[test]
fn dead_messages_stay_dead() {
    for model in SMALL.iter() {
        let tables = tables(model, bug("no bug"), false);
        assert!(search_all(&tables, false, None).is_exhaustive());

        let checked =
            check_dead(&tables).unwrap_or_else(|flaw| panic!("{}: {flaw:#?}", model.name));
        assert!(checked.dead > 0 && checked.kept > 0, "{}: {checked:?}", model.name);
    }
}
