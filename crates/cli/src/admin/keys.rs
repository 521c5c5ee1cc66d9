//! `chinwag keygen` and `chinwag keys`: the operator's key ring, and the keys that it issues.
//!
//! A *key ring* is a file of keys. The operator's ring has the *root keys*, from which it issues a named key
//! to each member, read replica or client. All root keys are accepted, but only the *primary* one is used for
//! new connections. A *rotation* replaces the root key, and so invalidates all keys that were issued from it.
//! The cryptography is in `chinwag_runtime::tls`.

use crate::{CliError, admin::environment::AdminEnvironment, config_with, output::program_name};
use chinwag_node::{
    admin::{ClusterView, Configure},
    config::Config,
    transport::KeyRole,
};
use chinwag_runtime::tls::{Key, KeyRing, NamedKey};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

/// The steps of a key rotation, for `keys --help`.
pub const ROTATION: &str =
    "To replace all keys without downtime, do each step everywhere before the next one:
  1  chinwag keys add RING
  2  chinwag keys activate RING ID
  3  chinwag keys remove RING OLD-ID
After each step, write the file of each replica again with `issue`, and send SIGHUP.
Between steps 2 and 3, clients need a new file from `for-clients` or `issue`.";

/// How long a revocation waits for each reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a revocation waits for its outcome.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `chinwag keygen`.
#[derive(Args)]
pub struct KeygenArgs {
    /// The file for the new key ring, in PEM format. The ring permits everything, so keep it away from the
    /// replicas.
    ring: PathBuf,
    /// Also issue a key for each of these members, in the file RING.NAME.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    members: Vec<String>,
    /// Print a JSON object for each key.
    #[arg(long)]
    json: bool,
}

