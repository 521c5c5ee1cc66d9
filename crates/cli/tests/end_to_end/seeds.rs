//! Random numbers that depend only on the seed. The effect of a choice also depends on the timing of the
//! machine.

use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};

/// The seed of all scenarios, unless the environment names another one.
const SEED: u64 = 20_261_127;

pub type TestRng = Xoshiro256PlusPlus;

/// Creates a generator that depends only on these numbers.
pub fn rng_of<const N: usize>(numbers: [u64; N]) -> TestRng {
    let mix = |seed: u64, number: u64| TestRng::seed_from_u64(seed ^ number).random();
    TestRng::seed_from_u64(numbers.into_iter().fold(0, mix))
}

/// Returns the seed: `CHINWAG_FAULTS_SEED`, or always the same one. The function prints it, and the test
/// runner shows the output of failed tests.
pub fn seed() -> u64 {
    let given = std::env::var("CHINWAG_FAULTS_SEED");
    let seed = given.map_or(SEED, |text| text.parse().expect("CHINWAG_FAULTS_SEED is a number"));
    eprintln!("CHINWAG_FAULTS_SEED={seed}");
    seed
}
