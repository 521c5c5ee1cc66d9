//! `chinwag export` and `import`. Like `lock`, they are only for the *store*, the ready-made key-value
//! service.
//!
//! This file has the options and the messages for the user. `export.rs` and `import.rs` move the data, in the
//! format that `line.rs` defines.

mod export;
mod import;
mod line;

use crate::{
    CliError, client::call::to_cli_error, config_with, data::progress::Bar, error::exit,
    is_standard_stream, output,
};
use chinwag_node::{client::ClientError, config::Config, protocol::ServiceVTable};
use chinwag_proto::service::Service;
use chinwag_runtime::client::blocking::Client;
use chinwag_service::store::Store;
use clap::Args;
use export::ExportError;
use import::ImportError;
use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read},
    path::{Path, PathBuf},
};

/// The options that name a cluster which runs the store.
#[derive(Args)]
pub struct ClusterArgs {
    /// The config file of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    config: PathBuf,
    /// The key ring, instead of `key_file` in the config file.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
}

/// Options of `chinwag export`.
#[derive(Args)]
pub struct ExportArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Export only keys that begin with this text.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
}

/// Options of `chinwag import`.
#[derive(Args)]
pub struct ImportArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The output of `export`, or `-` for standard input.
    file: PathBuf,
}

/// Prints the keys as JSON lines.
pub fn export(args: &ExportArgs) -> Result<(), CliError> {
    let (_, client) = args.cluster.connect()?;
    client.catch_up().map_err(|error| to_cli_error(&error))?;

    let bar = Bar::new();
    bar.begin_without_total("exporting");
    let output = BufWriter::new(bar.counting_writes(output::stdout()));
    let result = export::export(&args.prefix, |page| client.parts(page), output);
    bar.clear();

    match result {
        Ok(keys) => eprintln!("exported {}", format_key_count(keys)),
        Err(ExportError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Err(ExportError::Output(error)) => return Err(CliError::lost_output(error)),
        Err(error) => return Err(CliError::failed(format!("the export is incomplete: {error}"))),
    }
    Ok(())
}

/// Writes the keys of an export.
pub fn import(args: &ImportArgs) -> Result<(), CliError> {
    let (config, client) = args.cluster.connect()?;
    let name = args.file.display();
    let bar = Bar::new();
    let input =
        open(&args.file, &bar).map_err(|error| CliError::usage(format!("{name}: {error}")))?;
    let input = BufReader::new(bar.counting_reads(input));

    // Catch up first, because an update replaces only the values that its session has seen.
    client.catch_up().map_err(|error| to_cli_error(&error))?;
    let codec = config.codec(ServiceVTable::for_store());
    let mut has_written = false;
    let mut send = |op| client.update(op).map(|_| has_written = true);
    let result = import::import(input, codec, &|| client.connection().freeze_time(), &mut send);
    bar.clear();

    let counts = result.map_err(|error| {
        let (code, remedy) = match &error {
            ImportError::Request(
                ClientError::OutcomeUnknown { .. } | ClientError::SessionLost { .. },
            ) => (
                exit::OUTCOME_UNKNOWN,
                "A key could get its content twice, so wait until all replicas answer. Then run the \
                 import again",
            ),
            ImportError::Request(_) if has_written => (exit::OUTCOME_UNKNOWN, "Run the import again"),
            ImportError::Request(cause) => (to_cli_error(cause).code, "Run the import again"),
            ImportError::BadLine { .. } => (exit::USAGE, "Correct the line, and run the import again"),
        };
        CliError::new(code, format!("{name}: {error}. The import is incomplete. {remedy}"))
    })?;
    println!("imported {}", format_key_count(counts.keys));
    if counts.expired > 0 {
        eprintln!(
            "values that were skipped, because their `expires_ms` has passed: {}",
            counts.expired
        );
    }
    Ok(())
}

impl ClusterArgs {
    /// Reads the config file and connects. Fails if the cluster runs a service other than the store.
    pub fn connect(&self) -> Result<(Config, Client<Store>), CliError> {
        let config = config_with(&self.config, self.keys.as_ref())?;
        if config.service != Store::NAME {
            return Err(CliError::usage(format!(
                "{}: this command is for the service {}, and the cluster has {}",
                self.config.display(),
                Store::NAME,
                config.service
            )));
        }

        let client = Client::connect(&config).map_err(CliError::usage)?;
        Ok((config, client))
    }
}

fn open(path: &Path, bar: &Bar) -> io::Result<Box<dyn Read>> {
    if is_standard_stream(path) {
        bar.begin_without_total("importing");
        return Ok(Box::new(io::stdin()));
    }

    let file = File::open(path)?;
    if file.metadata()?.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    bar.begin("importing", file.metadata()?.len());
    Ok(Box::new(file))
}

fn format_key_count(keys: u64) -> String {
    if keys == 1 { "1 key".into() } else { format!("{keys} keys") }
}
