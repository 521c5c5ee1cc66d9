//! `chinwag keygen` and `chinwag keys`: the file of pre-shared keys.

use crate::CliError;
use chinwag_runtime::net::{Key, KeyRing, KeyUse, NamedKey};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;
use std::path::{Path, PathBuf};

/// The end of the help of `keys`.
pub const ROTATION: &str =
    "To change a key without downtime, do each step everywhere before the next one:
  1  chinwag keys add RING client, and copy the file over all others
  2  chinwag keys activate RING ID, and copy the file again
  3  chinwag keys remove RING OLD-ID, and copy the file again
Replicas and gateways read the file again on SIGHUP; clients when they start.
Give clients only the file from `chinwag keys for-clients RING FILE`, because the
peers' keys would let them gossip.
Between steps 2 and 3, clients need a new file from `for-clients` or `issue`.";

/// Options of `chinwag keygen`.
#[derive(Args)]
pub struct KeygenArgs {
    /// The new file.
    ring: PathBuf,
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
    /// Add a random key. It is accepted, but not used for new connections yet.
    Add {
        /// The key ring.
        ring: PathBuf,
        /// The users of the key.
        used_by: KeyRole,
    },
    /// Use this key for new connections.
    Activate {
        /// The key ring.
        ring: PathBuf,
        /// The key's number.
        id: u16,
    },
    /// Remove a key that is not primary.
    Remove {
        /// The key ring.
        ring: PathBuf,
        /// The key's number.
        id: u16,
    },
    /// Write the client keys to a file for clients.
    ForClients {
        /// The key ring.
        ring: PathBuf,
        /// The file to write.
        file: PathBuf,
    },
    /// Write a key for one client to a file. Replicas accept it when they have read the changed ring.
    Issue {
        /// The key ring.
        ring: PathBuf,
        /// The name of the client.
        name: String,
        /// The file to write.
        file: PathBuf,
    },
    /// Revoke the keys of one client. Replicas refuse them when they have read the changed ring.
    Revoke {
        /// The key ring.
        ring: PathBuf,
        /// The name of the client.
        name: String,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum KeyRole {
    /// Replicas.
    Peer,
    /// Clients.
    Client,
}

/// Creates a key ring with one peer key and one client key.
pub fn new_ring() -> Result<KeyRing, String> {
    let mut ring = KeyRing::default();
    ring.add(KeyUse::Peer)?;
    ring.add(KeyUse::Client)?;
    Ok(ring)
}

/// Makes a ring.
pub fn generate(args: &KeygenArgs) -> Result<(), CliError> {
    let KeygenArgs { ring: path, json } = args;
    if path.exists() {
        let path = path.display();
        let reason = format!("{path}: already exists. `chinwag keys add` adds a key to it");
        return Err(CliError::usage(reason));
    }
    let ring = new_ring().map_err(CliError::usage)?;
    ring.write(path).map_err(CliError::usage)?;
    if *json {
        list(ring.keys(), true);
        return Ok(());
    }
    println!("{}: {:?}. Copy it to every replica; clients need", path.display(), ring.keys());
    println!("only the ring that `chinwag keys for-clients` writes");
    Ok(())
}

/// Lists or changes a ring.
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
            protect_replica_ring(file)?;
            let clients = ring.for_clients();
            if clients.keys().is_empty() {
                return Err(problem("there is no client key; `chinwag keys add` makes one".into()));
            }
            return save_ring(&clients, file, args.json, None);
        }
        KeysCommand::Issue { name, file, .. } => {
            protect_replica_ring(file)?;
            let own = ring.issue(name).map_err(problem)?;
            // A wrong path must not leave the name in the ring.
            own.write(file).map_err(CliError::usage)?;
            ring.write(path).map_err(CliError::usage)?;
            print_saved(&own, args.json, own.keys().first().map(|key| key.id));
            return Ok(());
        }
        KeysCommand::Revoke { name, .. } => {
            ring.revoke(name).map_err(problem)?;
            ring.write(path).map_err(CliError::usage)?;
            list_named(ring.named_keys().iter().filter(|key| key.name == *name), args.json);
            return Ok(());
        }
        KeysCommand::Add { used_by, .. } => {
            let used_by = match used_by {
                KeyRole::Peer => KeyUse::Peer,
                KeyRole::Client => KeyUse::Client,
            };
            added = Some(ring.add(used_by).map_err(problem)?);
        }
        KeysCommand::Activate { id, .. } => ring.make_primary(*id).map_err(problem)?,
        KeysCommand::Remove { id, .. } => ring.remove(*id).map_err(problem)?,
    }
    save_ring(&ring, path, args.json, added)
}

/// Fails if the ring of a client would overwrite one with the keys of replicas.
fn protect_replica_ring(file: &Path) -> Result<(), CliError> {
    if KeyRing::read(file).is_ok_and(|old| old.primary(KeyUse::Peer).is_some()) {
        let reason = format!("{}: has the keys of replicas; name another file", file.display());
        return Err(CliError::usage(reason));
    }
    Ok(())
}

/// Writes the key ring, and prints the new key.
fn save_ring(ring: &KeyRing, path: &Path, json: bool, added: Option<u16>) -> Result<(), CliError> {
    ring.write(path).map_err(CliError::usage)?;
    print_saved(ring, json, added);
    Ok(())
}

fn print_saved(ring: &KeyRing, json: bool, added: Option<u16>) {
    match added {
        Some(id) if !json => println!("key {id}"),
        _ if !json => {}
        added => {
            list(ring.keys().iter().filter(|key| added.is_none_or(|id| key.id == id)), true);
        }
    }
}

fn list<'a>(keys: impl IntoIterator<Item = &'a Key>, as_json: bool) {
    for key in keys {
        if as_json {
            let used_by = key.used_by.to_string();
            println!("{}", json!({ "id": key.id, "use": used_by, "primary": key.primary }));
        } else {
            println!("{key:?}")
        }
    }
}

fn list_named<'a>(keys: impl IntoIterator<Item = &'a NamedKey>, as_json: bool) {
    for key in keys {
        if as_json { println!("{}", json!(key)) } else { println!("{key:?}") }
    }
}
