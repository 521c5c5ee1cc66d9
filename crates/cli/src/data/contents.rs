//! Verifies and prints the stored state of a replica. Its tables are read one row at a time, so they need not
//! fit into memory. `directory.rs` loads the state from a data directory, and `backup.rs` from a backup.

use crate::{CliError, data::progress::Bar, output};
use chinwag_node::{
    protocol::DurableState,
    storage::{catch_read_failure, verify_tables},
};
use chinwag_proto::service::Datum;
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    fmt::{self, Debug},
    io::{self, BufWriter, Write},
};

/// Decodes all rows of a replica, and prints a summary, or its whole content if `all` is set.
///
/// `bytes` is the approximate size of the rows, for the progress bar.
pub fn verify_and_print(
    mut replica: DurableState,
    bar: &Bar,
    bytes: u64,
    json: bool,
    all: bool,
) -> Result<(), CliError> {
    bar.begin("decoding the rows", bytes);
    verify_tables(&mut replica).map_err(CliError::failed)?;
    bar.clear();

    let mut out = BufWriter::new(output::stdout());
    let write = || {
        if json { write_json(&mut out, &replica, all) } else { write_text(&mut out, &replica, all) }
    };
    let written = catch_read_failure(write).map_err(CliError::failed)?;
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(CliError::lost_output(error))
        }
        _ => Ok(()),
    }
}

fn write_text(out: &mut impl Write, replica: &DurableState, all: bool) -> io::Result<()> {
    writeln!(
        out,
        "intact: received {:?}, applied {:?}, log records {}, executed operations {}",
        replica.replica_ts(),
        replica.value_ts(),
        replica.log_len(),
        replica.executed_count()
    )?;
    if all { writeln!(out, "value {:?}", replica.value()) } else { Ok(()) }
}

fn write_json(out: &mut impl Write, replica: &DurableState, all: bool) -> io::Result<()> {
    let [replica_ts, value_ts, discarded] =
        [replica.replica_ts(), replica.value_ts(), replica.discarded()].map(|ts| json!(ts));
    write!(
        out,
        r#"{{"replica":{{"replica_ts":{replica_ts},"value_ts":{value_ts},"discarded":{discarded}"#
    )?;

    if all {
        write_list(out, "log", replica.log())?;
        write_list(out, "executed_operations", replica.executed())?;
        out.write_all(br#","value":"#)?;
        write_json_or_text(out, replica.value())?;
    } else {
        write!(
            out,
            r#","log":{},"executed_operations":{}"#,
            replica.log_len(),
            replica.executed_count()
        )?;
    }
    writeln!(out, "}}}}")
}

fn write_list(
    out: &mut impl Write,
    name: &str,
    items: impl Iterator<Item: Serialize + Debug>,
) -> io::Result<()> {
    write!(out, r#","{name}":["#)?;
    for (index, item) in items.enumerate() {
        if index > 0 {
            out.write_all(b",")?;
        }
        write_json_or_text(out, &item)?;
    }
    out.write_all(b"]")
}

/// Writes data as JSON, or as text if JSON cannot represent them, such as a map with tuples as keys.
fn write_json_or_text(out: &mut impl Write, data: &(impl Serialize + Debug)) -> io::Result<()> {
    // Try without output first, because half-written JSON cannot be taken back.
    if serde_json::to_writer(io::sink(), data).is_ok() {
        return Ok(serde_json::to_writer(out, data)?);
    }

    let text = fmt::from_fn(|f| data.fmt(f));
    Ok(serde::Serializer::collect_str(&mut serde_json::Serializer::new(out), &text)?)
}

/// Converts data to JSON in memory, or to their `Debug` text if JSON cannot represent them.
pub fn json_or_text(data: &impl Datum) -> Value {
    serde_json::to_value(data).unwrap_or_else(|_| format!("{data:?}").into())
}

/// If `as_json` is set, prints a JSON object with `value` under the key `kind`. Otherwise, prints the result
/// of `text`.
pub fn print(as_json: bool, kind: &str, value: &Value, text: impl FnOnce() -> String) {
    if as_json { println!("{}", json!({ kind: value })) } else { println!("{}", text()) }
}
