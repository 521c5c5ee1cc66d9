//! `chinwag serve`: serves as one replica until it is asked to stop.
//!
//! This file merges the options into the config file's settings, and maps errors to exit codes. The server
//! itself is [`ErasedServer`].

use crate::{
    CliError,
    cluster::{self, live},
    error::exit,
    logs, read_config, reload_flag, services, stop_flag,
};
use chinwag_node::{
    config::{Config, advertise_problem},
    protocol::ServiceVTable,
    replica::HostError,
    storage::StorageError,
    wire::StateError,
};
use chinwag_runtime::{
    server::{ErasedServer, ServerError, ServerOptions},
    settings,
};
use clap::Args;
use sd_notify::NotifyState;
use std::{
    fs::File,
    io::{self, ErrorKind},
    net::SocketAddr,
    path::{Path, PathBuf},
    slice,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// The replica to run. Each option here takes precedence over the config file, so all replicas can
/// share the file of the cluster.
#[derive(Args, Clone)]
pub struct ReplicaArgs {
    /// The config file. --join and --follow need none.
    #[arg(long, env = "CHINWAG_CONFIG", required_unless_present_any = ["follow", "join"])]
    config: Option<PathBuf>,
    /// Serve as a read replica: fetch a snapshot from the member at this address, keep it up to date, and
    /// answer queries. No member waits for a read replica. Requires --listen and a read replica's key.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "id")]
    follow: Option<String>,
    /// Become a member of a running cluster: fetch a snapshot from the member at this address, and join.
    /// Requires --listen, --data-dir and a member's key. Later starts can use the same command line.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "follow")]
    join: Option<String>,
    /// The address at which others reach this member, if it differs from --listen. If you change it, the
    /// other members switch to the new address.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// The index of this replica's address in `replicas`, from 0. By default, the replica finds its own
    /// address, or uses the one that its data directory remembers.
    #[arg(long, value_name = "NUMBER")]
    id: Option<u16>,
    /// The data directory, instead of `data_dir` in the config file. A read replica can do without one.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The address for UDP, instead of `listen` in the config file.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// The address for metrics and health checks, instead of `http_listen` in the config file.
    #[arg(long, value_name = "ADDRESS:PORT")]
    http: Option<String>,
    /// The address for the HTTP API, instead of `api` in the config file.
    #[arg(long, value_name = "ADDRESS:PORT")]
    api: Option<String>,
    /// The key ring, instead of `key_file` in the config file. A replica ignores `CHINWAG_KEYS`.
    #[arg(long, value_name = "RING")]
    keys: Option<PathBuf>,
    /// Stop when standard input is closed, for example because the parent process has exited.
    #[arg(long)]
    stop_on_eof: bool,
    /// Reach the members in `replicas` at these addresses. `chinwag cluster --watch` puts its links there.
    #[arg(long, hide = true, value_delimiter = ',')]
    peers: Vec<SocketAddr>,
    /// Ignore `api` in the config file. `chinwag cluster` passes this if nobody has asked for the API.
    #[arg(long, hide = true)]
    no_api: bool,
    /// Show the beginning of the value in `/state`, for the live view of `chinwag cluster --watch`.
    #[arg(long, hide = true)]
    show_value: bool,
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
            tracing::debug!("stopping, because standard input has ended");
            stop.store(true, Ordering::Relaxed);
        });
    }

    let (source, config) = match &args.config {
        Some(path) => {
            // A missing file can still appear, for example when a volume is mounted. So do not report a usage
            // error, because systemd would not restart the replica after one.
            File::open(path)
                .map_err(|error| CliError::failed(format!("{}: {error}", path.display())))?;
            (path.clone(), read_config(path)?)
        }
        None => match args.config_without_file(&stop)? {
            Some(found) => found,
            None => return Ok(()),
        },
    };
    let config = args.override_config(config, &source)?;
    let service = services::select_for(&config, &source)?.table;

    // A replica of `chinwag cluster` keeps its data from other accounts even if it is started by hand, except
    // at an API that the operator has named.
    let private_api = args.config.as_deref().map(cluster::private_api).transpose()?.flatten();
    let api = config.replica.as_ref().and_then(|replica| replica.api.as_ref());

    let on_status: fn(&str) = |state| logs::notify_supervisor(&NotifyState::Status(state));
    let options = ServerOptions {
        stop,
        reload,
        on_status: Some(on_status),
        peers: args.peers.clone(),
        describe_value: if args.show_value { Some(live::value::describe) } else { None },
        is_state_private: args.show_value || private_api.is_some(),
        is_api_private: args.api.is_none()
            && private_api.is_some_and(|chosen| Some(&chosen) == api),
    };

    match run_server(service, config, options) {
        Err(ServerError::Io(error)) if error.kind() == ErrorKind::Interrupted => Ok(()),
        served => served.map_err(|error| to_cli_error(&source, error)),
    }
}