/// Options of `chinwag keys`.
#[derive(Args)]
pub struct KeysArgs {
    #[command(subcommand)]
    action: KeysCommand,
    /// Print a JSON object for each key in the file, or only for the new one.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum KeysCommand {
    /// Print the keys, without their secrets.
    List {
        /// The key ring.
        ring: PathBuf,
    },
    /// Add a random root key. It is accepted, but not used for new connections yet.
    Add {
        /// The key ring.
        ring: PathBuf,
    },
    /// Make a root key the primary one, which is used for new connections.
    Activate {
        /// The key ring.
        ring: PathBuf,
        /// The number of the root key, as `list` prints it.
        id: u16,
    },
    /// Remove a root key. To remove the primary key, first activate another one.
    Remove {
        /// The key ring.
        ring: PathBuf,
        /// The number of the root key, as `list` prints it.
        id: u16,
    },
    /// Write a key that clients can share. It cannot be revoked, and works until its root key is removed.
    ForClients {
        /// The key ring.
        ring: PathBuf,
        /// The file to write.
        file: PathBuf,
    },
    /// Write a key for one client, read replica or member to a file. The key works immediately.
    Issue {
        /// The key ring.
        ring: PathBuf,
        /// The name of the holder.
        name: String,
        /// The file to write.
        file: PathBuf,
        /// The permissions of the key's holder. The default is the role that the name has, or else `client`.
        #[arg(long)]
        role: Option<Role>,
    },
    /// Revoke a key in the running cluster. To revoke the key of a member, remove that member instead.
    Revoke {
        /// The config file of the cluster or of any of its replicas.
        #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
        config: PathBuf,
        /// The key ring.
        ring: PathBuf,
        /// The name of the holder.
        name: String,
        /// Resend the earlier revocations of this name, which the cluster may have missed. A newer key with
        /// the same name stays valid.
        #[arg(long)]
        again: bool,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Role {
    /// Reads and changes the data.
    Client,
    /// Follows the members, and answers queries.
    ReadReplica,
    /// Joins, and serves until it is removed.
    Member,
}

/// Returns the revoked keys in the key ring that `config` names. Only the operator's ring lists any.
pub fn revoked_in(config: &Config) -> Vec<NamedKey> {
    let ring = config.key_file.as_ref().and_then(|path| KeyRing::read(path).ok());
    ring.iter().flat_map(KeyRing::named_keys).filter(|key| key.revoked).cloned().collect()
}

/// Creates the operator's key ring, and a key file for each member in `--members`.
pub fn generate(args: &KeygenArgs) -> Result<(), CliError> {
    let KeygenArgs { ring: path, members, json } = args;
    if path.exists() {
        let path = path.display();
        let reason = format!("{path}: already exists. `chinwag keys add` adds a key to it");
        return Err(CliError::usage(reason));
    }

    let mut ring = KeyRing::generate().map_err(CliError::usage)?;
    for name in members {
        let own = ring.issue(name, KeyRole::Member).map_err(CliError::usage)?;
        let file = path.with_added_extension(name);
        check_replaceable(&file)?;
        own.write(&file).map_err(CliError::usage)?;
    }
    ring.write(path).map_err(CliError::usage)?;

    if *json {
        list(ring.keys(), *json);
        return Ok(());
    }
    println!(
        "{}: the operator's ring. `{} keys issue` makes further keys from it",
        path.display(),
        program_name()
    );
    for name in members {
        println!("{}: the key of a member", path.with_added_extension(name).display());
    }
    Ok(())
}

/// Runs a subcommand of `chinwag keys`.
pub fn run(args: &KeysArgs) -> Result<(), CliError> {
    let (KeysCommand::List { ring: path }
    | KeysCommand::Add { ring: path, .. }
    | KeysCommand::Activate { ring: path, .. }
    | KeysCommand::Remove { ring: path, .. }
    | KeysCommand::Issue { ring: path, .. }
    | KeysCommand::Revoke { ring: path, .. }
    | KeysCommand::ForClients { ring: path, .. }) = &args.action;
    let mut ring = KeyRing::read(path).map_err(CliError::usage)?;
    let problem = |reason: String| CliError::usage(format!("{}: {reason}", path.display()));

    let mut added = None;
    match &args.action {
        KeysCommand::List { .. } => {
            list(ring.keys(), args.json);
            list_named(ring.named_keys(), args.json);
            return Ok(());
        }
        KeysCommand::ForClients { file, .. } => {
            check_replaceable(file)?;
            let clients = ring.for_clients().map_err(problem)?;
            return save_ring(&clients, file, args.json, None);
        }
        KeysCommand::Issue { name, file, role, .. } => {
            check_replaceable(file)?;
            let known = ring.named_keys().iter().find(|key| key.name == *name && !key.revoked);
            let role = match role {
                Some(Role::Client) => KeyRole::Client,
                Some(Role::ReadReplica) => KeyRole::ReadReplica,
                Some(Role::Member) => KeyRole::Member,
                None => known.map_or(KeyRole::Client, |key| key.role),
            };
            let own = ring.issue(name, role).map_err(problem)?;

            // Write the holder's file first, so that a wrong path does not leave an unused key in the ring.
            own.write(file).map_err(CliError::usage)?;
            ring.write(path).map_err(CliError::usage)?;
            let issued = ring.named_keys().iter().filter(|key| key.id == own.sender_key().id);
            list_named(issued, args.json);
            return Ok(());
        }
        KeysCommand::Revoke { name, config, again, .. } => {
            ring.check_operator().map_err(problem)?;
            let mut keys = ring.named_keys().to_vec();
            keys.retain(|key| key.name == *name && (key.revoked || !again));
            if keys.is_empty() {
                let kind = if *again { "revoked key" } else { "key" };
                return Err(problem(format!(
                    "no {kind} has the name {name:?}; `chinwag keys list` shows the names"
                )));
            }

            revoke(&mut ring, path, config, &keys)?;
            list_named(ring.named_keys().iter().filter(|key| key.name == *name), args.json);
            return Ok(());
        }
        KeysCommand::Add { .. } => added = Some(ring.add().map_err(problem)?),
        KeysCommand::Activate { id, .. } => ring.make_primary(*id).map_err(problem)?,
        KeysCommand::Remove { id, .. } => ring.remove(*id).map_err(problem)?,
    }
    save_ring(&ring, path, args.json, added)
}

/// Revokes the keys of one holder in the ring and in the cluster. A key that a current member uses is kept.
fn revoke(
    ring: &mut KeyRing,
    path: &Path,
    config: &Path,
    keys: &[NamedKey],
) -> Result<(), CliError> {
    let config = config_with(config, Some(&path.to_owned()))?;
    let mut terminal = AdminEnvironment::new(config, REPLY_TIMEOUT, /* yes */ false);
    let mut view = ClusterView::fetch(&mut terminal)?;

    let mut ids: BTreeSet<_> = keys.iter().map(|key| key.id).collect();
    if let Some(member) = ids.iter().find_map(|id| view.configuration.holder_of(*id)) {
        ids.retain(|id| view.configuration.holder_of(*id).is_none());
        if ids.is_subset(&view.configuration.settings.revoked) {
            let reason = format!(
                "this is the key of {member}. Run `chinwag remove {member}`, or give it another key"
            );
            return Err(CliError::failed(reason));
        }
        eprintln!("{member} keeps its current key, which is revoked when the member is removed");
    }

    // Update the ring first, so that `doctor` can report a revocation that never reached the cluster.
    ring.mark_revoked(&ids);
    ring.write(path).map_err(CliError::usage)?;
    for id in ids {
        let revoked = Configure::Revoke(id).run(&mut terminal, view, REVOCATION_TIMEOUT);
        // The ring has changed, so this is no failure without effect.
        view = revoked
            .map_err(|error| CliError::new(crate::error::exit::OUTCOME_UNKNOWN, error.message))?;
    }
    Ok(())
}

/// Fails if an issued key would overwrite anything but another issued key.
fn check_replaceable(file: &Path) -> Result<(), CliError> {
    let problem = match KeyRing::read(file) {
        Ok(old) if old.check_operator().is_ok() => "is an operator's ring; name another file",
        Err(_) if file.metadata().is_ok_and(|old| old.len() > 0) => {
            "exists, and is not a readable key; delete it, or name another file"
        }
        _ => return Ok(()),
    };
    Err(CliError::usage(format!("{}: {problem}", file.display())))
}

/// Writes the key ring, and prints the key that was `added`. If no key was added, prints all keys if `json`
/// is set, and otherwise nothing.
fn save_ring(ring: &KeyRing, path: &Path, json: bool, added: Option<u16>) -> Result<(), CliError> {
    ring.write(path).map_err(CliError::usage)?;

    if json {
        list(ring.keys().iter().filter(|key| added.is_none_or(|id| key.id == id)), json);
    } else if let Some(id) = added {
        println!("key {id}");
    }
    Ok(())
}

/// Prints root keys.
fn list<'a>(keys: impl IntoIterator<Item = &'a Key>, as_json: bool) {
    for key in keys {
        if as_json {
            println!("{}", json!({ "id": key.id, "primary": key.primary }));
        } else {
            println!("{key:?}")
        }
    }
}

/// Prints the keys that were issued to named holders.
fn list_named<'a>(keys: impl IntoIterator<Item = &'a NamedKey>, as_json: bool) {
    for key in keys {
        if as_json { println!("{}", json!(key)) } else { println!("{key:?}") }
    }
}
