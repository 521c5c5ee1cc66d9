//! `chinwag serve`: serves as one replica until it is asked to stop.

use crate::{CliError, logs, read_config, reload_flag, services, stop_flag};
use chinwag::encoding::erased::ErasedService;
use chinwag::wire::StateError;
use chinwag::{
    Config, Server, ServerError, ServerOptions, config::ReplicaConfig, host::HostError,
    storage::StorageError,
};
use clap::Args;
use sd_notify::NotifyState;
use std::{
    fs::File,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tracing::{info, warn};

/// How long a reader waits for the settings of its cluster before it checks whether it should stop.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);

/// How many of these waits pass before the first warning, and between later ones.
const WARN_AFTER_FETCHES: u32 = 2;
const WARN_EVERY_FETCHES: u32 = 30;

/// The replica to run. Each setting here takes precedence over the configuration file, so all replicas can
/// share the file of the cluster.
#[derive(Args, Clone)]
pub struct ReplicaArgs {
    /// The configuration file. A reader needs none.
    #[arg(long, env = "CHINWAG_CONFIG", required_unless_present = "follow")]
    config: Option<PathBuf>,
    /// Serve as a reader: copy the data of the member at this address, keep them up to date, and answer
    /// queries. No member waits for a reader. It needs --listen, and the key ring of the replicas.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "id")]
    follow: Option<String>,
    /// Create the data directory. Only for the first start of this replica.
    #[arg(long)]
    init: bool,
    /// Record every step in this directory, for `check conformance`.
    #[arg(long, value_name = "DIR")]
    record: Option<PathBuf>,
    /// The number of this replica, instead of `id` in the file.
    #[arg(long, value_name = "NUMBER")]
    id: Option<u16>,
    /// The data directory, instead of `data_dir` in the file. A reader can do without one.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The address for UDP, instead of `listen` in the file.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The address for metrics and health pages, instead of `http_listen` in the file.
    #[arg(long, value_name = "ADDRESS:PORT")]
    http: Option<String>,
    /// The address for the HTTP API, instead of `api` in the file.
    #[arg(long, value_name = "ADDRESS:PORT")]
    api: Option<String>,
    /// The key ring, instead of `key_file` in the file.
    #[arg(long, value_name = "RING")]
    keys: Option<PathBuf>,
    /// Stop when standard input ends, for example because the parent process has ended.
    #[arg(long)]
    stop_on_eof: bool,
    #[command(flatten)]
    logs: logs::LogArgs,
}

/// Serves until the process is asked to stop.
pub fn serve(args: &ReplicaArgs) -> Result<(), CliError> {
    args.logs.start()?;
    let stop = stop_flag()?;
    let reload = reload_flag()?;
    if args.stop_on_eof {
        let stop = Arc::clone(&stop);
        std::thread::spawn(move || {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            stop.store(true, Ordering::Relaxed);
        });
    }
    let on_status =
        Some((|state: &str| logs::notify_supervisor(&NotifyState::Status(state))) as fn(&str));
    let start = ServerOptions { init: args.init, stop, reload, on_status };
    let Some(path) = &args.config else { return follow(args, &start) };
    // A file that is not there yet can come later, for example with a mount: not exit code 2.
    File::open(path).map_err(|error| CliError::new(1, format!("{}: {error}", path.display())))?;
    let config = args.applied_to(read_config(path)?, path)?;
    services::select_for(&config, path)?;
    run_server(config, start).map_err(|error| to_cli_error(path, error))
}

/// Serves as a reader with the settings that a member sends, and starts again when they have changed.
fn follow(args: &ReplicaArgs, start: &ServerOptions) -> Result<(), CliError> {
    let address = args.follow.as_deref().expect("the option is required without a file");
    if args.listen.is_none() {
        return Err(CliError::usage(
            "--listen: missing; a reader needs its own address, as HOST:PORT",
        ));
    }
    let place = PathBuf::from(format!("--follow {address}"));
    let mut members = vec![address.to_string()];
    while let Some((member, config)) = fetch(&members, args.keys.as_deref(), &start.stop)
        .map_err(|error| to_cli_error(&place, error.into()))?
    {
        // The named member can be the next one that is replaced.
        let others = config.membership().members().map(|id| &config.replicas[id.index()]);
        members = [&member]
            .into_iter()
            .chain(others.filter(|other| **other != member))
            .cloned()
            .collect();
        let config =
            ReplicaArgs { follow: Some(member), ..args.clone() }.applied_to(config, &place)?;
        services::select_for(&config, &place)?;
        match run_server(config, start.clone()) {
            Err(ServerError::Host(HostError::MembersChanged)) => {
                info!("reader: starts again, because a replica was replaced");
            }
            served => return served.map_err(|error| to_cli_error(&place, error)),
        }
    }
    Ok(())
}

/// Asks these members in turn for the settings of their cluster. Returns the first one that answers, or
/// `None` if the process should stop.
fn fetch(
    members: &[String],
    keys: Option<&Path>,
    stop: &AtomicBool,
) -> io::Result<Option<(String, Config)>> {
    let attempts = (1..).take_while(|_| !stop.load(Ordering::Relaxed));
    for (attempt, address) in attempts.zip(members.iter().cycle()) {
        let began = Instant::now();
        match Config::fetch(address, keys, FETCH_TIMEOUT * attempt.min(WARN_AFTER_FETCHES + 1)) {
            Err(error)
                if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::HostUnreachable) =>
            {
                if attempt % WARN_EVERY_FETCHES == WARN_AFTER_FETCHES {
                    warn!("reader: waits for {address}: {error}");
                }
                std::thread::sleep(FETCH_TIMEOUT.saturating_sub(began.elapsed()));
            }
            fetched => return fetched.map(|config| Some((address.clone(), config))),
        }
    }
    Ok(None)
}

