//! Random numbers that depend only on the seed. The effect of a choice also depends on the timing of the
//! machine.

use proptest::{
    prelude::RngExt,
    test_runner::{RngAlgorithm, TestRng},
};

/// The seed of all scenarios, unless the environment names another one.
const SEED: u64 = 20_261_127;

/// A random number generator.
#[derive(Clone, Debug)]
pub struct Chance(TestRng);

impl Chance {
    /// Creates a generator that depends only on these numbers.
    pub fn of<const N: usize>(numbers: [u64; N]) -> Self {
        const { assert!(N <= 4, "a seed has 32 bytes") };
        let mut seed = [0; 32];
        for (place, number) in seed.chunks_exact_mut(8).zip(numbers) {
            place.copy_from_slice(&number.to_le_bytes());
        }
        Self(TestRng::from_seed(RngAlgorithm::ChaCha, &seed))
    }

    /// Returns a number from `least` to `most`.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        self.0.random_range(least..=most)
    }

    /// Returns one of these items.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.0.random_range(0..items.len())]
    }

    /// Returns true with this probability, in thousandths.
    pub fn permille(&mut self, chance: u64) -> bool {
        self.between(1, 1_000) <= chance
    }
}

/// Returns the seed: `CHINWAG_FAULTS_SEED`, or always the same one. The function prints it, and the test
/// runner shows the output of failed tests.
pub fn seed() -> u64 {
    let given = std::env::var("CHINWAG_FAULTS_SEED");
    let seed = given.map_or(SEED, |text| text.parse().expect("CHINWAG_FAULTS_SEED is a number"));
    eprintln!("CHINWAG_FAULTS_SEED={seed}");
    seed
}
