//! Limits the rate of each kind of warning, and counts the suppressed ones.

use std::{collections::BTreeMap, time::Duration};

/// The minimum interval between two warnings of the same kind.
pub const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// A rate limiter for warnings. Its size is bounded, because the kinds are string constants.
#[derive(Debug, Default)]
pub struct Warnings {
    /// For each kind, the time of its last warning and the number of occurrences since then.
    last: BTreeMap<&'static str, (Duration, u64)>,
}

impl Warnings {
    /// Counts an occurrence. Returns the number of occurrences to report, or `None` if the last warning is
    /// too recent.
    pub fn count(&mut self, kind: &'static str, now: Duration) -> Option<u64> {
        let Some((warned_at, unreported)) = self.last.get_mut(kind) else {
            self.last.insert(kind, (now, 0));
            return Some(1);
        };

        *unreported += 1;
        if now < *warned_at + WARN_INTERVAL {
            return None;
        }

        let count = *unreported;
        *warned_at = now;
        *unreported = 0;
        Some(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_warnings_are_combined_and_counted() {
        let mut warnings = Warnings::default();
        let second = Duration::from_secs(1);
        let told: Vec<_> =
            (0..25).filter_map(|i| warnings.count("flood", i * second).map(|n| (i, n))).collect();
        assert_eq!(told, [(0, 1), (10, 10), (20, 10)]);
        assert_eq!(warnings.count("another", 25 * second), Some(1));
    }
}