impl ReplicaArgs {
    fn applied_to(&self, mut config: Config, path: &Path) -> Result<Config, CliError> {
        if let (None, Some(id), Some(data_dir)) = (&config.replica, self.id, &self.data_dir) {
            config.replica = Some(ReplicaConfig::new(id, data_dir.clone()));
        }
        if let (None, Some(member)) = (&config.replica, &self.follow) {
            config.replica = Some(ReplicaConfig::reader(member.clone()));
        }
        config.key_file = self.keys.clone().or(config.key_file);
        if let Some(replica) = &mut config.replica {
            replica.id = self.id.unwrap_or(replica.id);
            let text =
                |new: &Option<String>, old: &mut Option<String>| *old = new.clone().or(old.take());
            text(&self.follow, &mut replica.follow);
            text(&self.listen, &mut replica.listen);
            text(&self.http, &mut replica.http_listen);
            text(&self.api, &mut replica.api);
            replica.record = self.record.clone().or(replica.record.take());
            if let Some(data_dir) = &self.data_dir {
                replica.data_dir = data_dir.clone();
            }
        }
        config.check(path).map_err(CliError::usage)?;
        Ok(config)
    }
}

fn run_server(config: Config, start: ServerOptions) -> Result<(), ServerError> {
    let server = Server::<ErasedService>::start(config, start)?;
    // Report readiness before the replica accepts updates, because that may need peers which start later.
    logs::notify_supervisor(&NotifyState::Ready);
    let served = server.run();
    if !matches!(served, Err(ServerError::Host(HostError::MembersChanged))) {
        logs::notify_supervisor(&NotifyState::Stopping);
    }
    served
}

fn to_cli_error(path: &Path, error: ServerError) -> CliError {
    match error {
        ServerError::Host(error) => CliError::new(exit_code(&error), error),
        ServerError::Io(error) => {
            let code = match error.kind() {
                ErrorKind::InvalidInput | ErrorKind::InvalidData => 2,
                // For example, an address or a key ring that is not there yet.
                _ => 1,
            };
            CliError::new(code, format!("{}: {error}", path.display()))
        }
        error => CliError::new(1, error),
    }
}

/// The exit code for the end of a replica. packaging/chinwag.service never restarts a replica that exits with
/// 2 or 5, so these are only for conditions that cannot pass by themselves.
fn exit_code(error: &HostError) -> u8 {
    match error {
        HostError::Storage(error) => match error {
            // Another process that still stops, a full disk, a disk that is not mounted yet.
            StorageError::Locked { .. }
            | StorageError::NoSpace { .. }
            | StorageError::TooLarge { .. }
            | StorageError::Uninitialised { .. } => 1,
            StorageError::Corrupt { .. }
            | StorageError::Unreadable(_)
            | StorageError::State(_)
            | StorageError::Initialised { .. }
            | StorageError::Foreign { .. }
            | StorageError::NotEmpty { .. }
            | StorageError::NoReplica { .. }
            | StorageError::Types { .. }
            | StorageError::Version { .. } => 2,
            StorageError::Io { .. } | StorageError::FailedBefore { .. } => 4,
        },
        HostError::State(error) => match error {
            StateError::Unreadable { .. }
            | StateError::OtherVersion { .. }
            | StateError::ChangedTypes { .. } => 2,
            StateError::Unwritable(_)
            | StateError::Panicked { .. }
            | StateError::ServiceFailed(_) => 4,
        },
        HostError::OpaqueType(_) | HostError::MembersChanged => 2,
        // The other process may be about to end, so a supervisor should try again.
        HostError::SecondProcess { .. } => 1,
        HostError::OtherDirectory { accepted: true, .. } | HostError::RestoredApart { .. } => 2,
        HostError::OtherDirectory { accepted: false, .. }
        | HostError::Replaced
        | HostError::NumbersReused { .. }
        | HostError::Superseded { .. }
        | HostError::VotesLost { .. }
        | HostError::StateLost { .. } => 5,
    }
}
