//! Random numbers that depend only on the seed, and so are the same on every machine.

use rand::{Rng, RngExt, SeedableRng, rngs::Xoshiro256PlusPlus, seq::IndexedRandom};

/// A seeded generator, with the distributions that plans and links use.
#[derive(Clone, Debug)]
pub struct Random(Xoshiro256PlusPlus);

impl Random {
    /// Returns a generator that depends only on these numbers. Each part of a run has its own generator, so
    /// removing one part does not change the others.
    pub fn from_seeds(numbers: &[u64]) -> Self {
        let mut generator = Xoshiro256PlusPlus::seed_from_u64(0);
        for number in numbers {
            generator = Xoshiro256PlusPlus::seed_from_u64(generator.next_u64() ^ number);
        }
        Self(generator)
    }

    /// Returns a number below `bound`, which must not be zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.random_range(0..bound)
    }

    /// Returns a number from `least` to `most`, inclusive.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        self.0.random_range(least..=most)
    }

    /// Returns true with this probability, in thousandths.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1_000) < permille
    }

    /// Returns one of these elements. There must be at least one.
    pub fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        *all.choose(&mut self.0).expect("the caller gives at least one element")
    }
}
