//! Tests our model checker against independent ones on the same small models: stateright's checkers, and a
//! textbook breadth-first search. These run both on whole states and on interned ones, whereas our checker
//! packs its states. Without reductions, all must agree on the counts, the verdicts and the shortest paths.

use crate::{small, unreduced::UnreducedModel};
use chinwag_model_catalogue::{
    model::Model,
    model_checker::{InternedModel, Report},
};
use small::{Bug, SMALL, SearchResult, bug, bugs_for, explore, search_all, tables, verdicts};
use stateright::{Checker, Model as _};
use std::collections::BTreeSet;

fn search_result(report: &Report) -> SearchResult {
    let unique = report.unique;
    let generated = report.generated;
    let depth = report.depth;
    SearchResult { unique, generated, depth, verdicts: verdicts(report) }
}

fn unreduced_model(model: &Model, (_, variant): Bug) -> UnreducedModel {
    UnreducedModel::new(model, variant)
}

/// Checks that a checker of stateright agrees, except for the lengths of paths (see `explore`).
fn confirms<M: stateright::Model>(expected: &SearchResult, checker: &impl Checker<M>) -> bool
where
    M::State: std::fmt::Debug + Clone + PartialEq + std::hash::Hash,
    M::Action: Clone + PartialEq,
{
    let found =
        checker.discoveries().into_iter().map(|(name, path)| (name, path.into_actions().len()));
    let found: Vec<_> = found.collect();
    let names: BTreeSet<_> = found.iter().map(|(name, _)| *name).collect();

    checker.unique_state_count() as u64 == expected.unique
        && names.into_iter().eq(expected.verdicts.keys().copied())
        && found.iter().all(|(name, steps)| expected.verdicts[name] <= *steps)
}

#[test]
#[ignore = "slow"]
fn checkers_agree_on_counts_verdicts_and_shortest_paths() {
    let none = bug("no bug");
    for model in SMALL {
        let packed = search_result(&search_all(&tables(model, none, false), false, None));
        let interned = InternedModel::from_tables(tables(model, none, false));
        let unreduced = unreduced_model(model, none);

        let name = model.name;
        println!("{name:14} {:6} {:6} {:3}", packed.unique, packed.generated, packed.depth);
        assert_eq!(explore(&interned, |_| {}), packed, "{name}: interned");
        let other = explore(&unreduced, |_| {});
        assert_eq!(packed, other, "{name}: plain");

        assert!(confirms(&packed, &interned.clone().checker().spawn_bfs().join()), "{name}");
        assert!(confirms(&packed, &interned.checker().spawn_dfs().join()), "{name}");
        assert!(confirms(&other, &unreduced.checker().spawn_bfs().join()), "{name}");
    }
}

#[test]
#[ignore = "slow"]
fn checkers_agree_on_every_bug() {
    let mut compared = 0;
    for model in SMALL {
        for bug in bugs_for(model) {
            let whole = search_all(&tables(model, bug, false), false, Some(STATES_MAX));
            if !whole.is_exhaustive() {
                continue; // The state space is too large, or infinite.
            }

            let packed = search_result(&whole);
            let other = explore(&unreduced_model(model, bug), |_| {});
            assert_eq!(packed, other, "{} / {}", model.name, bug.0);
            compared += 1;
        }
    }

    println!("{compared} compared");
    assert!(compared > 300, "{compared}");
}

/// A model with a seeded bug is skipped if it has more states than this.
const STATES_MAX: u64 = 2_000;
