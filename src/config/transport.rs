//! The settings of the transport that follow from a configuration.

use crate::{
    config::Config,
    net::{ClientOptions, KeyFile, ReplicaOptions, Role},
    protocol::ReplicaId,
};
use std::io;

/// Reads the key ring of a configuration, if it has one.
pub fn key_file(config: &Config, role: Role) -> io::Result<Option<KeyFile>> {
    config.key_file.as_deref().map(|path| KeyFile::open(path, role)).transpose()
}

/// Returns the settings of a blocking client. Errors: the key ring cannot be read, or has no client key.
pub fn client_options(config: &Config) -> io::Result<ClientOptions> {
    let keys = config.key_file.as_deref().map(KeyFile::read_once).transpose()?;
    let congestion_control = config.congestion_control.unwrap_or_default();
    Ok(ClientOptions { keys, congestion_control, ..ClientOptions::default() })
}

/// Returns the settings of a replica. Errors: the key ring cannot be read, or lacks a key.
pub fn replica_options(config: &Config, id: ReplicaId) -> io::Result<ReplicaOptions> {
    Ok(ReplicaOptions {
        id,
        keys: key_file(config, Role::Replica)?,
        congestion_control: config.congestion_control.unwrap_or_default(),
        request_bytes_max: config.codec().request_bytes_max(),
    })
}
