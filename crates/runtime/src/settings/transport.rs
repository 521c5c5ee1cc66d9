//! The settings of the transport that follow from a config file.

use crate::{
    net::{LookupResult, Lookups},
    quic::{ClientOptions, ReplicaOptions},
    tls::{KeyFile, Role},
};
use chinwag_node::config::Config;
use chinwag_proto::causal::ReplicaId;
use std::{io, path::Path};

/// Reads the key ring of a config file, if it has one.
pub fn key_file(config: &Config, role: Role) -> io::Result<Option<KeyFile>> {
    config.key_file.as_deref().map(|path| KeyFile::open(path, role)).transpose()
}

/// Returns the transport options for a blocking client. Fails if the key ring cannot be read.
pub fn client_options(config: &Config) -> io::Result<ClientOptions> {
    let congestion_control = config.congestion_control.unwrap_or_default();
    Ok(ClientOptions { congestion_control, ..options_with_keys(config.key_file.as_deref())? })
}

/// Returns the default settings of a blocking client with this key ring.
pub(super) fn options_with_keys(key_file: Option<&Path>) -> io::Result<ClientOptions> {
    let keys = key_file.map(KeyFile::read_once).transpose()?;
    Ok(ClientOptions { keys, ..ClientOptions::default() })
}

/// Returns the transport options for a replica. Fails if the key ring cannot be read or belongs to a client.
pub fn replica_options(config: &Config, id: ReplicaId) -> io::Result<ReplicaOptions> {
    // The secret for QUIC's stateless resets is derived from the ID, and no two processes should share it.
    // All read replicas have the same ID, so each uses a random one here.
    let id = if id == ReplicaId::READ_REPLICA { random_read_replica_id()? } else { id };
    Ok(ReplicaOptions {
        id,
        keys: key_file(config, Role::Replica)?,
        congestion_control: config.congestion_control.unwrap_or_default(),
        request_bytes_max: config.request_bytes_max(),
    })
}

/// Returns a random ID with the highest bit set, which keeps it apart from the IDs of members.
fn random_read_replica_id() -> io::Result<ReplicaId> {
    let bits = getrandom::u32().map_err(io::Error::other)?;
    Ok(ReplicaId((bits >> 16) as u16 | 1 << 15))
}

/// Begins to look up the addresses of all members and read replicas, and returns those that are literal.
pub(crate) fn lookups(config: &Config) -> (Lookups, Vec<LookupResult>) {
    Lookups::new(&config.addresses(), config.key_file.is_none())
}
