//! One order of all steps: each replica's own, and every message sent before it arrives.
//!
//! A step never prevents another one, so any possible step is taken. If an order of all steps exists, this
//! finds one. If no step is possible, a message was never sent, or messages depend on each other in a
//! cycle.

use super::{
    Boot, Conformance, End, Instrumented, Refused, Summary, Trace, ValueOps,
    checker::Checker,
    record::TraceRecorder,
    replay::{Replayer, StepMismatch},
    sent::{SentMessages, is_part},
    shadow::Shadow,
};
use crate::recording::Recording;
use chinwag::{
    ReplicaId, RequestId, Service, Timestamp,
    protocol::{Destination, ManagerState, Message, Sender},
    telemetry::{TraceInput, TraceStep},
    wire::{ClusterId, Codec},
};
use std::collections::{HashMap, HashSet};

/// The request of a client with one identifier.
type RequestContent = (Sender, Vec<u8>);

struct Interleaving<'a, S: Service> {
    trace: &'a Trace<Instrumented<S>>,
    replayers: Vec<Replayer<S>>,
    /// For each replica, the steps of all its starts.
    queues: Vec<Vec<StepIndex>>,
    next: Vec<usize>,
    /// Marks the traces that lack some of the sent messages.
    gave_up: Vec<bool>,
    /// The messages between replicas.
    sent: SentMessages<S>,
    /// Received messages: the receiver and the content.
    arrived: HashSet<(ReplicaId, Vec<u8>)>,
    asked: HashMap<RequestId, RequestContent>,
    updates: HashSet<RequestId>,
    /// How many records each replica has made so far.
    made: Timestamp,
    checker: Checker<S>,
    shadow: Option<Shadow>,
    summary: Summary,
    recorder: Option<TraceRecorder>,
    format_value: fn(&S) -> String,
}

/// A step, and whether a crash lost it before it was journalled.
#[derive(Clone, Copy)]
struct StepIndex {
    boot: usize,
    step: usize,
    lost: bool,
}

/// May a step be taken now?
enum Readiness {
    Ready,
    /// The step's message has not been sent yet.
    AwaitsMessage,
    /// The step's client has seen updates that do not exist yet.
    AwaitsDependencies,
}

/// Merges, replays and checks a trace that [`Trace::validate`] let through.
pub fn merge<S: Service>(trace: &Trace<Instrumented<S>>, value_ops: ValueOps<S>) -> Conformance {
    let mut merge = Interleaving::new(trace, value_ops);
    match merge.run() {
        Ok(()) => Conformance::Accepted(merge.summary),
        Err(refused) => Conformance::Refused(Box::new(refused)),
    }
}

/// Records the trace step by step, in the order in which it is replayed, as far as it is an execution of the
/// model.
pub fn record<S: Service>(trace: &Trace<Instrumented<S>>, value_ops: ValueOps<S>) -> Recording {
    let mut merge = Interleaving::new(trace, value_ops);
    merge.recorder = Some(TraceRecorder::new(trace.membership()));
    let ended = merge.run().map(|()| merge.summary);
    merge.recorder.map(|recorder| recorder.end(trace, ended)).unwrap_or_default()
}

impl<'a, S: Service> Interleaving<'a, S> {
    fn new(trace: &'a Trace<Instrumented<S>>, value_ops: ValueOps<S>) -> Self {
        let membership = trace.membership();
        let cluster = trace.boots.first().map_or(0, |boot| boot.header.cluster);
        let codec = Codec::new(ClusterId(cluster), membership);
        let replayer = |id: ReplicaId| {
            let of = |boot: &&Boot<_>| boot.header.node == id.0;
            let header = trace.boots.iter().find(of).map(|boot| boot.header.manager());
            Replayer::new(
                header.unwrap_or_else(|| chinwag::protocol::ReplicaManager::new(id, membership)),
                codec,
            )
        };
        let replayers: Vec<_> = membership.members().map(replayer).collect();
        let queues: Vec<_> = membership.members().map(|id| step_indices(trace, id)).collect();
        let shadow = Shadow::new(trace, replayers.iter().map(|replayer| replayer.node.clone()));
        let summary = Summary { all_properties: shadow.is_some(), ..summary_of(trace) };
        Self {
            trace,
            checker: Checker::new(membership).with_equality(value_ops.are_equal),
            format_value: value_ops.format_value,
            next: vec![0; queues.len()],
            gave_up: membership.members().map(|id| gave_up(trace, id)).collect(),
            replayers,
            queues,
            sent: SentMessages::default(),
            arrived: HashSet::new(),
            asked: HashMap::new(),
            updates: HashSet::new(),
            made: membership.zero(),
            shadow,
            summary,
            recorder: None,
        }
    }

