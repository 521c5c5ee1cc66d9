//! `chinwag export` and `import`. Like `lock`, they are only for the *store*, the ready-made key-value
//! service.
//!
//! This file has the options and the messages for the user. `export.rs` and `import.rs` move the data, in the
//! format that `line.rs` defines.

mod export;
mod import;
mod line;
mod order;

use crate::{
    CliError, client::call::to_cli_error, config_with, data::progress::Bar, error::exit,
    is_standard_stream, output,
};
use chinwag_node::{client::ClientError, config::Config, protocol::ServiceVTable, wire::Codec};
use chinwag_proto::service::Service;
use chinwag_runtime::client::{ExportError, ExportEvent, QuicConnection, blocking::Client};
use chinwag_service::store::Store;
use clap::Args;
use export::Spool;
use import::ImportError;
use std::{
    env,
    fs::File,
    io::{self, BufReader, Read, Seek, Write},
    mem,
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

/// Prints one state of the keys as JSON lines.
pub fn export(args: &ExportArgs) -> Result<(), CliError> {
    let config = args.cluster.config()?;
    let builder = QuicConnection::builder(ServiceVTable::for_store(), &config);
    let mut client = builder.connect().map_err(CliError::usage)?;

    let spool = fetch(&mut client, &args.prefix).map_err(export_failed)?;
    drop(client);

    let keys = spool.keys();
    let mut lines = spool.finish().map_err(|error| export_failed(error.into()))?;
    let mut output = output::stdout();
    match io::copy(&mut lines, &mut output).and_then(|_| output.flush()) {
        Ok(()) => eprintln!("exported {}", format_key_count(keys)),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {}
        Err(error) => return Err(CliError::lost_output(error)),
    }
    Ok(())
}

/// Writes the keys of an export.
pub fn import(args: &ImportArgs) -> Result<(), CliError> {
    let (config, client) = args.cluster.connect()?;
    let codec = config.codec(ServiceVTable::for_store());
    let bar = Bar::new();
    let input = BufReader::new(bar.counting_reads(open(&args.file, codec, &bar)?));

    // Catch up first, because an update replaces only the values that its session has seen.
    client.catch_up().map_err(|error| to_cli_error(&error))?;
    let mut has_written = false;
    let mut send = |op| client.update(op).map(|_| has_written = true);
    let result = import::import(input, codec, &|| client.connection().freeze_time(), &mut send);
    bar.clear();

    let counts = result.map_err(|error| import_failed(&args.file, &error, has_written))?;
    println!("imported {}", format_key_count(counts.keys));
    if counts.expired > 0 {
        eprintln!(
            "values that were skipped, because their `expires_ms` has passed: {}",
            counts.expired
        );
    }
    if counts.shortened > 0 {
        eprintln!(
            "values that expire in ten years, because their `expires_ms` is later than the store allows: {}",
            counts.shortened
        );
    }
    Ok(())
}

impl ClusterArgs {
    /// Reads the config file and connects. Fails if the cluster runs a service other than the store.
    pub fn connect(&self) -> Result<(Config, Client<Store>), CliError> {
        let config = self.config()?;
        let client = Client::connect(&config).map_err(CliError::usage)?;
        Ok((config, client))
    }

    fn config(&self) -> Result<Config, CliError> {
        let config = config_with(&self.config, self.keys.as_ref())?;
        if config.service != Store::NAME {
            return Err(CliError::usage(format!(
                "{}: this command is for the service {}, and the cluster has {}",
                self.config.display(),
                Store::NAME,
                config.service
            )));
        }
        Ok(config)
    }
}

/// Reads all lines of an export, and shows its progress.
fn fetch(client: &mut QuicConnection, prefix: &str) -> Result<Spool, ExportError> {
    let bar = Bar::new();
    bar.begin_without_total("exporting");
    let mut spool = Spool::new();
    let mut has_waited = false;

    client.export(prefix, |event| {
        match event {
            ExportEvent::Page(parts) => spool.add_page(parts)?,
            ExportEvent::Restart => spool = Spool::new(),
            ExportEvent::Waiting if mem::replace(&mut has_waited, true) => {}
            ExportEvent::Waiting => {
                bar.clear();
                eprintln!("waiting, because a replica is busy with other exports");
                bar.begin_without_total("exporting");
            }
        }
        bar.set(spool.bytes(), 0);
        Ok(())
    })?;
    Ok(spool)
}

fn export_failed(error: ExportError) -> CliError {
    let (code, reason) = match error {
        ExportError::Request(cause) => (to_cli_error(&cause).code, cause.to_string()),
        ExportError::NoCapture(_) | ExportError::Interrupted(..) => {
            (exit::FAILED, error.to_string())
        }
        ExportError::Output(cause) => (
            exit::INTERNAL,
            format!(
                "cannot write its temporary file in {}: {cause}. Set TMPDIR to a directory with room for \
                 the whole export",
                env::temp_dir().display()
            ),
        ),
    };
    CliError::new(code, format!("the export has failed, and nothing was printed: {reason}"))
}

/// Opens the input of an import. A regular file is checked first, so that a bad line anywhere changes no key.
/// A pipe can be read only once.
fn open(path: &Path, codec: Codec, bar: &Bar) -> Result<Box<dyn Read>, CliError> {
    if is_standard_stream(path) {
        bar.begin_without_total("importing");
        return Ok(Box::new(io::stdin()));
    }

    let unreadable = |error: io::Error| CliError::usage(format!("{}: {error}", path.display()));
    let mut file = File::open(path).map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if metadata.is_dir() {
        return Err(unreadable(io::ErrorKind::IsADirectory.into()));
    }

    if metadata.is_file() {
        bar.begin("checking", metadata.len());
        import::check_all(BufReader::new(bar.counting_reads(&file)), codec)
            .map_err(|error| import_failed(path, &error, /* has_written */ false))?;
        file.rewind().map_err(unreadable)?;
    }
    bar.begin("importing", metadata.len());
    Ok(Box::new(file))
}

/// Returns the error of an import. Whatever the cause, its code says whether keys may have changed.
fn import_failed(path: &Path, error: &ImportError, has_written: bool) -> CliError {
    let (code, remedy) = match error {
        ImportError::Request(
            ClientError::OutcomeUnknown { .. } | ClientError::SessionLost { .. },
        ) => (
            exit::OUTCOME_UNKNOWN,
            "A key could get its content twice, so wait until all replicas answer. Then run the import again",
        ),
        ImportError::Request(cause) => (to_cli_error(cause).code, "Run the import again"),
        ImportError::BadLine { .. } => (exit::USAGE, "Correct the input, and run the import again"),
    };

    let (code, effect) = if has_written || code == exit::OUTCOME_UNKNOWN {
        (exit::OUTCOME_UNKNOWN, "The import is incomplete")
    } else {
        (code, "Nothing was imported")
    };
    CliError::new(code, format!("{}: {error}. {effect}. {remedy}", path.display()))
}

fn format_key_count(keys: u64) -> String {
    if keys == 1 { "1 key".into() } else { format!("{keys} keys") }
}
