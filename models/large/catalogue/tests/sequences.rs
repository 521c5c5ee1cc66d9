//! Compares the store with its reference implementation, on all short sequences of operations.

use chinwag_model_catalogue::store::sequences;
use chinwag_models::seeded_bugs::{DriverBug, Variant};

#[test]
fn store_agrees_with_the_reference_store() {
    if let Err(difference) = sequences::check_one_in(7, None) {
        panic!("the store {difference}");
    }
}

#[test]
#[ignore = "slow"]
fn store_agrees_in_all_sequences() {
    if let Err(difference) = sequences::check(None) {
        panic!("the store {difference}");
    }
}

#[test]
fn sequences_find_their_seeded_bugs() {
    for name in [
        "tests only the first condition",
        "replaces values that the context lacks",
        "takes the guarded write of a waiter",
        "grants a batch on another kind",
        "decides behind a removal",
    ] {
        let DriverBug::Store(bug) = Variant::with_bug(name).driver else {
            panic!("{name:?} is not a bug of the store");
        };

        assert!(sequences::check(Some(bug)).is_err(), "{name:?} is not found");
    }
}
