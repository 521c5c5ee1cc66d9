//! One order of all steps: each replica's own, and every message sent before it arrives.
//!
//! A step never prevents another one, so any possible step is taken. If an order of all steps exists, this
//! finds one. If no step is possible, a message was never sent, or messages depend on each other in a
//! cycle.

use super::{
    Boot, Conformance, End, Instrumented, Refused, Summary, Trace, ValueOps,
    checker::Checker,
    record::TraceRecorder,
    replay::{Replayed, Replayer, StepMismatch},
    sent::{SentMessages, is_part},
    shadow::Shadow,
};
use crate::recording::Recording;
use chinwag::{
    ReplicaId, RequestId, Service, Timestamp,
    protocol::{
        Destination, Group, ManagerState, Member, Message, ReplicaManager, Sender, Sequencing,
    },
    telemetry::{Digest, TraceInput, TraceOwner, TraceStep},
    wire::{ClusterId, Codec},
};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The request of a client with one identifier.
type RequestContent = (Sender, Vec<u8>);

struct Interleaving<'a, S: Service> {
    trace: &'a Trace<Instrumented<S>>,
    /// All replicas. The other lists have the same order.
    owners: Vec<TraceOwner>,
    replayers: Vec<Replayer<S>>,
    /// For each replica, the steps of all its starts.
    queues: Vec<Vec<StepIndex>>,
    next: Vec<usize>,
    /// The messages between replicas.
    sent: SentMessages<S>,
    /// Received messages: the receiver and the content.
    arrived: HashSet<(usize, Vec<u8>)>,
    asked: HashMap<RequestId, RequestContent>,
    updates: HashSet<RequestId>,
    /// The dependencies of each query.
    queries: HashMap<RequestId, Timestamp>,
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
    /// The step's message or copy has not been sent yet.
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
    merge.recorder = Some(TraceRecorder::new(trace.owners()));
    let ended = merge.run().map(|()| merge.summary);
    merge.recorder.map(|recorder| recorder.end(trace, ended)).unwrap_or_default()
}

