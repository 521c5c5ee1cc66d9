//! A whole replica in one value: storage, socket, metrics and pages, as the configuration describes them.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

pub(crate) mod event_loop;
#[cfg(feature = "http")]
mod http;
pub mod joining;
pub mod migration;
mod reader_directory;

pub use event_loop::{RECEIVE_FAILURES_MAX, ServerError, listen, open, serve};

#[cfg(feature = "http")]
use self::http::HttpServers;
use crate::{
    files::{self, DirectoryStorage},
    net::{self, ReplicaTransport, SystemClock},
    telemetry::{Health, Metrics, Telemetry, TimedStorage, pages::Pages},
};
use chinwag_node::{
    config::Config,
    host::{HostError, Subscriptions},
};
use chinwag_proto::{ReplicaId, Service};
use std::{
    fmt, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tracing::info;

type Host<S> = chinwag_node::host::Host<
    S,
    TimedStorage<DirectoryStorage, SystemClock>,
    Telemetry<SystemClock>,
>;

/// A replica that serves inside this process.
///
/// With the feature `http`, it also serves the HTTP API at the address of the setting `replica.api`, and its
/// metrics and health pages at `replica.http_listen`. Both stop with the replica.
///
/// ```no_run
/// use chinwag::{Server, services::Counter};
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     Ok(Server::<Counter>::open("rm0.toml")?.run()?)
/// }
/// ```
pub struct Server<S: Service> {
    config: Config,
    host: Host<S>,
    transport: ReplicaTransport,
    clock: SystemClock,
    subscriptions: Subscriptions<S>,
    stop: Arc<AtomicBool>,
    reload: Arc<AtomicBool>,
    #[cfg(feature = "http")]
    http: HttpServers,
    /// The data directory of a reader without a configured one. It is deleted after the host has ended.
    _temporary: Option<tempfile::TempDir>,
}

/// How a [`Server`] starts and stops.
#[derive(Clone, Debug, Default)]
pub struct ServerOptions {
    /// Create the data directory. Only for the first start of a replica: one that has lost its data must
    /// not serve. A reader creates its directory without this.
    pub init: bool,
    /// Set this to stop the replica. It keeps everything that it has acknowledged.
    pub stop: Arc<AtomicBool>,
    /// Set this to read the key ring, the tokens and the certificate again.
    pub reload: Arc<AtomicBool>,
    /// Gets the state of the replica in words whenever it changes.
    pub on_status: Option<fn(&str)>,
}

impl<S: Service> fmt::Debug for Server<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("config", &self.config).finish_non_exhaustive()
    }
}

impl<S: Service> Server<S> {
    /// Opens the replica that a configuration file describes. Its data directory must exist.
    pub fn open(config: impl AsRef<Path>) -> Result<Self, ServerError> {
        Self::read(config.as_ref(), ServerOptions::default())
    }

    /// Creates the replica that a configuration file describes. Its data directory must not exist yet.
    pub fn create(config: impl AsRef<Path>) -> Result<Self, ServerError> {
        Self::read(config.as_ref(), ServerOptions { init: true, ..ServerOptions::default() })
    }

    fn read(path: &Path, start: ServerOptions) -> Result<Self, ServerError> {
        let config = Config::read(path).map_err(|error| invalid(error.to_string()))?;
        Self::start(config, start).map_err(|error| match error {
            ServerError::Io(error) => {
                io::Error::new(error.kind(), format!("{}: {error}", path.display())).into()
            }
            error => error,
        })
    }

    /// Opens the replica that this configuration describes.
    ///
    /// Errors of the kinds [`InvalidInput`](io::ErrorKind::InvalidInput) and
    /// [`InvalidData`](io::ErrorKind::InvalidData) mean that the operator must correct the configuration.
    ///
    /// With the setting `replica.join`, this returns only when the replica is a member, which takes as long
    /// as the copy of the data. An error of the kind [`Interrupted`](io::ErrorKind::Interrupted) means that
    /// [`ServerOptions::stop`] was set before.
    pub fn start(mut config: Config, mut start: ServerOptions) -> Result<Self, ServerError> {
        if config.service != S::name() {
            let why = format!("service: {:?}, and this is {:?}", config.service, S::name());
            return Err(invalid(why));
        }
        if config.replica.as_ref().is_some_and(|replica| replica.join.is_some()) {
            config = joining::join::<S>(config, &mut start)?;
        }
        Self::start_as_configured(config, start)
    }

