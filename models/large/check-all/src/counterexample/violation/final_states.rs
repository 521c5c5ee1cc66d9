//! Explains liveness violations: work that is left undone when a run ends, and runs that never end.
//!
//! Each function returns sentences for the reader of a counterexample. The parent module selects one by the
//! name of the violated property.
//!
//! A [`View`] holds the states of all nodes, and a *tag* identifies an update.

use crate::counterexample::describe::{applied_order, describe_request, first_missing};
use chinwag_model_catalogue::{
    application::{Tags, name},
    view::View,
};

/// Lists the updates and queries that still wait although their dependencies are applied.
pub fn blocked_requests(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let value_ts = node.state.durable.value_ts();
        for record in node.state.durable.pending().filter(|r| value_ts.covers(&r.update.prev)) {
            found.push(format!(
                "{id:?} still blocks update {} ({:?} after {:?}), although its value is at {value_ts:?}.",
                name(record.update.op.tag),
                record.key(),
                record.update.prev
            ));
        }

        for (query, waiting) in
            node.state.causal.waiting.iter().filter(|(_, q)| value_ts.covers(&q.prev))
        {
            found.push(format!(
                "{id:?} still blocks query {query:?} (after {:?}), although its value is at {value_ts:?}.",
                waiting.prev
            ));
        }
    }
    found
}

/// Describes replicas that have stopped gossiping without converging.
pub fn unequal(view: &View<'_>) -> Vec<String> {
    let descriptions = view.replicas.iter().map(|(id, node)| {
        let replica = &node.state.durable;
        format!(
            "{id:?} has received {:?} and applied {} (value at {:?})",
            replica.replica_ts(),
            applied_order(node),
            replica.value_ts()
        )
    });
    let descriptions: Vec<_> = descriptions.collect();
    vec![format!("No replica has anything to send, but {}.", descriptions.join("; "))]
}

/// Lists the updates that each replica has not applied, and what its pending records wait for.
pub fn not_applied(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let missing = Tags(view.constants.updates.0 & !node.applied().0);
        if missing != Tags::default() {
            found.push(format!(
                "{id:?} has not applied {missing:?}: its order is {}.",
                applied_order(node)
            ));
        }

        for record in node.state.durable.pending() {
            let awaited = first_missing(&record.update.prev, node.state.durable.value_ts());
            let awaited = awaited.map_or_else(|| "nothing".into(), |key| format!("{key:?}"));
            found.push(format!(
                "{id:?} still blocks {:?}, which waits for {awaited}.",
                record.key()
            ));
        }
    }
    found
}

/// Lists the requests that clients have not completed.
pub fn not_answered(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, client) in view.clients.iter().enumerate() {
        for (number, request) in &client.state.in_flight {
            found.push(format!(
                "fe{id} still waits for #{number}, {} after {:?}.",
                describe_request(&request.request),
                request.prev
            ));
        }
        for request in &client.state.outbox {
            found.push(format!("fe{id} has not sent: {}.", describe_request(request)));
        }
    }
    found
}

/// Lists the log records that were never discarded.
pub fn remaining_records(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in view.replicas.iter().filter(|(_, node)| node.state.durable.log_len() > 0) {
        let log: Vec<_> = node.state.durable.log().map(|r| format!("{:?}", r.key())).collect();
        let known = node
            .state
            .causal
            .timestamp_table
            .iter()
            .enumerate()
            .map(|(j, ts)| format!("rm{j} {ts:?}"));
        let known: Vec<_> = known.collect();
        found.push(format!(
            "{id:?} never discards {}. It knows about its peers: {}.",
            log.join(", "),
            known.join(", ")
        ));
    }
    found
}

/// Lists the entries that stay in the executed operation table although their client has acknowledged them.
pub fn remaining_identifiers(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let replica = &node.state.durable;
        let kept = replica
            .executed()
            .map(|(id, _)| id)
            .filter(|id| id.serial < replica.finished(id.client));

        for request in kept {
            found.push(format!(
                "{id:?} never removes {request:?}, although {:?} has acknowledged all requests below {:?}.",
                request.client,
                replica.finished(request.client)
            ));
        }
    }
    found
}

/// Explains a run that never ends. `busy` names the nodes that keep sending.
pub fn busy_nodes(busy: &[String]) -> Vec<String> {
    if busy.is_empty() {
        vec!["Messages cause new messages without end.".to_owned()]
    } else {
        vec![format!("{} will never stop sending.", busy.join(", "))]
    }
}