    fn run(&mut self) -> Result<(), Refused> {
        loop {
            let mut moved = false;
            for node in 0..self.queues.len() {
                while let Some(place) = self.queues[node].get(self.next[node]).copied() {
                    match self.readiness(node, place)? {
                        Readiness::Ready => self.take(node, place)?,
                        Readiness::AwaitsMessage | Readiness::AwaitsDependencies => break,
                    }
                    moved = true;
                }
            }
            if !moved && !self.take_forged_request()? {
                break;
            }
        }
        self.check_remaining_steps()?;
        self.summary.updates = self.updates.len();
        self.check_final_state()
    }

    /// Continues with a client that claims too many dependencies, if nothing else can run. Clients may do so.
    fn take_forged_request(&mut self) -> Result<bool, Refused> {
        for node in 0..self.queues.len() {
            let Some(place) = self.queues[node].get(self.next[node]).copied() else { continue };
            if matches!(self.readiness(node, place)?, Readiness::AwaitsDependencies) {
                self.summary.forged_requests += 1;
                if let Some(shadow) = &mut self.shadow {
                    shadow.allow_forged_dependencies();
                }
                self.take(node, place)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn readiness(&self, node: usize, place: StepIndex) -> Result<Readiness, Refused> {
        let TraceInput::Message { from, message } = &self.step(place).input else {
            return Ok(Readiness::Ready);
        };
        let replayer = &self.replayers[node];
        replayer.bytes_of(*from, message).map_err(|o| self.refused(place, o))?;
        match (from, message) {
            (Sender::Replica(peer), _) => {
                let is_sent = self.sent.explains(*peer, replayer.node.id, message);
                Ok(if is_sent { Readiness::Ready } else { Readiness::AwaitsMessage })
            }
            (
                _,
                Message::Update(chinwag::protocol::Update { prev, .. })
                | Message::Query { prev, .. },
            ) => {
                let exists = |(origin, count)| count <= self.made.get(origin);
                Ok(if prev.entries().all(exists) {
                    Readiness::Ready
                } else {
                    Readiness::AwaitsDependencies
                })
            }
            _ => Ok(Readiness::Ready),
        }
    }

    fn take(&mut self, node: usize, place: StepIndex) -> Result<(), Refused> {
        let step = self.step(place);
        self.note_input(node, step).map_err(|o| self.refused(place, o))?;
        if place.lost {
            self.replayers[node].keep();
        }
        let taken = self.replayers[node].step(step);
        let fx = taken.map_err(|mismatch| self.refused(place, mismatch))?;
        self.next[node] += 1;
        self.summary.steps += 1;
        if let (Some(recorder), Some(state)) = (&mut self.recorder, &self.replayers[node].state) {
            let said = format!("{}:{}", self.trace.boots[place.boot].file, place.step + 2);
            let value = (self.format_value)(&state.replica.value().value);
            recorder.step(node, step, state, (said, place.lost, value));
        }
        if place.lost {
            // The step had no effect outside the process: nothing was sent, and the next start does not know
            // of it.
            self.summary.lost += 1;
            return Ok(());
        }
        for (to, message) in &fx.sends {
            if let Destination::Replica(peer) = to {
                self.sent.add(self.replayers[node].node.id, *peer, message);
            }
        }
        self.sent.holds(self.replayers[node].node.id, &step.after.replica_ts);
        self.made.merge(&step.after.replica_ts);
        let checked = self.checker.step(&states(&self.replayers), node, &fx.journal);
        let asked = self.shadow.as_mut().map_or(Ok(()), |shadow| {
            shadow.follow_proposal(node, &fx.sends);
            shadow.step(node, &step.input);
            shadow.check()
        });
        match (checked, asked) {
            (Ok(()), Ok(())) => Ok(()),
            (Err(why), Ok(())) => Err(self.violated(place, &why, Vec::new())),
            (Err(why), Err((_, because))) | (Ok(()), Err((why, because))) => {
                Err(self.violated(place, &why, because))
            }
        }
    }

    /// Checks that one identifier has one content, and counts messages from peers.
    fn note_input(
        &mut self,
        node: usize,
        step: &TraceStep<Instrumented<S>>,
    ) -> Result<(), StepMismatch> {
        let (TraceInput::Message { from, message } | TraceInput::Refused { from, message, .. }) =
            &step.input
        else {
            return Ok(());
        };
        let bytes = self.replayers[node].bytes_of(*from, message)?;
        let id = match message {
            Message::Update(update) => {
                self.updates.insert(update.id);
                update.id
            }
            Message::Query { id, .. } => *id,
            _ => {
                self.summary.received += usize::from(matches!(from, Sender::Replica(_)));
                let is_first = self.arrived.insert((self.replayers[node].node.id, bytes));
                self.summary.repeated += usize::from(!is_first);
                return Ok(());
            }
        };
        let asked = (*from, bytes);
        if *self.asked.entry(id).or_insert_with(|| asked.clone()) != asked {
            return Err(StepMismatch::new(format!(
                "{id:?} was sent before with different content"
            )));
        }
        Ok(())
    }

    fn check_final_state(&mut self) -> Result<(), Refused> {
        let last = self.queues.iter().flatten().next_back().copied();
        let Some(place) = last else { return Ok(()) };
        let checked = self.checker.end(&states(&self.replayers));
        self.summary.quiescent = checked.map_err(|why| self.violated(place, &why, Vec::new()))?;
        Ok(())
    }

    /// Explains remaining steps. They are valid if they wait for steps that were not recorded.
    fn check_remaining_steps(&mut self) -> Result<(), Refused> {
        let left = |node: usize| self.queues[node].get(self.next[node]).copied();
        let some_gave_up = self.gave_up.contains(&true);
        let mut waiting = Vec::new();
        for (node, place) in (0..self.queues.len()).filter_map(|node| Some((node, left(node)?))) {
            let excused = match &self.step(place).input {
                TraceInput::Message { from: Sender::Replica(from), .. } if some_gave_up => {
                    self.gave_up[from.index()] || left(from.index()).is_some()
                }
                _ => false,
            };
            if !excused {
                return Err(self.refused(place, self.explain_blocked_step(place)));
            }
            let file = &self.trace.boots[place.boot].file;
            let line = place.step + 2;
            waiting.push(format!(
                "{file}:{line}: rm{node} continues with an input that was not recorded"
            ));
        }
        self.summary.missing.append(&mut waiting);
        Ok(())
    }

    fn explain_blocked_step(&self, place: StepIndex) -> StepMismatch {
        let TraceInput::Message { from: Sender::Replica(from), message } = &self.step(place).input
        else {
            return StepMismatch::new("this step waits for an event that never happens");
        };
        let later = self.queues[from.index()][self.next[from.index()]..].iter();
        let mut sends = later.filter(|p| !p.lost).flat_map(|p| &self.step(*p).sends);
        let to = self.trace.boots[place.boot].header.node;
        let explains = |sent: &(Destination, Message<_>)| {
            sent.0 == Destination::Replica(ReplicaId(to)) && is_part(message, &sent.1)
        };
        let why = if sends.any(explains) {
            format!("{from:?} sends this only after its own effects: a causal cycle")
        } else {
            format!("{from:?} never sent this")
        };
        StepMismatch::new(why)
    }

    fn step(&self, place: StepIndex) -> &'a TraceStep<Instrumented<S>> {
        &self.trace.boots[place.boot].steps[place.step]
    }

    fn violated(&self, place: StepIndex, invariant: &str, because: Vec<String>) -> Refused {
        let why = format!("after this step a property is violated: {invariant}");
        Refused { details: because.into(), ..self.refused(place, StepMismatch::new(why)) }
    }

    fn refused(
        &self,
        place: StepIndex,
        StepMismatch { why, differences }: StepMismatch,
    ) -> Refused {
        let boot = &self.trace.boots[place.boot];
        let step = self.step(place);
        let input = match &step.input {
            TraceInput::Message { from, message } => format!("from {from:?}: {message:?}"),
            other => format!("{other:?}"),
        };
        let node = boot.header.node;
        let number = boot.header.boot;
        Refused {
            file: boot.file.clone(),
            line: place.step + 2,
            step: format!("rm{node}, start {number}, step {}: {input}", step.seq).into(),
            why,
            details: Box::default(),
            differences,
            accepted: self.summary.steps,
        }
    }
}

fn states<S: Service>(replayers: &[Replayer<S>]) -> Vec<Option<&ManagerState<Instrumented<S>>>> {
    replayers.iter().map(|replayer| replayer.state.as_ref()).collect()
}

/// Does the trace lack steps of this replica of which others may know?
fn gave_up<S: Service>(trace: &Trace<S>, id: ReplicaId) -> bool {
    let mut boots = trace.boots.iter().filter(|boot| boot.header.node == id.0).peekable();
    boots.peek().is_none() || boots.any(|boot| matches!(boot.end, End::GaveUp(_)))
}

/// Returns the steps of one replica in order, up to the end of its recording. If a process ended abnormally
/// and the next start recovers an older state, the last batch was lost.
fn step_indices<S: Service>(trace: &Trace<S>, id: ReplicaId) -> Vec<StepIndex> {
    let boots = trace.boots.iter().enumerate().filter(|(_, boot)| boot.header.node == id.0);
    let boots: Vec<_> = boots.filter(|(_, boot)| !boot.steps.is_empty()).collect();
    let mut all = Vec::new();
    for (i, (index, boot)) in boots.iter().enumerate() {
        let next = boots.get(i + 1).map(|(_, next)| &next.steps[0].input);
        let last = boot.steps.last().map_or(0, |step| step.commit);
        let kept = boot.steps.iter().filter(|step| step.commit < last).count();
        let lost = match (&boot.end, next) {
            (End::Stopped { .. }, _) | (_, None) => false,
            (_, Some(TraceInput::Start { replica })) => {
                boot.steps.last().is_some_and(|step| step.after.replica != *replica)
            }
            (_, Some(_)) => false,
        };
        let place = |step| StepIndex { boot: *index, step, lost: lost && step >= kept };
        all.extend((0..boot.steps.len()).map(place));
        if matches!(boot.end, End::GaveUp(_)) {
            break;
        }
    }
    all
}

/// Summarises a trace before its replay: its starts and ends, and missing parts.
fn summary_of<S: Service>(trace: &Trace<S>) -> Summary {
    let mut summary = Summary { boots: trace.boots.len(), ..Summary::default() };
    for id in trace.membership().members() {
        let boots: Vec<_> = trace.boots.iter().filter(|boot| boot.header.node == id.0).collect();
        let gap = (0..).zip(&boots).find(|(number, boot)| *number != boot.header.boot);
        if let Some((number, _)) = gap {
            summary.missing.push(format!("{id:?}: the trace of its start {number} is missing"));
        }
        if boots.is_empty() {
            summary.missing.push(format!("{id:?} recorded nothing"));
        }
        for (i, boot) in boots.iter().enumerate() {
            let is_last = i + 1 == boots.len();
            let file = &boot.file;
            match &boot.end {
                End::Stopped { .. } => {}
                End::GaveUp(why) => summary.missing.push(format!("{file}: gave up: {why}")),
                End::Cut if is_last => {
                    summary
                        .missing
                        .push(format!("{file}: ends without a stop, and no start follows"));
                }
                End::Cut => {}
            }
            summary.killed += usize::from(boot.end == End::Cut);
        }
    }
    summary
}
