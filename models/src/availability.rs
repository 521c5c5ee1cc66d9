//! Judges availability, the purpose of the gossip architecture: a client needs only one replica, and waits
//! for the others only if that replica lacks an update which the client has seen. Without this guarantee,
//! synchronous replication would pass. `properties.rs` has the other guarantees.
//!
//! The models need no separate fault for a partition. The network can lose all gossip from any state on, so a
//! request that waits for gossip would wait for as long as a partition lasts. And once a client may retry, a
//! continuation for each replica cuts the clients off from all others.

use crate::{
    Checked, Transcript,
    causality::{Causality, Read, Updates},
    clients::{self, Client, clients},
    clusters::Feature,
    diagnosis,
    fair_run::{self, FairRun},
    history::{Delivery, History, Unanswered, responds_to},
    judge::Violation,
    model::{ClusterModel, State},
    properties::{self, AVAILABILITY, READ_ONLY},
};
use chinwag_proto::{
    Message, Refusal,
    actor::ActorState,
    causal::{ClientId, LogRecord, RecordKey, ReplicaId, RequestId, Timestamp, Update},
    node::ReplicaState,
    service::Request,
};
use std::sync::Arc;

/// All that the safety properties get to see of a replica. The faster forms of the model remember their
/// verdicts by it.
#[derive(Hash)]
pub(crate) struct ReplicaView<'a> {
    id: ReplicaId,
    value: &'a Transcript,
    /// The queries that the replica holds back.
    waiting: Vec<RequestId>,
    /// The number of records that it has received from each origin.
    received: &'a Timestamp,
    /// The received records that it has not applied, each with the number that it writes.
    blocked: Vec<(RecordKey, u8)>,
    /// The records that it has made itself and still keeps, in the same form.
    own_records: Vec<(RecordKey, u8)>,
}

impl<'a> ReplicaView<'a> {
    pub fn new(
        id: ReplicaId,
        ReplicaState { durable, causal, .. }: &'a ReplicaState<Transcript>,
    ) -> Self {
        let own_records = durable.log().filter(|record| record.origin == id);
        let listed =
            |record: Arc<LogRecord<_>>| (record.key(), durable.value().listed(&record.update));
        Self {
            id,
            value: durable.value(),
            waiting: causal.waiting.keys().copied().collect(),
            received: durable.replica_ts(),
            blocked: durable.pending().map(listed).collect(),
            own_records: own_records.map(listed).collect(),
        }
    }

    /// Returns whether an update has arrived here. A replica that has an update and all its causes needs no
    /// peer to apply it, so it is no excuse that the update still waits in the log.
    fn has_update(&self, update: u8) -> bool {
        self.value.0.contains(&update) || self.blocked.iter().any(|&(_, other)| other == update)
    }

    fn has_record(&self, record: RecordKey) -> bool {
        record.seq <= self.received.get(record.origin)
    }
}

/// What decides whether a query may wait in one state.
pub(crate) struct Waits<'a> {
    replicas: Vec<ReplicaView<'a>>,
    reads: Vec<Read<'a>>,
    is_forged: bool,
}

impl<'a> Waits<'a> {
    pub fn new(model: &'a ClusterModel, state: &'a State) -> Self {
        let mut replicas = Vec::new();
        for (index, actor) in (0..).zip(&state.actor_states) {
            if let ActorState::Replica(replica) = &**actor {
                replicas.push(ReplicaView::new(ReplicaId(index), replica));
            }
        }

        let reads = Causality::new(model, state).reads;
        Self { replicas, reads, is_forged: model.cluster.has(Feature::ForgedTimestamp) }
    }

    /// Returns the updates for which a client's query may wait, unless it has none open.
    fn known_by(&self, client: ClientId) -> Option<Updates> {
        let open = self.reads.iter().find(|read| read.client == client && read.answer.is_none());
        open.map(|read| read.known)
    }

