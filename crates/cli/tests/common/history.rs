//! Checks that the reads and writes of real clients are causally consistent. It sees neither timestamps nor
//! replicas.
//!
//! No key gets the same value twice, so each read identifies its write. The *causal order* puts an operation
//! after the earlier ones of its session, and a read after the writes that it returns. A history is causally
//! consistent unless it has one of the four kinds of [`Violation`] (Bouajjani, Enea, Guerraoui and Hamza,
//! "On verifying causal consistency", POPL 2017). This implies the four session guarantees.

use std::{assert_matches, collections::BTreeMap};

/// The result of a write, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Committed,
    /// The write has no effect, so no read may return its value.
    Failed,
    /// The write may take effect at any later time, or never. Its session need not see it.
    Unknown,
}

/// The reason why a history is not causally consistent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("{session} depends on a read that returned a write from its own future")]
    Cycle { session: String },
    #[error("{session} read {key} = {value}, which nobody wrote")]
    Unwritten { session: String, key: String, value: String },
    #[error("{session} read {key} = {value}, although it depends on the later value {later}")]
    Overwritten { session: String, key: String, value: String, later: String },
    #[error("{session} found no value of {key}, although it depends on the value {value}")]
    Missing { session: String, key: String, value: String },
}

/// The operations of all sessions. Only their order within each session matters.
#[derive(Default)]
pub struct History {
    operations: Vec<Operation>,
    /// For each key, the index of the operation that wrote each value.
    writes: BTreeMap<String, BTreeMap<String, usize>>,
    /// For each session, the index of the operation that its next one follows.
    latest: BTreeMap<String, usize>,
}

struct Operation {
    session: String,
    previous: Option<usize>,
    /// The keys that a read has asked for, with their values. A write has none.
    found: Vec<(String, Option<String>)>,
}

impl History {
    /// Records a write. Panics if the key has had this value before.
    pub fn write(&mut self, session: &str, key: &str, value: &str, outcome: Outcome) {
        let index = self.operations.len();
        let previous = match outcome {
            Outcome::Committed => self.latest.insert(session.into(), index),
            Outcome::Unknown => self.latest.get(session).copied(),
            Outcome::Failed => return,
        };
        self.operations.push(Operation { session: session.into(), previous, found: Vec::new() });

        let earlier = self.writes.entry(key.into()).or_default().insert(value.into(), index);
        assert_eq!(earlier, None, "{key} = {value} is written twice");
    }

    /// Records a read of one key.
    pub fn read(&mut self, session: &str, key: &str, value: Option<&str>) {
        self.read_all(session, vec![(key.into(), value.map(String::from))]);
    }

    /// Records a read that has found all these values in one state.
    pub fn read_all(&mut self, session: &str, found: Vec<(String, Option<String>)>) {
        let previous = self.latest.insert(session.into(), self.operations.len());
        self.operations.push(Operation { session: session.into(), previous, found });
    }

    /// Checks that the history is causally consistent.
    pub fn check(&self) -> Result<(), Violation> {
        let pasts = self.causal_pasts()?;

        for (read, past) in self.operations.iter().zip(&pasts) {
            for (key, value) in &read.found {
                let Some(writes) = self.writes.get(key) else { continue };
                let source = value.as_ref().map(|value| writes[value]);
                let is_newer = |write: usize| source.is_none_or(|old| pasts[write].contains(old));
                let missed =
                    writes.iter().find(|&(_, &write)| past.contains(write) && is_newer(write));
                let Some((later, _)) = missed else { continue };

                let [session, key, later] = [&read.session, key, later].map(String::clone);
                return Err(match value.clone() {
                    Some(value) => Violation::Overwritten { session, key, value, later },
                    None => Violation::Missing { session, key, value: later },
                });
            }
        }
        Ok(())
    }

