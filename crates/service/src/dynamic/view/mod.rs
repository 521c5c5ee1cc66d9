//! Describes the protocol state of a replica as JSON: its timestamps, update log, executed operation table
//! and timestamp table. Two web pages, the live view of a running cluster and the model explorer, draw this
//! JSON as one card for each replica.

use chinwag_proto::{
    causal::{LogRecord, ReplicaId, Timestamp},
    node::ReplicaState,
    service::Service,
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, fmt::Debug};

/// The style sheet that the live view, the web page for browsing data, and the explorer share.
pub const STYLE: &str = include_str!("page.css");

/// The JavaScript module that draws the card of a replica, in the live view and the explorer.
pub const CARDS: &str = include_str!("cards.js");

/// Describes the protocol state of a replica as JSON. `op` describes the operation of a log record, and
/// `timestamp` a timestamp: as its [`entries`], or as a text.
///
/// The log, the executed operation table and the waiting queries are each limited to `rows_max` rows. Log
/// records with missing dependencies have priority. Each row has an `id` that stays the same between calls.
pub fn state_view<S: Service>(
    state: &ReplicaState<S>,
    rows_max: usize,
    op: impl Fn(&LogRecord<S>) -> Value,
    timestamp: fn(&Timestamp) -> Value,
) -> Value {
    let replica = &state.durable;
    let value_ts = replica.value_ts();

    // In the merged log, each record is paired with whether it still waits for dependencies.
    let waiting: Vec<_> = replica.pending().take(rows_max).collect();
    // The log and the pending records have the same order, so a lazy merge finds the stable records without
    // reading the whole log.
    let mut pending = replica.pending().map(|record| record.key()).peekable();
    let stable = replica.log().filter(|record| pending.next_if_eq(&record.key()).is_none());
    let stable =
        stable.take(rows_max - waiting.len()).map(|record| (record.key(), (record, false)));
    let log: BTreeMap<_, _> =
        waiting.iter().map(|record| (record.key(), (record.clone(), true))).chain(stable).collect();
    let log = log.values().map(|(record, waits)| log_row(record, *waits, value_ts, &op, timestamp));

    let executed = replica.executed().take(rows_max);
    let executed = executed.map(|(id, ts)| json!({ "id": debug_text(&id), "ts": timestamp(&ts) }));

    let peers = (0..).map(ReplicaId).zip(&state.causal.timestamp_table);
    let peers = peers.map(|(peer, ts)| json!({ "id": debug_text(&peer), "ts": timestamp(ts) }));

    let queries = state.causal.waiting.iter().take(rows_max).map(|(id, query)| {
        let awaited = query.prev.first_beyond(value_ts).map(|key| debug_text(&key));

        json!({ "id": debug_text(id), "prev": timestamp(&query.prev), "waits_for": awaited })
    });
    json!({
        "value_ts": timestamp(value_ts),
        "replica_ts": timestamp(replica.replica_ts()),
        "discarded": timestamp(replica.discarded()),
        "log": log.collect::<Vec<_>>(),
        "executed_operations": executed.collect::<Vec<_>>(),
        "table": peers.collect::<Vec<_>>(),
        "queries": queries.collect::<Vec<_>>(),
    })
}

/// Returns the entries of a timestamp as a JSON array. The number of ordered updates is last, if any.
pub fn entries(ts: &Timestamp) -> Value {
    json!(ts.entries().map(|(_, count)| count).collect::<Vec<_>>())
}

/// Describes a log record, and the update on which it is blocked.
fn log_row<S: Service>(
    record: &LogRecord<S>,
    waits: bool,
    value_ts: &Timestamp,
    op: impl Fn(&LogRecord<S>) -> Value,
    timestamp: fn(&Timestamp) -> Value,
) -> Value {
    let awaited = if waits { record.update.prev.first_beyond(value_ts) } else { None };
    json!({
        "id": debug_text(&record.key()),
        "update": debug_text(&record.update.id),
        "op": op(record),
        "ts": timestamp(&record.ts),
        "prev": timestamp(&record.update.prev),
        "waits": waits,
        "waits_for": awaited.map(|key| debug_text(&key)),
    })
}

fn debug_text(thing: &impl Debug) -> String {
    format!("{thing:?}")
}