    /// Returns whether a client waits for an answer that this replica could give.
    fn could_answer(&self, replica: &ReplicaView<'_>, client: ClientId) -> bool {
        let Some(known) = self.known_by(client) else { return false };

        if known.iter().any(|update| !replica.has_update(update)) {
            return false;
        }

        // If two replicas have accepted the same update, the client may have seen either of its records. The
        // origin of a record keeps it for as long as another replica has not received it.
        let mut records = self.replicas.iter().flat_map(|origin| &origin.own_records);
        if records.any(|&(record, update)| known.contains(update) && !replica.has_record(record)) {
            return false;
        }

        if self.is_forged && client == ClientId(0) {
            // We do not know which update the forged claim names, or what that depends on.
            let claim = RecordKey { origin: ReplicaId(0), seq: 1 };
            return replica.has_record(claim)
                && replica.blocked.iter().all(|(key, _)| *key != claim);
        }
        true
    }
}

/// Returns the request that a step should have completed or held back, but has not.
pub(crate) fn unanswered(delivery: &Delivery<'_>) -> Option<Unanswered> {
    let at = usize::from(delivery.packet.dst);
    let replica = ReplicaId(at as u16);
    let responds = |id| delivery.has_sent(|sent| responds_to(&sent.msg.0) == Some(id));

    match (&*delivery.after.actor_states[at], &delivery.packet.msg.0) {
        (ActorState::Replica(state), &Message::Update(Update { id, op, .. })) => {
            // A read-only replica sends the client on to another one.
            let refusal = Message::Refused { id, reason: Refusal::ReadOnly };
            let passes_on = delivery.model.is_read_only(delivery.packet.dst)
                && delivery.has_sent(|sent| sent.msg.0 == refusal);

            // The client has declared that it no longer waits for a finished request.
            let is_done = responds(id) || passes_on || state.durable.known(id).finished;
            (!is_done).then_some(Unanswered::Update { replica, id, update: op })
        }
        (ActorState::Replica(state), &Message::Query { id, .. }) => {
            let is_done = responds(id) || state.causal.waiting.contains_key(&id);
            (!is_done).then_some(Unanswered::Query { replica, id })
        }
        (ActorState::Replica(_), _) => None,
        (ActorState::Client(_), message) => {
            let client = clients::at(delivery.model, delivery.after, delivery.packet.dst)?;
            unanswered_at_client(&client, message)
        }
    }
}

fn unanswered_at_client(client: &Client<'_>, message: &Message<Transcript>) -> Option<Unanswered> {
    let front_end = &client.state.front_end;
    if front_end.in_flight.is_empty() && !front_end.outbox.is_empty() {
        return Some(Unanswered::Queue { client: client.id });
    }

    let id = responds_to(message).filter(|id| client.awaits(*id))?;
    match message {
        Message::QueryReply { answer, .. } => {
            Some(Unanswered::Answer { id, updates: Updates::of(answer) })
        }
        _ => Some(Unanswered::Reply { id }),
    }
}

/// Checks that a read-only replica has made no record, beyond the `first_count` that it had at the start.
pub(crate) fn accepts_no_update(
    replica: &ReplicaView<'_>,
    first_count: u64,
) -> Result<(), Violation> {
    let record = RecordKey { origin: replica.id, seq: first_count + 1 };
    if !replica.has_record(record) {
        return Ok(());
    }

    let own = replica.own_records.iter().find(|(key, _)| *key == record);
    let update = own.map_or("an update".into(), |(_, update)| format!("update {update}"));
    let reason = format!(
        "{:?} is read-only, but has accepted {update} as its record {record:?}",
        replica.id
    );
    Err(Violation { breaks: Some(READ_ONLY), reason })
}

/// Returns whether a replica holds a query back, or has just left a request unanswered.
pub(crate) fn has_delayed_request(state: &State) -> bool {
    let holds_query = |actor: &ActorState<Transcript>| match actor {
        ActorState::Replica(replica) => !replica.causal.waiting.is_empty(),
        ActorState::Client(_) => false,
    };
    state.history.unanswered.is_some() || state.actor_states.iter().any(|actor| holds_query(actor))
}

