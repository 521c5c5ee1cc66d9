//! Records the steps of a running replica in files, and reads them back for the trace checker in `trace.rs`.
//!
//! Each start of a replica has its own file, with one line of JSON for each step and for each commit. The
//! *host*, the production code that runs the replica, reports each step before writing it to the journal. So
//! the file of a killed process has every step that had an effect, and only the steps after its last commit
//! can be missing from the journal.

use crate::trace::{TraceEvent, TraceEventKind};
use chinwag_node::{
    protocol::ErasedService,
    replica::{Observer, Step, StepInput},
    wire::Readiness,
};
use chinwag_proto::{
    Destination, Effects, Message, Sender, Timer,
    causal::{ReplicaId, RequestId, Timestamp},
    node::{Change, DurableState, Input, Limits, ReplicaState},
    service::{Hashable, Service},
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

/// An observer that records each step of one replica from its start. It panics if it cannot write, or if the
/// update log outgrows the limits within which the proved functions describe the replica.
pub struct TraceWriter {
    file: File,
    has_uncommitted_steps: bool,
}

impl TraceWriter {
    /// Creates the file for the next start of this replica.
    ///
    /// # Errors
    ///
    /// If the file cannot be created.
    pub fn create(directory: &Path, id: ReplicaId) -> io::Result<Self> {
        let path = paths(directory, id).find(|path| !path.exists()).expect("the paths never end");
        Ok(Self { file: File::create_new(path)?, has_uncommitted_steps: false })
    }

    fn write(&mut self, line: &Line<ErasedService>) {
        let mut bytes = serde_json::to_vec(line).expect("the types of the service fit JSON");
        bytes.push(b'\n');
        self.file.write_all(&bytes).expect("the test has room for its trace");
    }
}

impl Observer for TraceWriter {
    fn wants_steps(&self) -> bool {
        true
    }

    fn stepped(&mut self, step: &Step<'_>) {
        let replica = &step.state.durable;
        assert!(
            has_short_log(replica),
            "the proved functions have no limits for a log of this length"
        );

        let cause = match step.input {
            StepInput::Started => Cause::Start,
            StepInput::GaveUp(ids) => Cause::GiveUp(ids.to_vec()),
            StepInput::Handled(Input::Message(from, message)) => {
                Cause::Message(*from, message.clone())
            }
            StepInput::Handled(Input::Timer(timer)) => Cause::Timer(*timer),
            StepInput::Handled(
                input @ (Input::Trim(_)
                | Input::Clock(_)
                | Input::Expiry(_)
                | Input::Request(_)
                | Input::Cancel(_)),
            ) => panic!("the proved system has no input {input:?}"),
        };

        self.write(&Line::Step(Box::new(WrittenStep {
            cause,
            journal: step.journal.to_vec(),
            sends: step.sends.to_vec(),
            after: StateSummary::new(replica),
        })));
        self.has_uncommitted_steps = true;
    }

    fn committed(&mut self, _: &ReplicaState<ErasedService>, _: Readiness) {
        if self.has_uncommitted_steps {
            self.write(&Line::Commit);
            self.has_uncommitted_steps = false;
        }
    }
}

/// Returns the events that [`TraceWriter`] wrote for one replica, from all its starts in order.
///
/// A crash can lose the steps after the last commit. Those that the next start did not recover are omitted,
/// which is safe because the host has sent none of their messages. Committed steps always stay, so the
/// checker rejects a restart that has lost one.
///
/// # Errors
///
/// If a file cannot be read, or has an invalid line.
pub fn read_trace<S: Hashable>(directory: &Path, id: ReplicaId) -> io::Result<Vec<TraceEvent<S>>> {
    let mut steps: Vec<WrittenStep<S>> = Vec::new();
    let mut committed = 0;

    for path in paths(directory, id).take_while(|path| path.exists()) {
        let bytes = fs::read(path)?;
        // The last line of a killed process can be incomplete.
        for line in
            bytes.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"))
        {
            match serde_json::from_slice::<Line<S>>(line)? {
                Line::Commit => committed = steps.len(),
                Line::Step(step) if matches!(step.cause, Cause::Start) => {
                    while steps.len() > committed
                        && steps.last().is_some_and(|last| last.after != step.after)
                    {
                        steps.pop();
                    }
                    steps.push(*step);
                    committed = steps.len();
                }
                Line::Step(step) => steps.push(*step),
            }
        }
    }

    Ok(steps.into_iter().map(WrittenStep::into_event).collect())
}

/// Returns the files of a replica, one for each possible start.
fn paths(directory: &Path, id: ReplicaId) -> impl Iterator<Item = PathBuf> {
    (0_u64..).map(move |start| directory.join(format!("rm{}.{start}.jsonl", id.0)))
}

/// Returns whether one gossip message can carry the whole log, and one step can discard it.
///
/// For longer logs, the host limits the gossip in flight and spreads garbage collection over time. The proved
/// functions do neither, so the verdict would depend on the speed of the run.
fn has_short_log<S: Service>(replica: &DurableState<S>) -> bool {
    let limits = Limits::STANDARD;
    replica.log_len() <= limits.gossip_records.min(limits.answer_records)
        && replica.log_len() as u64 <= limits.discard_records
        && replica.log_bytes() <= limits.gossip_bytes.min(limits.discard_bytes)
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
enum Line<S: Service> {
    Step(Box<WrittenStep<S>>),
    /// The journal has all earlier steps. The host has not yet sent the messages of the latest ones.
    Commit,
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct WrittenStep<S: Service> {
    cause: Cause<S>,
    journal: Vec<Change<S>>,
    sends: Vec<(Destination, Message<S>)>,
    after: StateSummary,
}

impl<S: Hashable> WrittenStep<S> {
    fn into_event(self) -> TraceEvent<S> {
        let Self { cause, journal, sends, after } = self;
        let kind = match cause {
            Cause::Start => TraceEventKind::Start,
            Cause::Message(from, message) => TraceEventKind::Input(Input::Message(from, message)),
            Cause::Timer(timer) => TraceEventKind::Input(Input::Timer(timer)),
            Cause::GiveUp(ids) => TraceEventKind::GiveUp(ids),
        };

        let effects = Effects { journal, sends, ..Effects::default() };
        TraceEvent { kind, effects, after: [after.replica_ts, after.value_ts, after.discarded] }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
#[allow(clippy::large_enum_variant, reason = "only tests keep traces")]
enum Cause<S: Service> {
    Start,
    Message(Sender, Message<S>),
    Timer(Timer),
    GiveUp(Vec<RequestId>),
}

/// A summary of the durable state. Comparing it across a restart shows which steps were recovered.
#[derive(PartialEq, Serialize, Deserialize)]
struct StateSummary {
    replica_ts: Timestamp,
    value_ts: Timestamp,
    discarded: Timestamp,
    everywhere: Timestamp,
    log_records: usize,
    dedup_entries: usize,
}

impl StateSummary {
    fn new<S: Service>(replica: &DurableState<S>) -> Self {
        Self {
            replica_ts: replica.replica_ts().clone(),
            value_ts: replica.value_ts().clone(),
            discarded: replica.discarded().clone(),
            everywhere: replica.everywhere().clone(),
            log_records: replica.log_len(),
            dedup_entries: replica.executed_count(),
        }
    }
}
