//! Prints the contents of a replica. `directory.rs` and `backup.rs` read it.

use chinwag::encoding::erased::ErasedService;
use chinwag::protocol::Replica;
use serde_json::{Value, json};

/// Prints the content of an intact replica.
pub fn print_replica(replica: &Replica<ErasedService>, json: bool, all: bool) {
    self::print(json, "replica", &replica_json(replica, all), || {
        format!(
            "intact: received {:?}, applied {:?}, log records {}, deduplication entries {}",
            replica.replica_ts(),
            replica.value_ts(),
            replica.log_len(),
            replica.executed().len()
        )
    });
    if all && !json {
        println!("value {:?}", replica.value());
    }
}

fn replica_json(replica: &Replica<ErasedService>, all: bool) -> Value {
    let mut value = json!({
        "replica_ts": replica.replica_ts(),
        "value_ts": replica.value_ts(),
        "discarded": replica.discarded(),
        "log": replica.log_len(),
        "dedup_entries": replica.executed().len(),
    });
    if all {
        value["log"] = replica.log().map(json_or_text).collect();
        value["dedup_entries"] = json!(replica.executed().iter().collect::<Vec<_>>());
        value["value"] = json_or_text(replica.value());
    }
    value
}

/// Returns data as JSON, or as text if JSON cannot represent them, such as a map with tuples as keys.
pub fn json_or_text(data: &impl chinwag::Datum) -> Value {
    serde_json::to_value(data).unwrap_or_else(|_| format!("{data:?}").into())
}

pub fn print(as_json: bool, kind: &str, value: &Value, words: impl FnOnce() -> String) {
    if as_json { println!("{}", json!({ kind: value })) } else { println!("{}", words()) }
}
