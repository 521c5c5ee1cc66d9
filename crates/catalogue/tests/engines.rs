//! Compares all engines on the same small models: a model with whole states, the interned model, both
//! under stateright's own checkers and under a textbook search, and the packed search. Without reductions
//! they agree on every count, every verdict and every shortest path.

use super::{small, unreduced::UnreducedModel};
use chinwag_catalogue::{
    engine::{Interned, Report},
    model::Model,
};
use small::{Bug, SMALL, SearchResult, bug, bugs_of, complete, explore, tables, verdicts};
use stateright::{Checker, Model as _};
use std::collections::BTreeSet;

fn opinion(report: &Report) -> SearchResult {
    let unique = report.unique;
    let generated = report.generated;
    let depth = report.depth;
    SearchResult { unique, generated, depth, verdicts: verdicts(report) }
}

fn plain(model: &Model, (_, variant): Bug) -> UnreducedModel {
    UnreducedModel::new(model, variant)
}

/// Checks that a checker of stateright agrees, except for the lengths of paths (see `explore`).
fn confirms<M: stateright::Model>(opinion: &SearchResult, checker: &impl Checker<M>) -> bool
where
    M::State: std::fmt::Debug + Clone + PartialEq + std::hash::Hash,
    M::Action: Clone + PartialEq,
{
    let found =
        checker.discoveries().into_iter().map(|(name, path)| (name, path.into_actions().len()));
    let found: Vec<_> = found.collect();
    let names: BTreeSet<_> = found.iter().map(|(name, _)| *name).collect();
    checker.unique_state_count() as u64 == opinion.unique
        && names.into_iter().eq(opinion.verdicts.keys().copied())
        && found.iter().all(|(name, steps)| opinion.verdicts[name] <= *steps)
}

#[test]
#[ignore = "slow"]
fn engines_agree_on_counts_verdicts_and_shortest_ways() {
    let none = bug("no bug");
    for model in SMALL {
        let packed = opinion(&complete(&tables(model, none, false), false, None));
        let interned = Interned::over(tables(model, none, false));
        let unreduced = plain(model, none);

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
fn engines_agree_on_every_bug() {
    let mut compared = 0;
    for model in SMALL {
        for bug in bugs_of(model) {
            let whole = complete(&tables(model, bug, false), false, Some(STATES_MAX));
            if !whole.is_exhaustive() {
                continue; // Too large, some without end.
            }
            let packed = opinion(&whole);
            let other = explore(&plain(model, bug), |_| {});
            assert_eq!(packed, other, "{} / {}", model.name, bug.0);
            compared += 1;
        }
    }
    println!("{compared} compared");
    assert!(compared > 300, "{compared}");
}

/// States beyond which a buggy model is left out.
const STATES_MAX: u64 = 2_000;