impl ReplicaArgs {
    /// Gets the settings for `--join` or `--follow` from the data directory or from the cluster.
    ///
    /// Also returns the option, which error messages show in place of a file name. Returns `None` if the
    /// process is asked to stop while it waits for the cluster.
    fn config_without_file(
        &self,
        stop: &AtomicBool,
    ) -> Result<Option<(PathBuf, Config)>, CliError> {
        let (option, address) = match (&self.join, &self.follow) {
            (Some(address), _) => ("--join", address),
            (None, address) => {
                ("--follow", address.as_ref().expect("one is required without a file"))
            }
        };
        if self.listen.is_none() {
            return Err(CliError::usage(format!(
                "--listen: missing; {option} needs an address of its own, as HOST:PORT"
            )));
        }
        if self.join.is_some() && self.data_dir.is_none() {
            return Err(CliError::usage("--data-dir: missing; a member needs a data directory"));
        }

        let source = PathBuf::from(format!("{option} {address}"));
        let stored = self.data_dir.as_deref().map_or(Ok(None), settings::stored_config);
        let found = stored.and_then(|stored| match stored {
            // A read replica prefers the current settings, because its cluster may have been recreated.
            Some(stored) if self.follow.is_some() => Ok(Some(
                settings::fetch_config(address, self.keys.as_deref(), settings::FETCH_TIMEOUT)
                    .unwrap_or(stored),
            )),
            Some(stored) => Ok(Some(stored)),
            None => {
                settings::fetch_config_until(slice::from_ref(address), self.keys.as_deref(), stop)
                    .map(|found| found.map(|(_, config)| config))
            }
        });
        let config = found.map_err(|error| to_cli_error(&source, error.into()))?;
        Ok(config.map(|config| (source, config)))
    }

    /// Overrides the settings with the command-line options, and validates the result.
    fn override_config(&self, mut config: Config, path: &Path) -> Result<Config, CliError> {
        config.key_file = self.keys.clone().or(config.key_file);
        let replica = config.replica.get_or_insert_default();
        replica.id = self.id.unwrap_or(replica.id);
        override_setting(&mut replica.follow, &self.follow);
        override_setting(&mut replica.join, &self.join);
        override_setting(&mut replica.advertise, &self.advertise);
        // Advertise our own address, because the file may be a copy whose `id` refers to another member.
        if self.join.is_some() && replica.advertise.is_none() {
            replica.advertise = self.listen.clone().filter(|own| advertise_problem(own).is_none());
        }
        override_setting(&mut replica.listen, &self.listen);
        override_setting(&mut replica.http_listen, &self.http);
        replica.api.take_if(|_| self.no_api);
        override_setting(&mut replica.api, &self.api);
        if let Some(data_dir) = &self.data_dir {
            replica.data_dir = data_dir.clone();
        }

        config.check(path).map_err(CliError::usage)?;
        Ok(config)
    }
}

/// Replaces a setting by the value of its command-line option, if that was given.
fn override_setting(setting: &mut Option<String>, option: &Option<String>) {
    if option.is_some() {
        setting.clone_from(option);
    }
}

fn run_server(
    service: &'static ServiceVTable,
    config: Config,
    options: ServerOptions,
) -> Result<(), ServerError> {
    let server = ErasedServer::start(service, config, options)?;
    // Report readiness before the replica accepts updates, because that may need peers which start later.
    logs::notify_supervisor(&NotifyState::Ready);
    let served = server.run();
    logs::notify_supervisor(&NotifyState::Stopping);
    served
}

/// Adds the exit code to the error of a server. `path` says where its settings came from.
pub fn to_cli_error(path: &Path, error: ServerError) -> CliError {
    match error {
        ServerError::Host(error) => CliError::new(exit_code(&error), error),
        ServerError::Io(error) => {
            let code = match error.kind() {
                ErrorKind::InvalidInput | ErrorKind::InvalidData => exit::USAGE,
                // For example, an address or a key ring that is not there yet.
                _ => exit::FAILED,
            };
            CliError::new(code, format!("{}: {error}", path.display()))
        }
        error => CliError::failed(error),
    }
}

/// Returns the exit code of a replica that has stopped with this error.
///
/// `packaging/chinwag.service` never restarts a replica that exits with [`exit::USAGE`] or
/// [`exit::DATA_LOST`], so these codes are only for permanent conditions.
fn exit_code(error: &HostError) -> u8 {
    match error {
        HostError::Storage(error) => match error {
            // These can be temporary: another process is still stopping, or the disk is full or not mounted.
            StorageError::Locked { .. }
            | StorageError::NoSpace { .. }
            | StorageError::TooLarge { .. }
            | StorageError::Uninitialised { .. } => exit::FAILED,
            StorageError::Unreadable(failure) if failure.is_transient => exit::INTERNAL,
            StorageError::Corrupt { .. }
            | StorageError::Unreadable(_)
            | StorageError::State(_)
            | StorageError::Initialised { .. }
            | StorageError::Foreign { .. }
            | StorageError::NotEmpty { .. }
            | StorageError::NoReplica { .. }
            | StorageError::Types { .. }
            | StorageError::Version { .. } => exit::USAGE,
            StorageError::Io { .. }
            | StorageError::EngineFailed { .. }
            | StorageError::FailedBefore { .. } => exit::INTERNAL,
        },
        HostError::State(error) => match error {
            StateError::Unreadable { .. }
            | StateError::OtherVersion { .. }
            | StateError::ChangedTypes { .. }
            | StateError::Incompatible { .. } => exit::USAGE,
            StateError::Unwritable(_)
            | StateError::Panicked { .. }
            | StateError::ServiceFailed(_) => exit::INTERNAL,
        },
        HostError::OpaqueType(_) | HostError::KeyRevoked | HostError::KeyInUse(_) => exit::USAGE,
        // A DNS name or a route can appear later.
        HostError::Unreached { .. } => exit::FAILED,
        // The other process may be about to end, so a supervisor should try again.
        HostError::SecondProcess { .. } => exit::FAILED,
        HostError::OtherCluster { .. }
        | HostError::Removed { .. }
        | HostError::NumbersReused { .. }
        | HostError::HoldsLostUpdates
        | HostError::Superseded { .. }
        | HostError::VotesLost { .. }
        | HostError::StateLost { .. } => exit::DATA_LOST,
    }
}
