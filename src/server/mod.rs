//! A whole replica in one value: storage, socket, metrics and pages, as the configuration describes them.

pub(crate) mod event_loop;
mod memory;
pub mod replacement;

pub use event_loop::{RECEIVE_FAILURES_MAX, STOP_POLL, ServerError, listen, open, serve};
pub use memory::MEMORY_LOOK_INTERVAL;
pub(crate) use memory::Memory;

use crate::{
    config::{Config, ReplicaConfig},
    host::{HostError, Subscriptions, replica_manager},
    net::{self, Channel, SealError, SystemClock, UdpTransport},
    protocol::{ReplicaId, Service},
    storage::FileStorage,
    telemetry::{Health, Metrics, Recorder, Telemetry, TimedStorage, TraceHeader, pages::Pages},
};
use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
};
use tracing::{debug, info, warn};

type Host<S> = crate::host::Host<
    S,
    TimedStorage<FileStorage, SystemClock>,
    (Telemetry<SystemClock>, Option<Recorder>),
>;

/// A replica that serves inside this process.
///
/// ```no_run
/// use chinwag::{runtime::Server, services::Counter};
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     Ok(Server::<Counter>::open("rm0.toml")?.run()?)
/// }
/// ```
pub struct Server<S: Service> {
    config: Config,
    host: Host<S>,
    transport: Channel<UdpTransport>,
    clock: SystemClock,
    pages: Pages,
    subscriptions: Subscriptions<S>,
    stop: Arc<AtomicBool>,
}

/// How a [`Server`] starts and stops.
#[derive(Clone, Debug, Default)]
pub struct ServerOptions {
    /// Create the data directory. Only for the first start of a replica: one that has lost its data must
    /// not serve.
    pub init: bool,
    /// Set this to stop the replica. It keeps everything that it has acknowledged.
    pub stop: Arc<AtomicBool>,
    /// Set this to read the key ring again.
    pub reload: Arc<AtomicBool>,
    /// Gets the condition of the replica in words whenever it changes.
    pub tell: Option<fn(&str)>,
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
        if config.service != S::name() {
            let found = &config.service;
            let expected = S::name();
            let why = format!("{}: service: {found:?}, and this is {expected:?}", path.display());
            return Err(invalid(why));
        }
        if config.replica.as_ref().is_some_and(|replica| replica.api.is_some()) {
            let why = "replica.api: only the service's own program, `chinwag_cli::run`, serves the HTTP API";
            return Err(invalid(format!("{}: {why}", path.display())));
        }
        Self::start(config, start)
    }

    /// Opens the replica that this configuration describes.
    ///
    /// Errors of the kinds [`InvalidInput`](io::ErrorKind::InvalidInput) and
    /// [`InvalidData`](io::ErrorKind::InvalidData) mean that the operator must correct the configuration.
    pub fn start(config: Config, start: ServerOptions) -> Result<Self, ServerError> {
        let Some(replica) = &config.replica else {
            let why = "replica: missing; a replica needs `id` and `data_dir`, here or as --id and --data-dir";
            return Err(invalid(why.into()));
        };
        if replica.http_address().is_some() && !cfg!(feature = "http") {
            let why = "replica.http_listen: needs the feature `http` of the crate `chinwag`";
            return Err(invalid(why.into()));
        }
        let id = ReplicaId(replica.id);
        let clock = SystemClock::default();
        let mut transport = listen(&config, replica)?;
        transport.reload_when(start.reload);
        let recorded = replacement::record::<S>(&config)?;
        if recorded.replaced > 0 {
            info!("{id:?}: recorded the replacement permanently");
        }
        if let Some(version) = recorded.version {
            info!("{id:?}: migrated its data from {} {version} to {}", S::name(), S::version());
        }
        let storage = FileStorage::open(&replica.data_dir, &config.identity::<S>(id), start.init);
        let storage = storage.map_err(HostError::Storage)?;
        let metrics = Metrics::default();
        let health = Arc::<Health>::default();
        transport.count_in(metrics.clone());
        metrics.watch_socket(transport.inner().local_addr()?);
        let storage = TimedStorage::new(storage, clock, &metrics);
        let mut watch = Telemetry::new(id, clock, metrics.clone(), Arc::clone(&health));
        watch.tell(start.tell);
        let pages = Pages { metrics, health, clock };
        #[cfg(feature = "http")]
        if let Some(page) = replica.http_address() {
            let page = pages.clone().serve(page).map_err(|error| {
                io::Error::new(error.kind(), format!("replica.http_listen: {page}: {error}"))
            })?;
            info!("{id:?}: http://{page}/metrics, /healthz and /readyz");
        }
        let observer = (watch, recorder::<S>(&config, replica)?);
        let host = open::<S, _, _>(&config, storage, observer, &clock)?;
        let subscriptions =
            host.subscriptions(Waker::from(Arc::new(transport.inner_mut().waker()?)));
        Ok(Self { config, host, transport, clock, pages, subscriptions, stop: start.stop })
    }

    /// Returns the metrics and health pages, for a program with its own HTTP server.
    pub fn pages(&self) -> Pages {
        self.pages.clone()
    }

    /// Returns a handle to subscribe to changes inside this process.
    pub fn subscriptions(&self) -> Subscriptions<S> {
        self.subscriptions.clone()
    }

    /// Returns a flag that stops the replica when it is set.
    pub fn stop_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.stop)
    }

    /// Serves until the replica is asked to stop.
    pub fn run(self) -> Result<(), ServerError> {
        let Self { config, mut host, mut transport, clock, pages: _, subscriptions: _, stop } =
            self;
        let id = ReplicaId(config.replica.as_ref().map_or(0, |replica| replica.id));
        let at = transport.inner().local_addr()?;
        let peers = net::resolve(config.replicas, at.is_ipv6(), Arc::clone(&stop));
        let held = host.state().replica.replica_ts();
        info!("{id:?}: serving {} {} at {at}, with timestamp {held:?}", S::name(), S::version());
        let served = serve(&mut host, &mut transport, &clock, &peers, &stop);
        // This also stops the name lookups.
        stop.store(true, Ordering::Relaxed);
        served?;
        if let Some(Err(why)) = host.observer_mut().1.as_mut().map(Recorder::finish) {
            warn!("{id:?}: the recording is incomplete: {why}");
        }
        for (reason, count) in transport.dropped() {
            match reason {
                // Every first contact begins with such a datagram.
                SealError::Unproved => debug!(count, "{id:?}: dropped: {reason}"),
                _ => info!(count, "{id:?}: dropped: {reason}"),
            }
        }
        let held = host.state().replica.replica_ts();
        let dropped = host.status().dropped;
        info!(dropped, "{id:?}: stopped, with timestamp {held:?}");
        Ok(())
    }
}

fn invalid(why: String) -> ServerError {
    ServerError::Socket(io::Error::new(io::ErrorKind::InvalidInput, why))
}

fn recorder<S: Service>(config: &Config, replica: &ReplicaConfig) -> io::Result<Option<Recorder>> {
    let Some(directory) = &replica.record else { return Ok(None) };
    let problem =
        |kind, why: &str| io::Error::new(kind, format!("record: {}: {why}", directory.display()));
    if !config.replaced.is_empty() {
        let why = "not after a replacement, because `check conformance` cannot check such a run";
        return Err(problem(io::ErrorKind::InvalidInput, why));
    }
    let node = replica_manager(config, replica);
    let header = TraceHeader::of(&node, config.codec().cluster, (S::name(), S::version()));
    let recorder = Recorder::create(directory, &header);
    recorder.map(Some).map_err(|error| problem(error.kind(), &error.to_string()))
}
