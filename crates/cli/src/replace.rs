//! `chinwag replace`: changes configurations so that a new replica takes the place of a lost one.

use crate::{CliError, output::program_name, status};
use chinwag::{
    Config, ReplicaId,
    storage::replace_file,
    wire::{LOST_PEERS_MAX, Status},
};
use clap::Args;
use serde_json::json;
use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use toml_edit::{DocumentMut, Item, Table, value};

/// Peers report a stopped replica as lost within this time, also over long links.
const PEERS_NOTICE_WITHIN: Duration = Duration::from_secs(12);

/// The end of the help of `replace`.
pub const STEPS: &str =
    "A replica whose data directory is lost, or is an old copy, must never serve again
under its number. To replace it:
  1  stop it, and change all configurations with this command
  2  restart all other replicas; each records the replacement permanently
  3  start the new replica with --init: it copies the data of a peer, and then takes part
Updates that only the replaced replica had are lost. Updates that were acknowledged by
several replicas (`durability.ack_replicas`) are not.";

/// Options of `chinwag replace`.
#[derive(Args)]
pub struct ReplaceArgs {
    /// The number of the lost replica.
    place: u16,
    /// The address of the new replica.
    #[arg(long = "with", value_name = "HOST:PORT")]
    by: String,
    /// The configurations to change: of the cluster, of its clients, and of each remaining replica.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Write the configuration of the new replica to this file. It gets the settings of the first replica
    /// among the files, except `listen`, `http_listen`, `api` and `record`.
    #[arg(long = "new-config", value_name = "FILE")]
    new_config: Option<PathBuf>,
    /// The data directory of the new replica.
    #[arg(long, value_name = "DIR", requires = "new_config")]
    data_dir: Option<String>,
    /// Replace the replica although it answers. Updates that only this replica has are lost.
    #[arg(long)]
    force: bool,
    /// Print the changes, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// How long to wait for an answer of the lost replica, in milliseconds.
    #[arg(long, default_value_t = 1_000)]
    timeout_ms: u64,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// A configuration file with its new content.
struct EditedConfig {
    path: PathBuf,
    text: String,
    config: Config,
    already: bool,
}

/// Changes all files, or none if something is wrong with any.
pub fn replace(args: &ReplaceArgs) -> Result<(), CliError> {
    let all: Vec<_> =
        args.files.iter().map(|path| edit_config(path, args)).collect::<Result<_, _>>()?;
    let first = &all[0];
    let cluster = first.config.codec().cluster;
    if let Some(other) = all.iter().find(|file| file.config.codec().cluster != cluster) {
        let one = first.path.display();
        let other = other.path.display();
        let why =
            "`cluster`, `service`, `replicas` and `replaced` must be alike in number and value";
        return Err(CliError::usage(format!("{other}: not the cluster of {one}: {why}")));
    }
    let new = ReplicaId(first.config.membership().replicas - 1);
    let new_config = args
        .new_config
        .as_ref()
        .map(|path| new_replica_config(path, &all, new, args))
        .transpose()?;
    if !args.force {
        is_silent(first, args)?;
    }
    let changes = all.iter().filter(|file| !file.already).chain(&new_config);
    for file in changes.filter(|_| !args.dry_run) {
        write(&file.path, &file.text)?;
    }
    if let Some(file) = new_config.as_ref().filter(|_| !args.dry_run) {
        // Like the other files, the new one must be readable for the user of the service.
        let like = fs::metadata(&all[0].path).map(|like| like.permissions());
        let given = like.and_then(|permissions| fs::set_permissions(&file.path, permissions));
        given.map_err(|error| CliError::new(1, format!("{}: {error}", file.path.display())))?;
    }
    print_result(args, &all, new_config.as_ref(), new);
    Ok(())
}

/// Returns the file with the replacement added. Keeps its comments and the order of its settings.
fn edit_config(path: &Path, args: &ReplaceArgs) -> Result<EditedConfig, CliError> {
    // Change the target of a symbolic link instead of replacing the link.
    let path = fs::canonicalize(path)
        .map_err(|error| CliError::usage(format!("{}: {error}", path.display())))?;
    let problem = |why: String| CliError::usage(format!("{}: {why}", path.display()));
    let text = fs::read_to_string(&path).map_err(|error| problem(error.to_string()))?;
    let config = Config::parse(&path, &text).map_err(CliError::usage)?;
    let is_new = |address: &String| *address == args.by;
    if config.replaced.last() == Some(&args.place) && config.replicas.last().is_some_and(is_new) {
        return Ok(EditedConfig { path, text, config, already: true });
    }
    let membership = config.membership();
    if !membership.is_member(ReplicaId(args.place)) {
        let members: Vec<_> = membership.members().map(|member| member.0.to_string()).collect();
        return Err(problem(format!(
            "{}: no member; the members are {}",
            args.place,
            members.join(", ")
        )));
    }
    if config.replica.as_ref().is_some_and(|replica| replica.id == args.place) {
        let why = "is the configuration of the replaced replica; leave it out";
        return Err(problem(why.into()));
    }
    let mut document: DocumentMut = text.parse().expect("it was just parsed");
    let replicas = document["replicas"].as_array_mut().expect("it was just parsed");
    let like = replicas.iter().last().map(|last| last.decor().clone()).unwrap_or_default();
    let mut address = toml_edit::Value::from(args.by.as_str());
    *address.decor_mut() = like;
    replicas.push_formatted(address);
    let replaced = config.replaced.iter().chain([&args.place]).map(|place| i64::from(*place));
    document["replaced"] = value(replaced.collect::<toml_edit::Array>());
    if let Some(writable) = config.writable_replicas {
        document["writable_replicas"] = value(i64::from(writable) + 1);
    }
    let text = document.to_string();
    let config = Config::parse(&path, &text).map_err(CliError::usage)?;
    Ok(EditedConfig { path, text, config, already: false })
}

/// Returns the configuration of the new replica: the first existing one with its own identity.
fn new_replica_config(
    path: &Path,
    all: &[EditedConfig],
    new: ReplicaId,
    args: &ReplaceArgs,
) -> Result<EditedConfig, CliError> {
    if path.exists() {
        let path = path.display();
        return Err(CliError::usage(format!("{path}: already exists; name another --new-config")));
    }
    let like = all.iter().find(|file| file.config.replica.is_some()).unwrap_or(&all[0]);
    let mut document: DocumentMut = like.text.parse().expect("it was just parsed");
    let replica = document.entry("replica").or_insert(Item::Table(Table::new()));
    for own in ["listen", "http", "http_listen", "api", "record"] {
        replica.as_table_like_mut().map(|table| table.remove(own));
    }
    replica["id"] = value(i64::from(new.0));
    replica["data_dir"] = value(args.data_dir.clone().unwrap_or_else(|| format!("rm{}", new.0)));
    let text = document.to_string();
    let config = Config::parse(path, &text).map_err(CliError::usage)?;
    Ok(EditedConfig { path: path.into(), text, config, already: false })
}

/// A replica that answers is not lost, and may be the only one with some updates. Its peers are asked too,
/// because it can be far from this machine or behind a NAT.
fn is_silent(file: &EditedConfig, args: &ReplaceArgs) -> Result<(), CliError> {
    // The old configuration is used for this question. Paths of keys start at the directory of the file.
    let read = Config::read(&args.files[0]).map_err(CliError::usage)?;
    let config = if file.already { read.earlier().pop().unwrap_or(read) } else { read };
    let place = ReplicaId(args.place);
    let wait = Duration::from_millis(args.timeout_ms);
    let mut client = status::client(&config, wait)?;
    let hears_it = |status: &Status| {
        status.links.iter().any(|link| link.peer == place)
            && status.lost.len() < LOST_PEERS_MAX.into()
            && status.lost.iter().all(|lost| lost.peer != place)
    };
    let start = Instant::now();
    let sign_of_life = loop {
        let statuses = status::ask_all(&mut client, wait);
        if statuses[place.index()].is_some() {
            break "answers";
        } else if !statuses.iter().flatten().any(hears_it) {
            return Ok(());
        } else if start.elapsed() >= PEERS_NOTICE_WITHIN {
            break "still answers its peers";
        }
    };
    let why = format!(
        "{place:?} {sign_of_life}, so nothing was changed. Stop it first; if its directory is \
         intact, it needs no replacement. --force replaces it anyway, and loses the \
         updates that only it has"
    );
    Err(CliError::new(1, why))
}

fn write(path: &Path, text: &str) -> Result<(), CliError> {
    replace_file(path, text.as_bytes()).map_err(|error| {
        let why = "The earlier files were changed; repeat the command to change the rest";
        CliError::new(1, format!("{}: {error}. {why}", path.display()))
    })
}

fn print_result(
    args: &ReplaceArgs,
    all: &[EditedConfig],
    new_config: Option<&EditedConfig>,
    new: ReplicaId,
) {
    let old = ReplicaId(args.place);
    let by = &args.by;
    let files = all.iter().map(|file| (file.path.display(), file.already));
    if args.json {
        let files: Vec<_> = files
            .map(|(path, already)| json!({ "path": path.to_string(), "changed": !already }))
            .collect();
        let new_config = new_config.map(|file| file.path.display().to_string());
        println!(
            "{}",
            json!({
                "replaced": old.0, "replacement": new.0, "address": by, "files": files,
                "new_config": new_config, "dry_run": args.dry_run,
            })
        );
        return;
    }
    for (path, already) in files {
        let what = match (already, args.dry_run) {
            (true, _) => "already up to date",
            (false, false) => "changed",
            (false, true) => "would be changed",
        };
        println!("{path}: {what}");
    }
    let others = all[0].config.membership().members().filter(|member| *member != new);
    let others: Vec<_> = others.map(|member| format!("{member:?}")).collect();
    let program = program_name();
    let file = new_config.map_or("FILE".into(), |file| file.path.display().to_string());
    println!(
        "{old:?} is replaced by {new:?} at {by}. Next: start {} again with this \
         configuration,\nthen the new replica: {program} serve --init --config {file}",
        others.join(" and ")
    );
    if new_config.is_some() {
        println!("{file} has no addresses for metrics and the HTTP API.");
        println!("If you need them, add `http_listen` and `api` to its [replica] section.");
    }
}
