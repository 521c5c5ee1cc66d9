//! `chinwag backup`, `chinwag init` and `chinwag restore`.
//!
//! A restore creates a cluster of one member, which the others then join. It begins a new *timeline*, by
//! which replicas and sessions tell the restored cluster from the old one. The files are read and written by
//! `chinwag_runtime::disk`.

use crate::{
    CliError,
    admin::{environment, keys, status},
    config_with,
    data::{contents, progress::Bar},
    error::exit,
    server::serve,
    services,
};
use chinwag_node::{
    client::KnownReplica,
    config::{Config, ReplicaConfig},
    protocol::{DurableState, ServiceVTable},
    storage::{Backup, BackupError, BackupHeader, BackupWriter, FirstMember},
    wire::{Description, Readiness, StateError, Status},
};
use chinwag_proto::causal::ReplicaId;
use chinwag_runtime::{
    client::QuicConnection,
    disk::{self, BackupFile},
    server::{creation, joining::Invitation},
};
use clap::Args;
use serde_json::json;
use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

/// Explains what a backup contains, for `backup --help`.
pub const ABOUT: &str =
    "The backup has everything that any client had seen at that replica. The replica keeps serving.
`chinwag verify FILE` checks a backup, and `chinwag restore FILE` starts a new cluster from it.";

/// How to create a cluster, for `init --help`.
pub const ABOUT_INIT: &str =
    "Run this command once on each machine, and then `chinwag serve` with the same options.
The first replica in `replicas` creates the cluster, and the others join it when they start.";

/// The steps of a restore, for `restore --help`.
pub const STEPS: &str = "To restore a cluster that has lost its quorum:
  1  stop its clients. `chinwag doctor` then names the best data directory
  2  stop its remaining members, and move their data directories away
  3  restore this directory or a backup for one replica, and start it
  4  start the others with --join and its address
The command needs the operator's key ring. The old members must stay stopped.
To replace one replica of a cluster that still works, use `chinwag remove` and `chinwag serve --join`.";

/// Warns about the risks of a restore that the command cannot detect by itself.
const RESTORE_WARNING: &str = "warning: all updates that are missing from the restored data are lost, even \
    acknowledged ones, and locks can be granted again. The old members must stay stopped: if a quorum of \
    them runs, there are two clusters. Revoke the keys of lost machines with `chinwag keys revoke`";

/// Options of `chinwag backup`.
#[derive(Args)]
pub struct BackupArgs {
    /// The new file; `-` stands for standard output.
    file: PathBuf,
    /// The config file of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    config: PathBuf,
    /// The key ring, instead of `key_file` in the config file.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
    /// The replica to back up. The default is the one with the most updates.
    #[arg(long = "replica", value_name = "NUMBER")]
    at: Option<u16>,
    /// How long to wait for data, in milliseconds.
    #[arg(long, default_value_t = 10_000)]
    timeout_ms: u64,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// Options of `chinwag restore`.
#[derive(Args)]
pub struct RestoreArgs {
    /// A backup, or the data directory of a stopped replica. It is not changed.
    backup: PathBuf,
    #[command(flatten)]
    member: FirstMemberArgs,
}

/// Options of `chinwag init` and `chinwag restore`.
#[derive(Args)]
pub struct FirstMemberArgs {
    /// The config file of a replica, or the files of several replicas on this machine. Each data directory
    /// must be empty or missing.
    #[arg(long, env = "CHINWAG_CONFIG", value_name = "FILE", num_args = 1.., required = true)]
    config: Vec<PathBuf>,
    /// The data directory, instead of `data_dir` in the config file.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The index of the replica's address in `replicas`, from 0. Overrides `id` in the config file.
    #[arg(long, value_name = "NUMBER")]
    id: Option<u16>,
    /// The key ring, instead of `key_file` in the config file. It is used to check that the cluster is not
    /// running. A restore needs the operator's ring, and keys that are revoked there stay revoked.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// Backs up a running replica, and prints a summary.
pub fn backup(args: &BackupArgs) -> Result<(), CliError> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    if args.file.symlink_metadata().is_ok() {
        let file = args.file.display();
        return Err(CliError::usage(format!("{file}: already exists; name another file")));
    }

    let service = services::select_for(&config, &args.config)?.table;
    let wait = Duration::from_millis(args.timeout_ms);
    let mut client = status::data_client(service, &config, wait)?;
    let at = match args.at {
        Some(at) => status::find_replica(&mut client, at, wait / 10)?,
        None => {
            let statuses = status::ask_all(&mut client, wait / 10);
            most_advanced(&status::with_replicas(&mut client, &statuses))?
        }
    };

    let (header, bytes) = save(&mut client, &config, at, &args.file, wait)?;

