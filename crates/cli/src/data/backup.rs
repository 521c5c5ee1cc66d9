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
    is_standard_stream, output,
    server::serve,
    services,
};
use chinwag_node::{
    admin::BackupTarget,
    client::KnownReplica,
    config::{Config, ReplicaConfig, address_problem},
    protocol::{DurableState, ServiceVTable},
    storage::{Backup, BackupError, BackupHeader, BackupWriter, FirstMember},
    wire::{Description, StateError, Status},
};
use chinwag_proto::causal::{ReplicaId, Timestamp};
use chinwag_runtime::{
    client::QuicConnection,
    disk::{self, BackupFile},
    net,
    server::{creation, is_read_replica, joining::Invitation, own_address},
};
use clap::Args;
use serde_json::json;
use std::{
    io::Write,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

/// Explains what a backup contains, for `backup --help`.
pub const ABOUT: &str =
    "The backup has everything that any client had seen at that replica. The replica keeps serving.
If it lacks an update that a majority is known to have confirmed, or if no majority answers, the file is
kept, but the exit code is 3.
`chinwag verify FILE` checks a backup, and `chinwag restore FILE` starts a new cluster from it.";

/// How to create a cluster, for `init --help`.
pub const ABOUT_INIT: &str =
    "Run this command once on each machine, with the same config file, and then `chinwag serve`.
Each machine finds its own address in `replicas`. The first one creates the cluster, and the others
join it when they start. To add or replace a machine later, use --join.";

/// The steps of a restore, for `restore --help`.
pub const STEPS: &str = "To restore a cluster that has lost its quorum:
  1  stop its clients. `chinwag doctor` then names the best data directory
  2  stop its remaining members, and move their data directories away
  3  restore this directory or a backup for one replica, and start it
  4  run `chinwag init --join` with its address for the others, and start them
The command needs the operator's key ring. The old members must stay stopped.
To replace one replica of a cluster that still works, use `chinwag remove` and `chinwag init --join`.";

/// Warns about the risks of a restore that the command cannot detect by itself.
const RESTORE_WARNING: &str = "warning: all updates that are missing from the restored data are lost, even \
    acknowledged ones, and locks can be granted again. The old members must stay stopped: if a quorum of \
    them runs, there are two clusters. Revoke the keys of lost machines with `chinwag keys revoke`";

/// How often to check whether the member that provides a backup has received the updates of its peers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    /// The replica to back up. The default is an up-to-date member of the majority.
    #[arg(long = "replica", value_name = "NUMBER")]
    at: Option<u16>,
    /// How long to wait for data, in milliseconds.
    #[arg(long, default_value_t = 10_000)]
    timeout_ms: u64,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// Options of `chinwag init`.
#[derive(Args)]
pub struct InitArgs {
    #[command(flatten)]
    member: FirstMemberArgs,
    /// Never create a cluster, but join the one of this member. The addresses in `replicas` are tried too.
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<String>,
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
    /// This replica's entry in `replicas`, if it cannot find that itself, as behind a NAT. The data directory
    /// remembers it.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// The index of this replica's entry in `replicas`, from 0, for example if several are on this machine.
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

    let statuses = ask_replicas(&mut client, wait);
    let target = BackupTarget::new(&statuses);
    let at = match args.at {
        Some(at) => wait_for_replica(&mut client, &target, at, wait)?,
        None => wait_for_source(&mut client, &target, statuses.clone(), wait)?,
    };

    let (header, bytes) = save(&mut client, &config, at, &args.file, wait)?;

    let warnings = backup_warnings(&header.holds, &statuses);
    for warning in &warnings {
        eprintln!("warning: {warning}");
    }

    let at = status::names(&client).get(at);
    let file = args.file.display();
    let summary = if args.json {
        json!({ "file": file.to_string(), "backup": header, "bytes": bytes, "warnings": warnings })
            .to_string()
    } else {
        format!("{file}: backup of {at:?} at {:?}, {bytes} bytes", header.holds)
    };
    if is_standard_stream(&args.file) {
        eprintln!("{summary}");
    } else {
        println!("{summary}");
    }

    if !header.holds.covers(&target.confirmed) {
        return Err(CliError::new(
            exit::OUTCOME_UNKNOWN,
            format!(
                "{file}: written, but incomplete: a majority had confirmed the updates {:?}, and {at} has \
                 only {:?}. Take another backup without --replica, and see `chinwag doctor` if that fails \
                 too",
                target.confirmed, header.holds
            ),
        ));
    }
    if !target.is_from_quorum {
        return Err(CliError::new(
            exit::OUTCOME_UNKNOWN,
            format!(
                "{file}: written, but possibly out of date: no quorum of the members has answered, so they \
                 may have confirmed updates that {at} lacks. Run `chinwag doctor` with the same key, and \
                 take another backup"
            ),
        ));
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

    let is_stdout = is_standard_stream(path);
    let header = if is_stdout {
        fetch(&mut output::stdout())
    } else {
        BackupFile::create(path).and_then(|mut file| {
            let header = fetch(&mut file)?;
            file.commit().map(|()| header)
        })
    };
    let header = header.map_err(|error| match error {
        BackupError::Io(_, error) if is_stdout => CliError::lost_output(error),
        error => to_cli_error(&error),
    })?;

    bar.clear();
    Ok((header, bytes))
}

/// Asks all replicas for their status. `wait` is the timeout of the whole command.
fn ask_replicas(
    client: &mut QuicConnection,
    wait: Duration,
) -> Vec<(KnownReplica, Option<Status>)> {
    let statuses = status::ask_all(client, wait / 10);
    let replicas = status::with_replicas(client, &statuses);

    // Without a quorum the backup fails, so give members that may only be busy the whole timeout.
    let may_be_busy = |(replica, status): &(KnownReplica, Option<Status>)| {
        status.is_none() && !replica.is_read_replica && !net::is_port_closed(&replica.address)
    };
    if BackupTarget::new(&replicas).is_from_quorum || !replicas.iter().any(may_be_busy) {
        return replicas;
    }
    let statuses = client.statuses(wait);
    status::with_replicas(client, &statuses)
}

/// Returns the best member for the backup, once it has the updates of its peers or half of `wait` has passed.
fn wait_for_source(
    client: &mut QuicConnection,
    target: &BackupTarget,
    mut statuses: Vec<(KnownReplica, Option<Status>)>,
    wait: Duration,
) -> Result<ReplicaId, CliError> {
    let start = Instant::now();
    loop {
        let Some(source) = target.choose_source(&statuses) else {
            return Err(CliError::failed(
                "no replica is reachable and ready; see `chinwag status`",
            ));
        };
        if !source.awaits_gossip || start.elapsed() >= wait / 2 {
            return Ok(source.id);
        }

        thread::sleep(POLL_INTERVAL);
        statuses = ask_replicas(client, wait);
    }
}

/// Returns the replica that the operator has named, and waits for it like [`wait_for_source`].
fn wait_for_replica(
    client: &mut QuicConnection,
    target: &BackupTarget,
    number: u16,
    wait: Duration,
) -> Result<ReplicaId, CliError> {
    let id = status::find_replica(client, number, wait / 10)?;

    let start = Instant::now();
    while start.elapsed() < wait / 2
        && client.status(id, wait / 10).is_some_and(|status| target.awaits_gossip(&status))
    {
        thread::sleep(POLL_INTERVAL);
    }
    Ok(id)
}

/// Returns a warning for each replica that had, or may have had, updates beyond those that a backup `holds`.
fn backup_warnings(holds: &Timestamp, statuses: &[(KnownReplica, Option<Status>)]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (KnownReplica { name, address, is_read_replica }, status) in statuses {
        match status {
            Some(Status { replica_ts, .. }) if !holds.covers(replica_ts) => warnings.push(format!(
                "the backup lacks updates that {name} at {address} has: {replica_ts:?}"
            )),
            None if !is_read_replica => warnings.push(format!(
                "{name} at {address} does not answer, and may have updates that the backup lacks"
            )),
            _ => {}
        }
    }
    warnings
}

fn to_cli_error(error: &BackupError) -> CliError {
    let code = match error {
        BackupError::State(StateError::OtherVersion { .. }) => exit::USAGE,
        BackupError::TimedOut(_) | BackupError::Aborted(_) | BackupError::State(_) => exit::FAILED,
        _ => exit::USAGE,
    };
    CliError::new(code, error)
}

/// Creates the data directories of new members.
pub fn init(InitArgs { member: args, join }: &InitArgs) -> Result<(), CliError> {
    let failed = |error| serve::to_cli_error(&args.config[0], error);
    if let Some(problem) = join.as_deref().and_then(address_problem) {
        return Err(CliError::usage(format!("--join: {problem}")));
    }
    let mut configs = args.configs()?;
    let service = services::select_for(&configs[0], &args.config[0])?.table;

    if let [only] = &configs[..]
        && is_read_replica(only).map_err(|error| failed(error.into()))?
    {
        let text = "a read replica creates its data directory when it starts";
        println!(
            "{}",
            if args.json { json!({ "member": false }).to_string() } else { text.into() }
        );
        return Ok(());
    }

    creation::prepare(&mut configs).map_err(failed)?;
    if let Some(own) = &args.advertise {
        own_address::check_advertised(&configs[0], own, join.is_some()).map_err(failed)?;
    }

    let members = if let Some(member) = join {
        invite(&configs, member)?;
        creation::finish(&configs).map_err(failed)?;
        0
    } else {
        creation::init(service, &configs).map_err(failed)?
    };

    for replica in configs.iter().map(replica_of) {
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
    let mut configs = args.configs()?;
    environment::check_keys(&configs[0])?;
    let is_chosen = !replica_of(&configs[0]).has_no_role();
    creation::prepare(&mut configs).map_err(failed)?;

    let (config, others) = configs.split_first().expect("one file is required");
    let replica = replica_of(config);
    let address = replica.address(config).expect("it was prepared");
    if !is_chosen && replica.id != 0 {
        return Err(CliError::usage(format!(
            "nothing is restored, because each restore creates a cluster of its own. Restore at {0}, and run \
             `chinwag init --join {0}` here. To restore only here instead, add --advertise {address}",
            config.replicas[0]
        )));
    }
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
    let secret = disk::new_secret().map_err(CliError::failed)?;
    let mut first = FirstMember { address, settings: replica.shared_settings(), secret };
    first.settings.revoked.extend(keys::revoked_in(config).iter().map(|key| key.id));

    bar.begin("restoring", backup.bytes());
    disk::restore(service, &backup, &config.identity(service, id), &replica.data_dir, &first)
        .map_err(|error| to_cli_error(&error))?;
    bar.clear();

    invite(others, address)?;
    creation::finish(&configs).map_err(failed)?;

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
        println!("{}: joins when it starts", replica_of(other).data_dir.display());
    }
    println!(
        "Do not repeat this for further replicas: run `{} init --join {address}` for them",
        output::program_name()
    );
    Ok(())
}

/// Lets the replicas of these config files join the member at `address` when they start.
fn invite(configs: &[Config], address: &str) -> Result<(), CliError> {
    let invitation = Invitation { members: vec![address.into()] };
    for config in configs {
        invitation.store(&replica_of(config).data_dir).map_err(CliError::usage)?;
    }
    Ok(())
}

fn replica_of(config: &Config) -> &ReplicaConfig {
    config.replica.as_ref().expect("`FirstMemberArgs::configs` adds the section")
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
            let replica = config.replica.get_or_insert_default();
            replica.id = self.id.unwrap_or(replica.id);
            replica.advertise = self.advertise.clone().or(replica.advertise.take());
            replica.data_dir = self.data_dir.as_ref().unwrap_or(&replica.data_dir).clone();

            config.check(path).map_err(CliError::usage)?;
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
