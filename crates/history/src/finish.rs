//! Turns a recording into a history: finds the write of each value, and the transactions that took place.
//! Judges nothing, and refuses only histories that no verdict could be about.

use super::{
    names::{key_name, session_name, value_name},
    record::{
        Begun, History, HistoryError, NONE, OPERATIONS_MAX, Op, Outcome, Recorder, Txn, Writer,
    },
};
use hashbrown::HashMap;
use std::{ops::Range, sync::Arc};

const UNKNOWN_READS: &str = "reads of transactions with an unknown outcome";
const WRITTEN_INITIAL: &str = "reads of the usual initial value that count as reads of a write, because the \
                               history writes that value (--initial changes this)";

/// The writer of each value of a key: its place in `begun`, and the operation.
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
        self.read_initials(&sources);
        let is_read = self.took_place(&sources);
        self.count_unjudged(&is_read);
        let (txns, renumbered) = self.transactions(&is_read);
        sources.retain(|_, (begun, _)| is_read[*begun] || self.has_failed(*begun));
        let writer = |begun: usize, op: usize| {
            if self.has_failed(begun) {
                Writer::Failed
            } else {
                Writer::Of(renumbered[begun], op as u32)
            }
        };
        let writers =
            sources.into_iter().map(|(written, (begun, op))| (written, writer(begun, op)));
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

    fn range(&self, begun: usize) -> Range<usize> {
        let end = self.begun.get(begun + 1).map_or(self.ops.len(), |next| next.first as usize);
        self.begun[begun].first as usize..end
    }

    fn has_failed(&self, begun: usize) -> bool {
        self.begun[begun].outcome == Outcome::Failed
    }

    /// Returns the writer of each value. A successful write has priority over a failed one, because the
    /// failed one was repeated.
    fn sources(&self) -> Result<Sources, HistoryError> {
        let mut sources: Sources = HashMap::new();
        for begun in 0..self.begun.len() {
            for op in self.range(begun).filter(|op| self.ops[*op].is_write) {
                let Op { key, value, .. } = self.ops[op];
                let known =
                    sources.get(&(key, value)).filter(|(other, _)| !self.has_failed(*other));
                match known {
                    Some(_) if self.has_failed(begun) => {}
                    Some((other, _)) => return Err(self.twice(*other, begun, op)),
                    None => drop(sources.insert((key, value), (begun, op))),
                }
            }
        }
        Ok(sources)
    }

    fn twice(&self, first: usize, second: usize, op: usize) -> HistoryError {
        let begun = [self.begun[first], self.begun[second]];
        let by = |begun: Begun| {
            let session = session_name(&self.sessions.texts[begun.session as usize]);
            let line =
                if begun.line > 0 { format!(" in line {}", begun.line) } else { String::new() };
            format!("by {session}{line}")
        };
        let remedy = if begun.iter().any(|begun| begun.outcome == Outcome::Unknown) {
            "record a write and its retry as one operation, or give the retry another value"
        } else {
            "give each write of a key its own value"
        };
        let what = format!(
            "{} is written twice, {} and {}, so a read of it does not tell its write: {remedy}",
            self.written(op),
            by(begun[0]),
            by(begun[1])
        );
        HistoryError { line: begun[1].line as usize, what }
    }

    fn written(&self, op: usize) -> String {
        let Op { key, value, .. } = self.ops[op];
        let key = &self.keys.texts[key as usize];
        let value = &self.values.texts[value as usize];
        format!("{}={}", key_name(key), value_name(value))
    }

    /// Turns writes that only set up the store into reads of the initial value, which say nothing there.
    fn set_up(&mut self) -> Result<(), HistoryError> {
        let initial = self.initial.as_ref().filter(|initial| initial.is_certain);
        let Some(initial) = initial.and_then(|initial| self.values.ids.get(&*initial.value)) else {
            return Ok(());
        };
        let initial = *initial;
        let mut has_begun = vec![false; self.sessions.texts.len()];
        for begun in 0..self.begun.len() {
            let is_set_up = |op: usize| self.ops[op].is_write && self.ops[op].value == initial;
            let Begun { session, line, .. } = self.begun[begun];
            has_begun[session as usize] |= !self.range(begun).all(is_set_up);
            let wrong = self.range(begun).find(|op| is_set_up(*op));
            if let Some(op) =
                wrong.filter(|_| has_begun[session as usize] && !self.has_failed(begun))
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

    fn read_initials(&mut self, sources: &Sources) {
        let initial =
            self.initial.as_ref().and_then(|initial| self.values.ids.get(&*initial.value));
        let Some(initial) = initial.copied() else { return };
        for op in 0..self.ops.len() {
            let Op { key, value, is_write } = self.ops[op];
            let source = sources.get(&(key, value)).filter(|(begun, _)| !self.has_failed(*begun));
            if !is_write && value == initial {
                match source {
                    None => self.ops[op].value = NONE,
                    Some(_) => self.ignore(WRITTEN_INITIAL),
                }
            }
        }
    }

    /// Counts the parts of the recording that are not judged.
    fn count_unjudged(&mut self, took_place: &[bool]) {
        for (begun, took_place) in took_place.iter().enumerate() {
            let ops = &self.ops[self.range(begun)];
            let writes = ops.iter().filter(|op| op.is_write).count();
            let reads = ops.len() - writes;
            let (unread, reason) = match self.begun[begun].outcome {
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
    fn took_place(&self, sources: &Sources) -> Vec<bool> {
        let is = |outcome| move |begun: &Begun| begun.outcome == outcome;
        let mut took_place: Vec<bool> = self.begun.iter().map(is(Outcome::Committed)).collect();
        if !self.begun.iter().any(is(Outcome::Unknown)) {
            return took_place;
        }
        for begun in (0..self.begun.len()).filter(|b| self.begun[*b].outcome == Outcome::Committed)
        {
            for op in self.range(begun).filter(|op| !self.ops[*op].is_write) {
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
        let mut order: Vec<usize> = (0..self.begun.len()).collect();
        order.sort_by_key(|begun| self.begun[*begun].session); // Stable: sessions keep their order.
        let mut counted = vec![0; self.sessions.texts.len()];
        let mut all = Vec::new();
        for begun in order {
            let told = self.begun[begun];
            let range = self.range(begun);
            counted[told.session as usize] += 1;
            if took_place[begun] && !range.is_empty() {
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
                all.push((begun, txn));
            }
        }
        let mut txns = Vec::<Txn>::new();
        let mut renumbered = vec![NONE; self.begun.len()];
        let mut loose = Vec::new();
        for (place, (begun, mut txn)) in all.iter().copied().enumerate() {
            let last = txns.last().filter(|last| last.session == txn.session);
            let pos = last.map_or(0, |last| last.pos);
            let goes_on = all.get(place + 1).is_some_and(|(_, next)| next.session == txn.session);
            if goes_on && !txn.reads {
                txn.after = if pos > 0 { txns.len() as u32 - 1 } else { NONE };
                loose.push((begun, txn));
                continue;
            }
            txn.pos = pos + 1;
            renumbered[begun] = txns.len() as u32;
            txns.push(txn);
        }
        for (begun, mut txn) in loose {
            let name = Arc::clone(&self.sessions.texts[txn.session as usize]);
            txn.session = self.sessions.texts.len() as u32;
            self.sessions.texts.push(name);
            renumbered[begun] = txns.len() as u32;
            txns.push(txn);
        }
        (txns, renumbered)
    }
}
