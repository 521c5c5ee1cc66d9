//! Generates random histories, to find mistakes that need more updates than the exhaustive search can cover.
//! In each history, a few clients make several updates each. `scripts.rs` lists the records from which this
//! module chooses, and `shrink.rs` shortens a failing history. `history.rs` defines *record* and *view*.

use super::{
    Failure,
    history::{History, Record, View, merged},
    scripts::{Client, FIRST_TIME_MS, Scripts, duplicates},
};
use chinwag_proto::causal::{ClientId, RequestId, Serial, Timestamp};
use rand::{
    RngExt, SeedableRng,
    rngs::Xoshiro256PlusPlus,
    seq::{IndexedRandom, SliceRandom},
};
use std::collections::BTreeSet;

/// The lengths, in records, from which an ordinary history draws its own.
const LENGTHS: [usize; 5] = [4, 4, 6, 8, 12];
/// The length of a long history. One history in [`LONG_ONE_IN`] is long.
const LONG_RECORDS: usize = 24;
const LONG_ONE_IN: u32 = 50;

/// Maximum number of duplicate records in a history.
const DUPLICATES_MAX: usize = 3;

/// The units in which people choose time limits, from a second to a year, in milliseconds.
const UNITS_MS: [u64; 6] = [1_000, 60_000, 3_600_000, 86_400_000, 604_800_000, 31_536_000_000];

/// Arbitrary pauses and clock errors range up to 2 to the power of this many milliseconds, or about two
/// years.
const PAUSE_BITS: u32 = 36;

/// The source of all histories of one search.
pub struct Generator {
    random: Xoshiro256PlusPlus,
    /// The time limits of the service, in milliseconds.
    durations_ms: Vec<u64>,
    /// The kinds (enum variants) of operations that the exhaustive search has encountered.
    kinds: Vec<String>,
}

/// The parameters that stay fixed for one history. Varying them between histories finds more mistakes than
/// mixing everything in every history (swarm testing: Groce et al., ISSTA 2012).
struct Style {
    length: usize,
    /// The kinds of operations to leave out. A kind that the exhaustive search has not encountered is unknown
    /// here, so it is never left out.
    avoided_kinds: BTreeSet<String>,
    /// The probability that a client has read all updates so far.
    up_to_date: f64,
    /// Most pauses and errors of clocks are small multiples of this time.
    unit_ms: u64,
    /// When an upgrade is tested, this many records at the start come from the service's earlier version.
    old_records: usize,
    has_wrong_clocks: bool,
}

/// The state of one client between its updates.
struct Session {
    /// The identifier of the client's next update.
    id: RequestId,
    /// The client's number, as passed to the function that generates the sample operations.
    number: u64,
    seen: Timestamp,
    clock_error_ms: i64,
}

impl Generator {
    pub fn new(seed: u64, durations_ms: Vec<u64>, kinds: Vec<String>) -> Self {
        Self { random: Xoshiro256PlusPlus::seed_from_u64(seed), durations_ms, kinds }
    }

    /// Adds random records to an empty history, and checks it after each one.
    pub fn fill(&mut self, history: &mut History, scripts: &mut Scripts) -> Result<(), Failure> {
        let style = self.style();
        let mut sessions = self.sessions(&style, history);
        let mut now_ms = FIRST_TIME_MS + self.random.random_range(0..1 << PAUSE_BITS);

        // The history can end up shorter, because a client may have no operation for the value that it sees.
        for _ in 0..style.length {
            let pause_ms = self.pause_ms(&style);
            now_ms += pause_ms;

            let index = self.random.random_range(0..sessions.len());
            let session = &mut sessions[index];
            if style.has_wrong_clocks && self.random.random_ratio(1, 8) {
                session.clock_error_ms = self.clock_error_ms(&style);
            }
            let time_ms =
                now_ms.saturating_add_signed(session.clock_error_ms).max(FIRST_TIME_MS / 2);
            let client = Client { id: session.id, number: session.number, time_ms };

            let view = self.view(&style, history, &session.seen);
            let record = match self.maybe_duplicate(history) {
                Some(record) => Some(record),
                None => {
                    // The leader has seen either the same updates as the client, or possibly more.
                    let leaders = [view.clone(), self.view(&style, history, &view.ts)];
                    let mut records = scripts.client_updates(history, &client, &view, &leaders)?;
                    let pauses_ms = [pause_ms.max(1)];
                    records.extend(scripts.replica_updates(history, &leaders[1], &pauses_ms)?);
                    self.choose(&style, history, records)
                }
            };
            let Some(record) = record else { continue };

            if record.id == session.id {
                session.seen = merged(&view.ts, &record.ts);
                session.id.serial.number += self.random.random_range(1..4);
            }
            *history = history.with(record);
            scripts.check(history, /* is_complete */ true)?;
        }
        Ok(())
    }

