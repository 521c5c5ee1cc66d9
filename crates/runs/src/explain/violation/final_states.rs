//! Explains violations at the end of a run, and runs without an end.

use crate::explain::describe::{awaited, describe_request, order};
use chinwag_catalogue::{
    application::{Tags, name},
    view::View,
};

pub fn blocked_requests(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let value_ts = m.state.replica.value_ts();
        for record in m.state.replica.pending().filter(|r| value_ts.covers(&r.update.prev)) {
            found.push(format!(
                "{id:?} still blocks update {} ({:?} after {:?}), although its value is at {value_ts:?}.",
                name(record.update.op.tag),
                record.key(),
                record.update.prev
            ));
        }
        for (query, waits) in
            m.state.causal.waiting.iter().filter(|(_, q)| value_ts.covers(&q.prev))
        {
            found.push(format!(
                "{id:?} still blocks query {query:?} (after {:?}), although its value is at {value_ts:?}.",
                waits.prev
            ));
        }
    }
    found
}

pub fn unequal(view: &View<'_>) -> Vec<String> {
    let each = view.replicas.iter().map(|(id, m)| {
        let replica = &m.state.replica;
        format!(
            "{id:?} has received {:?} and applied {} (value at {:?})",
            replica.replica_ts(),
            order(m),
            replica.value_ts()
        )
    });
    let each: Vec<_> = each.collect();
    vec![format!("No replica has anything to send, but {}.", each.join("; "))]
}

pub fn not_applied(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let missing = Tags(view.constants.updates.0 & !m.applied().0);
        if missing != Tags::default() {
            found.push(format!("{id:?} has not applied {missing:?}: its order is {}.", order(m)));
        }
        for record in m.state.replica.pending() {
            let awaited = awaited(&record.update.prev, m.state.replica.value_ts());
            let awaited = awaited.map_or_else(|| "nothing".into(), |key| format!("{key:?}"));
            found.push(format!(
                "{id:?} still blocks {:?}, which waits for {awaited}.",
                record.key()
            ));
        }
    }
    found
}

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

pub fn remaining_records(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in view.replicas.iter().filter(|(_, m)| m.state.replica.log_len() > 0) {
        let log: Vec<_> = m.state.replica.log().map(|r| format!("{:?}", r.key())).collect();
        let known = m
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

pub fn remaining_identifiers(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let replica = &m.state.replica;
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

pub fn busy_nodes(busy: &[String]) -> Vec<String> {
    if busy.is_empty() {
        vec!["Messages cause new messages without end.".to_owned()]
    } else {
        vec![format!("{} will never stop sending.", busy.join(", "))]
    }
}
