//! Checks recorded runs of real clusters by replaying them with the same handlers.
//!
//! | file | task |
//! |---|---|
//! | `read.rs` | files into starts and steps; rejects invalid traces |
//! | `sound.rs` | applies the same checks as the decoder |
//! | `play.rs` | computes each step again, and compares |
//! | `chronicle.rs` | describes the steps in words |
//! | `merge.rs` | finds an order in which every message is sent before it arrives |
//! | `sent.rs` | the possible senders of an arriving message |
//! | `judge.rs` | the properties, for any number of updates |
//! | `shadow.rs` | all properties of `models/properties`, if there are few updates |
//!
//! An accepted trace is an execution of the model: the same handlers gave the same effects and states, and
//! every message between replicas was sent before it arrived, with gossip perhaps in parts. Clients can
//! send any requests, but one identifier must have one content.

mod chronicle;
mod judge;
mod merge;
mod play;
mod read;
mod sent;
mod shadow;
mod sound;
mod witnessed;

pub use read::{BOOTS_MAX, Boot, End, FILE_BYTES_MAX, Trace, TraceError};
pub use witnessed::Instrumented;

use crate::{application::Application, recording::Recording};
use chinwag::{
    Service,
    command::{Services, Syntax, WithService},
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
    /// Requests with dependencies that no replica had recorded, from malicious clients.
    pub lies: usize,
    /// Whether every property was judged after each step. With too many updates, only those in `judge.rs`
    /// are judged.
    pub all_properties: bool,
    /// Whether all replicas have the same records at the end. Only then are their values compared.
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
    pub because: Box<[String]>,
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
        self.because.iter().try_for_each(|reason| writeln!(f, "  {reason}"))?;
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
    pub fn is_whole(&self) -> bool {
        matches!(self, Self::Accepted(summary) if summary.missing.is_empty())
    }

    /// Returns whether the trace is not an execution of the model.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}

/// Checks all trace files of a directory. `P` lists the services that are known.
///
/// # Errors
///
/// The files are not the traces of one cluster.
pub fn check_directory<P: Services>(directory: &Path) -> Result<Conformance, TraceError> {
    match read_directory::<P>(directory, false)? {
        Read::Checked(verdict) => Ok(verdict),
        Read::Recorded(_) => unreachable!("nothing was to be recorded"),
    }
}

/// The run of all trace files of a directory, step by step, as far as it is an execution of the model. `P`
/// lists the services that are known.
///
/// # Errors
///
/// The files are not the traces of one cluster.
pub fn record_directory<P: Services>(directory: &Path) -> Result<Recording, TraceError> {
    match read_directory::<P>(directory, true)? {
        Read::Recorded(recording) => Ok(*recording),
        Read::Checked(_) => unreachable!("it was to be recorded"),
    }
}

/// The service of traces of simulated hosts: that of the models.
pub const MODELS_SERVICE: &str = "of the models";

/// The functions for judging and describing the values of a service.
struct Ways<S> {
    /// Compares two values. For the application of the models, the order of application does not matter.
    alike: fn(&S, &S) -> bool,
    /// Formats a value.
    shows: fn(&S) -> String,
}

impl<S: Service> Ways<S> {
    fn of() -> Self {
        Self { alike: S::eq, shows: |value| format!("{value:?}") }
    }
}

enum Read {
    Checked(Conformance),
    Recorded(Box<Recording>),
}

fn read_directory<P: Services>(directory: &Path, records: bool) -> Result<Read, TraceError> {
    struct ReadIt<'a>(&'a Path, bool);
    impl ReadIt<'_> {
        fn read<S: Service>(self, ways: Ways<S>) -> Result<Read, TraceError> {
            let trace = Trace::<Instrumented<S>>::read(self.0)?;
            trace.validate()?;
            Ok(if self.1 {
                Read::Recorded(Box::new(merge::record(&trace, ways)))
            } else {
                Read::Checked(merge::merge(&trace, ways))
            })
        }
    }
    impl WithService for ReadIt<'_> {
        type Output = Result<Read, TraceError>;
        fn run<S: Syntax>(self) -> Self::Output {
            self.read::<S>(Ways::of())
        }
    }
    let service = read::service_of(directory)?;
    if service == MODELS_SERVICE {
        let alike = |a: &Application, b: &Application| a.value == b.value;
        let ways = Ways { alike, shows: |application| application.value.show() };
        return ReadIt(directory, records).read::<Application>(ways);
    }
    let unknown = || TraceError::of(directory, format!("no service is called {service:?}"));
    P::with(&service, ReadIt(directory, records)).unwrap_or_else(|| Err(unknown()))
}

/// Checks a trace.
///
/// # Errors
///
/// The files are not the trace of one cluster.
pub fn check<S: Service>(trace: &Trace<Instrumented<S>>) -> Result<Conformance, TraceError> {
    trace.validate()?;
    Ok(merge::merge(trace, Ways::of()))
}
