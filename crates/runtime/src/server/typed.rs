//! The public interface of a replica, typed by its service. This layer is thin, because it is compiled once
//! for each service. `mod.rs` does the work.

use super::{ErasedServer, ServerError, ServerOptions, creation, invalid, is_read_replica};
use crate::settings::file_error;
use chinwag_node::{
    config::Config,
    protocol::{ErasedQuery, ServiceVTable},
    replica,
    wire::{Notification, Since, SubscribeError},
};
use chinwag_proto::{Refusal, service::Service};
use std::{
    fmt,
    future::poll_fn,
    marker::PhantomData,
    path::Path,
    slice,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicBool},
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
    time::{Duration, Instant},
};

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
    pub(crate) erased: ErasedServer,
    service: PhantomData<S>,
}

impl<S: Service> fmt::Debug for Server<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("config", &self.erased.config).finish_non_exhaustive()
    }
}

impl<S: Service> Server<S> {
    /// Opens the replica that a config file describes. Its data directory must exist.
    pub fn open(config: impl AsRef<Path>) -> Result<Self, ServerError> {
        Self::read(config.as_ref(), |_| Ok(()))
    }

    /// Makes the data directory that a config file names, as `chinwag init` does, and opens it.
    ///
    /// The first replica in `replicas` creates the cluster, and fails if another one is a member already.
    /// Any other replica joins, and returns only when it is a member.
    pub fn create(config: impl AsRef<Path>) -> Result<Self, ServerError> {
        Self::read(config.as_ref(), |config| {
            if is_read_replica(config)? {
                return Ok(());
            }
            let configs = slice::from_mut(config);
            creation::prepare(configs)?;
            creation::init(ServiceVTable::for_service::<S>(), configs).map(drop)
        })
    }

    /// Reads a config file, calls `prepare`, and starts the replica. I/O errors name the file.
    fn read(
        path: &Path,
        prepare: fn(&mut Config) -> Result<(), ServerError>,
    ) -> Result<Self, ServerError> {
        let mut config = Config::read(path).map_err(|error| invalid(error.to_string()))?;

        let started =
            prepare(&mut config).and_then(|()| Self::start(config, ServerOptions::default()));
        match started {
            Err(ServerError::Io(error)) => Err(file_error(path, &error).into()),
            started => started,
        }
    }

    /// Opens the replica that `config` describes.
    ///
    /// Errors of the kinds [`InvalidInput`](std::io::ErrorKind::InvalidInput) and
    /// [`InvalidData`](std::io::ErrorKind::InvalidData) mean that the operator must fix the settings.
    ///
    /// With the setting `replica.join`, this blocks until the replica has copied the data and become a
    /// member. An error of the kind [`Interrupted`](std::io::ErrorKind::Interrupted) means that
    /// [`ServerOptions::stop`] was set first.
    pub fn start(config: Config, start: ServerOptions) -> Result<Self, ServerError> {
        let erased = ErasedServer::start(ServiceVTable::for_service::<S>(), config, start)?;
        Ok(Self { erased, service: PhantomData })
    }

    /// Returns the HTTP API as a router for the paths below `/v1`, for a program with its own axum server.
    ///
    /// The router checks the access tokens of the setting `replica.api_tokens`. Without tokens, it serves
    /// only clients on this machine, and so needs [`Router::into_make_service_with_connect_info`] with a
    /// `SocketAddr`. Your server is responsible for TLS, and for limits on connections and headers.
    ///
    /// Fails if the access tokens or the key ring cannot be read.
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
        self.erased.api_router()
    }

    /// Returns a router for `/metrics`, `/healthz` and `/readyz`, for a program with its own axum server.
    #[cfg(feature = "http")]
    pub fn monitoring_router(&self) -> axum::Router {
        self.erased.monitoring_router()
    }

    /// Returns a handle to subscribe to changes inside this process.
    pub fn subscriptions(&self) -> Subscriptions<S> {
        Subscriptions { erased: self.erased.subscriptions(), last: Arc::default() }
    }

    /// Returns a flag that stops the replica when it is set.
    pub fn stop_flag(&self) -> Arc<AtomicBool> {
        self.erased.stop_flag()
    }

    /// Returns a flag that makes the replica read its key ring, its access tokens and its certificate again.
    /// The replica clears the flag.
    pub fn reload_flag(&self) -> Arc<AtomicBool> {
        self.erased.reload_flag()
    }

    /// Serves until the replica is asked to stop, or has left its cluster.
    pub fn run(self) -> Result<(), ServerError> {
        self.erased.run()
    }
}

/// Caches the typed copy of the last notification. Subscribers of the same query receive a notification one
/// after the other, so they can share one copy.
type LastNotification<S> = Mutex<Option<(Arc<Notification>, Arc<Notification<S>>)>>;

/// Accepts subscribers inside the process of a replica. [`Server::subscriptions`] returns it.
#[derive(Clone)]
pub struct Subscriptions<S: Service> {
    erased: replica::Subscriptions,
    last: Arc<LastNotification<S>>,
}

impl<S: Service> Subscriptions<S> {
    /// Subscribes to the answer of a query.
    ///
    /// The first notification comes as soon as the replica has applied everything that `since` refers to.
    pub fn subscribe(
        &self,
        query: S::Query,
        since: Since,
    ) -> Result<Subscription<S>, SubscribeError> {
        let erased = self.erased.subscribe(ErasedQuery::new::<S>(query), since)?;
        Ok(Subscription { erased, last: Arc::clone(&self.last) })
    }
}

/// A subscriber's end of a subscription. Dropping it ends the subscription.
pub struct Subscription<S: Service> {
    erased: replica::Subscription,
    last: Arc<LastNotification<S>>,
}

impl<S: Service> Subscription<S> {
    /// Waits for the next notification. Returns `None` when the replica has stopped or the subscription
    /// [has failed](Subscription::failure). Works with every asynchronous runtime.
    pub async fn next(&mut self) -> Option<Arc<Notification<S>>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Returns the reason if the replica has ended the subscription: [`Refusal::ServiceFailed`] after a panic
    /// of the service on its query, or [`Refusal::Restored`] if its session depends on an update that the
    /// cluster has lost.
    pub fn failure(&self) -> Option<Refusal> {
        self.erased.failure()
    }

    /// Returns the next notification, or arranges that the task is woken when there is one.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Arc<Notification<S>>>> {
        self.erased.poll_next(context).map(|next| Some(self.typed(next?)))
    }

    /// Blocks until the next notification. Returns `None` if `at_most` elapses or the subscription has ended.
    pub fn wait(&mut self, at_most: Duration) -> Option<Arc<Notification<S>>> {
        let end = Instant::now().checked_add(at_most);
        let waker = Waker::from(Arc::new(Parked(thread::current())));

        loop {
            if let Poll::Ready(next) = self.poll_next(&mut Context::from_waker(&waker)) {
                return next;
            }
            match end.map(|end| end.saturating_duration_since(Instant::now())) {
                Some(Duration::ZERO) => return None,
                Some(left) => thread::park_timeout(left),
                None => thread::park(),
            }
        }
    }

    fn typed(&self, erased: Arc<Notification>) -> Arc<Notification<S>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, typed)) = &*last
            && Arc::ptr_eq(known, &erased)
        {
            return Arc::clone(typed);
        }

        let typed = Arc::new(erased.typed());
        *last = Some((erased, Arc::clone(&typed)));
        typed
    }
}

/// A thread that waits for a notification.
struct Parked(Thread);

impl Wake for Parked {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