    fn start_as_configured(
        mut config: Config,
        mut start: ServerOptions,
    ) -> Result<Self, ServerError> {
        let mut temporary = None;
        if config.replica.as_ref().is_some_and(|replica| replica.follow.is_some()) {
            temporary = reader_directory::provide(&mut config)?;
            start.init = !reader_directory::adapt::<S>(&config)?;
            reader_directory::learn_members(&mut config, &start.stop)?;
        }
        let Some(replica) = &config.replica else {
            let why = "replica: missing; a replica needs `id` and `data_dir`, here or as --id and --data-dir";
            return Err(invalid(why.into()));
        };
        for (key, address) in [("http_listen", &replica.http_listen), ("api", &replica.api)] {
            if address.is_some() && !cfg!(feature = "http") {
                let why = format!("replica.{key}: needs the feature `http` of the crate `chinwag`");
                return Err(invalid(why));
            }
        }
        let id = ReplicaId(replica.id);
        let ack_replicas = usize::from(replica.durability.ack_replicas);
        if start.init && replica.follow.is_none() && ack_replicas > config.replicas.len() {
            let most = config.replicas.len();
            return Err(invalid(format!(
                "replica.durability.ack_replicas: use 1 to {most}, not {ack_replicas}"
            )));
        }
        let clock = SystemClock::default();
        let mut transport = listen(&config, replica)?;
        if let Some(version) = migration::migrate::<S>(&config)? {
            info!("{id:?}: migrated its data from {} {version} to {}", S::name(), S::version());
        }
        let storage = files::open_storage(&replica.data_dir, &config.identity::<S>(id), start.init);
        let storage = storage.map_err(HostError::Storage)?;
        let applicant = joining::applicant(replica, storage.number())?;
        let metrics = Metrics::default();
        let health = Arc::<Health>::default();
        metrics.watch_transport(&mut transport);
        let storage = TimedStorage::new(storage, clock, &metrics);
        let mut telemetry = Telemetry::new(id, clock, metrics.clone(), Arc::clone(&health));
        telemetry.set_on_status(start.on_status);
        let pages = Pages { metrics, health, clock };
        // The health pages answer while the replica recovers its data.
        #[cfg(feature = "http")]
        let mut http = HttpServers::start(replica, pages, transport.in_process())?;
        #[cfg(not(feature = "http"))]
        drop(pages);
        let host =
            event_loop::open_with::<S, _, _>(&config, applicant, storage, telemetry, &clock)?;
        let subscriptions = host.subscriptions(transport.waker());
        #[cfg(feature = "http")]
        http.start_api(&config, &subscriptions, &start.reload)?;
        Ok(Self {
            config,
            host,
            transport,
            clock,
            subscriptions,
            stop: start.stop,
            reload: start.reload,
            #[cfg(feature = "http")]
            http,
            _temporary: temporary,
        })
    }

    /// Returns the HTTP API as a router for the paths below `/v1`, for a program with its own axum server.
    ///
    /// The router checks the tokens of the setting `replica.api_tokens`. Without tokens, it serves only
    /// clients on this machine, and so needs [`Router::into_make_service_with_connect_info`] with a
    /// `SocketAddr`. Your server is responsible for TLS, and for limits on connections and their heads.
    ///
    /// Fails if the tokens or the key ring cannot be read.
    ///
    /// ```no_run
    /// use chinwag::{Server, services::Store};
    ///
    /// let mut server = Server::<Store>::open("rm0.toml")?;
    /// let app = axum::Router::new()
    ///     .nest("/store", server.api_router()?)
    ///     .merge(server.monitoring_router());
    /// std::thread::spawn(|| server.run());
    /// # Ok::<(), chinwag::ServerError>(())
    /// ```
    ///
    /// [`Router::into_make_service_with_connect_info`]: axum::Router::into_make_service_with_connect_info
    #[cfg(feature = "http")]
    pub fn api_router(&mut self) -> Result<axum::Router, ServerError> {
        Ok(self.http.api(&self.config, &self.subscriptions, &self.reload)?.router())
    }

    /// Returns a router for `/metrics`, `/healthz` and `/readyz`, for a program with its own axum server.
    #[cfg(feature = "http")]
    pub fn monitoring_router(&self) -> axum::Router {
        self.http.monitoring_router()
    }

    /// Returns a handle to subscribe to changes inside this process.
    pub fn subscriptions(&self) -> Subscriptions<S> {
        self.subscriptions.clone()
    }

    #[cfg(all(test, feature = "http"))]
    pub(crate) fn in_process(&self) -> crate::net::InProcess {
        self.transport.in_process()
    }

    /// Returns a flag that stops the replica when it is set.
    pub fn stop_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.stop)
    }

    /// Returns a flag that makes the replica read its key ring, its tokens and its certificate again. The
    /// replica clears the flag.
    pub fn reload_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.reload)
    }

    /// Serves until the replica is asked to stop, or has left its cluster.
    pub fn run(self) -> Result<(), ServerError> {
        // The other fields live until this function returns, and so do the HTTP servers.
        let Self { config, mut host, mut transport, clock, stop, reload, .. } = self;
        #[cfg(feature = "http")]
        let reload = self.http.reloaded().unwrap_or(reload);
        transport.reload_when(reload);
        let id = ReplicaId(config.replica.as_ref().map_or(0, |replica| replica.id));
        let at = transport.address();
        let has_ended = Arc::<AtomicBool>::default();
        let peers = net::resolve(config.replicas.clone(), at.is_ipv6(), Arc::clone(&has_ended));
        let held = host.state().replica.replica_ts();
        info!("{id:?}: serving {} {} at {at}, with timestamp {held:?}", S::name(), S::version());
        let served = serve(&mut host, &mut transport, &clock, &peers, &stop);
        has_ended.store(true, Ordering::Relaxed);
        if let Err(ServerError::Host(error)) = &served
            && joining::can_join_instead(&config, &host.state().replica, error)
        {
            drop(host);
            joining::give_up_founding::<S>(&config)?;
            return Err(HostError::MustJoin.into());
        }
        // A new member starts again with the same flag.
        if !matches!(served, Err(ServerError::Host(HostError::Joined(_)))) {
            stop.store(true, Ordering::Relaxed);
        }
        match served {
            Err(ServerError::Host(left @ HostError::Left)) => info!("{id:?}: {left}"),
            served => served?,
        }
        for (why, count) in transport.drops() {
            info!(count, "{id:?}: dropped: {}", why.reason());
        }
        let held = host.state().replica.replica_ts();
        let dropped = host.status().dropped;
        info!(dropped, "{id:?}: stopped, with timestamp {held:?}");
        Ok(())
    }
}

fn invalid(why: String) -> ServerError {
    ServerError::Io(io::Error::new(io::ErrorKind::InvalidInput, why))
}
