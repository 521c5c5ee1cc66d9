//! Encrypts a transport with the keys that a configuration names.

use crate::{
    config::Config,
    net::{Channel, KeyFile, Process, Role, SecureChannel, Transport},
};
use std::io;

/// A transport whose datagrams are encrypted with the configuration's keys, if it names any.
///
/// Errors: the key ring cannot be read, or lacks a key that this party needs.
pub fn sealed<T: Transport>(config: &Config, role: Role, inner: T) -> io::Result<Channel<T>> {
    sealed_with(config, key_file(config, role)?, role, inner)
}

/// Reads the key ring of a configuration, if it has one.
pub fn key_file(config: &Config, role: Role) -> io::Result<Option<KeyFile>> {
    config.key_file.as_deref().map(|path| KeyFile::open(path, role)).transpose()
}

pub(crate) fn sealed_with<T: Transport>(
    config: &Config,
    keys: Option<KeyFile>,
    role: Role,
    inner: T,
) -> io::Result<Channel<T>> {
    let mut channel = match keys {
        None => Channel::new(inner, None),
        Some(keys) => {
            let mut random = [0; 40];
            getrandom::fill(&mut random).map_err(io::Error::other)?;
            let sealer = SecureChannel::new(role, config.codec().cluster, keys.ring(), random);
            Channel::new(inner, Some(sealer)).following(keys)
        }
    };
    if role == Role::Client {
        channel.reserve_for(Process::current());
    }
    Ok(channel)
}