    /// Returns the causal past of each operation, by visiting the operations in topological order.
    fn causal_pasts(&self) -> Result<Vec<Past>, Violation> {
        let count = self.operations.len();
        let mut effects = vec![Vec::new(); count];
        let mut unvisited_causes = vec![0; count];
        for (index, operation) in self.operations.iter().enumerate() {
            for cause in self.direct_causes(operation)? {
                effects[cause].push(index);
                unvisited_causes[index] += 1;
            }
        }

        let mut pasts = vec![Past::empty(count); count];
        let mut ready: Vec<_> = (0..count).filter(|index| unvisited_causes[*index] == 0).collect();
        while let Some(cause) = ready.pop() {
            let inherited = pasts[cause].with(cause);
            for &effect in &effects[cause] {
                pasts[effect].merge(&inherited);
                unvisited_causes[effect] -= 1;
                if unvisited_causes[effect] == 0 {
                    ready.push(effect);
                }
            }
        }

        match unvisited_causes.iter().position(|causes| *causes > 0) {
            Some(stuck) => {
                Err(Violation::Cycle { session: self.operations[stuck].session.clone() })
            }
            None => Ok(pasts),
        }
    }

    fn direct_causes(&self, operation: &Operation) -> Result<Vec<usize>, Violation> {
        let mut causes = Vec::from_iter(operation.previous);
        for (key, value) in &operation.found {
            let Some(value) = value else { continue };
            let Some(write) = self.writes.get(key).and_then(|writes| writes.get(value)) else {
                let [session, key, value] = [&operation.session, key, value].map(String::clone);
                return Err(Violation::Unwritten { session, key, value });
            };
            causes.push(*write);
        }
        Ok(causes)
    }
}

/// The operations before one operation in the causal order, with a bit for each index.
#[derive(Clone)]
struct Past(Vec<u128>);

impl Past {
    const BITS: usize = u128::BITS as usize;

    fn empty(operations: usize) -> Self {
        Self(vec![0; operations.div_ceil(Self::BITS)])
    }

    fn contains(&self, index: usize) -> bool {
        self.0[index / Self::BITS] & (1 << (index % Self::BITS)) != 0
    }

    fn with(&self, index: usize) -> Self {
        let mut larger = self.clone();
        larger.0[index / Self::BITS] |= 1 << (index % Self::BITS);
        larger
    }

    fn merge(&mut self, other: &Self) {
        for (word, more) in self.0.iter_mut().zip(&other.0) {
            *word |= more;
        }
    }
}

#[test]
fn read_from_the_future_is_rejected() {
    let mut history = History::default();
    history.read("ann", "door", Some("open"));
    history.write("ann", "door", "open", Outcome::Committed);

    assert_matches!(history.check(), Err(Violation::Cycle { .. }));
}

#[test]
fn value_of_a_failed_write_is_rejected() {
    let mut history = History::default();
    history.write("ann", "door", "open", Outcome::Failed);
    history.read("bob", "door", Some("open"));

    assert_matches!(history.check(), Err(Violation::Unwritten { .. }));
}

#[test]
fn overwritten_value_is_rejected() {
    let mut history = History::default();
    for value in 0..200 {
        history.write("ann", "count", &value.to_string(), Outcome::Committed);
    }
    history.read("bob", "count", Some("150"));
    assert_eq!(history.check(), Ok(()));

    history.read("bob", "count", Some("149"));

    assert_matches!(history.check(), Err(Violation::Overwritten { .. }));
}

#[test]
fn effect_without_its_cause_is_rejected() {
    let mut history = History::default();
    history.write("ann", "question", "tea?", Outcome::Committed);
    history.read("bob", "question", Some("tea?"));
    history.write("bob", "reply", "yes", Outcome::Committed);
    history.read_all("eve", vec![("question".into(), None), ("reply".into(), Some("yes".into()))]);

    assert_matches!(history.check(), Err(Violation::Missing { .. }));
}

#[test]
fn write_with_an_unknown_outcome_may_come_late() {
    let mut history = History::default();
    history.write("ann", "door", "open", Outcome::Unknown);
    history.read("ann", "door", None);
    history.read("ann", "door", Some("open"));

    assert_eq!(history.check(), Ok(()));
}
