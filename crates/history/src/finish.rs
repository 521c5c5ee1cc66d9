//! Turns a recording into a history: finds the write of each value, and the transactions that took place.
//! Checks nothing, and refuses only histories that no verdict could be about.

use super::{
    names::{key_name, session_name, value_name},
    record::{
        History, HistoryError, NONE, OPERATIONS_MAX, Op, Outcome, RecordedTxn, Recorder, Txn,
        Writer,
    },
};
use hashbrown::HashMap;
use std::{ops::Range, sync::Arc};

const UNKNOWN_READS: &str = "reads of transactions with an unknown outcome";

/// The writer of each value of a key: its place in `recorded`, and the operation.
type Sources = HashMap<(u32, u32), (usize, usize)>;

impl Recorder {
    /// Builds the history.
    ///
    /// Fails if it has more than [`OPERATIONS_MAX`] operations, or if a value was written to a key twice:
    /// then nobody can tell which of the writes was read, and to decide is NP-hard.
    pub fn finish(mut self) -> Result<History, HistoryError> {
        if self.ops.len() > OPERATIONS_MAX {
            let what =
                format!("{} operations; at most {OPERATIONS_MAX} are judged", self.ops.len());
            return Err(HistoryError { line: 0, what });
        }
        self.set_up()?;
        let mut sources = self.sources()?;
        let is_read = self.committed(&sources);
        self.count_unchecked(&is_read);
        let (txns, renumbered) = self.transactions(&is_read);
        sources.retain(|_, (recorded, _)| is_read[*recorded] || self.has_failed(*recorded));
        let writer = |recorded: usize, op: usize| {
            if self.has_failed(recorded) {
                Writer::Failed
            } else {
                Writer::Of(renumbered[recorded], op as u32)
            }
        };
        let writers =
            sources.into_iter().map(|(written, (recorded, op))| (written, writer(recorded, op)));
        let writers = writers.collect();
        let loose = self.sessions.texts.len() - self.sessions.ids.len();
        if loose > 0 {
            self.keys.texts.push(Arc::from("")); // See `History::session_order`.
        }
        let ignored = self.ignored.iter().filter(|(_, count)| **count > 0);
        Ok(History {
            writers,
            notes: ignored.map(|(reason, count)| format!("{reason} ({count})")).collect(),
            sessions: self.sessions.texts,
            keys: self.keys.texts,
            values: self.values.texts,
            ops: self.ops,
            txns,
            loose,
        })
    }

    fn range(&self, recorded: usize) -> Range<usize> {
        let end =
            self.recorded.get(recorded + 1).map_or(self.ops.len(), |next| next.first as usize);
        self.recorded[recorded].first as usize..end
    }

    fn has_failed(&self, recorded: usize) -> bool {
        self.recorded[recorded].outcome == Outcome::Failed
    }

    /// Returns the writer of each value. A successful write has priority over a failed one, because the
    /// failed one was repeated.
    fn sources(&self) -> Result<Sources, HistoryError> {
        let mut sources: Sources = HashMap::new();
        for recorded in 0..self.recorded.len() {
            for op in self.range(recorded).filter(|op| self.ops[*op].is_write) {
                let Op { key, value, .. } = self.ops[op];
                let known =
                    sources.get(&(key, value)).filter(|(other, _)| !self.has_failed(*other));
                match known {
                    Some(_) if self.has_failed(recorded) => {}
                    Some((other, _)) => return Err(self.twice(*other, recorded, op)),
                    None => drop(sources.insert((key, value), (recorded, op))),
                }
            }
        }
        Ok(sources)
    }

    fn twice(&self, first: usize, second: usize, op: usize) -> HistoryError {
        let recorded = [self.recorded[first], self.recorded[second]];
        let by = |recorded: RecordedTxn| {
            let session = session_name(&self.sessions.texts[recorded.session as usize]);
            let line = if recorded.line > 0 {
                format!(" in line {}", recorded.line)
            } else {
                String::new()
            };
            format!("by {session}{line}")
        };
        let remedy = if recorded.iter().any(|recorded| recorded.outcome == Outcome::Unknown) {
            "record a write and its retry as one operation, or give the retry another value"
        } else {
            "give each write of a key its own value"
        };
        let what = format!(
            "{} is written twice, {} and {}, so a read of it does not tell its write: {remedy}",
            self.written(op),
            by(recorded[0]),
            by(recorded[1])
        );
        HistoryError { line: recorded[1].line as usize, what }
    }

    fn written(&self, op: usize) -> String {
        let Op { key, value, .. } = self.ops[op];
        let key = &self.keys.texts[key as usize];
        let value = &self.values.texts[value as usize];
        format!("{}={}", key_name(key), value_name(value))
    }

