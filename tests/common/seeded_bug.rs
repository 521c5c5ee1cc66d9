//! Runs the tests with a seeded bug, to see them fail.
//!
//! `CHINWAG_BUG="deduplicates only by the log" cargo test --test protocol protocol` puts this
//! seeded bug into every cluster of the tests. `check-all --list --verbose` lists the bugs.

use chinwag_models::seeded_bugs::Variant;

/// Returns the variant of the protocol for every cluster in this process.
pub fn variant() -> Variant {
    std::env::var("CHINWAG_BUG").map_or(Variant::CORRECT, |name| Variant::with_bug(&name))
}
