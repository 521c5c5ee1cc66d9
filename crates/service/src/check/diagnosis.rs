//! Diagnoses a counterexample, in order to suggest a *remedy*: a short piece of advice to the service's
//! author. It replays the failing run with one thing changed, such as the time of an update, and blames that
//! thing only if the mistake disappears. `counterexample.rs` prints the results, and `mod.rs` defines *run*
//! and *record*.

use super::{
    counterexample::{Mistake, RecordNames, Run},
    history::Record,
    replay::{Event, Subject, is_same, map_records},
};
use std::{collections::BTreeSet, sync::Arc};

/// A function that changes the time of a record for an experiment.
pub type Retime<'a> = &'a dyn Fn(&mut Record);

/// Advice on how to fix a mistake, or `None` if no known cause matches.
type Remedy = Option<&'static str>;

/// The units of a pause with their lengths in milliseconds.
const UNITS: [(&str, u64); 5] =
    [("days", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000), ("ms", 1)];

/// A pause that exceeds the usual time limits of a service: 1,000 days.
const LONG_PAUSE_MS: u64 = 86_400_000_000;

/// Finds out whether the mistake depends on the times of the updates: on a tie, a wrong clock, or a pause.
/// Returns one line for each such finding, and a remedy.
///
/// `still_fails` replays the run with changed times, and returns whether the mistake is still there.
pub fn diagnose_times(
    names: &RecordNames,
    still_fails: &dyn Fn(Retime<'_>) -> bool,
) -> (Vec<String>, Remedy) {
    // Skip duplicates, whose names end in `'`, and expiries and ticks, which have no time.
    let is_timed = |record: &&Arc<Record>| record.time_ms > 0 && names.name(record).len() == 1;
    let mut updates: Vec<_> = names.0.iter().filter(is_timed).collect();
    let fails_with_time = |moved: &Record, time_ms: u64| {
        still_fails(&|record| {
            if record.id == moved.id {
                record.time_ms = time_ms;
            }
        })
    };

    // For each pair of updates, try breaking a tie or correcting a clock.
    let mut lines = Vec::new();
    let mut remedy = None;
    for (index, later) in updates.iter().enumerate() {
        for earlier in &updates[..index] {
            let [a, b] = [earlier, later].map(|record| names.name(record));
            let has_seen =
                names.0.iter().any(|record| record.id == earlier.id && later.has_seen(record));

            // Try a millisecond and a second, because a service may round its times to seconds.
            let with_any_step = |is_fixed: &dyn Fn(u64) -> bool| is_fixed(1) || is_fixed(1_000);
            let is_fixed_by_order = |step_ms| !fails_with_time(later, earlier.time_ms + step_ms);
            let is_fixed_without_tie = |step_ms| {
                let other_ms =
                    if has_seen { later.time_ms - step_ms } else { later.time_ms + step_ms };
                is_fixed_by_order(step_ms) && !fails_with_time(earlier, other_ms)
            };

            if later.time_ms == earlier.time_ms && with_any_step(&is_fixed_without_tie) {
                lines.push(format!("{a} and {b} have the same time."));
                remedy.get_or_insert(if has_seen { WRONG_CLOCK } else { TIE });
            } else if has_seen
                && later.time_ms < earlier.time_ms
                && with_any_step(&is_fixed_by_order)
            {
                let error = format_duration(earlier.time_ms - later.time_ms);
                lines.push(format!("{b} has seen {a}, but its time is {error} earlier."));
                remedy.get_or_insert(WRONG_CLOCK);
            }
        }
    }

    // Keep the order of the times, but make all pauses very short or very long.
    let times: BTreeSet<_> = updates.iter().map(|record| record.time_ms).collect();
    let Some(&first_ms) = times.first() else { return (lines, remedy) };
    let fails_with_pauses = |pause_ms: u64| {
        still_fails(&|record| {
            if record.time_ms > 0 {
                record.time_ms = first_ms + pause_ms * times.range(..record.time_ms).count() as u64;
            }
        })
    };

    let needs_long_pause = !fails_with_pauses(1);
    if needs_long_pause || (lines.is_empty() && !fails_with_pauses(LONG_PAUSE_MS)) {
        updates.sort_by_key(|record| record.time_ms);
        for pair in updates.windows(2).filter(|pair| pair[0].time_ms < pair[1].time_ms) {
            let [a, b] = [pair[0], pair[1]].map(|record| names.name(record));
            lines.push(format!(
                "{b} is made {} after {a}.",
                format_duration(pair[1].time_ms - pair[0].time_ms)
            ));
        }
    }

    (lines, if needs_long_pause { Some(LATE_UPDATE) } else { remedy })
}

/// Returns the remedy for two runs that apply the same updates in different orders, and then answer the query
/// at `query_index` differently.
pub fn diagnose_order(subject: &Subject, runs: &[Run; 2], query_index: usize) -> Remedy {
    if differ_by_rounding(runs.each_ref().map(|run| format!("{:?}", run.1[query_index]))) {
        return Some(ROUNDING);
    }

    // Nothing depends on the last update of either run, so a replay can leave that update out to see whether
    // it has an effect.
    let [one, other] = runs.each_ref().map(|run| run.0.iter().rev().find_map(Event::record));
    let last = [one?.id, other?.id];
    let has_no_effect = |(events, answers): &Run, id| {
        let mut other_events = events.clone();
        other_events.retain(|event| event.record().is_none_or(|record| record.id != id));
        subject
            .answers_after(&other_events)
            .is_some_and(|without| is_same(&answers[query_index], &without[query_index]))
    };

    if last[0] == last[1] {
        None
    } else if has_no_effect(&runs[0], last[1]) && has_no_effect(&runs[1], last[0]) {
        Some(OVERWRITING)
    } else if has_no_effect(&runs[0], last[0]) || has_no_effect(&runs[1], last[1]) {
        Some(CONDITION)
    } else {
        None
    }
}

/// Returns the remedy for a panic with this message.
pub fn diagnose_panic(subject: &Subject, message: &str, events: &[Event]) -> Remedy {
    let mut latest_ms = 0;
    let in_order = map_records(events, |record| {
        if record.time_ms > 0 {
            latest_ms = record.time_ms.max(latest_ms);
            record.time_ms = latest_ms;
        }
    });

    if subject.answers_after(events).is_none() && subject.answers_after(&in_order).is_some() {
        return Some(EARLIER_TIME);
    }
    if message.contains("overflow") {
        return Some(OVERFLOW);
    }
    has_concurrent_updates(events).then_some(UNEXPECTED_VALUE)
}

/// Returns the remedy for a violated property, if the times of the updates are not the cause.
pub fn diagnose_property(mistake: Mistake, events: &[Event]) -> Remedy {
    (mistake == Mistake::Always && has_concurrent_updates(events)).then_some(INVARIANT)
}

const TIE: &str = "Equal times need a winner that is the same at every replica. Compare \
    `(update.time_ms, update.id)`, or keep the value in a `chinwag::crdt::Register`.";
const WRONG_CLOCK: &str = "Clocks can be wrong, so a time does not tell which update came first. Let an \
    update win over all that it has seen, as a `chinwag::crdt::Register` does.";
const LATE_UPDATE: &str = "An update can arrive after any delay, and must then have the same effect as if it \
    had come in time. Keep the data that it needs for that, or ignore it in both cases.";
const EARLIER_TIME: &str = "An update can have an earlier time than those that were applied before it, \
    because it is late or its client has a wrong clock. Handle that case.";
const ROUNDING: &str = "A sum of `f64` depends on the order of its terms. Add integers instead.";
const OVERWRITING: &str = "The update that arrives last overwrites the other one. Keep an assigned value in \
    a `chinwag::crdt::Register`, and elements that come and go in a `Set` or a `Map`.";
const CONDITION: &str = "An update has no effect if it arrives after the other one. Remove that condition \
    from `apply`, or make the operation an ordered one with `Service::order`.";
const OVERFLOW: &str = "Use wrapping arithmetic or a wider type.";
const UNEXPECTED_VALUE: &str = "An operation can meet a value that its client has not seen, because a \
    concurrent update can come first. Handle that case, for example a missing entry.";
const INVARIANT: &str = "Concurrent causal updates do not see each other. If the property needs that, make \
    the operations ordered ones, and test the condition in `Service::decide`.";

fn has_concurrent_updates(events: &[Event]) -> bool {
    let records: Vec<_> = events.iter().filter_map(Event::record).collect();
    records.windows(2).any(|pair| pair[0].id != pair[1].id && !pair[1].has_seen(pair[0]))
}

/// Returns whether two texts differ only in the last digits of numbers with fractions.
fn differ_by_rounding(texts: [String; 2]) -> bool {
    let [one, other] = texts.each_ref().map(|text| text.split(|c| "()[]{},: ".contains(c)));
    one.zip(other).all(|(a, b)| match (a.parse::<f64>(), b.parse::<f64>()) {
        (Ok(x), Ok(y)) if a.contains('.') => (x - y).abs() <= 1e-6 * x.abs().max(1e-6),
        _ => a == b,
    })
}

/// Formats a number of milliseconds, for example as `3 days 4 h 20 ms`.
pub fn format_duration(mut ms: u64) -> String {
    let parts = UNITS.map(|(name, unit_ms)| {
        let count = ms / unit_ms;
        ms %= unit_ms;
        let name = if count == 1 && name == "days" { "day" } else { name };
        (count > 0).then(|| format!("{count} {name}"))
    });
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}
