//! Connects a client to the cluster that a config file describes.
//!
//! The default timeout is [`REQUEST_TIMEOUT`]. The defaults for retries are in
//! `crates/node/src/config/client.rs`, and `tls/key_ring.rs` explains key rings.

use super::{AnyTransport, ClientClock, Connection, QuicConnection};
use crate::{
    net::{LOOKUP_POLL, LookupResult, Lookups},
    quic::{ClientOptions, InProcess},
    settings::{self, MembersFile},
    tls::KeyFile,
};
use chinwag_node::{
    client::{ClientSetup, REQUEST_TIMEOUT, Session},
    config::Config,
    protocol::ServiceVTable,
    transport::Clock,
    wire::{SessionError, SessionToken},
};
use chinwag_proto::causal::ClientId;
use std::{io, marker::PhantomData, net::SocketAddr, task::Waker, thread, time::Duration};

/// Why a client could not be created. Nothing was sent.
///
/// Connecting contacts no replica, so a cluster that is down shows only in the errors of requests.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The config file names no key ring, and a replica with this address is on another machine.
    #[error(
        "{0} is not on loopback, and there is no key ring: anyone on the network path could answer. Name \
         one with `key_file` in the config file, or with --keys"
    )]
    Unencrypted(SocketAddr),
    /// The key ring cannot be used.
    #[error(transparent)]
    Keys(io::Error),
    /// The token of [`ClientBuilder::token`] cannot be used in this cluster.
    #[error(transparent)]
    Token(SessionError),
    /// The operating system provides no socket, or no random numbers.
    #[error("cannot create a client: {0}. Check the limit of open files (`ulimit -n`)")]
    System(io::Error),
}

/// The options of a new [`Client`](super::Client), async or blocking. `C` is the type of the client.
///
/// ```no_run
/// use chinwag::{Config, blocking::Client, services::Counter};
/// use std::time::Duration;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let token = "".parse()?;
/// let config = Config::read("cluster.toml")?;
/// let client = Client::<Counter>::builder(&config).token(token).timeout(Duration::from_secs(2)).connect()?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a builder does nothing before `connect`"]
pub struct ClientBuilder<C> {
    service: &'static ServiceVTable,
    config: Config,
    /// `None` stands for the default, which grows with the round-trip time.
    timeout: Option<Duration>,
    token: Option<SessionToken>,
    /// `None` stands for a random identifier.
    client_id: Option<ClientId>,
    /// `None` stands for the key ring that the config file names.
    keys: Option<KeyFile>,
    in_process: Option<InProcess>,
    members_file: Option<MembersFile>,
    adapt_setup: Box<dyn FnOnce(ClientSetup) -> ClientSetup + Send + Sync>,
    client: PhantomData<fn() -> C>,
}

/// The DNS lookups of a new client, and their results so far.
pub(super) struct Addresses {
    clock: ClientClock,
    lookups: Lookups,
    found: Vec<LookupResult>,
}

impl<C> ClientBuilder<C> {
    pub(crate) fn new(service: &'static ServiceVTable, config: &Config) -> Self {
        let mut config = config.clone();
        let members_file = MembersFile::open(&mut config);
        Self {
            service,
            config,
            members_file,
            timeout: None,
            token: None,
            client_id: None,
            keys: None,
            in_process: None,
            adapt_setup: Box::new(|setup| setup),
            client: PhantomData,
        }
    }

    /// Resumes from a session token: the client sees all updates that the token covers. Such a session waits
    /// for missing updates, and never starts over by itself.
    pub fn token(self, token: SessionToken) -> Self {
        Self { token: Some(token), ..self }
    }

    /// Sets the timeout of a request, including all retries. The default is 10 s plus 20 round trips to the
    /// most distant member.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Uses this identifier instead of a random one. No other client may ever have used it.
    #[doc(hidden)]
    pub fn client_id(self, client_id: ClientId) -> Self {
        Self { client_id: Some(client_id), ..self }
    }

    /// Changes the settings of the session, for a client with a special purpose.
    #[doc(hidden)]
    pub fn adapt_setup(
        self,
        adapt: impl FnOnce(ClientSetup) -> ClientSetup + Send + Sync + 'static,
    ) -> Self {
        Self { adapt_setup: Box::new(adapt), ..self }
    }

    /// Uses keys that [`KeyFile::reload`] can change while the client runs.
    #[cfg(feature = "http")]
    pub(crate) fn keys(self, keys: Option<KeyFile>) -> Self {
        Self { keys, ..self }
    }

    /// Reaches this replica at the address [`IN_PROCESS`](crate::quic::IN_PROCESS).
    #[cfg(feature = "http")]
    pub(crate) fn in_process(self, in_process: Option<InProcess>) -> Self {
        Self { in_process, ..self }
    }