    let at = status::names(&client).get(at);
    let file = args.file.display();
    let summary = if args.json {
        json!({ "file": file.to_string(), "backup": header, "bytes": bytes }).to_string()
    } else {
        format!("{file}: backup of {at:?} at {:?}, {bytes} bytes", header.holds)
    };
    if args.file == Path::new("-") {
        eprintln!("{summary}");
    } else {
        println!("{summary}");
    }
    Ok(())
}

/// Writes the backup of a replica to a new file, or to standard output if the path is `-`. Returns the
/// backup's header and its size in bytes.
fn save(
    client: &mut QuicConnection,
    config: &Config,
    at: ReplicaId,
    path: &Path,
    wait: Duration,
) -> Result<(BackupHeader, u64), CliError> {
    let bar = Bar::new();
    bar.begin(format!("backup of {}", status::names(client).get(at)), 0);

    let service = client.service();
    let mut bytes = 0;
    let mut fetch = |out: &mut dyn Write| {
        let mut writer = BackupWriter::new(service, config.identity(service, at), out, path);
        client.backup(&mut writer, wait, |done, total| {
            bytes = done;
            bar.set(done, total);
        })
    };

    let is_stdout = path == Path::new("-");
    let header = if is_stdout {
        fetch(&mut io::stdout().lock())
    } else {
        BackupFile::create(path).and_then(|mut file| {
            let header = fetch(&mut file)?;
            file.commit().map(|()| header)
        })
    };
    let header = header.map_err(|error| to_cli_error(&error))?;

    bar.clear();
    Ok((header, bytes))
}

/// Returns the ready member that holds the most updates.
fn most_advanced(statuses: &[(KnownReplica, Option<Status>)]) -> Result<ReplicaId, CliError> {
    let members = statuses.iter().filter(|(replica, _)| !replica.is_read_replica);
    let reachable =
        members.filter_map(|(replica, status)| Some((replica.name.id, status.as_ref()?)));
    let ready = reachable.filter(|(_, status)| {
        !matches!(status.readiness(), Readiness::Recovering | Readiness::Diverged)
    });

    let most = ready.max_by_key(|(_, status)| status.replica_ts.weight());
    most.map(|(id, _)| id)
        .ok_or_else(|| CliError::failed("no replica is reachable and ready; see `chinwag status`"))
}

fn to_cli_error(error: &BackupError) -> CliError {
    let code = match error {
        BackupError::State(StateError::OtherVersion { .. }) => exit::USAGE,
        BackupError::TimedOut(_) | BackupError::Aborted(_) | BackupError::State(_) => exit::FAILED,
        _ => exit::USAGE,
    };
    CliError::new(code, error)
}

/// Creates the data directories of a new cluster.
pub fn init(args: &FirstMemberArgs) -> Result<(), CliError> {
    let failed = |error| serve::to_cli_error(&args.config[0], error);
    let configs = args.configs()?;
    let service = services::select_for(&configs[0], &args.config[0])?.table;

    let replicas = creation::check_new_replicas(&configs).map_err(failed)?;
    if configs.iter().any(creation::creates_cluster) {
        creation::check_stopped(&configs[0]).map_err(failed)?;
    }

    let members = creation::create(service, &configs).map_err(failed)?;
    for replica in replicas {
        let directory = replica.data_dir.display().to_string();
        let is_member = replica.id < members;
        if args.json {
            println!("{}", json!({ "data_dir": directory, "member": is_member }));
        } else if is_member {
            println!("{directory}: rm{} of the new cluster {:?}", replica.id, configs[0].cluster);
        } else {
            println!("{directory}: joins when it starts");
        }
    }
    Ok(())
}

/// Restores a backup as the only member of a new timeline, using the first config file. The replicas
/// of any further files join that member when they start.
///
/// All directories are checked before any of them is written.
pub fn restore(RestoreArgs { backup, member: args }: &RestoreArgs) -> Result<(), CliError> {
    let failed = |error| serve::to_cli_error(&args.config[0], error);
    let configs = args.configs()?;
    let config = &configs[0];
    environment::check_keys(config)?;
    let replicas = creation::check_new_replicas(&configs).map_err(failed)?;
    let (replica, others) = replicas.split_first().expect("one file is required");
    let service = services::select_for(config, &args.config[0])?.table;

    let bar = Bar::new();
    let backup = load_backup(service, backup, &bar)?;
    backup.check_service(&config.service).map_err(|error| to_cli_error(&error))?;
    let saved = backup.replica(service).map_err(|error| to_cli_error(&error))?;

    let running = creation::check_stopped(config).map_err(failed)?;
    let losses = known_losses(&saved, &running);
    drop(saved);

    // A member that joined later has no index into `replicas` in its file, so it becomes replica 0.
    let id =
        ReplicaId(if usize::from(replica.id) < config.replicas.len() { replica.id } else { 0 });
    let address = replica.address(config).expect("a checked configuration has it");
    let secret = disk::new_secret().map_err(CliError::failed)?;
    let mut first = FirstMember { address, settings: replica.shared_settings(), secret };
    first.settings.revoked.extend(keys::revoked_in(config).iter().map(|key| key.id));

    bar.begin("restoring", backup.bytes());
    disk::restore(service, &backup, &config.identity(service, id), &replica.data_dir, &first)
        .map_err(|error| to_cli_error(&error))?;
    bar.clear();

    for other in others {
        let invitation = Invitation { members: vec![address.into()] };
        invitation.store(&other.data_dir).map_err(CliError::usage)?;
    }

    for loss in losses {
        eprintln!("warning: {loss}");
    }
    eprintln!("{RESTORE_WARNING}");

    let header = backup.header;
    let directory = replica.data_dir.display().to_string();
    if args.json {
        println!(
            "{}",
            json!({ "replica": id.0, "data_dir": directory, "address": address, "backup": header })
        );
        return Ok(());
    }

    println!(
        "{directory}: the only member of cluster {:?}, with {:?}",
        config.cluster, header.holds
    );
    for other in others {
        println!("{}: joins when it starts", other.data_dir.display());
    }
    println!("Do not repeat this for further replicas: start them with --join {address}");
    Ok(())
}

/// Returns a warning for each loss that is evident from the restored data or from the running read replicas.
fn known_losses(saved: &DurableState, running: &[(String, Description)]) -> Vec<String> {
    let mut losses = Vec::new();
    for (address, read_replica) in running {
        let held = &read_replica.replica_ts;
        if !saved.replica_ts().covers(held)
            || !saved.keeps(read_replica.configuration.timeline(), held)
        {
            losses.push(format!(
                "the read replica at {address} has further updates: {held:?}. It will stop, and keep its \
                 data directory. To continue with these updates, restore that directory instead"
            ));
        }
    }

    let blocked = saved.pending_count();
    if blocked > 0 {
        losses.push(format!(
            "{blocked} updates depend on lost ones, and will be applied without them"
        ));
    }
    if !saved.history.outvoted_by.is_empty() {
        losses.push("an audit has outvoted this value, and all members will receive it".into());
    }
    losses
}

impl FirstMemberArgs {
    /// Reads the config files, and overrides their settings with the command-line options.
    fn configs(&self) -> Result<Vec<Config>, CliError> {
        let mut configs = Vec::new();
        for path in &self.config {
            let mut config = config_with(path, self.keys.as_ref())?;
            if self.id.is_some() || self.data_dir.is_some() {
                // Default to replica 0 only if it is the only one. Otherwise, every machine would consider
                // itself the first replica and create a cluster of its own.
                let id = if config.replicas.len() == 1 { 0 } else { ReplicaId::READ_REPLICA.0 };
                let replica = config.replica.get_or_insert(ReplicaConfig::new(id, PathBuf::new()));
                replica.id = self.id.unwrap_or(replica.id);
                replica.data_dir = self.data_dir.as_ref().unwrap_or(&replica.data_dir).clone();
                config.check(path).map_err(CliError::usage)?;
            }
            configs.push(config);
        }
        Ok(configs)
    }
}

/// Reads a backup file, or builds a backup from a data directory.
fn load_backup(
    service: &'static ServiceVTable,
    path: &Path,
    bar: &Bar,
) -> Result<Backup, CliError> {
    let backup = if path.is_dir() {
        bar.begin_without_total("verifying the files");
        disk::backup_from_directory(service, path, &bar.progress())
    } else {
        read_file(path, bar)
    };
    backup.map_err(|error| to_cli_error(&error))
}

fn read_file(path: &Path, bar: &Bar) -> Result<Backup, BackupError> {
    bar.begin("verifying the backup", path.metadata().map_or(0, |file| file.len()));
    let backup = disk::read_backup(path, &bar.progress());
    bar.clear();
    backup
}

/// Verifies a backup file and prints a summary, or its whole content if `all` is set.
pub fn inspect(path: &Path, json: bool, all: bool) -> Result<(), CliError> {
    let bar = Bar::new();
    let backup = read_file(path, &bar).map_err(|error| match error {
        BackupError::Damaged(..) => CliError::failed(error),
        error => CliError::usage(error),
    })?;

    let service = services::select(&backup.header.service)
        .map_err(|problem| CliError::usage(format!("{}: service: {problem}", path.display())))?
        .table;

    let header = &backup.header;
    contents::print(json, "backup", &json!(header), || {
        let source = ReplicaId(header.replica);
        let cluster = &header.cluster;
        format!(
            "backup of {source:?} of cluster {cluster:?}, service {}, made {}",
            header.service, header.made
        )
    });

    let replica = backup.replica(service).map_err(|error| match error {
        BackupError::State(StateError::OtherVersion { .. }) => CliError::usage(error),
        error => CliError::failed(error),
    })?;
    contents::verify_and_print(replica, &bar, backup.bytes(), json, all)
}
