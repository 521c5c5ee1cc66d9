//! Explains why a run violates a liveness property: where a request is stuck, or why an update is never
//! applied.
//!
//! These functions only describe a failure, in sentences of which the last has no full stop.
//! `properties.rs` decides whether there is one.

use crate::{
    Transcript,
    causality::Causality,
    clients::{Client, clients},
    fair_run::{Ending, Step},
    model::{Action, ClusterModel, State, in_flight, replica_state, replicas},
    script,
};
use chinwag_proto::{
    Message,
    actor::{ClientState, Line},
    causal::{LogRecord, RecordKey, ReplicaId, RequestId, Timestamp},
    node::ReplicaState,
    service::Request,
};
use stateright::actor::{Envelope, Id};
use std::sync::Arc;

/// Says that a replica has not applied an update at the `end` of a run, and why. With the `steps` of the run,
/// it names the one in which the update got lost.
pub fn unapplied_update(steps: &[Step], end: &State, at: ReplicaId, update: u8) -> String {
    format!("{at:?} never applies update {update}.\n{}", fate_of_record(steps, end, at, update))
}

/// Returns a record of an update in the log of a replica.
fn record_of(state: &State, at: ReplicaId, update: u8) -> Option<Arc<LogRecord<Transcript>>> {
    let replica = &replica_state(state, at.index()).durable;
    replica.log().find(|record| replica.value().listed(&record.update) == update)
}

/// Returns a replica that has a record of an update in its log, with the key of that record.
fn holder_of(state: &State, update: u8) -> Option<(ReplicaId, RecordKey)> {
    replicas(state).find_map(|(id, _)| Some((id, record_of(state, id, update)?.key())))
}

/// Names the step in which the last record of an update has left a log.
fn loss_of_record(steps: &[Step], update: u8) -> String {
    let holders = steps.iter().map(|step| holder_of(&step.state, update));
    let Some((index, (holder, key))) =
        holders.enumerate().rev().find_map(|(index, holder)| Some((index, holder?)))
    else {
        return "No log has kept a record of it".into();
    };

    let number = index + 2;
    match steps.get(index + 1).map(|step| &step.action) {
        Some(Action::Recover(_)) => {
            format!(
                "{holder:?} loses the last copy of its record {key:?} in the crash of step {}",
                number - 1
            )
        }
        _ => format!("{holder:?} discards the last copy of its record {key:?} in step {number}"),
    }
}

fn fate_of_record(steps: &[Step], end: &State, at: ReplicaId, update: u8) -> String {
    let replica = &replica_state(end, at.index()).durable;

    if let Some(record) = record_of(end, at, update) {
        let (key, prev, value_ts) = (record.key(), &record.update.prev, replica.value_ts());
        let link = if prev <= value_ts { "although" } else { "because" };
        return format!(
            "Its record {key:?} depends on {prev:?}, and stays blocked {link} the value is at {value_ts:?}"
        );
    }

    let Some((holder, key)) = holder_of(end, update) else { return loss_of_record(steps, update) };
    format!(
        "Its record {key:?} is in the log of {holder:?}, which believes that {at:?} has {:?}. \
         The log of {at:?} is at {:?}",
        replica_state(end, holder.index()).causal.timestamp_table[at.index()],
        replica.replica_ts()
    )
}

/// Returns a sentence that says what a replica knows about the updates and its peers at the `end` of a run.
pub fn knowledge(end: &State, at: ReplicaId) -> String {
    let ReplicaState { durable, causal, .. } = replica_state(end, at.index());
    let (value_ts, table) = (durable.value_ts(), &causal.timestamp_table);
    format!("Its value is at {value_ts:?}, and its timestamp table is {table:?}")
}

/// Names the replica that has last asked for an acknowledgement in an endless run, and says what it knows.
pub fn endless_gossip(ending: &Ending) -> String {
    let Some(question) = &ending.last_question else {
        return "They go on although nobody asks for an acknowledgement any more".into();
    };

    let (from, to) = (ReplicaId(usize::from(question.src) as u16), usize::from(question.dst));
    let knowledge = knowledge(&ending.state, from);
    format!("{from:?} is the last to ask rm{to} for an acknowledgement. {knowledge}")
}

/// Names the request for which a client still waits at the `end` of a run, and the replica that holds it.
pub fn stuck_client(model: &ClusterModel, client: &Client<'_>, end: &State) -> String {
    let Some(OpenLine { index, id }) = first_open_line(client) else {
        return format!("{:?} never finishes its script", client.id);
    };
    let word = word_at(model, client, index);
    let Some(id) = id else { return format!("{:?} never gets past `{word}`", client.id) };

    let mut text = format!("{:?} waits forever for its request {id:?}, `{word}`", client.id);
    for (at, _) in replicas(end) {
        if let Some(query) = replica_state(end, at.index()).causal.waiting.get(&id) {
            let stuck = StuckRequest { model, steps: &[], end, id };
            let lack = stuck.lack(Id::from(at.index()), end, &query.prev);
            text += &format!(".\n{at:?} holds it back, and {lack}");
        }
    }
    text
}

/// Describes a stuck client like [`stuck_client`], but tells in which of the steps its request got stuck.
pub fn stuck_request(model: &ClusterModel, steps: &[Step], end: &State) -> Option<String> {
    let client = clients(model, end).find(|client| !client.is_done())?;
    let OpenLine { index, id } = first_open_line(&client)?;
    let word = word_at(model, &client, index);

    let id = id?;
    let fate = StuckRequest { model, steps, end, id }.fate();
    Some(format!("{:?} waits forever for its request {id:?}, `{word}`.\n{fate}", client.id))
}

