//! Assembles a replica from its config file: storage, transport, metrics and HTTP servers. `event_loop.rs`
//! runs it.
//!
//! A [`Host`] is the replica's state machine, which does no network I/O. A *member* takes part in consensus,
//! whereas a *read replica* only follows the members.
//!
//! - `typed.rs` has the public [`Server`].
//! - `creation.rs` creates a cluster, and `joining.rs` joins one.
//! - `own_address.rs` finds this machine in a shared config file.
//! - `migration.rs` and `read_replica_directory.rs` prepare the data directory.
//! - `earlier_starts.rs` detects edits of the config file.
//! - `http.rs` starts the HTTP servers, and `shared_host.rs` lends them the host.

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

pub mod creation;
mod earlier_starts;
pub(crate) mod event_loop;
#[cfg(feature = "http")]
mod http;
pub mod joining;
pub mod migration;
pub mod own_address;
mod read_replica_directory;
#[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the API borrows the host"))]
pub(crate) mod shared_host;
mod typed;

use chinwag_node::protocol::ServiceVTable;
pub use event_loop::{RECEIVE_FAILURES_MAX, ServerError, listen, open, serve};
pub use read_replica_directory::is_read_replica;
pub use typed::{Server, Subscription, Subscriptions};

#[cfg(feature = "http")]
use self::http::HttpServers;
use crate::{
    disk,
    net::{AddressBook, SystemClock},
    quic::ReplicaTransport,
    settings,
    telemetry::{
        Health, Metrics, Telemetry, TimedStorage, live::DescribeValue, log_name, pages::Pages,
    },
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    replica::{self, Exit, Host, HostError},
    transport::KeyRole,
    wire::Names,
};
use chinwag_proto::causal::ReplicaId;
use earlier_starts::EarlierStarts;
use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tracing::{debug_span, info, warn};

/// A [`Server`] whose service is chosen at run time, by a [`ServiceVTable`].
pub struct ErasedServer {
    config: Config,
    host: Host,
    transport: ReplicaTransport,
    clock: SystemClock,
    health: Arc<Health>,
    subscriptions: replica::Subscriptions,
    stop: Arc<AtomicBool>,
    reload: Arc<AtomicBool>,
    book: AddressBook,
    #[cfg(feature = "http")]
    http: HttpServers,
    /// The temporary data directory of a read replica that has none configured. It is deleted after the host
    /// is dropped.
    temporary: Option<tempfile::TempDir>,
}

/// How a [`Server`] starts and stops.
#[derive(Clone, Debug, Default)]
pub struct ServerOptions {
    /// Set this to stop the replica. It first hands its updates over to its peers, for at most 8 s.
    pub stop: Arc<AtomicBool>,
    /// Set this to read the key ring, the access tokens and the certificate again.
    pub reload: Arc<AtomicBool>,
    /// Called with a description of the replica's state whenever that state changes.
    pub on_status: Option<fn(&str)>,
    /// The addresses at which the replica reaches its peers, instead of those in `replicas`.
    /// Clients do not learn them.
    #[doc(hidden)]
    pub peers: Vec<SocketAddr>,
    /// Adds the replica's value to the page `/state`.
    #[doc(hidden)]
    pub describe_value: Option<DescribeValue>,
    /// Whether `/state` serves only the account of this process, and `root`.
    #[doc(hidden)]
    pub is_state_private: bool,
    /// Whether an API without tokens serves only these accounts too.
    #[doc(hidden)]
    pub is_api_private: bool,
}

impl ErasedServer {
    /// See [`Server::start`].
    pub fn start(
        service: &'static ServiceVTable,
        mut config: Config,
        start: ServerOptions,
    ) -> Result<Self, ServerError> {
        check_service(service, &config)?;
        read_replica_directory::choose_member(&mut config, &start.stop)?;
        own_address::identify(&mut config)?;

        let mut hints = config.replicas.clone();
        if let Some(replica) = &config.replica {
            hints.extend(replica.join.clone());
            hints.retain(|hint| Some(hint.as_str()) != replica.address(&config));
        }

        let config = joining::join(service, config, &start)?;
        let mut server = Self::start_as_configured(service, config, start)?;
        server.book.hints = hints;
        Ok(server)
    }

