//! The settings of the transport that follow from a configuration.

use crate::net::{ClientOptions, Found, KeyFile, Lookups, ReplicaOptions, Role};
use chinwag_node::config::Config;
use chinwag_proto::ReplicaId;
use std::{io, path::Path};

/// Reads the key ring of a configuration, if it has one.
pub fn key_file(config: &Config, role: Role) -> io::Result<Option<KeyFile>> {
    config.key_file.as_deref().map(|path| KeyFile::open(path, role)).transpose()
}

/// Returns the settings of a blocking client. Errors: the key ring cannot be read, or has no client key.
pub fn client_options(config: &Config) -> io::Result<ClientOptions> {
    let congestion_control = config.congestion_control.unwrap_or_default();
    Ok(ClientOptions { congestion_control, ..options_with_keys(config.key_file.as_deref())? })
}

/// Returns the default settings of a blocking client with this key ring.
pub(super) fn options_with_keys(key_file: Option<&Path>) -> io::Result<ClientOptions> {
    let keys = key_file.map(KeyFile::read_once).transpose()?;
    Ok(ClientOptions { keys, ..ClientOptions::default() })
}

/// Returns the settings of a replica. Errors: the key ring cannot be read, or lacks a key.
pub fn replica_options(config: &Config, id: ReplicaId) -> io::Result<ReplicaOptions> {
    // The number selects the secret that resets connections, which no two processes should share.
    let random = || getrandom::u32().map(|bits| ReplicaId((bits >> 16) as u16 | 1 << 15));
    let id = if id == ReplicaId::READER { random().map_err(io::Error::other)? } else { id };
    Ok(ReplicaOptions {
        id,
        keys: key_file(config, Role::Replica)?,
        congestion_control: config.congestion_control.unwrap_or_default(),
        request_bytes_max: config.request_bytes_max(),
    })
}

/// Begins to look up the addresses of all members and readers, and returns those that are literal.
pub(crate) fn lookups(config: &Config) -> (Lookups, Vec<Found>) {
    Lookups::new(&config.addresses(), config.key_file.is_none())
}
