//! Describes the tables of a replica as JSON, for the cards that the live view and the explorer draw.

use chinwag_proto::{LogRecord, ManagerState, ReplicaId, Service, Timestamp};
use serde_json::{Value, json};
use std::{collections::BTreeMap, fmt::Debug};

/// The style sheet that the live view, the data page and the explorer share.
pub const STYLE: &str = include_str!("view/page.css");

/// The JavaScript module that draws the card of a replica, in the live view and the explorer.
pub const CARDS: &str = include_str!("view/cards.js");

/// Describes a replica, with at most this number of rows for each list. Blocked log records come first.
/// Rows have permanent identifiers. `op` describes an update.
pub fn state_view<S: Service>(
    state: &ManagerState<S>,
    rows_max: usize,
    op: impl Fn(&LogRecord<S>) -> Value,
) -> Value {
    let replica = &state.replica;
    let value_ts = replica.value_ts();
    let waiting: Vec<_> = replica.pending().take(rows_max).collect();
    // Both lists are sorted, so the search does not visit the whole log.
    let mut pending = replica.pending().map(|record| record.key()).peekable();
    let stable = replica.log().filter(|record| pending.next_if_eq(&record.key()).is_none());
    let stable =
        stable.take(rows_max - waiting.len()).map(|record| (record.key(), (record, false)));
    let log: BTreeMap<_, _> =
        waiting.iter().map(|record| (record.key(), (record.clone(), true))).chain(stable).collect();
    let log = log.values().map(|(record, waits)| log_row(record, *waits, value_ts, &op));
    let executed = replica.executed().take(rows_max);
    let executed = executed.map(|(id, ts)| json!({ "id": shows(&id), "ts": entries(&ts) }));
    let peers = (0..).map(ReplicaId).zip(&state.causal.timestamp_table);
    let peers = peers.map(|(peer, ts)| json!({ "id": shows(&peer), "ts": entries(ts) }));
    let queries = state.causal.waiting.iter().take(rows_max).map(|(id, query)| {
        let lacks = query.prev.first_beyond(value_ts).map(|key| shows(&key));
        json!({ "id": shows(id), "prev": entries(&query.prev), "waits_for": lacks })
    });
    json!({
        "value_ts": entries(value_ts),
        "replica_ts": entries(replica.replica_ts()),
        "discarded": entries(replica.discarded()),
        "log": log.collect::<Vec<_>>(),
        "dedup_entries": executed.collect::<Vec<_>>(),
        "table": peers.collect::<Vec<_>>(),
        "queries": queries.collect::<Vec<_>>(),
    })
}

/// Describes a log record, and the update on which it is blocked.
fn log_row<S: Service>(
    record: &LogRecord<S>,
    waits: bool,
    value_ts: &Timestamp,
    op: impl Fn(&LogRecord<S>) -> Value,
) -> Value {
    let awaited = if waits { record.update.prev.first_beyond(value_ts) } else { None };
    json!({
        "id": shows(&record.key()),
        "update": shows(&record.update.id),
        "op": op(record),
        "ts": entries(&record.ts),
        "prev": entries(&record.update.prev),
        "waits": waits,
        "waits_for": awaited.map(|key| shows(&key)),
    })
}

fn entries(ts: &Timestamp) -> Value {
    json!(ts.entries().map(|(_, count)| count).collect::<Vec<_>>())
}

fn shows(thing: &impl Debug) -> String {
    format!("{thing:?}")
}
