//! Property-based tests, whose inputs come from proptest and quickcheck.
//!
//! Their seeds are fixed, so that a commit keeps its verdict, and running a test again repeats its failure.
//! Only the ignored tests take new seeds, which they print if they fail.

mod inductive;
mod schedules;
mod timestamps;

use proptest::test_runner::{Config, RngSeed};
use std::hash::{BuildHasher, Hasher, RandomState};

const SEED: u64 = 0x6057;

fn fresh_seed() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Returns the settings of proptest for a seed. The variable `PROPTEST_RNG_SEED` replaces that seed.
fn config(seed: u64) -> Config {
    Config { rng_seed: RngSeed::Fixed(seed), failure_persistence: None, ..Config::default() }
}