    /// Turns writes that only set up the store into reads of the initial value, which say nothing there.
    fn set_up(&mut self) -> Result<(), HistoryError> {
        let Some(initial) =
            self.initial.as_deref().and_then(|initial| self.values.ids.get(initial))
        else {
            return Ok(());
        };
        let initial = *initial;
        let mut has_begun = vec![false; self.sessions.texts.len()];
        for recorded in 0..self.recorded.len() {
            let is_set_up = |op: usize| self.ops[op].is_write && self.ops[op].value == initial;
            let RecordedTxn { session, line, .. } = self.recorded[recorded];
            has_begun[session as usize] |= !self.range(recorded).all(is_set_up);
            let wrong = self.range(recorded).find(|op| is_set_up(*op));
            if let Some(op) = wrong
                && has_begun[session as usize]
                && !self.has_failed(recorded)
            {
                let what = format!(
                    "{} is written here, but that is said to be the initial value: only the first \
                     transactions of a session may write it, and nothing else",
                    self.written(op)
                );
                return Err(HistoryError { line: line as usize, what });
            }
        }
        for op in self.ops.iter_mut().filter(|op| op.value == initial) {
            op.value = NONE;
            op.is_write = false;
        }
        Ok(())
    }

    /// Counts the parts of the recording that are not checked.
    fn count_unchecked(&mut self, took_place: &[bool]) {
        for (recorded, took_place) in took_place.iter().enumerate() {
            let ops = &self.ops[self.range(recorded)];
            let writes = ops.iter().filter(|op| op.is_write).count();
            let reads = ops.len() - writes;
            let (unread, reason) = match self.recorded[recorded].outcome {
                Outcome::Committed => continue,
                Outcome::Failed => (0, "reads of failed transactions"),
                Outcome::Unknown if *took_place => (0, UNKNOWN_READS),
                Outcome::Unknown => (writes, UNKNOWN_READS),
            };
            *self.ignored.entry(reason).or_default() += reads;
            *self.ignored.entry("writes with an unknown outcome that nobody read").or_default() +=
                unread;
        }
    }

    /// Which transactions took place.
    fn committed(&self, sources: &Sources) -> Vec<bool> {
        let is = |outcome| move |recorded: &RecordedTxn| recorded.outcome == outcome;
        let mut took_place: Vec<bool> = self.recorded.iter().map(is(Outcome::Committed)).collect();
        if !self.recorded.iter().any(is(Outcome::Unknown)) {
            return took_place;
        }
        for recorded in
            (0..self.recorded.len()).filter(|b| self.recorded[*b].outcome == Outcome::Committed)
        {
            for op in self.range(recorded).filter(|op| !self.ops[*op].is_write) {
                let source = sources.get(&(self.ops[op].key, self.ops[op].value));
                if let Some((source, _)) = source.filter(|(source, _)| !self.has_failed(*source)) {
                    took_place[*source] = true;
                }
            }
        }
        took_place
    }

    /// The transactions that took place, by session, and the new number of each.
    fn transactions(&mut self, took_place: &[bool]) -> (Vec<Txn>, Vec<u32>) {
        let mut order: Vec<usize> = (0..self.recorded.len()).collect();
        order.sort_by_key(|recorded| self.recorded[*recorded].session); // Stable: sessions keep their order.
        let mut counted = vec![0; self.sessions.texts.len()];
        let mut all = Vec::new();
        for recorded in order {
            let told = self.recorded[recorded];
            let range = self.range(recorded);
            counted[told.session as usize] += 1;
            if took_place[recorded] && !range.is_empty() {
                let session = told.session;
                let number = counted[told.session as usize];
                let first = range.start as u32;
                let end = range.end as u32;
                let reads = told.outcome == Outcome::Committed;
                let txn = Txn {
                    session,
                    pos: 1,
                    number,
                    line: told.line,
                    first,
                    end,
                    reads,
                    after: NONE,
                };
                all.push((recorded, txn));
            }
        }
        let mut txns = Vec::<Txn>::new();
        let mut renumbered = vec![NONE; self.recorded.len()];
        let mut loose = Vec::new();
        for (place, (recorded, mut txn)) in all.iter().copied().enumerate() {
            let last = txns.last().filter(|last| last.session == txn.session);
            let pos = last.map_or(0, |last| last.pos);
            let goes_on = all.get(place + 1).is_some_and(|(_, next)| next.session == txn.session);
            if goes_on && !txn.reads {
                txn.after = if pos > 0 { txns.len() as u32 - 1 } else { NONE };
                loose.push((recorded, txn));
                continue;
            }
            txn.pos = pos + 1;
            renumbered[recorded] = txns.len() as u32;
            txns.push(txn);
        }
        for (recorded, mut txn) in loose {
            let name = Arc::clone(&self.sessions.texts[txn.session as usize]);
            txn.session = self.sessions.texts.len() as u32;
            self.sessions.texts.push(name);
            renumbered[recorded] = txns.len() as u32;
            txns.push(txn);
        }
        (txns, renumbered)
    }
}
