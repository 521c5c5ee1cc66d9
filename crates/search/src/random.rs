//! Makes random histories, in which a few authors make several updates each. `scripts.rs` makes the records
//! from which this module chooses, and `shrink.rs` shortens a history with a mistake.

use super::{
    Failure,
    history::{History, Record, View, merged},
    scripts::{Client, FIRST_TIME_MS, Scripts, repetitions},
};
use chinwag_proto::{ClientId, RequestId, Serial, Timestamp};
use rand::{
    RngExt, SeedableRng,
    rngs::Xoshiro256PlusPlus,
    seq::{IndexedRandom, SliceRandom},
};
use std::collections::BTreeSet;

/// The usual lengths of a history in records, and that of one history in [`LONG_ONE_IN`].
const LENGTHS: [usize; 5] = [4, 4, 6, 8, 12];
const LONG_RECORDS: usize = 24;
const LONG_ONE_IN: u32 = 50;

/// Maximum number of repetitions in a history.
const REPETITIONS_MAX: usize = 3;

/// The units in which people choose time limits, from a second to a year, in milliseconds.
const UNITS_MS: [u64; 6] = [1_000, 60_000, 3_600_000, 86_400_000, 604_800_000, 31_536_000_000];

/// The binary logarithm of the longest pause and of the largest error of a clock: about two years.
const PAUSE_BITS: u32 = 36;

/// The source of all histories of one search.
pub struct Generator {
    random: Xoshiro256PlusPlus,
    /// The time limits of the service, in milliseconds.
    durations_ms: Vec<u64>,
    /// The kinds of operations that the scripts have had.
    kinds: Vec<String>,
}

/// The choices that hold for one whole history. Histories that differ in them find more than histories that
/// all mix everything (swarm testing: Groce et al., ISSTA 2012).
struct Style {
    length: usize,
    /// A kind that only a long history allows is not known, and so is never avoided.
    avoided_kinds: BTreeSet<String>,
    /// The probability that an author has read all updates so far.
    up_to_date: f64,
    /// Most pauses and errors of clocks are small multiples of this time.
    unit_ms: u64,
    /// The first records belong to the earlier version, if the search has one.
    old_records: usize,
    has_wrong_clocks: bool,
}

struct Author {
    /// The next update.
    id: RequestId,
    number: u64,
    seen: Timestamp,
    clock_error_ms: i64,
}

impl Generator {
    pub fn new(seed: u64, durations_ms: Vec<u64>, kinds: Vec<String>) -> Self {
        Self { random: Xoshiro256PlusPlus::seed_from_u64(seed), durations_ms, kinds }
    }

    /// Adds records to an empty history, and judges it after each one.
    pub fn fill(&mut self, history: &mut History, scripts: &mut Scripts) -> Result<(), Failure> {
        let style = self.style();
        let mut authors = self.authors(&style, history);
        let mut now_ms = FIRST_TIME_MS + self.random.random_range(0..1 << PAUSE_BITS);
        // An author can have no operation for the value that it sees.
        for _ in 0..style.length {
            let pause_ms = self.pause_ms(&style);
            now_ms += pause_ms;
            let index = self.random.random_range(0..authors.len());
            let author = &mut authors[index];
            if style.has_wrong_clocks && self.random.random_ratio(1, 8) {
                author.clock_error_ms = self.clock_error_ms(&style);
            }
            let time_ms =
                now_ms.saturating_add_signed(author.clock_error_ms).max(FIRST_TIME_MS / 2);
            let client = Client { id: author.id, author: author.number, time_ms };
            let view = self.view(&style, history, &author.seen);
            let record = match self.repetition(history) {
                Some(record) => Some(record),
                None => {
                    let leaders = [view.clone(), self.view(&style, history, &view.ts)];
                    let mut records = scripts.updates_of(history, &client, &view, &leaders)?;
                    records.extend(scripts.own_updates(
                        history,
                        &leaders[1],
                        &[pause_ms.max(1)],
                    )?);
                    self.choose(&style, history, records)
                }
            };
            let Some(record) = record else { continue };
            if record.id == author.id {
                author.seen = merged(&view.ts, &record.ts);
                author.id.serial.number += self.random.random_range(1..4);
            }
            *history = history.with(record);
            scripts.judge(history, true)?;
        }
        Ok(())
    }

