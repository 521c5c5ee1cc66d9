//! Tests that a service depends neither on the clock nor on the size of its cluster.

use super::{
    Failure,
    counterexample::{Counterexample, Mistake, short},
    history::Record,
    replay::{Event, Path, Subject, first_difference, is_same},
};
use crate::encoding::erased::ErasedAnswer;
use std::{
    rc::Rc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// After this time, every clock that counts seconds has moved.
const CLOCK_STEP: Duration = Duration::from_millis(1_050);

/// The units in which a value can count the time since 1970, in nanoseconds: from these to days.
const UNITS_NS: [u128; 7] =
    [1, 1_000, 1_000_000, 1_000_000_000, 60_000_000_000, 3_600_000_000_000, 86_400_000_000_000];

/// A number counts as the present time if it differs by less than this.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(600);

/// Computes the first values of a search again, once the clock has moved since the search `began`.
pub fn test_early_values(
    subject: &Subject,
    early: &[(Path, Vec<ErasedAnswer>)],
    began: Instant,
) -> Result<(), Failure> {
    std::thread::sleep(CLOCK_STEP.saturating_sub(began.elapsed()));
    for (path, answers) in early {
        let events = path.events();
        let value = subject.replay(&events);
        let value = value.map_err(|why| Counterexample::of_trouble(subject, &events, why))?;
        let run = (events, answers.clone());
        let is_equal =
            subject.answers(&value).is_ok_and(|now| first_difference(answers, &now).is_none());
        if !is_equal && let Some(failure) = Counterexample::of_chance(subject, &run) {
            return Err(failure);
        }
        let events = &run.0;
        // Waiting cannot find a clock that counts minutes or days, but its numbers are conspicuous.
        let mut ops = events
            .iter()
            .filter_map(Event::record)
            .map(|record| format!("{:?}", record.decided.op));
        if let Some(time) = present_time_in(&format!("{value:?} {answers:?}"))
            && ops.all(|op| present_time_in(&op).is_none())
        {
            let seen = vec![
                format!("The value is {}.", short(&value)),
                format!("{time} is the present time."),
            ];
            return Err(Counterexample::new(Mistake::Clock, events, seen).into());
        }
        let wider = subject.replay(&with_new_member(events));
        if let (Ok(wider), Ok(again)) = (wider, subject.replay(events))
            && !is_same(&value, &wider)
            && is_same(&value, &again)
            && subject.replay(events).is_ok_and(|third| is_same(&value, &third))
            && format!("{value:?}").len() != format!("{wider:?}").len()
        {
            let seen = vec![
                format!("The value is {}.", short(&value)),
                format!("With one more member, it is {}.", short(&wider)),
            ];
            return Err(Counterexample::new(Mistake::TimestampLength, events, seen).into());
        }
    }
    Ok(())
}

/// Returns the same events, in which the timestamps of the second half have one more entry.
fn with_new_member(events: &[Event]) -> Vec<Event> {
    let mut events = events.to_vec();
    let half = events.len() / 2;
    for event in &mut events[half..] {
        if let Event::Apply(record) | Event::Repeat(record) = event {
            let entries = record.ts.len() + 1;
            let prev = record.prev.widened(entries);
            *record =
                Rc::new(Record { prev, ts: record.ts.widened(entries), ..Record::clone(record) });
        }
    }
    events
}

/// Returns a number or a date in the text that stands for the present time.
fn present_time_in(text: &str) -> Option<String> {
    let now = UNIX_EPOCH.elapsed().ok()?.as_nanos();
    let is_now = |number: u128| {
        UNITS_NS.iter().any(|unit| number.abs_diff(now / unit) <= CLOCK_TOLERANCE.as_nanos() / unit)
    };
    let mut numbers = text.split(|c: char| !c.is_ascii_digit());
    let number = numbers.find(|digits| digits.parse().is_ok_and(is_now)).map(str::to_owned);
    number.or_else(|| today().filter(|date| text.contains(date)))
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

        let found = texts.map(|text| present_time_in(&text).is_some());

        assert_eq!(found, [true, true, false, false]);
    }
}
