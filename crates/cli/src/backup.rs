//! `chinwag backup`, `chinwag init` and `chinwag restore`.

use crate::{
    CliError, config_with, contents, keys, progress::Bar, read_config, services, status, terminal,
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    protocol::ServiceTable,
    session::KnownReplica,
    storage::{Backup, BackupError, BackupHeader, BackupWriter, FirstMember},
    wire::{Readiness, Status},
};
use chinwag_proto::ReplicaId;
use chinwag_runtime::{
    client::QuicConnection,
    files::{self, BackupFile, is_empty},
    server::joining::Invitation,
};
use clap::Args;
use serde_json::json;
use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

/// The end of the help of `backup`.
pub const ABOUT: &str =
    "The backup has everything that any client had seen at that replica. The replica keeps serving.
`chinwag verify FILE` checks a backup, and `chinwag restore FILE` starts a new cluster from it.";

/// The end of the help of `restore`.
pub const STEPS: &str = "To restore a cluster that is lost:
  1  stop its remaining replicas, and move its data directories away
  2  restore one replica, and start it without --init
  3  start the others with --join and its address
To replace one replica of a cluster that still works, use `chinwag serve --join ADDRESS --replacing NAME`.";

/// Options of `chinwag backup`.
#[derive(Args)]
pub struct BackupArgs {
    /// The new file; `-` stands for standard output.
    file: PathBuf,
    /// The configuration of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    config: PathBuf,
    /// The key ring, instead of the configuration's.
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
    /// A backup, or a copy of a data directory.
    backup: PathBuf,
    #[command(flatten)]
    member: FirstMemberArgs,
}

