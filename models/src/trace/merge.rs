//! One order of all steps: each replica's own, and every message sent before it arrives.
//!
//! A step never prevents another one, so any possible step is taken. If an order of all steps exists, this
//! finds one. If no step is possible, a message was never sent, or messages depend on each other in a
//! cycle.

use super::{
    Boot, Conformance, End, Instrumented, Refused, Summary, Trace, Ways,
    chronicle::Chronicle,
    judge::Judge,
    play::{Objection, Player},
    sent::{Sent, is_part},
    shadow::Shadow,
};
use crate::recording::Recording;
use chinwag::{
    ReplicaId, RequestId, Service, Timestamp,
    protocol::{Destination, Message, Sender},
    telemetry::{TraceInput, TraceStep},
    wire::{ClusterId, Codec},
};
use std::collections::{HashMap, HashSet};

/// The request of a client with one identifier.
type Asked = (Sender, Vec<u8>);

struct Merge<'a, S: Service> {
    trace: &'a Trace<Instrumented<S>>,
    players: Vec<Player<S>>,
    /// For each replica, the steps of all its starts.
    queues: Vec<Vec<Place>>,
    next: Vec<usize>,
    /// Marks the traces that lack some of the sent messages.
    gave_up: Vec<bool>,
    /// The messages between replicas.
    sent: Sent<S>,
    /// Received datagrams: the receiver and the content.
    arrived: HashSet<(ReplicaId, Vec<u8>)>,
    asked: HashMap<RequestId, Asked>,
    updates: HashSet<RequestId>,
    /// How many records each replica has made so far.
    made: Timestamp,
    judge: Judge<S>,
    shadow: Option<Shadow>,
    summary: Summary,
    chronicle: Option<Chronicle>,
    shows: fn(&S) -> String,
}

/// A step, and whether a crash lost it before it was journalled.
#[derive(Clone, Copy)]
struct Place {
    boot: usize,
    step: usize,
    lost: bool,
}

/// May a step be taken now?
enum Turn {
    Now,
    /// The step's message has not been sent yet.
    Wait,
    /// The step's client has seen updates that do not exist yet.
    Ahead,
}

/// Merges, replays and judges a trace that [`Trace::validate`] let through.
pub fn merge<S: Service>(trace: &Trace<Instrumented<S>>, ways: Ways<S>) -> Conformance {
    let mut merge = Merge::new(trace, ways);
    match merge.run() {
        Ok(()) => Conformance::Accepted(merge.summary),
        Err(refused) => Conformance::Refused(Box::new(refused)),
    }
}

/// Records the trace step by step, in the order in which it is replayed, as far as it is an execution of the
/// model.
pub fn record<S: Service>(trace: &Trace<Instrumented<S>>, ways: Ways<S>) -> Recording {
    let mut merge = Merge::new(trace, ways);
    merge.chronicle = Some(Chronicle::new(trace.membership()));
    let ended = merge.run().map(|()| merge.summary);
    merge.chronicle.map(|chronicle| chronicle.end(trace, ended)).unwrap_or_default()
}

impl<'a, S: Service> Merge<'a, S> {
    fn new(trace: &'a Trace<Instrumented<S>>, ways: Ways<S>) -> Self {
        let membership = trace.membership();
        let cluster = trace.boots.first().map_or(0, |boot| boot.header.cluster);
        let codec = Codec::new(ClusterId(cluster), membership);
        let player = |id: ReplicaId| {
            let of = |boot: &&Boot<_>| boot.header.node == id.0;
            let header = trace.boots.iter().find(of).map(|boot| boot.header.manager());
            Player::new(
                header.unwrap_or_else(|| chinwag::protocol::ReplicaManager::new(id, membership)),
                codec,
            )
        };
        let players: Vec<_> = membership.members().map(player).collect();
        let queues: Vec<_> = membership.members().map(|id| places(trace, id)).collect();
        let shadow = Shadow::new(trace, players.iter().map(|player| player.node.clone()));
        let summary = Summary { all_properties: shadow.is_some(), ..summary_of(trace) };
        Self {
            trace,
            judge: Judge::new(membership).with_alike(ways.alike),
            shows: ways.shows,
            next: vec![0; queues.len()],
            gave_up: membership.members().map(|id| gave_up(trace, id)).collect(),
            players,
            queues,
            sent: Sent::default(),
            arrived: HashSet::new(),
            asked: HashMap::new(),
            updates: HashSet::new(),
            made: membership.zero(),
            shadow,
            summary,
            chronicle: None,
        }
    }

    fn run(&mut self) -> Result<(), Refused> {
        loop {
            let mut moved = false;
            for node in 0..self.queues.len() {
                while let Some(place) = self.queues[node].get(self.next[node]).copied() {
                    match self.turn(node, place)? {
                        Turn::Now => self.take(node, place)?,
                        Turn::Wait | Turn::Ahead => break,
                    }
                    moved = true;
                }
            }
            if !moved && !self.take_a_lie()? {
                break;
            }
        }
        self.explain_the_rest()?;
        self.summary.updates = self.updates.len();
        self.at_the_end()
    }

