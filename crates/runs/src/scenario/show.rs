//! The output of a scenario.

use super::{
    SystemUnderTest,
    cluster::{Cluster, Packet},
};
use chinwag_catalogue::{
    application::{Application, Tags, name, names},
    node::{ClientNodeState, MemberState, NodeState, ReplicaNodeState},
    view::Record,
};
use chinwag_proto::{Message, RecordKey, ReplicaId, RequestId, Timestamp};

/// Describes the effect of a received message.
pub(super) fn arrival<F: SystemUnderTest>(
    cluster: &Cluster<F>,
    packet: &Packet,
    before: &NodeState,
    sent: &[Packet],
) -> String {
    let to = cluster.node_name(packet.to);
    match (before, &packet.message) {
        (NodeState::Client(before), message) => describe_receipt(cluster, &to, before, message),
        (NodeState::Replica(before), Message::Gossip(gossip)) if has_lost(cluster, packet.to) => {
            let id = ReplicaId(packet.to as u16);
            let from = cluster.node_name(packet.from);
            let known = gossip.ts.get(id);
            let own = before.state.replica.count_of(id);
            format!("{to} stops: {from} has seen {known} of its updates, but it has only {own}")
        }
        (NodeState::Replica(_), Message::Query { id, prev, .. }) if sent.is_empty() => {
            let waits =
                cluster.manager(packet.to).is_some_and(|m| m.state.causal.waiting.contains_key(id));
            if waits {
                format!("{to} blocks it until its value covers {prev:?}")
            } else {
                format!("{to} does not reply")
            }
        }
        (NodeState::Replica(_), Message::Update(_)) if sent.is_empty() => {
            format!("{to} does not reply")
        }
        (NodeState::Replica(_), message) => {
            let sent: Vec<_> = sent.iter().map(|packet| message_line(cluster, packet)).collect();
            let comes =
                if sent.is_empty() { String::new() } else { format!(": {}", sent.join("; ")) };
            format!("{to} receives {}{comes}", in_words(cluster, message))
        }
    }
}

fn has_lost<F: SystemUnderTest>(cluster: &Cluster<F>, node: usize) -> bool {
    cluster.manager(node).is_some_and(|manager| manager.member_state == MemberState::Lost)
}

fn describe_receipt<F: SystemUnderTest>(
    cluster: &Cluster<F>,
    to: &str,
    before: &ClientNodeState,
    message: &Message<Application>,
) -> String {
    let open = |id: &RequestId| before.state.in_flight.contains_key(&id.serial.number);
    match message {
        Message::QueryReply { id, .. } if !open(id) => format!("{to} ignores it"),
        Message::QueryReply { ts, answer, .. } => format!("{to} reads {answer:?} at {ts:?}"),
        Message::UpdateReply { id, ts, .. } => {
            let again = if open(id) { "" } else { " as well" };
            format!("{to}: {} is recorded at {ts:?}{again}", cluster.request_name(*id))
        }
        Message::Refused { id, reason } => {
            format!("{to}: {} is refused: {reason:?}", cluster.request_name(*id))
        }
        Message::Tell { ts, body } => {
            let tags = <[u8; 4]>::try_from(&body[..]).map(u32::from_le_bytes).unwrap_or_default();
            format!("{to} hears of {:?} at {ts:?}", Tags(tags))
        }
        other => format!("{to} ignores {}", other.kind()),
    }
}

