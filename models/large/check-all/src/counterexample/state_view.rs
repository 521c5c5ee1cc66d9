//! Describes a node's state as structured JSON, which the explorer's page lays out in tables. In contrast,
//! [`describe`] flattens it to lines of text for diagrams.

use super::describe::{describe, timestamp};
use chinwag_model_catalogue::{
    application::{describe_request, name},
    node::{ModelClientState, ModelReplicaState, NodeState},
};
use chinwag_service::dynamic::view;
use serde_json::{Value, json};

/// Describes a node's state field by field. Each row of a list keeps its identifier from step to step.
pub fn state_view(local: &NodeState) -> Value {
    let mut shown = match local {
        NodeState::Replica(replica) => replica_view(replica),
        NodeState::Client(client) => client_view(client),
    };
    shown["notes"] = notes(local);
    shown
}

fn replica_view(local: &ModelReplicaState) -> Value {
    let state = &local.state;
    let value = local.state.durable.value();
    let mut shown =
        view::state_view(state, usize::MAX, |record| json!(name(record.update.op.tag)), timestamp);
    shown["value"] = json!(value.order.iter().map(|tag| name(*tag)).collect::<Vec<_>>());
    shown["shows"] = json!(value.value.show());
    shown
}

fn client_view(local: &ModelClientState) -> Value {
    let state = &local.state;
    let requests = state.in_flight.iter().map(|(number, request)| {
        let what = describe_request(&request.request);
        json!({ "id": format!("#{number}"), "what": what, "prev": timestamp(&request.prev) })
    });
    json!({
        "ts": timestamp(&state.ts),
        "requests": requests.collect::<Vec<_>>(),
        "outbox": state.outbox.iter().map(describe_request).collect::<Vec<_>>(),
        "answer": local.last_answer.as_ref().map(|seen| format!("{:?} at {:?}", seen.answer, seen.ts)),
    })
}

/// Returns one line for each optional field that is present, such as the remaining crashes.
fn notes(local: &NodeState) -> Value {
    let captions = [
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

    let fields = describe(local);
    let line = |(key, caption): (&str, &str)| {
        let text = match fields.get(key)? {
            Value::Array(items) => items.iter().map(unquoted).collect::<Vec<_>>().join(", "),
            other => unquoted(other),
        };
        Some(format!("{caption} {text}"))
    };
    json!(captions.into_iter().filter_map(line).collect::<Vec<_>>())
}

fn unquoted(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
