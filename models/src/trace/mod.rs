//! Checks recorded runs of real clusters by replaying them with the same handlers.
//!
//! | file | task |
//! |---|---|
//! | `read.rs` | files into starts and steps; rejects invalid traces |
//! | `validate.rs` | applies the same checks as the decoder |
//! | `replay.rs` | computes each step again, and compares |
//! | `record.rs` | describes the steps in words |
//! | `interleave.rs` | finds an order in which every message is sent before it arrives |
//! | `sent.rs` | the possible senders of an arriving message |
//! | `checker.rs` | the properties, for any number of updates |
//! | `epochs.rs` | the properties of group records |
//! | `shadow.rs` | all properties of `models/properties`, if there are few updates and no changes |
//!
//! An accepted trace is an execution of the model: the same handlers gave the same effects and states, and
//! every message between replicas was sent before it arrived, with gossip perhaps in parts. Clients can
//! send any requests, but one identifier must have one content. A copy is the state of a member after one of
//! its steps.

mod checker;
mod epochs;
mod instrumented;
mod interleave;
mod read;
mod record;
mod replay;
mod sent;
mod shadow;
mod validate;

pub use checker::Checker;
pub use instrumented::Instrumented;
pub use read::{BOOTS_MAX, Boot, End, FILE_BYTES_MAX, Trace, TraceError};
pub use shadow::Shadow;

use crate::{application::Application, recording::Recording};
use chinwag::{
    Service,
    encoding::erased::{ErasedService, ServiceTable},
};
use std::{fmt, path::Path};

/// The checked parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Starts of replicas.
    pub boots: usize,
    /// The number of processes that ended without a regular stop.
    pub killed: usize,
    /// Steps that were computed again.
    pub steps: usize,
    /// The number of steps that a crash lost before they were journalled.
    pub lost: usize,
    /// Messages between replicas that arrived.
    pub received: usize,
    /// The number of duplicate messages.
    pub repeated: usize,
    /// Updates.
    pub updates: usize,
    /// Group records that were chosen.
    pub groups: usize,
    /// Copies that have replaced the state of a replica.
    pub copies: usize,
    /// Requests with dependencies that no replica had recorded, from malicious clients.
    pub forged_requests: usize,
    /// Whether every property was checked after each step. With too many updates, or with a group record,
    /// only those in `checker.rs` and `epochs.rs` are checked.
    pub all_properties: bool,
    /// Whether all members have the same records at the end. Only then are their values compared.
    pub quiescent: bool,
    /// The reasons why the trace is incomplete. Empty for a complete trace.
    pub missing: Vec<String>,
}

/// The step that no execution of the model has, or the property that a step breaks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The file.
    pub file: String,
    /// The line in the file, from 1.
    pub line: usize,
    /// The step, in short.
    pub step: Box<str>,
    /// Why the step is rejected.
    pub why: String,
    /// Further details, one sentence each.
    pub details: Box<[String]>,
    /// The differences between the recorded and the correct step.
    pub differences: Vec<Difference>,
    /// Steps that were accepted before it.
    pub accepted: usize,
}

/// One thing that differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The part.
    pub what: String,
    /// The recorded content.
    pub recorded: String,
    /// The computed content.
    pub computed: String,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}:{}: {}", self.file, self.line, self.step)?;
        writeln!(f, "  {}", self.why)?;
        self.details.iter().try_for_each(|reason| writeln!(f, "  {reason}"))?;
        for Difference { what, recorded, computed } in &self.differences {
            writeln!(f, "  {what}\n    recorded {recorded}\n    computed {computed}")?;
        }
        write!(f, "  {} steps were accepted before it", self.accepted)
    }
}

/// The verdict for a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conformance {
    /// The trace is an execution of the model, as far as it goes.
    Accepted(Summary),
    /// The trace is not an execution of the model.
    Refused(Box<Refused>),
}

impl Conformance {
    /// Returns whether the trace is accepted and complete.
    pub fn is_complete(&self) -> bool {
        matches!(self, Self::Accepted(summary) if summary.missing.is_empty())
    }

    /// Returns whether the trace is not an execution of the model.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}

/// Checks all trace files of a directory. They must belong to one of these services, or to that of the
/// models.
///
/// # Errors
///
/// The files are not the traces of one cluster.
pub fn check_directory(
    directory: &Path,
    services: &[&'static ServiceTable],
) -> Result<Conformance, TraceError> {
    with_trace(directory, services, interleave::merge)
}

/// Returns the run in all trace files of a directory, step by step, as far as it is an execution of the
/// model.
///
/// # Errors
///
/// The files are not the traces of one cluster, or belong to an unknown service.
pub fn record_directory(
    directory: &Path,
    services: &[&'static ServiceTable],
) -> Result<Recording, TraceError> {
    with_trace(directory, services, interleave::record)
}

/// The service of traces of simulated hosts: that of the models.
pub const MODELS_SERVICE: &str = "of the models";

/// The functions for checking and describing the values of a service.
struct ValueOps<S> {
    /// Compares two values. For the application of the models, the order of application does not matter.
    are_equal: fn(&S, &S) -> bool,
    /// Formats a value.
    format_value: fn(&S) -> String,
}

impl<S: Service> ValueOps<S> {
    fn of() -> Self {
        Self { are_equal: S::eq, format_value: |value| format!("{value:?}") }
    }
}

/// Reads the trace of any service. The service is erased, so that the checker is compiled only once.
fn with_trace<T>(
    directory: &Path,
    services: &[&'static ServiceTable],
    run: fn(&Trace<Instrumented<ErasedService>>, ValueOps<ErasedService>) -> T,
) -> Result<T, TraceError> {
    let name = read::service_of(directory)?;
    let (service, value_ops) = if name == MODELS_SERVICE {
        let value_ops = ValueOps::<ErasedService> {
            are_equal: |a, b| a.get::<Application>().value == b.get::<Application>().value,
            format_value: |erased| erased.get::<Application>().value.show(),
        };
        (ServiceTable::of::<Application>(), value_ops)
    } else {
        let unknown = || TraceError::of(directory, format!("no service is called {name:?}"));
        (
            *services.iter().find(|service| service.name() == name).ok_or_else(unknown)?,
            ValueOps::of(),
        )
    };
    service.scope(|| {
        let trace = Trace::read(directory)?;
        trace.validate()?;
        Ok(run(&trace, value_ops))
    })
}

/// Checks a trace.
///
/// # Errors
///
/// The files are not the trace of one cluster.
pub fn check<S: Service>(trace: &Trace<Instrumented<S>>) -> Result<Conformance, TraceError> {
    trace.validate()?;
    Ok(interleave::merge(trace, ValueOps::of()))
}
