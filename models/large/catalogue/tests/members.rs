//! Searches what the store's members admit: no collection write destroys a value, and every sum is exact.

use chinwag_model_catalogue::store::members::{self, Event, KEY, Scope, Step, counter, kinds};
use chinwag_models::seeded_bugs::{DriverBug, Variant};
use chinwag_service::store::StoreOp;

#[track_caller]
fn assert_passes(scope: &Scope) {
    let coverage =
        members::check(scope, None).unwrap_or_else(|mistake| panic!("{scope:?}: {mistake}"));

    println!("{coverage:?} in {scope:?}");
    assert!(coverage.refusals > 0 && (coverage.folds > 0 || scope.floors == 0), "{scope:?}");
}

#[track_caller]
fn assert_finds(name: &str, scope: &Scope) {
    let DriverBug::Store(bug) = Variant::with_bug(name).driver else {
        panic!("{name:?} is not a bug of the store");
    };

    let found = members::check(scope, Some(bug));
    assert!(
        found.as_ref().is_err_and(|mistake| mistake.contains("in place of")),
        "{name}: {found:?}"
    );
}

#[test]
fn collection_writes_destroy_no_value() {
    for event in [None, Some(Event::Retry), Some(Event::Snapshot), Some(Event::CollectGarbage)] {
        assert_passes(&kinds(event));
    }

    assert_finds("admits every update", &kinds(None));
    assert_finds("judges a kind before the dependencies", &kinds(None));
}

#[test]
fn sums_are_exact() {
    assert_passes(&counter(&[0, 0], None));
}

#[test]
fn search_finds_the_seeded_bugs_of_folds() {
    for name in [
        "admits every update",
        "guards only long counters",
        "settles without an absent member",
        "folds before all members obey the floor",
    ] {
        assert_finds(name, &counter(&[0, 0], None));
    }
    assert_finds("forgets the floor in a restart", &counter(&[0, 0], Some(Event::Restart)));
    assert_finds("folds short counters", &short_counter());
}

#[test]
fn sole_member_keeps_its_sums_exact() {
    for scope in [counter(&[0, 0], Some(Event::Restart)), short_counter()] {
        assert_passes(&Scope { members: 1, ..scope });
    }
}

#[test]
#[ignore = "slow"]
fn sums_are_exact_after_a_restart() {
    assert_passes(&counter(&[0, 0], Some(Event::Restart)));
}

#[test]
#[ignore = "slow"]
fn short_counters_are_not_folded() {
    assert_passes(&short_counter());
}

/// Returns a scope whose counter becomes long only with its last addition.
fn short_counter() -> Scope {
    Scope { counter_rows: 2, ..counter(&[0, 0, 0], None) }
}

#[test]
fn sums_are_exact_after_a_join() {
    assert_passes(&Scope { members: 1, ..counter(&[0, 0], Some(Event::Join)) });
}

#[test]
fn sums_are_exact_beside_a_blocked_deletion() {
    let [write, read] = [Step::Write { at: 0 }, Step::Read { at: 0 }];
    let first_steps = vec![write, read, write, Step::RaiseFloor, Step::RaiseFloor];
    let scope = Scope { members: 3, first_steps, ..counter(&[0, 0], Some(Event::Detour)) };

    assert_passes(&scope);
    assert_finds("settles beside a blocked record", &scope);
}

#[test]
#[ignore = "slow: two minutes"]
fn sums_are_exact_with_prefixes_retries_and_snapshots() {
    for event in [Event::CollectGarbage, Event::Retry, Event::Snapshot] {
        assert_passes(&Scope {
            late: Some(StoreOp::DeletePrefix(KEY.into())),
            ..counter(&[0, 1], Some(event))
        });
    }
}
