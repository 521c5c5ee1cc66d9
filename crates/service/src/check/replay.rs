//! Simulates one replica: turns a sequence of events, such as applying an update or restarting, into calls of
//! the service. Every value in the search remembers its events, so that a counterexample can be replayed.
//!
//! `history.rs` defines *record*, and `dynamic/erased/` the `Erased*` types, which stand for those of any
//! service.

use super::{history::Record, watchdog::watch};
use crate::dynamic::erased::{ErasedAnswer, ErasedOp, ErasedQuery, ErasedService, Migration};
use chinwag_proto::{
    causal::Timestamp,
    service::{Datum, Service, ServicePanic},
    storage::encoding::{self, DataError},
};
use std::sync::Arc;

/// A step of one replica.
#[derive(Clone, Debug)]
pub enum Event {
    /// The replica applies an update that it receives for the first time.
    Apply(Arc<Record>),
    /// The replica receives a duplicate, with another timestamp, of an update that it has already applied.
    Duplicate(Arc<Record>),
    /// The replica tells the service that all members have the updates that this timestamp covers.
    Settle(Timestamp),
    /// The replica stores its value, and reads it again.
    Restart,
    /// The replica is upgraded. All earlier events belong to the earlier version.
    Migrate,
}

/// The events that have led to a value, as a persistent linked list, so that paths share their prefixes.
#[derive(Clone, Debug, Default)]
pub struct Path(Option<Arc<(Path, Event)>>);

/// The reason why an event or a query has no result.
#[derive(Debug)]
pub enum ReplayError {
    Panic(ServicePanic),
    Unstorable(DataError),
}

/// The setup for the service under test: the queries by which its values are compared, and its migration.
#[derive(Clone)]
pub struct Subject {
    pub queries: Vec<ErasedQuery>,
    /// The migration from the earlier version, if clients and replicas of that version take part.
    pub migration: Option<&'static Migration>,
}

/// The form in which a replica has an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OpForm {
    /// The operation exactly as the samples have generated it.
    Original,
    /// A freshly decoded operation, in which a `HashMap` has a new iteration order.
    Decoded,
    /// The operation in the type of the service's earlier version.
    Old,
}

impl Event {
    /// Returns the method of the service that the event calls.
    pub fn method(&self) -> &'static str {
        match self {
            Self::Apply(_) => "apply",
            Self::Duplicate(_) => "merge_duplicate",
            Self::Settle(_) => "settled",
            Self::Restart => "serialize",
            Self::Migrate => "migrate_value",
        }
    }

    pub fn record(&self) -> Option<&Arc<Record>> {
        match self {
            Self::Apply(record) | Self::Duplicate(record) => Some(record),
            Self::Settle(_) | Self::Restart | Self::Migrate => None,
        }
    }
}

impl Path {
    /// Returns this path extended by one event.
    pub fn then(&self, event: Event) -> Self {
        Self(Some(Arc::new((self.clone(), event))))
    }

    pub fn events(&self) -> Vec<Event> {
        let steps = std::iter::successors(self.0.as_ref(), |step| step.0.0.as_ref());
        let mut events: Vec<_> = steps.map(|step| step.1.clone()).collect();
        events.reverse();
        events
    }
}

impl From<ServicePanic> for ReplayError {
    fn from(panic: ServicePanic) -> Self {
        Self::Panic(panic)
    }
}

impl From<DataError> for ReplayError {
    fn from(error: DataError) -> Self {
        Self::Unstorable(error)
    }
}

impl Subject {
    /// Runs a closure in which the erased types stand for those of the service's earlier version.
    pub fn in_old_version<T>(&self, run: impl FnOnce() -> T) -> T {
        self.migration.expect("only a search with a migration has old data").old.scope(run)
    }

    /// Returns the initial value.
    pub fn initial_value(&self, form: OpForm) -> Result<ErasedService, ReplayError> {
        let start = || Ok(ServicePanic::catch("default", &(), ErasedService::default)?);
        if form == OpForm::Old { self.in_old_version(start) } else { start() }
    }