    /// Opens the replica in the role that `config` gives it, member or read replica, without joining first.
    fn start_as_configured(
        service: &'static ServiceVTable,
        mut config: Config,
        start: ServerOptions,
    ) -> Result<Self, ServerError> {
        let mut temporary = None;
        let mut is_new_read_replica = false;
        if config.replica.as_ref().is_some_and(|replica| replica.follow.is_some()) {
            temporary = read_replica_directory::create_temporary(&mut config)?;
            is_new_read_replica = read_replica_directory::is_new(&config)?;
            read_replica_directory::learn_members(&mut config, is_new_read_replica, &start.stop)?;
        }

        let replica = &config.replica.clone().expect("the replica was identified");
        check_http_feature(replica)?;
        let id = ReplicaId(replica.id);
        let book = address_book(&config, replica, &start.peers);

        let clock = SystemClock::default();
        let mut transport = listen(&config, replica)?;
        let key = transport.key();
        if key.role == KeyRole::ReadReplica && (replica.follow.is_none() || replica.join.is_some())
        {
            let reason = "key_file: a read replica's key can only follow. Leave out `id`, `join` and \
                          `advertise`, or issue a key with --role member";
            return Err(invalid(reason.into()));
        }
        read_replica_directory::check_role(replica)?;

        if let Some(version) = migration::migrate(service, &config)? {
            info!(
                "this replica has migrated its data from {} {version} to {}",
                service.name(),
                service.version
            );
        }
        let storage = disk::open_storage(
            &replica.data_dir,
            &config.identity(service, id),
            is_new_read_replica,
        );
        let storage = storage.map_err(HostError::Storage)?;
        settings::store_config(&replica.data_dir, &config)?;
        joining::Invitation::repair(&replica.data_dir);
        let applicant = joining::applicant(replica, storage.number());

        let metrics = Metrics::default();
        let health = Arc::<Health>::default();
        metrics.watch_engine(storage.stats());
        metrics.watch_transport(&mut transport);
        metrics.disk.watch.log_long_waits()?;
        transport.announce_waits(metrics.disk.watch.clone());
        let storage = TimedStorage::new(storage, clock, &metrics);
        let mut telemetry = Telemetry::new(id, clock, metrics.clone(), Arc::clone(&health));
        telemetry.set_joining(joining::is_joining(replica));
        telemetry.set_on_status(start.on_status);
        telemetry.set_describe_value(start.describe_value);
        telemetry.set_stop_flag(Arc::clone(&start.stop));

        let pages = Pages { metrics, health: Arc::clone(&health), clock };
        // The health pages answer while the replica recovers its data.
        #[cfg(feature = "http")]
        let mut http = HttpServers::start(service, replica, pages, transport.in_process(), &start)?;
        #[cfg(not(feature = "http"))]
        drop(pages);

        let host = event_loop::open_with(
            service,
            &config,
            applicant,
            key.own_id(),
            storage,
            telemetry,
            &clock,
        )?;
        let earlier = EarlierStarts::read(replica)?;
        if earlier.is_new && replica.follow.is_none() {
            creation::check_only_cluster(&config, replica, host.configuration())?;
        }
        earlier.accept(&config, replica, &host.configuration().settings)?;

        let subscriptions = host.subscriptions(transport.waker());
        #[cfg(feature = "http")]
        http.start_api(&config, &subscriptions, &start.reload)?;

        Ok(Self {
            config,
            host,
            transport,
            clock,
            health,
            subscriptions,
            stop: start.stop,
            reload: start.reload,
            book,
            #[cfg(feature = "http")]
            http,
            temporary,
        })
    }

    /// See [`Server::api_router`].
    #[cfg(feature = "http")]
    pub fn api_router(&mut self) -> Result<axum::Router, ServerError> {
        Ok(self.http.api(&self.config, &self.subscriptions, &self.reload)?.router())
    }

    /// See [`Server::monitoring_router`].
    #[cfg(feature = "http")]
    pub fn monitoring_router(&self) -> axum::Router {
        self.http.monitoring_router()
    }

    /// See [`Server::subscriptions`].
    pub fn subscriptions(&self) -> replica::Subscriptions {
        self.subscriptions.clone()
    }

    #[cfg(all(test, feature = "http"))]
    pub(crate) fn in_process(&self) -> crate::quic::InProcess {
        self.transport.in_process()
    }