/// Options of `chinwag init` and `chinwag restore`.
#[derive(Args)]
pub struct FirstMemberArgs {
    /// The configuration of the first member. The replicas of further files join it when they
    /// start. Each data directory must be empty or missing.
    #[arg(long, env = "CHINWAG_CONFIG", value_name = "FILE", num_args = 1.., required = true)]
    config: Vec<PathBuf>,
    /// The data directory, for a configuration without the section `[replica]`.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// With --data-dir: the place of the replica's address in `replicas`.
    #[arg(long, value_name = "NUMBER", default_value_t = 0, requires = "data_dir")]
    id: u16,
    /// The key ring, instead of the configuration's, to check that the cluster has stopped. A restore also
    /// takes the revocations from the operator's ring.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// Takes a backup.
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

/// Writes the backup of a replica to a new file, or to standard output for `-`. Also returns its size in
/// bytes.
pub fn save(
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
    let to_output = path == Path::new("-");
    let header = if to_output {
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
    let found = statuses.iter().filter(|(replica, _)| !replica.is_reader);
    let found = found.filter_map(|(replica, status)| Some((replica.name.id, status.as_ref()?)));
    let ready = found.filter(|(_, status)| {
        !matches!(status.readiness(), Readiness::Recovering | Readiness::Diverged)
    });
    let most = ready.max_by_key(|(_, status)| status.replica_ts.weight());
    most.map(|(id, _)| id)
        .ok_or_else(|| CliError::new(1, "no replica is reachable and ready; see `chinwag status`"))
}

fn to_cli_error(error: &BackupError) -> CliError {
    let code = match error {
        BackupError::Silent(_) | BackupError::BrokenOff(_) | BackupError::State(_) => 1,
        _ => 2,
    };
    CliError::new(code, error)
}

/// Creates an empty cluster.
pub fn init(args: &FirstMemberArgs) -> Result<(), CliError> {
    create(args, None)
}

/// Creates a cluster from a backup.
pub fn restore(args: &RestoreArgs) -> Result<(), CliError> {
    create(&args.member, Some(&args.backup))
}

/// Makes the data directory of the only member of a cluster, and of replicas that join it. If anything is
/// wrong with one of them, none is made.
fn create(args: &FirstMemberArgs, backup: Option<&Path>) -> Result<(), CliError> {
    let (path, others) = args.config.split_first().expect("one file is required");
    let mut config = config_with(path, args.keys.as_ref())?;
    if let Some(data_dir) = &args.data_dir {
        config
            .replica
            .get_or_insert(ReplicaConfig::new(args.id, PathBuf::new()))
            .data_dir
            .clone_from(data_dir);
        config.check(path).map_err(CliError::usage)?;
    }
    let replica = empty_member(path, &config)?;
    let others = others.iter().map(|path| empty_member(path, &read_config(path)?));
    let others: Vec<_> = others.collect::<Result<_, _>>()?;
    let service = services::select_for(&config, path)?.table;
    let bar = Bar::new();
    let backup = backup.map(|path| read(service, path, &bar)).transpose()?;
    if let Some(backup) = &backup {
        backup.check_service(&config.service).map_err(|error| to_cli_error(&error))?;
        backup.replica(service).map_err(|error| to_cli_error(&error))?;
    }
    check_stopped(&config)?;

    // The file of a member that has joined has no number.
    let id =
        ReplicaId(if usize::from(replica.id) < config.replicas.len() { replica.id } else { 0 });
    let address = replica.address(&config).expect("a checked configuration has it");
    let mut first = FirstMember { address, settings: replica.shared_settings() };
    first.settings.revoked.extend(keys::revoked_in(&config).iter().map(|key| key.id));
    let identity = config.identity(service, id);
    if let Some(backup) = &backup {
        bar.begin("restoring", backup.bytes());
        files::restore(service, backup, &identity, &replica.data_dir, &first)
            .map_err(|error| to_cli_error(&error))?;
        bar.clear();
    } else {
        files::create(service, &identity, &replica.data_dir, &first).map_err(CliError::usage)?;
    }
    for other in &others {
        let invitation = Invitation { members: vec![address.into()], ..Invitation::default() };
        invitation.store(&other.data_dir).map_err(CliError::usage)?;
    }
    if backup.is_some() && terminal::check_keys(&config).is_err() {
        eprintln!(
            "Keys that ended after the backup work again. `chinwag doctor` with the operator's ring \
             lists them"
        );
    }
    let header = backup.map(|backup| backup.header);
    let directory = replica.data_dir.display().to_string();
    if args.json {
        println!(
            "{}",
            json!({ "replica": id.0, "data_dir": directory, "address": address, "backup": header })
        );
        return Ok(());
    }
    let data = header.map_or("no data".into(), |header| format!("{:?}", header.holds));
    println!("{directory}: the only member of cluster {:?}, with {data}", config.cluster);
    for other in &others {
        println!("{}: joins when it starts", other.data_dir.display());
    }
    println!(
        "Start without --init. Do not repeat this for further replicas: start them with --join {address}"
    );
    Ok(())
}

/// Returns the settings of the member in a configuration, if its data directory is empty.
fn empty_member(path: &Path, config: &Config) -> Result<ReplicaConfig, CliError> {
    let Some(replica) = config.replica.clone().filter(|replica| replica.follow.is_none()) else {
        let problem =
            "replica: missing, or a reader; name the configuration of a member, or add --data-dir";
        return Err(CliError::usage(format!("{}: {problem}", path.display())));
    };
    is_empty(&replica.data_dir).map_err(CliError::usage)?;
    Ok(replica)
}

/// Refuses while a member answers, because a restore would end it, and an empty cluster would hide it.
fn check_stopped(config: &Config) -> Result<(), CliError> {
    let Ok(survey) = terminal::survey(config, Duration::from_secs(1)) else { return Ok(()) };
    let Some(name) = survey.answering().first().copied() else { return Ok(()) };
    let address = survey.address_of(name);
    Err(CliError::usage(format!(
        "nothing is created, because {name} still runs at {address}. To keep its data, start this replica \
         with --join {address}, and with --replacing NAME if it was a member. Without a majority, run \
         `chinwag recover` first. To give these data up, stop all members"
    )))
}

/// A backup from a file, or made of a copy of a data directory.
fn read(service: &'static ServiceTable, path: &Path, bar: &Bar) -> Result<Backup, CliError> {
    let backup = if path.is_dir() {
        bar.begin(
            "verifying the files",
            files::inspect(path).map_or(0, |found| found.table_bytes()),
        );
        files::backup_of_directory(service, path, &bar.progress())
    } else {
        read_file(path, bar)
    };
    backup.map_err(|error| to_cli_error(&error))
}

fn read_file(path: &Path, bar: &Bar) -> Result<Backup, BackupError> {
    bar.begin("verifying the backup", path.metadata().map_or(0, |file| file.len()));
    let backup = files::read_backup(path, &bar.progress());
    bar.clear();
    backup
}

/// Checks a backup and prints its content.
pub fn inspect(path: &Path, json: bool, all: bool) -> Result<(), CliError> {
    let bar = Bar::new();
    let backup = read_file(path, &bar).map_err(|error| match error {
        BackupError::Damaged(..) => CliError::new(1, error),
        error => CliError::usage(error),
    })?;
    let service = services::select(&backup.header.service)
        .map_err(|problem| CliError::usage(format!("{}: service: {problem}", path.display())))?
        .table;
    let header = &backup.header;
    contents::print(json, "backup", &json!(header), || {
        let of = ReplicaId(header.replica);
        let cluster = &header.cluster;
        format!(
            "backup of {of:?} of cluster {cluster:?}, service {}, made {}",
            header.service, header.made
        )
    });
    let replica = backup.replica(service).map_err(|error| CliError::new(1, error))?;
    contents::verify_and_print(replica, &bar, backup.bytes(), json, all)
}