    /// Returns the value after an event.
    pub fn value_after(
        &self,
        value: &ErasedService,
        event: &Event,
        form: OpForm,
    ) -> Result<ErasedService, ReplayError> {
        let mut value = value.clone();
        match event {
            Event::Apply(record) | Event::Duplicate(record) => {
                let op = operation(record, form)?;
                let update = record.update(&op);

                let mut call = || match event {
                    Event::Apply(_) => ServicePanic::catch("apply", &op, || value.apply(update)),
                    _ => ServicePanic::catch("merge_duplicate", &op, || {
                        value.merge_duplicate(update)
                    }),
                };
                if form == OpForm::Old { self.in_old_version(call)? } else { call()? }
            }
            Event::Settle(ts) => {
                ServicePanic::catch("settled", ts, || value.settled(ts))?;
                ServicePanic::catch("collect_garbage", &(), || value.collect_garbage())?;
            }
            Event::Restart => {
                let bytes = encoding::encode::<ErasedService, _>(&value)?;
                value = encoding::decode::<ErasedService, _>(&bytes)?;
            }
            Event::Migrate => {
                let migrate =
                    self.migration.expect("only a search with a migration has old data").value;
                value = ServicePanic::catch("migrate_value", &value, || migrate(value.clone()))?;
            }
        }
        Ok(value)
    }

    /// Replays these events from the initial value, with freshly decoded operations, and returns the result.
    pub fn replay(&self, events: &[Event]) -> Result<ErasedService, ReplayError> {
        let migration = events.iter().position(|event| matches!(event, Event::Migrate));
        let form = |index| {
            if migration.is_some_and(|at| index <= at) { OpForm::Old } else { OpForm::Decoded }
        };

        let mut value = self.initial_value(form(0))?;
        let mut path = Path::default();
        for (index, event) in events.iter().enumerate() {
            path = path.then(event.clone());
            value = watch(&path, event.method(), || self.value_after(&value, event, form(index)))?;
        }
        Ok(value)
    }

    /// Returns the answers after these events, or `None` if the service fails.
    pub fn answers_after(&self, events: &[Event]) -> Option<Vec<ErasedAnswer>> {
        let value = self.replay(events).ok()?;
        let path = events.iter().fold(Path::default(), |path, event| path.then(event.clone()));
        watch(&path, "answer", || self.answers(&value)).ok()
    }

    /// Returns the answer to each query.
    pub fn answers(&self, value: &ErasedService) -> Result<Vec<ErasedAnswer>, ReplayError> {
        let answer = |query| Ok(ServicePanic::catch("answer", query, || value.answer(query))?);
        self.queries.iter().map(answer).collect()
    }
}

/// Returns a clone of the events in which `change` has been applied to each record.
pub fn map_records(events: &[Event], mut change: impl FnMut(&mut Record)) -> Vec<Event> {
    let mut events = events.to_vec();
    for event in &mut events {
        if let Event::Apply(record) | Event::Duplicate(record) = event {
            change(Arc::make_mut(record));
        }
    }
    events
}

fn operation(record: &Record, form: OpForm) -> Result<ErasedOp, DataError> {
    match form {
        OpForm::Original => Ok(record.decided.op.clone()),
        OpForm::Decoded => encoding::decode::<ErasedService, _>(&record.decided.bytes),
        OpForm::Old => {
            Ok(record.decided.unmigrated.clone().expect("an old replica has only old records"))
        }
    }
}

/// Returns the index of the first query with different answers.
pub fn first_difference(one: &[ErasedAnswer], other: &[ErasedAnswer]) -> Option<usize> {
    one.iter().zip(other).position(|(one, other)| !is_same(one, other))
}

/// Compares two answers, operations or values. The service's `==` is not enough, because it can ignore a
/// field that clients get in the encoding. It only adds the order in collections of unknown types.
pub fn is_same<T: Datum>(one: &T, other: &T) -> bool {
    let encoded = |data| encoding::encode_unordered::<ErasedService, T>(data).ok();
    // A NaN equals nothing.
    (one == other || has_nan(one)) && encoded(one) == encoded(other)
}

#[expect(clippy::eq_op, reason = "only a NaN differs from itself")]
pub fn has_nan<T: PartialEq>(data: &T) -> bool {
    data != data
}