    /// Continues with a client that claims too many dependencies, if nothing else can run. Clients may do so.
    fn take_a_lie(&mut self) -> Result<bool, Refused> {
        for node in 0..self.queues.len() {
            let Some(place) = self.queues[node].get(self.next[node]).copied() else { continue };
            if matches!(self.turn(node, place)?, Turn::Ahead) {
                self.summary.lies += 1;
                if let Some(shadow) = &mut self.shadow {
                    shadow.distrust();
                }
                self.take(node, place)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn turn(&self, node: usize, place: Place) -> Result<Turn, Refused> {
        let TraceInput::Message { from, message } = &self.step(place).input else {
            return Ok(Turn::Now);
        };
        let player = &self.players[node];
        player.bytes_of(*from, message).map_err(|o| self.refused(place, o))?;
        match (from, message) {
            (Sender::Replica(peer), _) => {
                let is_sent = self.sent.explains(*peer, player.node.id, message);
                Ok(if is_sent { Turn::Now } else { Turn::Wait })
            }
            (
                _,
                Message::Update(chinwag::protocol::Update { prev, .. })
                | Message::Query { prev, .. },
            ) => {
                let exists = |(origin, count)| count <= self.made.get(origin);
                Ok(if prev.entries().all(exists) { Turn::Now } else { Turn::Ahead })
            }
            _ => Ok(Turn::Now),
        }
    }

    fn take(&mut self, node: usize, place: Place) -> Result<(), Refused> {
        let step = self.step(place);
        self.note_input(node, step).map_err(|o| self.refused(place, o))?;
        if place.lost {
            self.players[node].keep();
        }
        let taken = self.players[node].step(step);
        let fx = taken.map_err(|objection| self.refused(place, objection))?;
        self.next[node] += 1;
        self.summary.steps += 1;
        if let (Some(chronicle), Some(state)) = (&mut self.chronicle, &self.players[node].state) {
            let said = format!("{}:{}", self.trace.boots[place.boot].file, place.step + 2);
            let value = (self.shows)(&state.replica.value().value);
            chronicle.step(node, step, state, (said, place.lost, value));
        }
        if place.lost {
            // The step had no effect outside the process: nothing was sent, and the next start does not know
            // of it.
            self.summary.lost += 1;
            return Ok(());
        }
        for (to, message) in &fx.sends {
            if let Destination::Replica(peer) = to {
                self.sent.add(self.players[node].node.id, *peer, message);
            }
        }
        self.sent.holds(self.players[node].node.id, &step.after.replica_ts);
        self.made.merge(&step.after.replica_ts);
        let judged = self.judge.step(&self.players, node, &fx.journal);
        let asked = self.shadow.as_mut().map_or(Ok(()), |shadow| {
            shadow.follow_proposal(node, &fx.sends);
            shadow.step(node, &step.input);
            shadow.judge()
        });
        match (judged, asked) {
            (Ok(()), Ok(())) => Ok(()),
            (Err(why), Ok(())) => Err(self.broken(place, &why, Vec::new())),
            (Err(why), Err((_, because))) | (Ok(()), Err((why, because))) => {
                Err(self.broken(place, &why, because))
            }
        }
    }

    /// Checks that one identifier has one content, and counts messages from peers.
    fn note_input(
        &mut self,
        node: usize,
        step: &TraceStep<Instrumented<S>>,
    ) -> Result<(), Objection> {
        let (TraceInput::Message { from, message } | TraceInput::Refused { from, message, .. }) =
            &step.input
        else {
            return Ok(());
        };
        let bytes = self.players[node].bytes_of(*from, message)?;
        let id = match message {
            Message::Update(update) => {
                self.updates.insert(update.id);
                update.id
            }
            Message::Query { id, .. } => *id,
            _ => {
                self.summary.received += usize::from(matches!(from, Sender::Replica(_)));
                let is_first = self.arrived.insert((self.players[node].node.id, bytes));
                self.summary.repeated += usize::from(!is_first);
                return Ok(());
            }
        };
        let asked = (*from, bytes);
        if *self.asked.entry(id).or_insert_with(|| asked.clone()) != asked {
            return Err(Objection::new(format!("{id:?} was sent before with different content")));
        }
        Ok(())
    }

    fn at_the_end(&mut self) -> Result<(), Refused> {
        let last = self.queues.iter().flatten().next_back().copied();
        let Some(place) = last else { return Ok(()) };
        let judged = self.judge.end(&self.players);
        self.summary.quiescent = judged.map_err(|why| self.broken(place, &why, Vec::new()))?;
        Ok(())
    }

    /// Explains remaining steps. They are valid if they wait for steps that were not recorded.
    fn explain_the_rest(&mut self) -> Result<(), Refused> {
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
                return Err(self.refused(place, self.why_stuck(place)));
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

    fn why_stuck(&self, place: Place) -> Objection {
        let TraceInput::Message { from: Sender::Replica(from), message } = &self.step(place).input
        else {
            return Objection::new("this step waits for an event that never happens");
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
        Objection::new(why)
    }

    fn step(&self, place: Place) -> &'a TraceStep<Instrumented<S>> {
        &self.trace.boots[place.boot].steps[place.step]
    }

    fn broken(&self, place: Place, promise: &str, because: Vec<String>) -> Refused {
        let why = format!("after this step a property is violated: {promise}");
        Refused { because: because.into(), ..self.refused(place, Objection::new(why)) }
    }

    fn refused(&self, place: Place, Objection { why, differences }: Objection) -> Refused {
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
            because: Box::default(),
            differences,
            accepted: self.summary.steps,
        }
    }
}

/// Does the trace lack steps of this replica of which others may know?
fn gave_up<S: Service>(trace: &Trace<S>, id: ReplicaId) -> bool {
    let mut boots = trace.boots.iter().filter(|boot| boot.header.node == id.0).peekable();
    boots.peek().is_none() || boots.any(|boot| matches!(boot.end, End::GaveUp(_)))
}

/// Returns the steps of one replica in order, up to the end of its recording. If a process ended abnormally
/// and the next start recovers an older state, the last batch was lost.
fn places<S: Service>(trace: &Trace<S>, id: ReplicaId) -> Vec<Place> {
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
        let place = |step| Place { boot: *index, step, lost: lost && step >= kept };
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
