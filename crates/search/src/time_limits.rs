//! Finds the time limits of a service, such as the life of a tombstone. `lib.rs` then searches scripts with
//! exactly these pauses, because random pauses rarely fall between two limits that are close.

use super::{
    replay::{Event, Path, Subject, changed},
    scripts::FIRST_TIME_MS,
    surroundings::without_large_numbers,
};
use std::collections::BTreeSet;

/// The longest pause that is tried: about 17 years. The scripts must not reach the present time, or the
/// clock of the machine would count as a limit.
pub const PAUSE_MS_MAX: u64 = 1 << 39;

/// Maximum number of limits, because each costs a search.
const LIMITS_MAX: usize = 6;

/// Returns the pauses between two updates at which their value changes in more than its times, in
/// milliseconds. It uses those paths that have two updates.
pub fn find<'a>(subject: &Subject, paths: impl Iterator<Item = &'a Path>) -> BTreeSet<u64> {
    let mut limits = BTreeSet::new();
    for events in paths.map(Path::events) {
        let [Event::Apply(first), Event::Apply(second)] = &events[..] else { continue };
        if first.pause_ms.or(second.pause_ms).is_some() {
            continue;
        }
        // The second update can also be the older one, because it can arrive late.
        for later in [first.id, second.id] {
            let shape = |pause_ms| {
                let events = changed(&events, |record| {
                    record.time_ms = FIRST_TIME_MS + if record.id == later { pause_ms } else { 0 };
                });
                // Sorting hides the order in a `HashMap`.
                let mut text =
                    without_large_numbers(&format!("{:?}", subject.replay(&events).ok()))
                        .into_bytes();
                text.sort_unstable();
                text
            };
            add_changes(&shape, &mut limits);
        }
    }
    limits
}

/// Adds the pauses at which the shape changes, the shortest first.
fn add_changes(shape: &dyn Fn(u64) -> Vec<u8>, limits: &mut BTreeSet<u64>) {
    let last = shape(PAUSE_MS_MAX);
    let mut low = 1;
    // A value that has the pause itself changes all the time, and must not take all places.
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
