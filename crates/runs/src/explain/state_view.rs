//! The state of a node field by field, for a page that lays it out in tables; [`describe`] has it in lines.

use super::describe::{describe, describe_request, entries};
use chinwag_catalogue::{
    application::name,
    node::{ClientNodeState, NodeState, ReplicaNodeState},
};
use chinwag_reflect::view;
use serde_json::{Value, json};

/// Describes the state of a node, field by field. Rows of its lists have permanent identifiers.
pub fn state_view(local: &NodeState) -> Value {
    let mut shown = match local {
        NodeState::Replica(manager) => replica_view(manager),
        NodeState::Client(client) => client_view(client),
    };
    shown["notes"] = notes(local);
    shown
}

fn replica_view(local: &ReplicaNodeState) -> Value {
    let state = &local.state;
    let value = local.state.replica.value();
    let mut shown = view::state_view(state, usize::MAX, |record| json!(name(record.update.op.tag)));
    shown["value"] = json!(value.order.iter().map(|tag| name(*tag)).collect::<Vec<_>>());
    shown["shows"] = json!(value.value.show());
    shown
}

fn client_view(local: &ClientNodeState) -> Value {
    let state = &local.state;
    let requests = state.in_flight.iter().map(|(number, request)| {
        let what = describe_request(&request.request);
        json!({ "id": format!("#{number}"), "what": what, "prev": entries(&request.prev) })
    });
    json!({
        "ts": entries(&state.ts),
        "requests": requests.collect::<Vec<_>>(),
        "outbox": state.outbox.iter().map(describe_request).collect::<Vec<_>>(),
        "answer": local.last_answer.as_ref().map(|seen| format!("{:?} at {:?}", seen.answer, seen.ts)),
    })
}

/// Describes optional parts, one line each.
fn notes(local: &NodeState) -> Value {
    let told = [
        ("stands", "it"),
        ("owes_gossip_to", "must acknowledge to"),
        ("disk", "the disk is behind:"),
        ("crashes_left", "crashes left:"),
        ("forgotten", "removed identifiers:"),
        ("was_told_of", "heard of"),
        ("retries_left", "retries left:"),
        ("joined", "joined"),
        ("accepted", "accepted"),
        ("barrier", "barrier at"),
        ("broken_promises", "violated:"),
    ];
    let lines = describe(local);
    let line = |(key, words): (&str, &str)| {
        let text = match lines.get(key)? {
            Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(", "),
            other => plain(other),
        };
        Some(format!("{words} {text}"))
    };
    json!(told.into_iter().filter_map(line).collect::<Vec<_>>())
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
