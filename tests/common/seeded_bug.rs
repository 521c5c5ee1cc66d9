//! Runs the tests with a seeded bug, to see them fail.
//!
//! `CHINWAG_BUG="deduplicates only by the log" cargo test --test protocol protocol` uses the rules of this
//! seeded bug in every cluster of the tests. `check --list` lists the bugs.

use chinwag_models::mutants;
use chinwag_proto::{Rules, rules::STANDARD};
use std::sync::LazyLock;

/// The rules of every cluster in this process.
pub fn rules() -> &'static Rules {
    static RULES: LazyLock<&'static Rules> = LazyLock::new(|| match std::env::var("CHINWAG_BUG") {
        Ok(name) => mutants::rules_of(&name),
        Err(_) => &STANDARD,
    });
    *RULES
}
