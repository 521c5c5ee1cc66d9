//! Discovers the time limits that are built into a service, such as the lifetime of a tombstone, by a binary
//! search over the pause between two updates. `mod.rs` then searches all short histories (*scripts*) with
//! exactly these pauses, because a random pause rarely falls between two limits that are close together.

use super::{
    environment::without_large_numbers,
    replay::{Event, Path, Subject, map_records},
    scripts::FIRST_TIME_MS,
};
use std::collections::BTreeSet;

/// The longest pause that is tried: about 17 years. The scripts must not reach the present time, or the
/// clock of the machine would count as a limit.
pub const PAUSE_MS_MAX: u64 = 1 << 39;

/// Maximum number of limits, because each costs a search.
const LIMITS_MAX: usize = 6;

/// Returns the pauses between two updates, in milliseconds, at which the resulting value changes its *shape*:
/// its `Debug` text without the times in it. Only paths with exactly two client updates are used.
pub fn find<'a>(subject: &Subject, paths: impl Iterator<Item = &'a Path>) -> BTreeSet<u64> {
    let mut limits = BTreeSet::new();
    for events in paths.map(Path::events) {
        let [Event::Apply(first), Event::Apply(second)] = &events[..] else { continue };
        if first.issued_after_ms.or(second.issued_after_ms).is_some() {
            continue;
        }

        // The second update can also be the older one, because it can arrive late.
        for later in [first.id, second.id] {
            let shape = |pause_ms| {
                let events = map_records(&events, |record| {
                    record.time_ms = FIRST_TIME_MS + if record.id == later { pause_ms } else { 0 };
                });
                let value = subject.replay(&events).ok();

                // Sorting the bytes makes the shape independent of the order in a `HashMap`.
                let mut text = without_large_numbers(&format!("{value:?}")).into_bytes();
                text.sort_unstable();
                text
            };
            bisect_limits(&shape, &mut limits);
        }
    }
    limits
}

/// Finds the shortest pauses at which the shape changes, and adds them to `limits`.
fn bisect_limits(shape: &dyn Fn(u64) -> Vec<u8>, limits: &mut BTreeSet<u64>) {
    let last = shape(PAUSE_MS_MAX);
    let mut low = 1;

    // Take at most two limits per call. A value that stores the pause itself changes with every pause, and
    // would otherwise use up `LIMITS_MAX`.
    for _ in 0..2 {
        let before = shape(low);
        if before == last || limits.len() == LIMITS_MAX {
            return;
        }

        let mut high = PAUSE_MS_MAX;
        while low + 1 < high {
            let middle = low.midpoint(high);
            if shape(middle) == before { low = middle } else { high = middle }
        }
        limits.insert(high);
        low = high;
    }
}