    /// Returns the same options for the layer that a client wraps.
    pub(super) fn erased<E>(self) -> ClientBuilder<E> {
        let Self { service, config, timeout, token, client_id, keys, in_process, .. } = self;
        ClientBuilder {
            service,
            config,
            timeout,
            token,
            client_id,
            keys,
            in_process,
            members_file: self.members_file,
            adapt_setup: self.adapt_setup,
            client: PhantomData,
        }
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    /// Creates the connection, and returns it with the client's identifier. With a `waker`, the transport is
    /// non-blocking.
    pub(super) fn open(
        self,
        addresses: Addresses,
        waker: Option<Waker>,
    ) -> Result<(QuicConnection, ClientId), ConnectError> {
        let Self { service, config, timeout, token, client_id, keys, in_process, .. } = self;
        let remote = addresses.known().find(|address| !address.ip().is_loopback());
        if let (Some(address), None) = (remote, &config.key_file) {
            return Err(ConnectError::Unencrypted(*address));
        }

        let options = match keys {
            None => settings::client_options(&config).map_err(ConnectError::Keys)?,
            keys => {
                let congestion_control = config.congestion_control.unwrap_or_default();
                ClientOptions { keys, congestion_control, ..ClientOptions::default() }
            }
        };

        // If a read replica runs in this process, the members use the same IP version as its listen address.
        let listen = config.replica.as_ref().and_then(|replica| replica.listen.as_deref());
        let is_ipv6 = addresses.found.iter().flat_map(|found| &found.all).any(SocketAddr::is_ipv6)
            || (in_process.is_some() && listen.is_some_and(|own| own.starts_with('[')));
        let options = ClientOptions { is_ipv6, is_async: waker.is_some(), in_process, ..options };
        let Addresses { clock, mut lookups, found } = addresses;
        let transport = AnyTransport::open(&clock, options, waker).map_err(ConnectError::System)?;

        let client = client_id.map_or_else(|| clock.new_id(), Ok).map_err(ConnectError::System)?;
        let replicas = vec![None; config.addresses().len()];
        let setup = ClientSetup {
            retry_after: config.retry_after(),
            give_up_after: timeout.unwrap_or(REQUEST_TIMEOUT),
            allows_for_distance: timeout.is_none(),
            update_copies: config.client.update_copies,
            ..ClientSetup::new(client, config.codec(service), replicas)
        };

        let mut session = Session::new((self.adapt_setup)(setup), config.membership().zero());
        if let Some(token) = token {
            session.merge_token(&token).map_err(ConnectError::Token)?;
        }

        lookups.is_ipv6 = is_ipv6;
        let mut connection = Connection::from_session(session, transport, clock);
        connection.continue_lookups(lookups, found);
        connection.members_file = self.members_file;
        Ok((connection, client))
    }
}

/// Opens the session that sends the posted updates of `client`, with the same addresses and settings.
pub(super) fn open_sender(
    config: &Config,
    client: &QuicConnection,
    waker: Waker,
) -> io::Result<QuicConnection> {
    let session = &client.session;
    let is_ipv6 = client.lookups.is_ipv6;
    let Addresses { clock, mut lookups, found } = Addresses::look_up(config);
    lookups.is_ipv6 = is_ipv6;

    let options = ClientOptions { is_ipv6, is_async: true, ..settings::client_options(config)? };
    let transport = AnyTransport::open(&clock, options, Some(waker))?;
    let setup = ClientSetup {
        client: clock.new_id()?,
        kind: session.kind(),
        begins_at_nearest: true,
        ..session.setup().sequential()
    };

    let mut connection = Connection::new(setup, transport, clock);
    connection.continue_lookups(lookups, found);
    connection.session.adopt_route(session);
    Ok(connection)
}

impl QuicConnection {
    /// Returns a builder for a client of any service.
    pub fn builder(service: &'static ServiceVTable, config: &Config) -> ClientBuilder<Self> {
        ClientBuilder::new(service, config)
    }
}

impl ClientBuilder<QuicConnection> {
    /// Resolves the host names of the replicas, and creates a type-erased connection.
    #[doc(hidden)]
    pub fn connect(self) -> Result<QuicConnection, ConnectError> {
        let mut addresses = Addresses::look_up(&self.config);
        while addresses.must_wait() {
            thread::sleep(LOOKUP_POLL);
        }

        let (connection, _) = self.open(addresses, None)?;
        Ok(connection)
    }
}

impl Addresses {
    /// Begins to look up the names of the replicas.
    pub fn look_up(config: &Config) -> Self {
        let (lookups, found) = settings::lookups(config);
        Self { clock: ClientClock::from_config(config), lookups, found }
    }

    /// Collects the finished lookups, and returns whether the client has to wait for more.
    pub fn must_wait(&mut self) -> bool {
        self.found.extend(self.lookups.take());
        self.lookups.must_wait(&self.found, self.clock.now())
    }

    fn known(&self) -> impl Iterator<Item = &SocketAddr> {
        self.found.iter().filter_map(|found| found.address.as_ref())
    }
}

/// Returns a random client identifier.
///
/// The number comes from the operating system, because the child of a `fork` has a copy of every random
/// number generator in its parent.
pub fn random_client_id() -> io::Result<ClientId> {
    getrandom::u64().map(ClientId).map_err(io::Error::other)
}