    /// See [`Server::stop_flag`].
    pub fn stop_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.stop)
    }

    /// See [`Server::reload_flag`].
    pub fn reload_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.reload)
    }

    /// See [`Server::run`].
    pub fn run(self) -> Result<(), ServerError> {
        self.run_to_exit().map(drop)
    }

    /// Serves like [`Self::run`], and returns the reason if the replica has ended by itself.
    fn run_to_exit(self) -> Result<Option<Exit>, ServerError> {
        let shared = self.transport.in_process().host;
        let mut host = shared.hold(self.host, self.clock, self.transport.waker());
        // The other fields live until this function returns, and so do the HTTP servers.
        let Self { config, mut transport, clock, health, stop, reload, .. } = self;
        #[cfg(feature = "http")]
        let mut http = self.http;
        #[cfg(feature = "http")]
        let reload = http.reloaded().unwrap_or(reload);
        transport.reload_when(reload);
        #[cfg(feature = "http")]
        if let Some(keys) = transport.keys() {
            http.report_on(keys);
        }

        let id = ReplicaId(config.replica.as_ref().map_or(0, |replica| replica.id));
        let is_joining = config.replica.as_ref().is_some_and(joining::is_joining);
        let name = log_name(Names::from_configuration(host.configuration()).get(id), is_joining);
        let at = transport.address();
        let replica_ts = host.state().durable.replica_ts();
        info!("{name}: serving {:?} at {at}, with timestamp {replica_ts:?}", host.service());

        let must_stop = || stop.load(Ordering::Relaxed);
        // The replica keeps accepting updates until the HTTP requests in progress have been answered.
        #[cfg(feature = "http")]
        let must_stop = || must_stop() && http.drain();
        // The span names the replica in each debug line, because several replicas can share one log.
        let served = debug_span!("replica", %name).in_scope(|| {
            event_loop::serve_with(
                &mut host,
                &mut transport,
                &clock,
                &health,
                self.book,
                None,
                must_stop,
            )
        });

        if let Err(ServerError::Host(HostError::HoldsLostUpdates)) = served
            && let Some(temporary) = self.temporary
        {
            let kept = temporary.keep();
            warn!("{name}: keeps its temporary data directory {}", kept.display());
        }
        // A replica that has just joined restarts as a member with the same stop flag, so leave the flag
        // clear.
        if matches!(served, Ok(Some(Exit::Joined(_)))) {
            return served;
        }
        stop.store(true, Ordering::Relaxed);
        let exit = served?;
        if exit == Some(Exit::Left) {
            info!(
                "{name}: this replica has left its cluster. Its data directory is no longer needed"
            );
        }

        for (cause, count) in transport.drops() {
            info!(count, "{name}: dropped: {}", cause.reason());
        }
        let replica_ts = host.state().durable.replica_ts();
        let dropped = host.status().dropped;
        info!(dropped, "{name}: stopped, with timestamp {replica_ts:?}");
        Ok(exit)
    }
}

/// Creates an address book with an alias for each peer that is not dialed at its advertised address.
fn address_book(config: &Config, replica: &ReplicaConfig, peers: &[SocketAddr]) -> AddressBook {
    let mut book = AddressBook::default();
    for (listed, peer) in config.replicas.iter().zip(peers) {
        book.aliases.insert(listed.clone(), peer.to_string());
    }

    // A read replica may reach the member that it follows at another address than the member's peers do.
    if let (Some(configuration), Some(member), Some(address)) =
        (&config.configuration, config.described_by, &replica.follow)
    {
        book.aliases.insert(configuration.entries[member.index()].address.clone(), address.clone());
    }
    book
}

/// Fails if the config file asks for an HTTP server, but this build has none.
fn check_http_feature(replica: &ReplicaConfig) -> Result<(), ServerError> {
    for (key, address) in [("http_listen", &replica.http_listen), ("api", &replica.api)] {
        if address.is_some() && !cfg!(feature = "http") {
            let reason = format!("replica.{key}: needs the feature `http` of the crate `chinwag`");
            return Err(invalid(reason));
        }
    }
    Ok(())
}

fn check_service(service: &ServiceVTable, config: &Config) -> Result<(), ServerError> {
    if config.service == service.name() {
        return Ok(());
    }
    Err(invalid(format!("service: {:?}, and this is {:?}", config.service, service.name())))
}

fn invalid(reason: String) -> ServerError {
    ServerError::Io(io::Error::new(io::ErrorKind::InvalidInput, reason))
}
