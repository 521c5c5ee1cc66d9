//! Tests that a service depends neither on the machine's clock nor on the size of its cluster. The main
//! search would miss both, because it compares values within moments and has a fixed number of replicas.
//!
//! Each `find_*` function returns the lines of a counterexample, or `None` if it finds nothing. `mod.rs`
//! defines *script* and *run*.

use super::{
    Failure,
    counterexample::{Counterexample, Mistake, Run, short_debug},
    history::Record,
    replay::{Event, Path, Subject, first_difference, map_records},
};
use crate::dynamic::erased::{ErasedAnswer, ErasedService};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// After this time, every clock that counts seconds has moved.
const CLOCK_STEP: Duration = Duration::from_millis(1_050);

/// The units in which a service might store the time since 1970, from nanoseconds to days. Each is given in
/// nanoseconds.
const UNITS_NS: [u128; 7] =
    [1, 1_000, 1_000_000, 1_000_000_000, 60_000_000_000, 3_600_000_000_000, 86_400_000_000_000];

/// A number counts as the present time if it differs by less than this.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(600);

/// Shifts that move the times of a script from 2001 to 2011, and to 2201.
const SHIFTS_MS: [u64; 2] = [10 * YEAR_MS, 200 * YEAR_MS];
const YEAR_MS: u64 = 365 * 86_400_000;

/// A number at least this large could be a Unix time, which a service may rightly compare with an update's
/// time.
const TIME_MIN: u128 = 1_000_000_000;

/// Replays the first values of a search, and fails if one depends on the clock or on the cluster's size.
/// Sleeps first, if the clock has not advanced by a second since the search `began`.
pub fn test_early_values(
    subject: &Subject,
    early: &[(Path, Vec<ErasedAnswer>)],
    began: Instant,
) -> Result<(), Failure> {
    std::thread::sleep(CLOCK_STEP.saturating_sub(began.elapsed()));

    for (path, answers) in early {
        let run = (path.events(), answers.clone());
        let value = subject.replay(&run.0);
        let value =
            value.map_err(|reason| Counterexample::from_replay_error(subject, &run.0, reason))?;

        let is_equal =
            subject.answers(&value).is_ok_and(|now| first_difference(answers, &now).is_none());
        if !is_equal && let Some(failure) = Counterexample::find_nondeterminism(subject, &run) {
            return Err(failure);
        }

        if let Some(observations) =
            find_stored_clock(&run, &value).or_else(|| find_clock_comparison(subject, &run))
        {
            return Err(Counterexample::new(Mistake::Clock, &run.0, observations).into());
        }
        if let Some(observations) = find_stored_ts_length(subject, &run.0, &value) {
            return Err(Counterexample::new(Mistake::TimestampLength, &run.0, observations).into());
        }
    }
    Ok(())
}

/// Looks for the present time in a value, because a replay one second later does not reveal a clock that
/// counts minutes or days.
fn find_stored_clock((events, answers): &Run, value: &ErasedService) -> Option<Vec<String>> {
    let time = present_time_in(&format!("{value:?} {answers:?}"), &format_operations(events))?;
    Some(vec![
        format!("The value is {}.", short_debug(value)),
        format!("{time} is the present time."),
    ])
}

/// Finds a service that compares the time of an update with its own clock: the answers stay the same for any
/// time in the past, but not for one in the future.
fn find_clock_comparison(subject: &Subject, (events, answers): &Run) -> Option<Vec<String>> {
    let texts = format!("{} {:?}", format_operations(events), subject.queries);
    if numbers_in(&texts).any(|number| number >= TIME_MIN) {
        return None;
    }

    let [past, future] = SHIFTS_MS
        .map(|shift| subject.answers_after(&map_records(events, |record| record.time_ms += shift)));
    let future = future?;
    let index = first_difference(answers, &future)?;

    first_difference(answers, &past?).is_none().then(|| {
        let query = short_debug(&subject.queries[index]);
        vec![
            format!(
                "If these updates are made in the past, {query} answers {}.",
                short_debug(&answers[index])
            ),
            format!("If they are made in the future, it answers {}.", short_debug(&future[index])),
        ]
    })
}

