//! Connects a client to the cluster that a configuration describes.

use crate::{
    client::Client,
    config::{Config, sealed},
    net::{Channel, Clock, Found, LOOKUP_POLL, Role, SystemClock, UdpTransport, client_transport},
    protocol::{ClientId, Service, Timestamp},
    session::ClientSetup,
};
use std::{io, path::Path, thread, time::Duration};

/// How long a [`session`] waits for an answer in all.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a random client identifier.
pub fn random_client_id() -> io::Result<ClientId> {
    getrandom::u64().map(ClientId).map_err(io::Error::other)
}

/// A client over UDP.
pub type UdpClient<S> = Client<S, Channel<UdpTransport>, SystemClock>;

/// A client identifier, and an incarnation higher than any that was ever used under it.
pub type Name = (ClientId, u32);

/// Starts a session with the cluster in this configuration file. The client gives up a request after
/// [`REQUEST_TIMEOUT`].
pub fn session<S: Service>(config: impl AsRef<Path>) -> io::Result<UdpClient<S>> {
    let config = Config::read(config.as_ref()).map_err(io::Error::other)?;
    connect(&config, (random_client_id()?, 0), config.membership().zero(), REQUEST_TIMEOUT)
}

/// Connects as this client, with a session that has seen `seen`.
pub fn connect<S: Service>(
    config: &Config,
    name: Name,
    seen: Timestamp,
    give_up_after: Duration,
) -> io::Result<UdpClient<S>> {
    let clock = SystemClock::default();
    let (mut lookups, mut found) = config.lookups();
    while lookups.must_wait(&found, clock.now()) {
        thread::sleep(LOOKUP_POLL);
        found.extend(lookups.take());
    }
    let mut setup = client_setup(config, name, &found, give_up_after)?;
    let transport = client_transport(setup.replicas.iter().flatten())?;
    lookups.is_ipv6 = transport.local_addr()?.is_ipv6();
    let mut transport = sealed(config, Role::Client, transport)?;
    setup.front_end = transport.begin_session(setup.front_end);
    let mut client = Client::resume(setup, seen, transport, clock);
    client.build_on_latest(true);
    client.continue_lookups(lookups, found);
    client.post_in_background(config);
    Ok(client)
}

/// Returns the settings of a client, if it can use these addresses safely.
pub(crate) fn client_setup(
    config: &Config,
    (front_end, incarnation): Name,
    found: &[Found],
    give_up_after: Duration,
) -> io::Result<ClientSetup> {
    let mut replicas = vec![None; config.replicas.len()];
    for found in found.iter() {
        replicas[found.replica.index()] = found.address;
    }
    let outside = replicas.iter().flatten().find(|address| !address.ip().is_loopback());
    if let (Some(address), None) = (outside, &config.key_file) {
        return Err(io::Error::other(format!(
            "{address} is not on loopback, and there is no key ring: anyone on the way could answer. Name \
             one by `key_file` in the configuration, or by --keys"
        )));
    }
    let codec = config.codec();
    let retry_after = config.retry_after();
    let sending = config.client.sending();
    let earlier = config.earlier_codecs();
    Ok(ClientSetup {
        front_end,
        incarnation,
        codec,
        earlier,
        replicas,
        retry_after,
        give_up_after,
        sending,
    })
}
