//! Formats a node's state as JSON and a message as one line, for counterexamples and the explorer.
//!
//! *Ghost state*, which the model keeps only to check properties, is shown only if it is not empty. A budget
//! of faults is shown as the number that remains.

use chinwag_model_catalogue::{
    application::{Application, Tags, describe_request, name},
    model_checker::{Envelope, Receivers},
    node::{
        Header, LifeStage, ModelClientState, ModelReplicaState, NodeState, UNLIMITED,
        describe_membership_message, violation,
    },
    view::Record,
};
use chinwag_proto::{
    Gossip, Message,
    causal::{RecordKey, Timestamp},
};
use serde_json::{Map, Value, json};

/// Returns a node's state as a JSON object with readable values.
pub fn describe(local: &NodeState) -> Value {
    match local {
        NodeState::Replica(node) => describe_replica(node),
        NodeState::Client(client) => describe_client(client),
    }
}

fn describe_replica(local: &ModelReplicaState) -> Value {
    let state = &local.state;
    let replica = &local.state.durable;
    let executed = replica.executed().map(|(id, ts)| format!("{id:?} {ts:?}"));
    let waiting = state.causal.waiting.iter().map(|(id, q)| format!("{id:?} until {:?}", q.prev));
    let rows = state
        .causal
        .timestamp_table
        .iter()
        .enumerate()
        .map(|(i, ts)| (format!("rm{i}"), timestamp(ts)));

    let mut shown = json!({
        "value": replica.value().order.iter().map(|tag| name(*tag)).collect::<Vec<_>>(),
        "value_ts": timestamp(replica.value_ts()),
        "replica_ts": timestamp(replica.replica_ts()),
        "log": replica.log().map(|r| log_line(&r, replica.value_ts(), local)).collect::<Vec<_>>(),
        "discarded": timestamp(replica.discarded()),
        "executed": executed.collect::<Vec<_>>(),
        "table": rows.collect::<Map<_, _>>(),
        "waiting_queries": waiting.collect::<Vec<_>>(),
    });

    let mut add_if = |key: &str, condition: bool, value: Value| {
        if condition {
            shown[key] = value;
        }
    };
    let status = describe_life_stage(local.life_stage);
    add_if("stands", !status.is_empty(), json!(status));
    let answer = replica.value().value.show();
    add_if("shows", !answer.is_empty(), json!(answer));
    let unacknowledged =
        state.causal.pending_acks.iter().enumerate().filter(|(_, unacknowledged)| **unacknowledged);
    let unacknowledged: Vec<_> = unacknowledged.map(|(peer, _)| format!("rm{peer}")).collect();
    add_if("owes_gossip_to", !unacknowledged.is_empty(), json!(unacknowledged));

    let acceptor = replica.acceptor();
    add_if(
        "configuration",
        replica.configuration().is_some(),
        json!(replica.configuration().map(|configuration| configuration.to_string())),
    );
    let name = if replica.configuration().is_some() { local.member_name() } else { None };
    add_if("name", name.is_some(), json!(name.map(|name| name.to_string())));
    add_if("leaves", replica.leave_request().is_some(), json!(true));
    add_if("joined", acceptor.view.has_leader(), json!(format!("{:?}", acceptor.view)));
    add_if(
        "accepted",
        acceptor.accepted.is_some(),
        json!(acceptor.accepted.as_ref().map(|last| format!("{:?}", last.ballot))),
    );
    add_if("barrier", acceptor.barrier > 0, json!(acceptor.barrier));

    add_if("disk", local.disk != *replica, json!(format!("has {:?}", local.disk.replica_ts())));
    let measured_ms =
        local.state.consensus.stopwatch.as_ref().map(|own| Vec::from_iter(own.elapsed_ms.values()));
    add_if("stopwatch_ms", measured_ms.is_some(), json!(measured_ms));

    let finite = (1..UNLIMITED).contains(&local.crashes);
    add_if("crashes_left", finite, json!(local.crashes));
    let forgotten: Vec<_> = local.forgotten.iter().map(|id| format!("{id:?}")).collect();
    add_if("forgotten", !forgotten.is_empty(), json!(forgotten));
    add_if("broken_promises", local.violations != 0, json!(describe_violations(local.violations)));
    shown
}

