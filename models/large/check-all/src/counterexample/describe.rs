//! Formats a node's state as JSON and a message as one line, for counterexamples and the explorer.
//!
//! *Ghost state*, which the model keeps only to check properties, is shown only if it is not empty. A budget
//! of faults is shown as the number that remains.

use chinwag_model_catalogue::{
    application::{Application, Tags, name, names},
    model_checker::{Envelope, Receivers},
    node::{
        Header, LifeStage, ModelClientState, ModelReplicaState, NodeState, UNLIMITED, violation,
    },
    view::Record,
};
use chinwag_proto::{
    Gossip, Message,
    causal::{RecordKey, Timestamp},
    service::Request,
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
        .map(|(i, ts)| (format!("rm{i}"), entries(ts)));

    let mut shown = json!({
        "value": replica.value().order.iter().map(|tag| name(*tag)).collect::<Vec<_>>(),
        "value_ts": entries(replica.value_ts()),
        "replica_ts": entries(replica.replica_ts()),
        "log": replica.log().map(|r| log_line(&r, replica.value_ts(), local)).collect::<Vec<_>>(),
        "discarded": entries(replica.discarded()),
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
pub(super) fn first_missing(prev: &Timestamp, value_ts: &Timestamp) -> Option<RecordKey> {
    prev.first_beyond(value_ts)
}

fn describe_client(local: &ModelClientState) -> Value {
    let state = &local.state;
    let in_flight = state.in_flight.iter().map(|(number, request)| {
        format!("{} #{number} after {:?}", describe_request(&request.request), request.prev)
    });
    let mut shown = json!({
        "ts": entries(&state.ts),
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

/// Describes a client's request in a few words.
pub(super) fn describe_request(request: &Request<Application>) -> String {
    match request {
        Request::Update(op) => format!("update {op:?}"),
        Request::Independent(op) => format!("independent update {op:?}"),
        Request::Query(()) => "query".to_owned(),
        Request::Tell { to, .. } => format!("tell {to:?}"),
    }
}

/// Returns a vector timestamp as a JSON array of numbers.
pub(super) fn entries(ts: &Timestamp) -> Value {
    json!(ts.entries().map(|(_, count)| count).collect::<Vec<_>>())
}

/// Describes each violation in the bit set that a node keeps as ghost state.
fn describe_violations(bits: u64) -> Vec<&'static str> {
    let known = [
        (violation::REPLY, "replied with too small a timestamp"),
        (violation::MONOTONE, "a timestamp decreased"),
        (violation::DURABLE, "sent before it was durable"),
        (violation::JOURNALLED_TWICE, "journalled a record twice"),
        (violation::LATE_DUPLICATE, "accepted a late duplicate as new"),
        (violation::AVAILABLE, "left a request unanswered"),
        (violation::OWN_WRITES, "did not read its own write"),
        (violation::MONOTONIC_READS, "read older data than before"),
        (violation::CLIENT_MESSAGE, "did not see an update that it had heard of"),
        (violation::FRESH, "got an answer older than its session"),
        (violation::READ_ONLY, "accepted an update although it is a read replica"),
        (violation::ACKNOWLEDGED, "did not acknowledge exactly its finished requests"),
        (violation::SAME_REQUEST, "changed a request that was open, or used its number again"),
        (violation::RETRIED, "did not send a request in time, or sent it to the wrong replica"),
        (violation::REPORTED, "did not report a reply to its caller exactly once"),
        (violation::NEEDLESS_WAIT, "delayed a request needlessly, or sent it too early"),
        (violation::SESSION_TS, "has a timestamp that is not the sum of its replies"),
        (violation::LIMIT, "exceeded a limit"),
        (violation::TIMERS, "lacks a timer that it needs, or has a needless one"),
        (violation::CONSENSUS_TIMER, "waits for consensus without a timer"),
        (violation::GOSSIP, "did not gossip exactly the records that its peer may lack"),
        (violation::FRAGMENTS, "split a message into fragments with different content"),
        (violation::GOSSIP_ACCEPTED, "did not store the content of a gossip message"),
        (violation::LOSS, "did not report that it has lost updates, or reported it without reason"),
        (violation::PULL, "did not ask for a missing update, or did not send one"),
        (violation::BATCH, "did not send a full batch to every partner"),
        (violation::COLLECTED, "kept a record that everyone is known to hold"),
        (violation::MALFORMED, "has a state that no replica can have"),
        (violation::REPLIED, "did not give the correct reply to a request"),
        (violation::OUTCOME, "told a client an outcome that differs from its log"),
        (violation::UNCHOSEN, "replied to an ordered update before a quorum had accepted it"),
        (violation::PROMISE, "broke a consensus promise, or reported one that it had not made"),
        (violation::QUORUM, "miscounted its votes, or recorded an update without a quorum"),
        (violation::PROPOSAL, "miscounted the replicas in its view, or made a wrong proposal"),
        (violation::BARRIER, "miscounted the raised barriers, or did not wait for them"),
        (violation::EVERYWHERE, "replied to an immediate update that a member may lack"),
        (violation::PROGRESS, "omitted a consensus step that was due"),
        (violation::REPLICATED, "replied before enough replicas had the update"),
        (violation::STARTING, "served too early or too late after its start"),
        (violation::STATE_LOST, "misjudged whether a replica has lost state"),
        (violation::PANIC, "panicked"),
        (violation::SNAPSHOT, "did not trim or install a snapshot as it should"),
        (violation::CONFIGURATION, "accepted a configuration that cannot follow its own"),
        (violation::COMMAND, "would act on a command that it must ignore"),
        (violation::STORE, "differs from a plain sequential store"),
        (violation::STOPWATCH, "omitted or hurried a tick"),
        (violation::EPOCH, "followed a removed member, another epoch or a lost update"),
        (violation::PERIOD, "mishandled the identifiers of a period or of a blocked record"),
        (violation::RESTORE, "cannot be restored correctly"),
        (violation::READ_REPLICA, "kept the wrong records for read replicas, or did not send them"),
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
        Message::Tell { ts, body } => {
            format!("news of {} at {ts:?}", describe_client_message(body))
        }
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

/// Describes a message between clients.
pub(super) fn describe_client_message(body: &[u8]) -> String {
    let word = <[u8; 4]>::try_from(body).map(u32::from_le_bytes);
    word.map_or_else(
        |_| chinwag_model_catalogue::node::describe_membership_message(body).to_owned(),
        |tags| format!("{:?}", Tags(tags)),
    )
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

/// Lists the updates that a replica has applied, in order: `<a b>`.
pub(super) fn applied_order(local: &ModelReplicaState) -> String {
    names(local.order())
}
