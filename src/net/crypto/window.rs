//! The replay window: which datagrams of one sender have arrived already.

/// The number of later datagrams of the same sender that may overtake a datagram before it is dropped.
pub const REPLAY_WINDOW: u64 = 1_024;

const WORDS: usize = (REPLAY_WINDOW / 64) as usize;

/// The highest received number, and a ring of bits for the numbers just below it.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    /// One above the highest; zero before the first.
    next: u64,
    seen: [u64; WORDS],
}

impl Window {
    /// Could this number be a new one?
    pub fn is_new(&self, number: u64) -> bool {
        number >= self.next
            || self.next - number <= REPLAY_WINDOW && self.seen[word(number)] & bit(number) == 0
    }

    /// Marks this number as received.
    pub fn mark(&mut self, number: u64) {
        if number >= self.next {
            let passed = (number - self.next).saturating_add(1).min(REPLAY_WINDOW);
            for n in (number + 1 - passed.min(number + 1))..=number {
                self.seen[word(n)] &= !bit(n);
            }
            self.next = number + 1;
        }
        self.seen[word(number)] |= bit(number);
    }
}

fn word(number: u64) -> usize {
    (number % REPLAY_WINDOW / 64) as usize
}

fn bit(number: u64) -> u64 {
    1 << (number % 64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
    use std::collections::BTreeSet;

    /// Compares the window with a set of all received numbers.
    #[test]
    fn replay_window_accepts_recent_numbers_once() {
        let mut window = Window::default();
        let mut record_arrival = BTreeSet::new();
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(7);
        let mut refused = 0;
        for _ in 0..100_000 {
            let highest = record_arrival.last().copied();
            let jump = if rng.random_ratio(1, 1_000) { 5_000 } else { 3 };
            let back = if rng.random_ratio(1, 4) { 1_500 } else { 20 };
            let number: u64 = highest.unwrap_or(0) + rng.random_range(0..jump);
            let number = number.saturating_sub(rng.random_range(0..back));
            let near = highest.is_none_or(|highest| number + REPLAY_WINDOW > highest);
            let expected = near && !record_arrival.contains(&number);
            assert_eq!(window.is_new(number), expected, "{number} at {highest:?}");
            refused += u32::from(!expected);
            if expected {
                window.mark(number);
                record_arrival.insert(number);
            }
        }
        assert!((10_000..90_000).contains(&refused), "{refused}");
    }
}
