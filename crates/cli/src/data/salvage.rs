//! `chinwag salvage`: builds a backup from whatever is still readable in damaged data directories.

use crate::{CliError, data::progress::Bar, services};
use chinwag_node::storage::{
    BackupError, BackupWriter,
    background::catch_panic,
    salvage::{self, Salvaged},
};
use chinwag_runtime::disk::{self, BackupFile};
use clap::Args;
use serde_json::json;
use std::path::PathBuf;

/// The number of bytes that are written and synced at a time.
const PART_BYTES: usize = 8 << 20;

/// The usage and the exit codes, for `salvage --help`.
pub const ABOUT: &str =
    "Name the directories of all members, so that each can fill the holes of the others. They are not changed.
`chinwag restore FILE` then starts a new cluster from the result.

Exit codes:
  0  the backup is written, and nothing is lost
  2  no backup is written
  3  the backup is written without the parts that the output names";

/// Options of `chinwag salvage`.
#[derive(Args)]
pub struct SalvageArgs {
    /// The data directories of one cluster. No replica may be using them.
    #[arg(required = true, value_name = "DIR")]
    directories: Vec<PathBuf>,
    /// The file for the new backup.
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// Writes the backup, and lists the data that could not be recovered. Fails if anything is lost.
pub fn salvage(args: &SalvageArgs) -> Result<(), CliError> {
    let path = args.to.display();
    if args.to.symlink_metadata().is_ok() {
        return Err(CliError::usage(format!("{path}: already exists; name another file")));
    }

    let bar = Bar::new();
    bar.begin_without_total("reading the files");
    let mut directories = Vec::new();
    let mut guards = Vec::new();
    for directory in &args.directories {
        let (remains, guard) =
            disk::salvage_directory(directory, &bar.progress()).map_err(CliError::usage)?;
        directories.push(remains);
        guards.push(guard);
    }

    let service =
        services::select(&directories[0].identity.service).map_err(CliError::usage)?.table;
    let Salvaged { identity, mut stream, losses } =
        salvage::salvage(service, directories).map_err(CliError::usage)?;

    let write = || {
        let mut writer =
            BackupWriter::new(service, identity, BackupFile::create(&args.to)?, &args.to);
        loop {
            let part = catch_panic(|| stream.read(PART_BYTES))?;
            if let Some(header) = writer.push(&part)? {
                return writer.into_inner().commit().map(|()| header);
            }
        }
    };
    let header = write().map_err(|error: BackupError| CliError::usage(error))?;
    bar.clear();

    if args.json {
        println!("{}", json!({ "file": path.to_string(), "backup": header, "losses": losses }));
    } else {
        losses.iter().for_each(|loss| println!("lost: {loss}"));
        println!("{path}: backup at {:?}", header.holds);
    }

    if losses.is_empty() {
        return Ok(());
    }
    Err(CliError::new(
        crate::error::exit::OUTCOME_UNKNOWN,
        "the backup is incomplete. Another directory or an earlier backup may have the lost parts",
    ))
}