/// Describes a replica that is restored or lost. Returns an empty string for one that runs normally.
fn describe_life_stage(life_stage: LifeStage) -> String {
    match life_stage {
        LifeStage::Up => String::new(),
        LifeStage::Restored => {
            "runs on an old copy: it accepts no updates and sends no gossip until its \
                           peers have reported its newest known timestamp"
                .to_owned()
        }
        LifeStage::Lost => "is lost: it sends and receives nothing".to_owned(),
    }
}

/// Describes a log record, and the update on which it is blocked.
fn log_line(record: &Record, value_ts: &Timestamp, local: &ModelReplicaState) -> String {
    let key = record.key();
    let update = &record.update;
    let id = update.id;
    let tag = name(update.op.tag);
    let text = format!("{key:?} {id:?} {tag}");

    let is_pending = local.state.durable.pending().any(|r| r.key() == key);
    match first_missing(&update.prev, value_ts).or_else(|| record.awaited_barrier(value_ts)) {
        Some(awaited) if is_pending => format!("{text} waits for {awaited:?}"),
        None if is_pending => format!("{text} is blocked without a reason"),
        _ => text,
    }
}

/// Returns the first dependency that the value lacks.
fn first_missing(prev: &Timestamp, value_ts: &Timestamp) -> Option<RecordKey> {
    prev.first_beyond(value_ts)
}

fn describe_client(local: &ModelClientState) -> Value {
    let state = &local.state;
    let in_flight = state.in_flight.iter().map(|(number, request)| {
        format!("{} #{number} after {:?}", describe_request(&request.request), request.prev)
    });
    let mut shown = json!({
        "ts": timestamp(&state.ts),
        "in_flight": in_flight.collect::<Vec<_>>(),
        "outbox": state.outbox.iter().map(describe_request).collect::<Vec<_>>(),
        "script_line": local.script_position,
    });

    if let Some(seen) = &local.last_answer {
        shown["last_answer"] = json!(format!("{:?} at {:?}", seen.answer, seen.ts));
    }
    if local.told != Tags::default() {
        shown["was_told_of"] = json!(format!("{:?}", local.told));
    }
    if local.retries > 0 && local.retries != UNLIMITED {
        shown["retries_left"] = json!(local.retries);
    }
    if local.violations != 0 {
        shown["broken_promises"] = json!(describe_violations(local.violations));
    }
    shown
}

/// Returns a timestamp as the text that messages show too, such as `[2,0;1]`.
pub(super) fn timestamp(ts: &Timestamp) -> Value {
    json!(format!("{ts:?}"))
}

/// Describes each violation in the bit set that a node keeps as ghost state. Each text continues a sentence
/// that begins with the node's name.
pub(super) fn describe_violations(bits: u64) -> Vec<&'static str> {
    let known = [
        (
            violation::REPLY,
            "replies with a timestamp that does not cover all its records of the update",
        ),
        (violation::MONOTONE, "lets one of its timestamps decrease"),
        (violation::DURABLE, "sends a message before its content is on disk"),
        (violation::JOURNALLED_TWICE, "writes a record to its journal that it has already"),
        (violation::LATE_DUPLICATE, "accepts a late duplicate as new"),
        (violation::AVAILABLE, "does not answer a request that it could answer alone"),
        (violation::OWN_WRITES, "does not read its own write"),
        (violation::MONOTONIC_READS, "reads older data than before"),
        (violation::CLIENT_MESSAGE, "does not see an update that it has heard of"),
        (violation::FRESH, "gets an answer that is older than its session"),
        (violation::READ_ONLY, "accepts an update although it is a read replica"),
        (
            violation::ACKNOWLEDGED,
            "sends a request that does not acknowledge exactly its finished requests",
        ),
        (
            violation::SAME_REQUEST,
            "changes the number, the dependencies or the content of an open request",
        ),
        (violation::RETRIED, "does not send a request that is due to the replica whose turn it is"),
        (violation::REPORTED, "does not report a reply to its caller exactly once"),
        (violation::NEEDLESS_WAIT, "holds a request back without need, or sends it too early"),
        (
            violation::SESSION_TS,
            "does not merge exactly the timestamps that it has received into its own",
        ),
        (violation::LIMIT, "has more open requests than its limit allows"),
        (violation::TIMERS, "does not run a timer for exactly its peers or its open requests"),
        (violation::CONSENSUS_TIMER, "waits for consensus without a timer"),
        (violation::GOSSIP, "does not gossip exactly the records that its peer may lack"),
        (violation::FRAGMENTS, "sends fragments that do not add up to the whole gossip message"),
        (violation::GOSSIP_ACCEPTED, "does not store the content of a gossip message"),
        (violation::LOSS, "misjudges whether it has lost updates"),
        (violation::PULL, "does not ask for a missing update, or does not send one"),
        (violation::BATCH, "does not send a full batch to every partner"),
        (violation::COLLECTED, "keeps a record that everyone is known to hold"),
        (violation::MALFORMED, "has a state that no replica can have"),
        (violation::REPLIED, "does not give the correct reply to a request"),
        (violation::OUTCOME, "tells a client a position or a decision that differs from its log"),
        (violation::UNCHOSEN, "replies to an ordered update that it has not recorded as chosen"),
        (violation::PROMISE, "breaks a promise of consensus"),
        (violation::QUORUM, "miscounts its votes, or records an update without a quorum"),
        (violation::PROPOSAL, "miscounts the replicas in its view, or makes a wrong proposal"),
        (violation::BARRIER, "miscounts the raised barriers, or does not wait for them"),
        (violation::EVERYWHERE, "replies to an immediate update that a member may lack"),
        (violation::PROGRESS, "omits a step of consensus that is due"),
        (
            violation::REPLICATED,
            "does not hold a reply exactly until enough replicas have the update",
        ),
        (violation::STARTING, "serves too early or too late after its start"),
        (violation::STATE_LOST, "misjudges whether a replica has lost state"),
        (violation::PANIC, "panics"),
        (violation::SNAPSHOT, "does not trim or install a snapshot as it should"),
        (violation::CONFIGURATION, "accepts a configuration that cannot follow its own"),
        (violation::COMMAND, "would act on a command that it must ignore"),
        (violation::STORE, "differs from a plain sequential store"),
        (violation::STOPWATCH, "omits or hurries a tick"),
        (violation::EPOCH, "follows a removed member, another epoch or a lost update"),
        (violation::PERIOD, "mishandles the identifiers of a period or of a blocked record"),
        (violation::RESTORE, "cannot be restored correctly"),
        (
            violation::READ_REPLICA,
            "keeps the wrong records for read replicas, or does not send them",
        ),
    ];
    known.iter().filter(|(bit, _)| bits & bit != 0).map(|(_, text)| *text).collect()
}