/// Checks that a replica responds to an update in the step that receives it, and to a query as soon as it has
/// all that the client has seen. One response must be enough for the client, which may reach no other
/// replica.
pub(crate) fn replicas_respond(waits: &Waits<'_>, history: &History) -> Result<(), Violation> {
    let although = |id: RequestId| format!("although it has all that {:?} has seen", id.client);

    match history.unanswered {
        Some(Unanswered::Update { replica, id, update }) => {
            return needless(format!(
                "{replica:?} receives update {update}, but does not reply to {id:?}"
            ));
        }
        Some(Unanswered::Query { replica, id })
            if waits.could_answer(&waits.replicas[replica.index()], id.client) =>
        {
            let although = although(id);
            return needless(format!("{replica:?} does not answer the query {id:?}, {although}"));
        }
        Some(Unanswered::Reply { id }) => {
            return needless(format!(
                "{:?} gets a reply to {id:?}, but goes on waiting",
                id.client
            ));
        }
        Some(Unanswered::Answer { id, updates }) => {
            let known = waits.known_by(id.client).unwrap_or_default();
            if known.iter().all(|update| updates.contains(update)) {
                return needless(format!(
                    "{:?} gets a right answer to {id:?}, but goes on waiting",
                    id.client
                ));
            }
        }
        Some(Unanswered::Queue { client }) => {
            return needless(format!(
                "{client:?} has no open request, but does not send its next one"
            ));
        }
        Some(Unanswered::Query { .. }) | None => {}
    }

    for replica in &waits.replicas {
        if let Some(&id) = replica.waiting.iter().find(|id| waits.could_answer(replica, id.client))
        {
            return needless(format!(
                "{:?} holds back the query {id:?}, {}",
                replica.id,
                although(id)
            ));
        }
    }
    Ok(())
}

/// Checks a request that is still open although no message is in flight, and none of its client was lost.
/// This finds what [`replicas_respond`] cannot see, for example a query that waits in a list of a reader's
/// own.
pub(crate) fn clients_go_on(
    waits: &Waits<'_>,
    client: ClientId,
    request: &Request<Transcript>,
) -> Result<(), Violation> {
    if let Request::Update(update) | Request::Independent(update) = request {
        return needless(format!(
            "{client:?} still waits for update {update}, and no message is in flight"
        ));
    }

    // We cannot tell where a query is if no replica holds it back, so it may wait for any of them.
    if waits.replicas.iter().all(|replica| waits.could_answer(replica, client)) {
        return needless(format!(
            "{client:?} still waits for its query, although each replica has all that it has seen"
        ));
    }
    Ok(())
}

/// Checks that clients which retry finish their scripts even if they reach only one replica, whichever it is.
/// It must take updates, so a read-only one is not enough.
pub(crate) fn one_replica_is_enough(model: &ClusterModel, state: &State) -> Result<(), Violation> {
    let Some(run) = stuck_with_one_replica(model, state) else { return Ok(()) };
    let end = &run.ending.state;

    // After a violation of safety, such as a panic, the run says nothing about availability.
    properties::check_safety(model, end)?;

    let client = clients(model, end).find(|client| !client.is_done()).expect("the run is stuck");
    let only = run.only.expect("the run has a cut");
    let stuck = diagnosis::stuck_client(model, &client, end);
    let reason =
        format!("{stuck}.\nIt is cut off from all replicas but {only:?}, which should be enough");
    Err(Violation { breaks: Some(AVAILABILITY), reason })
}

/// Returns a continuation in which the clients do not finish, only because they reach a single replica.
pub(crate) fn stuck_with_one_replica<S: Checked>(
    model: &ClusterModel<S>,
    start: &State<S>,
) -> Option<FairRun<S>> {
    let may_retry = fair_run::is_quiet(start) && start.history.clients_retry(&model.cluster);
    if !may_retry || clients::all_are_done(model, start) {
        return None;
    }

    // If even all replicas are not enough, another property fails.
    let uncut = FairRun::of(model, start)?;
    if !clients::all_are_done(model, &uncut.ending.state) {
        return None;
    }

    for only in model.cluster.writable() {
        // A cut that this run never crosses would change nothing in it.
        if uncut.steps.iter().any(|step| fair_run::crosses_cut(model, only, &step.action)) {
            let run = FairRun::new(model, start, Some(only));
            if !clients::all_are_done(model, &run.ending.state) {
                return Some(run);
            }
        }
    }
    None
}

fn needless(wait: String) -> Result<(), Violation> {
    let reason = format!("{wait}.\nSo the client waits without need");
    Err(Violation { breaks: Some(AVAILABILITY), reason })
}