impl<'a, S: Service> Interleaving<'a, S> {
    fn new(trace: &'a Trace<Instrumented<S>>, value_ops: ValueOps<S>) -> Self {
        let membership = trace.membership();
        let cluster = trace.boots.first().map_or(0, |boot| boot.header.cluster);
        let codec = Codec::new(ClusterId(cluster), membership);
        let owners = trace.owners();
        let replayer = |owner: &TraceOwner| {
            let node = match *owner {
                TraceOwner::Founder(id) => boots_of(trace, *owner).next().map_or_else(
                    || ReplicaManager::new(id, membership),
                    |(_, boot)| boot.header.manager(),
                ),
                TraceOwner::Joined { .. } => ReplicaManager::new(ReplicaId::READER, membership),
            };
            Replayer::new(node, codec)
        };
        let replayers: Vec<_> = owners.iter().map(replayer).collect();
        let queues: Vec<_> = owners.iter().map(|owner| step_indices(trace, *owner)).collect();
        let shadow = Shadow::new(trace, replayers.iter().map(|replayer| replayer.node.clone()));
        let summary = Summary {
            boots: trace.boots.len(),
            killed: trace.boots.iter().filter(|boot| boot.end == End::Cut).count(),
            all_properties: shadow.is_some(),
            ..Summary::default()
        };
        let steps = trace.boots.iter().flat_map(|boot| &boot.steps);
        let copies = steps.filter_map(|step| match step.input {
            TraceInput::Copy { from, original, .. } => Some((from, original)),
            _ => None,
        });
        let readers = owners.len() - usize::from(membership.replicas);
        Self {
            trace,
            checker: Checker::new(membership)
                .with_equality(value_ops.are_equal)
                .with_readers(readers),
            format_value: value_ops.format_value,
            next: vec![0; queues.len()],
            owners,
            replayers,
            queues,
            sent: SentMessages::new(copies),
            arrived: HashSet::new(),
            asked: HashMap::new(),
            updates: HashSet::new(),
            queries: HashMap::new(),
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
        let newest = self.checker.epochs().newest();
        self.summary.missing = missing_parts(self.trace, &self.known_owners(), newest);
        self.summary.groups = self.checker.epochs().groups().count() - 1;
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
        let ready_if =
            |is_sent| Ok(if is_sent { Readiness::Ready } else { Readiness::AwaitsMessage });
        let (from, message) = match &self.step(place).input {
            TraceInput::Message { from, message } => (from, message),
            TraceInput::Copy { from, original, .. } => {
                return ready_if(self.sent.original(*from, *original).is_some());
            }
            _ => return Ok(Readiness::Ready),
        };
        let replayer = &self.replayers[node];
        replayer.bytes_of(*from, message).map_err(|o| self.refused(place, o))?;
        match (from, message) {
            // A member submits the commands of operators and its own ones to itself.
            (Sender::Replica(peer), Message::Sequencing(Sequencing::Command(_)))
                if *peer == replayer.node.id =>
            {
                Ok(Readiness::Ready)
            }
            (Sender::Replica(peer), Message::Gossip(reply)) if replayer.node.is_reader() => {
                let has_real_records = reply.log.iter().all(|record| self.checker.knows(record));
                ready_if(has_real_records && self.sent.explains_reply(*peer, reply))
            }
            (Sender::Replica(peer), _) => {
                ready_if(self.sent.explains(*peer, replayer.node.id, message))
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
        let header = &self.trace.boots[place.boot].header;
        let original = match step.input {
            TraceInput::Copy { from, original, .. } => self.sent.original(from, original),
            _ => None,
        };
        let was_reader = self.replayers[node].node.is_reader();
        let taken = self.replayers[node].step((header, step), original);
        let replayed = taken.map_err(|mismatch| self.refused(place, mismatch))?;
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
        if was_reader && !self.replayers[node].node.is_reader() {
            self.checker.admit(node, ReplicaId(header.node), header.directory);
        }
        self.note_output(node, step, &replayed);
        let checked = self.check_step(node, &replayed);
        let asked = self.shadow.as_mut().map_or(Ok(()), |shadow| {
            shadow.follow_proposal(node, &replayed.fx.sends);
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

    /// Notes all that other replicas can receive after a step.
    fn note_output(
        &mut self,
        node: usize,
        step: &TraceStep<Instrumented<S>>,
        replayed: &Replayed<S>,
    ) {
        let Replayer { node, state: Some(state), .. } = &self.replayers[node] else { return };
        if node.is_reader() {
            return;
        }
        for (to, message) in &replayed.fx.sends {
            if let Destination::Replica(peer) = to {
                self.sent.add(node.id, *peer, message);
            }
        }
        self.sent.holds(node.id, &step.after.replica_ts);
        if step.seq == 0 || !step.journal.is_empty() || replayed.inherited.is_some() {
            self.sent.offers(node, state, step.after.replica);
        }
        self.made.merge(&step.after.replica_ts);
    }

    fn check_step(&mut self, node: usize, replayed: &Replayed<S>) -> Result<(), String> {
        let states = states(&self.replayers);
        let replica = &states[node].expect("it has taken a step").replica;
        if let Some(inherited) = replayed.inherited {
            self.summary.copies += 1;
            self.checker.install(node, replica, inherited)?;
        }
        self.checker.step(&states, node, &replayed.fx.journal)?;
        for (_, message) in &replayed.fx.sends {
            if let Message::QueryReply { id, .. } = message {
                Checker::check_answer(replica, &self.queries[id])?;
            }
        }
        Ok(())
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
            Message::Query { id, prev, .. } => {
                self.queries.insert(*id, prev.clone());
                *id
            }
            _ => {
                self.summary.received += usize::from(matches!(from, Sender::Replica(_)));
                let is_first = self.arrived.insert((node, bytes));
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

    /// Returns all replicas that have recorded or were members, each with its entry if it has had one.
    fn known_owners(&self) -> BTreeMap<TraceOwner, Option<ReplicaId>> {
        let mut all: BTreeMap<_, _> = self.owners.iter().map(|owner| (*owner, None)).collect();
        for group in self.checker.epochs().groups() {
            all.extend(group.places().map(|(id, member)| (owner_of(id, member), Some(id))));
        }
        all
    }

    /// Returns the steps of a replica that are not taken yet.
    fn remaining(&self, owner: TraceOwner) -> &[StepIndex] {
        let node = self.owners.binary_search(&owner);
        node.map_or(&[], |node| &self.queues[node][self.next[node]..])
    }

    /// Explains remaining steps. They are valid if they wait for steps that were not recorded.
    fn check_remaining_steps(&mut self) -> Result<(), Refused> {
        let known = self.known_owners();
        let some_gave_up = known.keys().any(|owner| gave_up(self.trace, *owner));
        let blocked =
            self.owners.iter().filter_map(|owner| Some((owner, *self.remaining(*owner).first()?)));
        let mut waiting = Vec::new();
        let mut refusals = Vec::new();
        for (owner, place) in blocked {
            let from = sender_of(&self.step(place).input);
            // The group record that gives a replica its entry can be among the remaining steps.
            let may_send = |entry: Option<ReplicaId>| {
                from.is_some() && entry.is_none_or(|id| Some(id) == from)
            };
            let senders =
                known.iter().filter(|(other, entry)| *other != owner && may_send(**entry));
            let senders: Vec<_> = senders.map(|(sender, _)| *sender).collect();
            let is_behind = senders.iter().any(|sender| !self.remaining(*sender).is_empty());
            let is_unknown = !known.values().any(|entry| *entry == from);
            if some_gave_up
                && (is_behind
                    || is_unknown
                    || senders.iter().any(|sender| gave_up(self.trace, *sender)))
            {
                let file = &self.trace.boots[place.boot].file;
                let line = place.step + 2;
                waiting.push(format!(
                    "{file}:{line}: {owner} continues with an input that was not recorded"
                ));
            } else {
                refusals.push((place, self.explain_blocked_step(place, &senders)));
            }
        }
        // A message that was never sent blocks its receiver, and then all that wait for the receiver.
        if let Some((place, (_, why))) =
            refusals.into_iter().min_by_key(|(_, (is_sent_later, _))| *is_sent_later)
        {
            return Err(self.refused(place, StepMismatch::new(why)));
        }
        self.summary.missing.append(&mut waiting);
        Ok(())
    }

    /// Returns whether a remaining step of `senders` can explain a step, and the reason for its refusal.
    fn explain_blocked_step(&self, place: StepIndex, senders: &[TraceOwner]) -> (bool, String) {
        let input = &self.step(place).input;
        let Some(from) = sender_of(input) else {
            return (false, "this step waits for an event that never happens".into());
        };
        let later = senders.iter().flat_map(|sender| self.remaining(*sender));
        let mut later = later.filter(|p| !p.lost).map(|p| self.step(*p));
        let to = ReplicaId(self.trace.boots[place.boot].header.node);
        let is_sent_later = later.any(|step| match input {
            TraceInput::Copy { original, .. } => step.after.replica == *original,
            TraceInput::Message { message: Message::Gossip(reply), .. }
                if to == ReplicaId::READER =>
            {
                !step.journal.is_empty() && step.after.replica_ts == reply.ts
            }
            TraceInput::Message { message, .. } => step
                .sends
                .iter()
                .any(|sent| sent.0 == Destination::Replica(to) && is_part(message, &sent.1)),
            _ => false,
        });
        let why = if is_sent_later {
            format!("{from:?} sends this only after its own effects: a causal cycle")
        } else {
            format!("{from:?} never sent this")
        };
        (is_sent_later, why)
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
        let owner = boot.header.owner();
        let number = boot.header.boot;
        Refused {
            file: boot.file.clone(),
            line: place.step + 2,
            step: format!("{owner}, start {number}, step {}: {input}", step.seq).into(),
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

/// Returns the replica that has sent the message or the copy of a step.
fn sender_of<S: Service>(input: &TraceInput<S>) -> Option<ReplicaId> {
    match input {
        TraceInput::Message { from: Sender::Replica(from), .. } | TraceInput::Copy { from, .. } => {
            Some(*from)
        }
        _ => None,
    }
}

/// Returns the replica that is this member.
pub(super) fn owner_of(id: ReplicaId, member: &Member) -> TraceOwner {
    match member.directory {
        0 => TraceOwner::Founder(id),
        directory => TraceOwner::Joined { directory },
    }
}

/// Returns the starts of one replica, with their positions in the trace.
fn boots_of<S: Service>(
    trace: &Trace<S>,
    owner: TraceOwner,
) -> impl Iterator<Item = (usize, &Boot<S>)> {
    trace.boots.iter().enumerate().filter(move |(_, boot)| boot.header.owner() == owner)
}

/// Does the trace lack steps of this replica of which others may know?
fn gave_up<S: Service>(trace: &Trace<S>, owner: TraceOwner) -> bool {
    let mut boots = boots_of(trace, owner).peekable();
    boots.peek().is_none() || boots.any(|(_, boot)| matches!(boot.end, End::GaveUp(_)))
}

/// Returns the steps of one replica in order, up to the end of its recording.
fn step_indices<S: Service>(trace: &Trace<S>, owner: TraceOwner) -> Vec<StepIndex> {
    let boots: Vec<_> = boots_of(trace, owner).filter(|(_, boot)| !boot.steps.is_empty()).collect();
    let mut all = Vec::new();
    for (i, (index, boot)) in boots.iter().enumerate() {
        let kept = match (&boot.end, boots.get(i + 1).map(|(_, next)| &next.steps[0].input)) {
            (End::Cut | End::GaveUp(_), Some(TraceInput::Start { replica })) => {
                count_kept(&boot.steps, *replica)
            }
            _ => boot.steps.len(),
        };
        let place = |step| StepIndex { boot: *index, step, lost: step >= kept };
        all.extend((0..boot.steps.len()).map(place));
        if matches!(boot.end, End::GaveUp(_)) {
            break;
        }
    }
    all
}

/// Returns how many steps have survived a crash, after which the next start has `recovered` this state.
///
/// Only the last batch can be lost. A durable copy contains the effects of all steps before it.
fn count_kept<S: Service>(steps: &[TraceStep<S>], recovered: Digest) -> usize {
    let Some(last) = steps.last().filter(|last| last.after.replica != recovered) else {
        return steps.len();
    };
    let is_durable = |step: &TraceStep<S>| match step.input {
        TraceInput::Start { .. } => true,
        TraceInput::Copy { adopted, .. } if adopted == recovered => true,
        TraceInput::Install => true,
        _ => step.commit < last.commit,
    };
    steps.iter().rposition(is_durable).map_or(0, |step| step + 1)
}

/// Returns the parts that the recordings of these replicas lack.
///
/// A replica that is not in the `newest` group needs no regular stop, because a lost member has none.
fn missing_parts<S: Service>(
    trace: &Trace<S>,
    owners: &BTreeMap<TraceOwner, Option<ReplicaId>>,
    newest: &Group,
) -> Vec<String> {
    let mut missing = Vec::new();
    for &owner in owners.keys() {
        let boots: Vec<_> = boots_of(trace, owner).map(|(_, boot)| boot).collect();
        let gap = (0..).zip(&boots).find(|(number, boot)| *number != boot.header.boot);
        if let Some((number, _)) = gap {
            missing.push(format!("{owner}: the trace of its start {number} is missing"));
        }
        if boots.is_empty() {
            missing.push(format!("{owner} recorded nothing"));
        }
        let is_member = newest.members().any(|(name, member)| owner_of(name.id, member) == owner);
        for (i, boot) in boots.iter().enumerate() {
            let file = &boot.file;
            match &boot.end {
                End::GaveUp(why) => missing.push(format!("{file}: gave up: {why}")),
                End::Cut if is_member && i + 1 == boots.len() => {
                    missing.push(format!("{file}: ends without a stop, and no start follows"));
                }
                End::Stopped { .. } | End::Cut => {}
            }
        }
    }
    missing
}