fn word_at(model: &ClusterModel, client: &Client<'_>, index: usize) -> &'static str {
    let mut words = model.cluster.clients[client.id.0 as usize].split_whitespace();
    words.nth(index).expect("each line of a script is one word")
}

/// A line of a script that its client has not finished.
struct OpenLine {
    index: usize,
    /// The identifier of its request. `tell`, `listen` and `restart` have none.
    id: Option<RequestId>,
}

fn first_open_line(client: &Client<'_>) -> Option<OpenLine> {
    let ClientState { front_end, answers, next_line, .. } = client.state;
    let next = client.request(front_end.next);
    let mut reads = 0;

    for (index, line) in client.script.iter().enumerate() {
        let open = match line {
            Line::Listen if index + 1 == *next_line => OpenLine { index, id: None },
            Line::Listen | Line::Restart => continue,
            Line::Send { request: request @ Request::Tell { .. }, .. } => {
                if !front_end.outbox.contains(request) {
                    continue;
                }
                OpenLine { index, id: None }
            }
            Line::Send { .. } => {
                let id = script::request_id(client.first, client.script, index);
                reads += usize::from(script::is_read(line));
                if id < next && !client.awaits(id) && reads <= answers.len() {
                    continue;
                }
                OpenLine { index, id: Some(id) }
            }
        };
        return Some(open);
    }
    None
}

/// A request that gets no response in a run.
struct StuckRequest<'a> {
    model: &'a ClusterModel,
    steps: &'a [Step],
    end: &'a State,
    id: RequestId,
}

impl StuckRequest<'_> {
    /// Describes the last step that delivers or loses the request, or a response to it.
    fn fate(&self) -> String {
        let client = self.id.client;
        if in_flight(self.end).any(|packet| self.is_about(&packet.msg.0)) {
            return "Its messages never come to an end".into();
        }

        for (index, step) in self.steps.iter().enumerate().rev() {
            let number = index + 1;
            match &step.action {
                Action::Drop(Envelope { msg, .. }) if self.is_about(&msg.0) => {
                    let kind = msg.0.kind();
                    return format!(
                        "The network loses the {kind} in step {number}, and {client:?} does not retry it \
                         after that"
                    );
                }
                Action::Deliver { src, dst, msg } if self.is_about(&msg.0) => {
                    return match &msg.0 {
                        Message::Update(_) => self.fate_of_update(*dst, index),
                        Message::Query { prev, .. } => self.fate_of_query(*dst, index, prev),
                        Message::Refused { reason, .. } => {
                            let replica = self.model.name(*src);
                            format!("In step {number}, {replica} refuses it: {reason:?}")
                        }
                        _ => format!(
                            "The response arrives in step {number}, but the front end does not pass it on"
                        ),
                    };
                }
                _ => {}
            }
        }
        "The front end never sends it".into()
    }

    /// Describes what a replica does with the update, which has reached it in the step with this index.
    fn fate_of_update(&self, at: Id, index: usize) -> String {
        let known = replica_state(&self.steps[index].state, at.into()).durable.known(self.id);
        let knowledge = if known.finished {
            "believes that its client no longer waits for it"
        } else if known.executed || known.waiting {
            "has the update"
        } else {
            "does not store the update"
        };

        let name = self.model.name(at);
        format!(
            "{name} receives it in step {}, but does not respond. {name} {knowledge}",
            index + 1
        )
    }

    /// Describes what a replica does with the query, which has reached it in the step with this index.
    fn fate_of_query(&self, at: Id, index: usize, prev: &Timestamp) -> String {
        let name = self.model.name(at);
        let arrival = format!("{name} receives it in step {}", index + 1);
        let is_waiting =
            |state| replica_state(state, at.into()).causal.waiting.contains_key(&self.id);

        let Some(last) =
            (index..self.steps.len()).find(|later| !is_waiting(&self.steps[*later].state))
        else {
            let lack = self.lack(at, self.end, prev);
            return format!("{arrival}, and holds it back for good.\n{name} {lack}");
        };

        let fate = match self.steps[last].action {
            _ if last == index => "but neither responds nor holds it back".into(),
            Action::Recover(_) => format!("and loses it in the crash of step {last}"),
            _ => format!("holds it back, and forgets it in step {}", last + 1),
        };
        let lack = self.lack(at, &self.steps[last].state, prev);
        let client = self.id.client;
        format!(
            "{arrival}, {fate}. {client:?} does not send it again.\nAt that time, {name} {lack}"
        )
    }

    /// Returns a predicate that says which update a replica lacks for the query.
    fn lack(&self, at: Id, state: &State, prev: &Timestamp) -> String {
        let replica = &replica_state(state, at.into()).durable;
        let client = self.id.client;
        let reads = Causality::new(self.model, self.end).reads;
        let read = reads.iter().find(|read| read.client == client && read.answer.is_none());
        let mut seen = read.into_iter().flat_map(|read| read.seen.iter());

        let value_ts = replica.value_ts();
        let timestamps = format!("its value is at {value_ts:?}, and the query depends on {prev:?}");
        match seen.find(|update| !replica.value().0.contains(update)) {
            Some(update) => {
                format!("lacks update {update}, which {client:?} has seen: {timestamps}")
            }
            None if prev <= value_ts => format!("lacks nothing: {timestamps}"),
            None => format!("has all updates that {client:?} has seen, but {timestamps}"),
        }
    }

    fn is_about(&self, message: &Message<Transcript>) -> bool {
        match message {
            Message::Update(update) => update.id == self.id,
            Message::UpdateReply { id, .. }
            | Message::Query { id, .. }
            | Message::QueryReply { id, .. }
            | Message::Refused { id, .. } => *id == self.id,
            Message::Gossip(_)
            | Message::Pull { .. }
            | Message::Consensus(_)
            | Message::Tell { .. } => false,
        }
    }
}
