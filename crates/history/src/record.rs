//! Records a client history: sessions of transactions of reads and writes, by name. `finish` turns the
//! recording into a [`History`], and other modules check it.

use super::names::Names;
use hashbrown::HashMap;
use std::{collections::BTreeMap, ops::Range, sync::Arc};

/// Maximum number of operations in a history. Their numbers must fit into 32 bits.
pub const OPERATIONS_MAX: usize = 16_000_000;

/// Stands for no value (the initial one), no transaction (the initial state) and no column.
pub(super) const NONE: u32 = u32::MAX;

/// The result of a transaction, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The transaction took place, and its reads returned the recorded values.
    Committed,
    /// The transaction did not take place. No read may return a value that it wrote, and its own reads are
    /// not checked.
    Failed,
    /// The client got no answer, for example because of a timeout. The reads of the transaction are not
    /// checked.
    ///
    /// If another transaction read one of its writes, it took place. It then comes after the earlier
    /// transactions of its session, but not before the later ones, because the store may have delayed it.
    /// Otherwise it is left out, because a write that nobody read may always take place later.
    Unknown,
}

/// The reason why a history, or a file that should contain one, cannot be checked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{what}", if *line == 0 { String::new() } else { format!("line {line}: ") })]
pub struct HistoryError {
    /// The line of the file, counted from 1; 0 if there is no file, or no line to name.
    pub line: usize,
    /// The reason, with the remedy.
    pub what: String,
}

/// A history while it is written down, one transaction after the other.
///
/// ```
/// use chinwag_history::{Outcome, ConsistencyModel, Recorder, check};
/// let mut recorder = Recorder::new();
/// recorder.begin("ann", Outcome::Committed, 0).write("x", "1");
/// recorder.begin("bob", Outcome::Committed, 0).read("x", Some("1"));
/// recorder.begin("bob", Outcome::Committed, 0).read("x", None);
/// let history = recorder.finish()?;
/// assert!(check(&history, &ConsistencyModel::ALL).is_violated());
/// # Ok::<(), chinwag_history::HistoryError>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    pub(super) sessions: Names,
    pub(super) keys: Names,
    pub(super) values: Names,
    pub(super) ops: Vec<Op>,
    pub(super) recorded: Vec<RecordedTxn>,
    /// A value that stands for the initial one.
    pub(super) initial: Option<String>,
    pub(super) ignored: BTreeMap<&'static str, usize>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RecordedTxn {
    pub session: u32,
    pub first: u32,
    pub line: u32,
    pub outcome: Outcome,
}

/// A history, ready to be checked.
#[derive(Clone, Debug)]
pub struct History {
    pub(super) sessions: Vec<Arc<str>>,
    pub(super) keys: Vec<Arc<str>>,
    pub(super) values: Vec<Arc<str>>,
    pub(super) ops: Vec<Op>,
    /// The transactions that took place, those of each session together and in order.
    pub(super) txns: Vec<Txn>,
    /// The writer of each value of a key.
    pub(super) writers: HashMap<(u32, u32), Writer>,
    pub(super) notes: Vec<String>,
    /// How many transactions have a session of their own, see [`Txn::after`].
    pub(super) loose: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Op {
    pub key: u32,
    /// [`NONE`] is the initial value.
    pub value: u32,
    pub is_write: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Txn {
    pub session: u32,
    /// The position among the transactions of its session that took place, from 1.
    pub pos: u32,
    /// The position among all transactions of its session, from 1.
    pub number: u32,
    pub line: u32,
    pub first: u32,
    pub end: u32,
    /// Whether the reads of the transaction are checked.
    pub reads: bool,
    /// For a transaction with an unknown outcome whose session continued: the transaction of that session
    /// that it comes after, or [`NONE`]. Such a transaction is kept as a session of its own, because it does
    /// not come before the later ones.
    pub after: u32,
}

impl Txn {
    pub fn ops(&self) -> Range<usize> {
        self.first as usize..self.end as usize
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    /// An operation of this transaction that took place: transaction, operation.
    Of(u32, u32),
    /// A failed transaction.
    Failed,
}

impl Recorder {
    /// Creates an empty recording.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads of this value are always reads of the initial one. Transactions at the beginning of a session
    /// may write it, to set up the store; any other write of it is a mistake.
    pub fn initial_is(mut self, value: &str) -> Self {
        self.initial = Some(value.to_owned());
        self
    }

    /// Counts an event that is not part of the history, with the reason: `events of the nemesis`.
    pub fn ignore(&mut self, reason: &'static str) {
        *self.ignored.entry(reason).or_default() += 1;
    }

    /// The next transaction of a session. A single operation is a transaction of one.
    ///
    /// `line` is where it stands in its file, 0 if there is none.
    pub fn begin(&mut self, session: &str, outcome: Outcome, line: usize) -> &mut Self {
        let session = self.sessions.id(session);
        let line = u32::try_from(line).unwrap_or(0);
        let first = self.ops.len() as u32;
        self.recorded.push(RecordedTxn { session, first, line, outcome });
        self
    }

    /// Records a read; `None` is the initial value. A read before the first `begin` is not checked.
    pub fn read(&mut self, key: &str, value: Option<&str>) -> &mut Self {
        let value = value.map_or(NONE, |value| self.values.id(value));
        let key = self.keys.id(key);
        self.ops.push(Op { key, value, is_write: false });
        self
    }

    /// Records a write.
    pub fn write(&mut self, key: &str, value: &str) -> &mut Self {
        let op = Op { key: self.keys.id(key), value: self.values.id(value), is_write: true };
        self.ops.push(op);
        self
    }

    /// How many operations there are.
    pub fn operations(&self) -> usize {
        self.ops.len()
    }
}

impl History {
    /// Returns the number of operations that took place.
    pub fn operations(&self) -> usize {
        self.txns.iter().map(|txn| txn.ops().len()).sum()
    }

    /// How many transactions took place.
    pub fn transactions(&self) -> usize {
        self.txns.len()
    }

    /// How many sessions there are.
    pub fn sessions(&self) -> usize {
        self.sessions.len() - self.loose
    }

    /// How many keys there are.
    pub fn keys(&self) -> usize {
        self.keys.len() - usize::from(self.loose > 0)
    }

    /// Returns the parts of the recording that are not checked: a number and its kind, such as
    /// `3 events of the nemesis`.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// A key that no transaction writes. A read of it stands for the order of a session: [`Txn::after`].
    pub(super) fn session_order(&self) -> Option<u32> {
        (self.loose > 0).then(|| self.keys.len() as u32 - 1)
    }
}
