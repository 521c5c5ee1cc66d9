//! The events that lead to a value of the service, and the calls of the service for each of them.

use super::{history::Record, watchdog::watch};
use chinwag_proto::{
    Datum, Service, ServicePanic, Timestamp,
    encoding::{self, DataError},
};
use chinwag_reflect::erased::{ErasedAnswer, ErasedOp, ErasedQuery, ErasedService, Migration};
use std::sync::Arc;

/// A step of one replica.
#[derive(Clone, Debug)]
pub enum Event {
    /// The replica applies the first record of an update that it gets.
    Apply(Arc<Record>),
    /// The replica gets a further record of an applied update.
    Repeat(Arc<Record>),
    /// The replica tells the service that these updates are settled.
    Settle(Timestamp),
    /// The replica stores its value, and reads it again.
    Restart,
    /// The replica is upgraded. All earlier events belong to the earlier version.
    Migrate,
}

/// The events so far. Paths share their beginnings.
#[derive(Clone, Debug, Default)]
pub struct Path(Option<Arc<(Path, Event)>>);

/// The reason why an event or a query has no result.
#[derive(Debug)]
pub enum ReplayError {
    Panic(ServicePanic),
    Unstorable(DataError),
}

/// The service under test, and how its values are compared.
#[derive(Clone)]
pub struct Subject {
    pub queries: Vec<ErasedQuery>,
    /// The migration from the earlier version, if clients and replicas of that version take part.
    pub migration: Option<&'static Migration>,
}

/// The form in which a replica has an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// As the samples have made it.
    Original,
    /// Decoded just now, so that a `HashMap` has another order.
    Decoded,
    /// In the earlier version.
    Old,
}

impl Event {
    /// Returns the method of the service that the event calls.
    pub fn method(&self) -> &'static str {
        match self {
            Self::Apply(_) => "apply",
            Self::Repeat(_) => "merge_duplicate",
            Self::Settle(_) => "settled",
            Self::Restart => "serialize",
            Self::Migrate => "migrate_value",
        }
    }

    pub fn record(&self) -> Option<&Arc<Record>> {
        match self {
            Self::Apply(record) | Self::Repeat(record) => Some(record),
            Self::Settle(_) | Self::Restart | Self::Migrate => None,
        }
    }
}

impl Path {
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
    /// Runs code in which erased data belong to the earlier version.
    pub fn in_old_version<T>(&self, run: impl FnOnce() -> T) -> T {
        self.migration.expect("only a search with a migration has old data").old.scope(run)
    }

    /// Returns the initial value.
    pub fn start(&self, form: Form) -> Result<ErasedService, ReplayError> {
        let start = || Ok(ServicePanic::catch("default", &(), ErasedService::default)?);
        if form == Form::Old { self.in_old_version(start) } else { start() }
    }

    /// Returns the value after an event.
    pub fn after(
        &self,
        value: &ErasedService,
        event: &Event,
        form: Form,
    ) -> Result<ErasedService, ReplayError> {
        let mut value = value.clone();
        match event {
            Event::Apply(record) | Event::Repeat(record) => {
                let op = operation(record, form)?;
                let update = record.update(&op);
                let mut call = || match event {
                    Event::Apply(_) => ServicePanic::catch("apply", &op, || value.apply(update)),
                    _ => ServicePanic::catch("merge_duplicate", &op, || {
                        value.merge_duplicate(update)
                    }),
                };
                if form == Form::Old { self.in_old_version(call)? } else { call()? }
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

    /// Returns the value after these events, with operations that were decoded just now.
    pub fn replay(&self, events: &[Event]) -> Result<ErasedService, ReplayError> {
        let migration = events.iter().position(|event| matches!(event, Event::Migrate));
        let form =
            |index| if migration.is_some_and(|at| index <= at) { Form::Old } else { Form::Decoded };
        let mut value = self.start(form(0))?;
        let mut path = Path::default();
        for (index, event) in events.iter().enumerate() {
            path = path.then(event.clone());
            value = watch(&path, event.method(), || self.after(&value, event, form(index)))?;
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

/// Returns the same events with changed records.
pub fn changed(events: &[Event], mut change: impl FnMut(&mut Record)) -> Vec<Event> {
    let mut events = events.to_vec();
    for event in &mut events {
        if let Event::Apply(record) | Event::Repeat(record) = event {
            change(Arc::make_mut(record));
        }
    }
    events
}

fn operation(record: &Record, form: Form) -> Result<ErasedOp, DataError> {
    match form {
        Form::Original => Ok(record.decided.op.clone()),
        Form::Decoded => encoding::decode::<ErasedService, _>(&record.decided.bytes),
        Form::Old => Ok(record.decided.old.clone().expect("an old replica has only old records")),
    }
}

/// Returns the place of the first query with different answers.
pub fn first_difference(one: &[ErasedAnswer], other: &[ErasedAnswer]) -> Option<usize> {
    one.iter().zip(other).position(|(one, other)| !is_same(one, other))
}

/// Compares two answers or values. A NaN equals nothing, so data with one are compared by their encodings.
pub fn is_same<T: Datum>(one: &T, other: &T) -> bool {
    let encoded = |data| encoding::encode_sorted::<ErasedService, T>(data).ok();
    one == other || has_nan(one) && encoded(one) == encoded(other)
}

#[expect(clippy::eq_op, reason = "only a NaN differs from itself")]
fn has_nan<T: PartialEq>(data: &T) -> bool {
    data != data
}
