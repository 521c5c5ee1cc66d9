//! `chinwag verify` and `chinwag dump`: read a data directory without changing it.
//!
//! A directory holds a *checkpoint* of the replica's state, and a *journal* with the later changes, in
//! *batches* that were each written together. `contents.rs` prints the resulting state.

use crate::{
    CliError,
    data::{
        backup,
        contents::{json_or_text, print, verify_and_print},
        progress::Bar,
    },
    error::exit,
    services,
};
use chinwag_node::{
    protocol::{Change, ServiceVTable},
    storage::{StorageError, journal_name, migration::find_migration},
};
use chinwag_runtime::disk::{Inspection, inspect};
use clap::Args;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The exit codes, for the help of `verify` and `dump`.
pub const EXIT_CODES: &str = "Exit codes:
  0  intact; the next start discards an incomplete last write
  1  damaged or incomplete: the message says whether data are lost
  2  cannot be checked: not a data directory, in use, or of another version
  4  the output could not be written";

/// Options of `chinwag verify` and `chinwag dump`.
#[derive(Args)]
pub struct DirectoryArgs {
    /// The data directory of a stopped replica, or a backup. It is only read.
    directory: PathBuf,
    /// Print JSON objects, one per line.
    #[arg(long)]
    json: bool,
}

/// Checks a directory for damage.
pub fn verify(args: &DirectoryArgs) -> Result<(), CliError> {
    check_path(args, /* all */ false)
}

/// Prints the readable content of a directory.
pub fn dump(args: &DirectoryArgs) -> Result<(), CliError> {
    check_path(args, /* all */ true)
}

/// Verifies a data directory or a backup, and prints a summary, or its whole content if `all` is set.
fn check_path(args: &DirectoryArgs, all: bool) -> Result<(), CliError> {
    if args.directory.is_file() {
        return backup::inspect(&args.directory, args.json, all);
    }

    let bar = Bar::new();
    bar.begin_without_total("verifying the files");
    let inspection = inspect(&args.directory, &bar.progress()).map_err(|error| {
        let is_corrupt = matches!(error, StorageError::Corrupt { .. });
        CliError::new(if is_corrupt { exit::FAILED } else { exit::USAGE }, error)
    })?;
    bar.clear();

    let service = services::select(&inspection.identity.service).map_err(CliError::usage)?.table;
    find_migration(service, &inspection.identity.types).map_err(CliError::usage)?;

    let json = args.json;
    print(json, "directory", &summary_json(&inspection), || summary_text(&inspection));
    if all {
        dump_journal(service, &inspection, json)?;
    }
    if let Some(damage) = &inspection.damage {
        return Err(CliError::failed(damage));
    }

    let replica = inspection.replica(service, &bar.progress()).map_err(CliError::failed)?;
    verify_and_print(replica, &bar, inspection.table_bytes(), json, all)?;

    let files: Vec<_> =
        inspection.repairable.iter().map(|file| file.display().to_string()).collect();
    if files.is_empty() {
        return Ok(());
    }
    let files = files.join(", ");
    Err(CliError::failed(format!(
        "{files}: damaged, but nothing is lost: the replica repairs this by itself. If neither a file nor \
         its `.copy` is intact, delete both first"
    )))
}

fn dump_journal(
    service: &'static ServiceVTable,
    inspection: &Inspection,
    json: bool,
) -> Result<(), CliError> {
    for batch in &inspection.batches {
        let changes = inspection.changes(service, batch).map_err(CliError::failed)?;
        let sequence = batch.sequence;
        let offset = batch.offset;
        let file = journal_name(batch.file);
        let as_json = json_or_text(&changes);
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

/// Returns one line for a change in the journal, followed by one line for each of its records.
fn describe(change: &Change) -> Vec<String> {
    let (first, records) = match change {
        Change::Log { replica_ts, records } => (format!("log up to {replica_ts:?}"), &records[..]),
        Change::Trim { upto } => (format!("trim up to {upto:?}"), &[][..]),
        Change::Discard { upto } => (format!("discard up to {upto:?}"), &[][..]),
        Change::JoinView { view } => (format!("join {view:?}"), &[][..]),
        Change::RaiseBarrier { position } => (format!("barrier at {position}"), &[][..]),
        Change::PassGap { gap } => {
            (format!("{:?} skips from {} to {}", gap.origin, gap.last, gap.end), &[][..])
        }
        Change::EnterEpoch { configuration, .. } => (format!("enter {configuration}"), &[][..]),
        Change::Leave { .. } => ("stop recording, in order to leave".into(), &[][..]),
        Change::Accept { proposal } => {
            (format!("accept under {:?}", proposal.ballot), &proposal.records[..])
        }
    };

    let records = records.iter().map(|record| format!("    {record:?}"));
    [format!("  {first}")].into_iter().chain(records).collect()
}

fn summary_json(inspection: &Inspection) -> Value {
    let identity = &inspection.identity;
    json!({
        "cluster": identity.cluster,
        "cluster_id": identity.cluster_id.to_string(),
        "service": identity.service,
        "replica": identity.replica.0,
        "checkpoint": inspection.checkpoint.as_ref().map(|(number, root)| {
            json!({ "number": number, "bytes": inspection.table_bytes(), "root_bytes": root.len() })
        }),
        "batches": inspection.batches.len(),
        "last_batch": inspection.batches.last().map(|batch| batch.sequence),
        "torn_bytes": inspection.torn_bytes,
        "damage": inspection.damage.as_ref().map(ToString::to_string),
    })
}

fn summary_text(inspection: &Inspection) -> String {
    let checkpoint = match &inspection.checkpoint {
        None if inspection.damage.is_some() => "no readable checkpoint".into(),
        None => "no checkpoint yet".into(),
        Some((number, _)) => format!("checkpoint {number} of {} bytes", inspection.table_bytes()),
    };
    let batches = match (inspection.batches.first(), inspection.batches.last()) {
        (Some(first), Some(last)) => {
            format!("batches {} to {} in the journal", first.sequence, last.sequence)
        }
        _ => "no batch in the journal".into(),
    };

    let torn = inspection.torn_bytes;
    format!(
        "{}\n{checkpoint}, {batches}, {torn} bytes of a torn write",
        inspection.identity.describe()
    )
}