/// A message in a few words.
fn in_words<F: SystemUnderTest>(cluster: &Cluster<F>, message: &Message<Application>) -> String {
    match message {
        Message::Update(u) => {
            format!("update {} {} after {:?}", name(u.op.tag), cluster.request_name(u.id), u.prev)
        }
        Message::Query { id, prev, .. } => {
            format!("query {} after {prev:?}", cluster.request_name(*id))
        }
        Message::UpdateReply { id, ts, .. } => {
            format!("reply {} at {ts:?}", cluster.request_name(*id))
        }
        Message::QueryReply { id, ts, answer } => {
            format!("answer {} {answer:?} at {ts:?}", cluster.request_name(*id))
        }
        Message::Refused { id, reason } => {
            format!("refusal {} {reason:?}", cluster.request_name(*id))
        }
        // The printed form of the protocol, without the operations.
        Message::Gossip(_) | Message::Pull { .. } | Message::Sequencing(_) => {
            format!("{message:?}")
        }
        Message::Tell { ts, .. } => format!("tell at {ts:?}"),
    }
}

/// A message in flight.
pub(super) fn message_line<F: SystemUnderTest>(cluster: &Cluster<F>, packet: &Packet) -> String {
    let from = cluster.node_name(packet.from);
    let to = cluster.receiver_name(packet);
    format!("{from} -> {to} {}", in_words(cluster, &packet.message))
}

/// Prints the state of a node.
pub(super) fn node<F: SystemUnderTest>(cluster: &Cluster<F>, node: usize, out: &mut Vec<String>) {
    match &cluster.locals[node] {
        NodeState::Replica(local) => manager(cluster, local, out),
        NodeState::Client(local) => client(cluster, node, local, out),
    }
}

fn manager<F: SystemUnderTest>(
    cluster: &Cluster<F>,
    local: &ReplicaNodeState,
    out: &mut Vec<String>,
) {
    let replica = &local.state.replica;
    let shown = replica.value().value.show();
    let value = format!("value {} {shown}", names(local.order()));
    out.push(value.trim_end().into());
    out.push(format!("value timestamp {:?}", replica.value_ts()));
    out.push(format!("replica timestamp {:?}", replica.replica_ts()));
    let gone = replica.discarded();
    if *gone != cluster.model.membership().zero() {
        out.push(format!("discarded up to {gone:?}"));
    }
    let waiting: Vec<_> = replica.pending().map(|record| record.key()).collect();
    for record in replica.log() {
        let waits = waiting.contains(&record.key());
        let awaited = waits.then(|| record.update.prev.first_beyond(replica.value_ts())).flatten();
        out.push(log_line(cluster, &record, awaited));
    }
    for (id, ts) in replica.executed() {
        out.push(format!("applied {} at {ts:?}", cluster.request_name(id)));
    }
    for (id, query) in &local.state.causal.waiting {
        let id = cluster.request_name(*id);
        out.push(format!("query {id} waits until the value covers {:?}", query.prev));
    }
    let rows: Vec<_> = table(&local.state.causal.timestamp_table);
    out.push(format!("table {}", rows.join(" ")));
}

fn log_line<F: SystemUnderTest>(
    cluster: &Cluster<F>,
    record: &Record,
    awaited: Option<RecordKey>,
) -> String {
    let key = record.key();
    let ts = &record.ts;
    let update = &record.update;
    let state = match awaited {
        None => "ready".into(),
        Some(awaited) => format!("waits for {awaited:?}"),
    };
    let name = name(update.op.tag);
    let id = cluster.request_name(update.id);
    format!("log {key:?} {name} {id} {ts:?} after {:?}, {state}", update.prev)
}

fn table(rows: &[Timestamp]) -> Vec<String> {
    rows.iter().enumerate().map(|(i, ts)| format!("rm{i}{ts:?}")).collect()
}

fn client<F: SystemUnderTest>(
    cluster: &Cluster<F>,
    node: usize,
    local: &ClientNodeState,
    out: &mut Vec<String>,
) {
    out.push(format!("has seen {:?}", local.state.ts));
    let name = cluster.node_name(node);
    for (number, request) in &local.state.in_flight {
        out.push(format!("{name}#{number} is unanswered, after {:?}", request.prev));
    }
    if !local.state.outbox.is_empty() {
        out.push(format!("{} more requests are queued", local.state.outbox.len()));
    }
}