    fn style(&mut self) -> Style {
        let is_long = self.random.random_ratio(1, LONG_ONE_IN);
        let length = if is_long { LONG_RECORDS } else { self.any(&LENGTHS) };
        let mut kinds = self.kinds.clone();
        kinds.shuffle(&mut self.random);
        let wanted =
            if is_long { self.any(&[1, 1, 2]) } else { self.any(&[1, 2, 2, 3, 3, 4, usize::MAX]) };
        let unit_ms = match self.durations_ms.choose(&mut self.random) {
            Some(duration_ms) if self.random.random_bool(0.5) => duration_ms / 2,
            _ if self.random.random_bool(0.5) => self.any(&UNITS_MS) * self.any(&[1, 1, 5, 10]),
            _ => self.wide_ms(),
        };
        Style {
            length,
            avoided_kinds: kinds.into_iter().skip(wanted).collect(),
            up_to_date: self.any(&[0.1, 0.3, 0.6, 1.0]),
            unit_ms,
            old_records: self.random.random_range(0..=length),
            has_wrong_clocks: self.random.random_bool(0.5),
        }
    }

    fn authors(&mut self, style: &Style, history: &History) -> Vec<Author> {
        let mut numbers: Vec<u64> = (0..self.any(&[8, 100])).collect();
        numbers.shuffle(&mut self.random);
        numbers.truncate(self.any(&[2, 2, 3, 3, 4, 8]));
        let author = |number| {
            // Real clients have such identifiers, and the highest ones are reserved.
            let client = ClientId(self.random.random_range(1 << 32..u64::MAX - (1 << 32)));
            let serial = Serial {
                incarnation: self.any(&[0, 0, 1, 7]),
                number: self.any(&[0, 0, 254, 1 << 32]),
            };
            let clock_error_ms =
                if style.has_wrong_clocks { self.clock_error_ms(style) } else { 0 };
            Author {
                id: RequestId { client, serial },
                number,
                seen: history.zero(),
                clock_error_ms,
            }
        };
        numbers.into_iter().map(author).collect()
    }

    fn pause_ms(&mut self, style: &Style) -> u64 {
        match (self.random.random_range(0..10), self.durations_ms.choose(&mut self.random)) {
            (0 | 1, _) => 0,
            (2, _) => self.wide_ms(),
            (3 | 4, Some(duration_ms)) => {
                duration_ms.saturating_add_signed(self.random.random_range(-1..=1))
            }
            (3..=6, _) => style.unit_ms * self.random.random_range(1..=3),
            _ => self.random.random_range(0..=2 * style.unit_ms),
        }
    }

    fn clock_error_ms(&mut self, style: &Style) -> i64 {
        self.pause_ms(style).cast_signed() * self.any(&[-1, 1])
    }

    /// Returns a time for which each order of magnitude is equally probable.
    fn wide_ms(&mut self) -> u64 {
        let least = 1 << self.random.random_range(0..PAUSE_BITS);
        self.random.random_range(least..2 * least)
    }

    /// Returns the updates that somebody has seen, who had seen `seen` before.
    fn view(&mut self, style: &Style, history: &History, seen: &Timestamp) -> View {
        if self.random.random_bool(style.up_to_date) {
            return history.view_from(history.timestamp_of(history.all()));
        }
        // Half of the places are behind the history, and then no further update is seen.
        let further = history.records().nth(self.random.random_range(0..=2 * history.len()));
        history.view_from(further.map_or(seen.clone(), |record| merged(seen, &record.ts)))
    }

    fn repetition(&mut self, history: &History) -> Option<Record> {
        let is_allowed = history.len() - history.updates().count() < REPETITIONS_MAX;
        if !is_allowed || !self.random.random_ratio(1, 8) {
            return None;
        }
        repetitions(history).collect::<Vec<_>>().choose(&mut self.random).cloned()
    }

    /// Chooses a kind of operation first, so that a kind with many operations does not displace the others.
    fn choose(
        &mut self,
        style: &Style,
        history: &History,
        mut records: Vec<Record>,
    ) -> Option<Record> {
        let is_old = |record: &Record| record.sent.old.is_some();
        if history.len() < style.old_records && records.iter().any(is_old) {
            records.retain(is_old);
        }
        // Only expiries and ticks let deadlines pass, so no style avoids them.
        let is_wanted = |record: &Record| !style.avoided_kinds.contains(&record.sent.kind);
        if records.iter().any(|record| record.pause_ms.is_none() && is_wanted(record)) {
            records.retain(|record| record.pause_ms.is_some() || is_wanted(record));
        }
        let kinds: BTreeSet<_> = records.iter().map(|record| record.sent.kind.clone()).collect();
        let kind = kinds.into_iter().collect::<Vec<_>>().choose(&mut self.random)?.clone();
        records.retain(|record| record.sent.kind == kind);
        records.choose(&mut self.random).cloned()
    }

    fn any<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).expect("no list of choices is empty")
    }
}