    /// Draws the parameters of the next history.
    fn style(&mut self) -> Style {
        let is_long = self.random.random_ratio(1, LONG_ONE_IN);
        let length = if is_long { LONG_RECORDS } else { self.pick(&LENGTHS) };

        let mut kinds = self.kinds.clone();
        kinds.shuffle(&mut self.random);
        let kind_count = if is_long {
            self.pick(&[1, 1, 2])
        } else {
            self.pick(&[1, 2, 2, 3, 3, 4, usize::MAX])
        };

        let unit_ms = match self.durations_ms.choose(&mut self.random) {
            Some(duration_ms) if self.random.random_bool(0.5) => duration_ms / 2,
            _ if self.random.random_bool(0.5) => self.pick(&UNITS_MS) * self.pick(&[1, 1, 5, 10]),
            _ => self.log_uniform_ms(),
        };

        Style {
            length,
            avoided_kinds: kinds.into_iter().skip(kind_count).collect(),
            up_to_date: self.pick(&[0.1, 0.3, 0.6, 1.0]),
            unit_ms,
            old_records: self.random.random_range(0..=length),
            has_wrong_clocks: self.random.random_bool(0.5),
        }
    }

    /// Draws the clients of the next history.
    fn sessions(&mut self, style: &Style, history: &History) -> Vec<Session> {
        let mut numbers: Vec<u64> = (0..self.pick(&[8, 100])).collect();
        numbers.shuffle(&mut self.random);
        numbers.truncate(self.pick(&[2, 2, 3, 3, 4, 8]));

        let session = |number| {
            // Use large identifiers as real clients do, but avoid the highest ones, which are reserved.
            let client = ClientId(self.random.random_range(1 << 32..u64::MAX - (1 << 32)));
            let serial = Serial {
                incarnation: self.pick(&[0, 0, 1, 7]),
                number: self.pick(&[0, 0, 254, 1 << 32]),
            };
            let clock_error_ms =
                if style.has_wrong_clocks { self.clock_error_ms(style) } else { 0 };
            Session {
                id: RequestId { client, serial },
                number,
                seen: history.zero_ts(),
                clock_error_ms,
            }
        };
        numbers.into_iter().map(session).collect()
    }

    /// Draws a pause: zero, of any magnitude, next to a time limit of the service, or based on the style's
    /// unit.
    fn pause_ms(&mut self, style: &Style) -> u64 {
        match (self.random.random_range(0..10), self.durations_ms.choose(&mut self.random)) {
            (0 | 1, _) => 0,
            (2, _) => self.log_uniform_ms(),
            (3 | 4, Some(duration_ms)) => {
                duration_ms.saturating_add_signed(self.random.random_range(-1..=1))
            }
            (3..=6, _) => style.unit_ms * self.random.random_range(1..=3),
            _ => self.random.random_range(0..=2 * style.unit_ms),
        }
    }

    fn clock_error_ms(&mut self, style: &Style) -> i64 {
        self.pause_ms(style).cast_signed() * self.pick(&[-1, 1])
    }

    /// Returns a time for which each order of magnitude is equally probable.
    fn log_uniform_ms(&mut self) -> u64 {
        let least = 1 << self.random.random_range(0..PAUSE_BITS);
        self.random.random_range(least..2 * least)
    }

    /// Draws the set of updates that a client or leader sees now. It includes at least those that `seen`
    /// covers.
    fn view(&mut self, style: &Style, history: &History, seen: &Timestamp) -> View {
        if self.random.random_bool(style.up_to_date) {
            return history.view_from(history.timestamp_of(history.all()));
        }

        // About half of the indexes are out of range, in which case nothing new is seen.
        let further = history.records().nth(self.random.random_range(0..=2 * history.len()));
        history.view_from(further.map_or(seen.clone(), |record| merged(seen, &record.ts)))
    }

    /// Occasionally returns a duplicate of an earlier update, as if its client had retried at another
    /// replica.
    fn maybe_duplicate(&mut self, history: &History) -> Option<Record> {
        let is_allowed = history.len() - history.updates().count() < DUPLICATES_MAX;
        if !is_allowed || !self.random.random_ratio(1, 8) {
            return None;
        }
        duplicates(history).collect::<Vec<_>>().choose(&mut self.random).cloned()
    }

    /// Chooses one of the candidate records. It draws the kind of operation first, so that a kind with many
    /// operations does not crowd out the others.
    fn choose(
        &mut self,
        style: &Style,
        history: &History,
        mut records: Vec<Record>,
    ) -> Option<Record> {
        let is_old = |record: &Record| record.sent.unmigrated.is_some();
        if history.len() < style.old_records && records.iter().any(is_old) {
            records.retain(is_old);
        }

        // Only expiries and ticks let deadlines pass, so no style avoids them.
        let is_wanted = |record: &Record| !style.avoided_kinds.contains(&record.sent.kind);
        if records.iter().any(|record| record.issued_after_ms.is_none() && is_wanted(record)) {
            records.retain(|record| record.issued_after_ms.is_some() || is_wanted(record));
        }

        let kinds: BTreeSet<_> = records.iter().map(|record| record.sent.kind.clone()).collect();
        let kind = kinds.into_iter().collect::<Vec<_>>().choose(&mut self.random)?.clone();
        records.retain(|record| record.sent.kind == kind);
        records.choose(&mut self.random).cloned()
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).expect("no list of choices is empty")
    }
}