/// Returns a short label that distinguishes a message from similar ones in a diagram.
pub fn label(message: &Message<Application>) -> String {
    if let (Some(header), inner) = Header::split(message) {
        return match header {
            Header::Request { is_checked: true } => format!("checked {}", label(&inner)),
            Header::Request { is_checked: false } => label(&inner),
            Header::Response { value_ts, .. } => {
                format!("{}, value at {value_ts:?}", label(&inner))
            }
        };
    }

    match message {
        Message::Update(u) => format!("update {:?} {:?} after {:?}", u.id, u.op, u.prev),
        Message::Query { id, prev, .. } => format!("query {id:?} after {prev:?}"),
        Message::Tell { ts, body } => match mentioned_updates(body) {
            Some(updates) => format!("news of {updates:?} at {ts:?}"),
            None => describe_membership_message(body).to_owned(),
        },
        Message::Gossip(gossip) => gossip_label(gossip),
        Message::UpdateReply { .. }
        | Message::QueryReply { .. }
        | Message::Refused { .. }
        | Message::Consensus(_)
        | Message::Pull { .. } => format!("{message:?}"),
    }
}

/// Returns the `Debug` text of a gossip message. A relayed timestamp table is only mentioned, because the
/// sender's state shows its rows.
pub(super) fn gossip_label(gossip: &Gossip<Application>) -> String {
    let relays = if gossip.table.is_empty() { "" } else { " with its table" };
    format!("{:?}{relays}", Gossip { table: Vec::new(), ..gossip.clone() })
}

/// Returns the updates that a message between clients mentions, or `None` for a message between replicas.
pub(super) fn mentioned_updates(body: &[u8]) -> Option<Tags> {
    Some(Tags(u32::from_le_bytes(body.try_into().ok()?)))
}

/// Describes a message in flight in one line: `fe0 -> rm1: update fe0#0 a after [0,0]`.
pub fn describe_envelope(envelope: &Envelope<Message<Application>>, lanes: &[String]) -> String {
    let lane = |node: usize| lanes.get(node).map_or("?", |lane| lane.as_str());
    let to = match envelope.to {
        Receivers::Node(node) => lane(node).to_owned(),
        Receivers::Any { first, end } => format!("any of {} to {}", lane(first), lane(end - 1)),
    };
    format!("{} -> {to}: {}", lane(envelope.src), label(&envelope.message))
}
