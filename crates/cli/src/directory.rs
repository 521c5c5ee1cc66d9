//! `chinwag verify` and `chinwag dump`: read a data directory without changing it.

use crate::{
    CliError, backup,
    contents::{print, verify_and_print},
    progress::Bar,
    services,
};
use chinwag_node::{
    protocol::{Change, ServiceTable},
    storage::{StorageError, journal_name},
};
use chinwag_runtime::files::{Inspection, inspect};
use clap::Args;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The end of the help of `verify` and `dump`.
pub const EXIT_CODES: &str = "Exit codes:
  0  intact; the next start discards an incomplete last write
  1  damaged or incomplete: the message says whether data are lost
  2  cannot be checked: not a data directory, in use, or of another version";

/// Options of `chinwag verify` and `chinwag dump`.
#[derive(Args)]
pub struct DirectoryArgs {
    /// The data directory, or a backup. No replica may be using the directory. It is not changed.
    directory: PathBuf,
    /// Print JSON objects, one per line.
    #[arg(long)]
    json: bool,
}

/// Checks a directory for damage.
pub fn verify(args: &DirectoryArgs) -> Result<(), CliError> {
    check_path(args, false)
}

/// Prints the readable content of a directory.
pub fn dump(args: &DirectoryArgs) -> Result<(), CliError> {
    check_path(args, true)
}

fn check_path(args: &DirectoryArgs, all: bool) -> Result<(), CliError> {
    if args.directory.is_file() {
        return backup::inspect(&args.directory, args.json, all);
    }
    let bar = Bar::new();
    bar.begin_without_end("verifying the files");
    let found = inspect(&args.directory, &bar.progress()).map_err(|error| {
        CliError::new(if matches!(error, StorageError::Corrupt { .. }) { 1 } else { 2 }, error)
    })?;
    bar.clear();
    let service = services::select(&found.identity.service).map_err(CliError::usage)?.table;
    let json = args.json;
    self::print(json, "directory", &summary_json(&found), || summary_text(&found));
    if all {
        dump_all(service, &found, json)?;
    }
    if let Some(damage) = &found.damage {
        return Err(CliError::new(1, damage));
    }
    let replica =
        found.replica(service, &bar.progress()).map_err(|error| CliError::new(1, error))?;
    verify_and_print(replica, &bar, found.table_bytes(), json, all)?;
    let files: Vec<_> = found.repairable.iter().map(|file| file.display().to_string()).collect();
    if files.is_empty() {
        return Ok(());
    }
    let files = files.join(", ");
    Err(CliError::new(
        1,
        format!("{files}: damaged, but nothing is lost: the replica repairs this by itself"),
    ))
}

fn dump_all(
    service: &'static ServiceTable,
    found: &Inspection,
    json: bool,
) -> Result<(), CliError> {
    for batch in &found.batches {
        let changes = found.changes(service, batch).map_err(|error| CliError::new(1, error))?;
        let sequence = batch.sequence;
        let offset = batch.offset;
        let file = journal_name(batch.file);
        let as_json = crate::contents::json_or_text(&changes);
        let value =
            json!({ "number": sequence, "file": file, "offset": offset, "changes": as_json });
        print(json, "batch", &value, || {
            let mut lines = vec![format!("batch {sequence} at byte {offset} of {file}")];
            lines.extend(changes.iter().flat_map(describe));
            lines.join("\n")
        });
    }
    Ok(())
}

fn describe(change: &Change) -> Vec<String> {
    let (first, records) = match change {
        Change::Log { replica_ts, records } => (format!("log up to {replica_ts:?}"), &records[..]),
        Change::Trim { upto } => (format!("trim up to {upto:?}"), &[][..]),
        Change::Discard { upto } => (format!("discard up to {upto:?}"), &[][..]),
        Change::Join { view } => (format!("join {view:?}"), &[][..]),
        Change::RaiseBarrier { position } => (format!("barrier at {position}"), &[][..]),
        Change::PassGap { gap } => {
            (format!("{:?} skips from {} to {}", gap.origin, gap.last, gap.end), &[][..])
        }
        Change::Enter { group, .. } => (format!("enter {group}"), &[][..]),
        Change::Leave { .. } => ("stop recording, in order to leave".into(), &[][..]),
        Change::Accept { proposal } => {
            (format!("accept under {:?}", proposal.ballot), &proposal.records[..])
        }
    };
    let records = records.iter().map(|record| format!("    {record:?}"));
    [format!("  {first}")].into_iter().chain(records).collect()
}

fn summary_json(found: &Inspection) -> Value {
    let identity = &found.identity;
    json!({
        "cluster": identity.cluster,
        "cluster_id": identity.cluster_id.to_string(),
        "service": identity.service,
        "replica": identity.replica.0,
        "checkpoint": found.snapshot.as_ref().map(|(number, root)| {
            json!({ "number": number, "bytes": found.table_bytes(), "root_bytes": root.len() })
        }),
        "batches": found.batches.len(),
        "last_batch": found.batches.last().map(|batch| batch.sequence),
        "torn_bytes": found.torn_bytes,
        "damage": found.damage.as_ref().map(ToString::to_string),
    })
}

fn summary_text(found: &Inspection) -> String {
    let snapshot = match &found.snapshot {
        None if found.damage.is_some() => "no readable checkpoint".into(),
        None => "no checkpoint yet".into(),
        Some((number, _)) => format!("checkpoint {number} of {} bytes", found.table_bytes()),
    };
    let batches = match (found.batches.first(), found.batches.last()) {
        (Some(first), Some(last)) => {
            format!("batches {} to {} in the journal", first.sequence, last.sequence)
        }
        _ => "no batch in the journal".into(),
    };
    let torn = found.torn_bytes;
    format!("{}\n{snapshot}, {batches}, {torn} bytes of a torn end", found.identity.describe())
}