/// Simulates a member that joins halfway through the events, which adds an entry to all later timestamps.
/// Returns observations if this changes the value.
fn find_stored_ts_length(
    subject: &Subject,
    events: &[Event],
    value: &ErasedService,
) -> Option<Vec<String>> {
    let widen = |record: &mut Record| {
        let entries = record.ts.len() + 1;
        record.prev = record.prev.widened(entries);
        record.ts = record.ts.widened(entries);
    };
    let (before, after) = events.split_at(events.len() / 2);
    let wider = subject.replay(&[before, &map_records(after, widen)].concat()).ok()?;

    // A value can also differ by chance, for example in the order of a list that `answer` sorts.
    let is_longer = format!("{wider:?}").len() > format!("{value:?}").len();
    let is_reproducible =
        || (0..2).all(|_| subject.replay(events).is_ok_and(|again| again == *value));
    (*value != wider && is_longer && is_reproducible()).then(|| {
        vec![
            format!("The value is {}.", short_debug(value)),
            format!("With one more member, it is {}.", short_debug(&wider)),
        ]
    })
}

/// Returns a text without the numbers that can be times or identifiers.
pub fn without_large_numbers(text: &str) -> String {
    let pieces = text.split_inclusive(|c: char| !c.is_ascii_digit());
    let is_large = |piece: &str| numbers_in(piece).any(|number| number >= TIME_MIN);

    let mut result = String::new();
    for piece in pieces {
        let kept = if is_large(piece) { piece.trim_start_matches(char::is_numeric) } else { piece };
        result.push_str(kept);
    }
    result
}

fn format_operations(events: &[Event]) -> String {
    let records = events.iter().filter_map(Event::record);
    format!("{:?}", records.map(|record| &record.decided.op).collect::<Vec<_>>())
}

fn numbers_in(text: &str) -> impl Iterator<Item = u128> {
    text.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok())
}

/// Returns a number or a date in the text that stands for the present time, and cannot come from the
/// operations.
fn present_time_in(text: &str, operations: &str) -> Option<String> {
    let now = UNIX_EPOCH.elapsed().ok()?.as_nanos();
    let is_now = |number: u128| {
        UNITS_NS.iter().any(|unit| number.abs_diff(now / unit) <= CLOCK_TOLERANCE.as_nanos() / unit)
    };

    // A number near those in the operations could be computed from them, so require ten times as much.
    let largest = numbers_in(operations).max().unwrap_or(0);
    let number = numbers_in(text).find(|number| is_now(*number) && *number / 10 > largest);
    let date = || today().filter(|date| text.contains(date) && !operations.contains(date));
    number.map(|number| number.to_string()).or_else(date)
}

/// Returns the date in UTC, such as `2026-12-27`.
fn today() -> Option<String> {
    let date = httpdate::fmt_http_date(SystemTime::now());
    let [_, day, month, year, ..] = date.split(' ').collect::<Vec<_>>()[..] else { return None };
    let month = "JanFebMarAprMayJunJulAugSepOctNovDec".find(month)? / 3 + 1;
    Some(format!("{year}-{month:02}-{day}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn present_time_is_found_in_any_unit() {
        let seconds = UNIX_EPOCH.elapsed().unwrap().as_secs();
        let texts = [seconds / 60, seconds * 1_000, seconds - 86_400, 7]
            .map(|n| format!("Item {{ at: {n} }}"));

        let found = texts.map(|text| present_time_in(&text, "[Add(5)]").is_some());

        assert_eq!(found, [true, true, false, false]);
        assert_eq!(present_time_in(&seconds.to_string(), &format!("[Add({})]", seconds / 2)), None);
    }
}
