//! A client and a lease for programs without tokio. They wrap the async ones, whose tasks then run on one
//! background thread that the whole process shares.
//!
//! Inside an async task they work too, but each call and each drop blocks the thread of that task.
//!
//! ```no_run
//! use chinwag::{Config, blocking::Client, services::Counter};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::<Counter>::connect(&Config::read("cluster.toml")?)?;
//! client.update(5)?;
//! println!("{}", client.query(())?); // includes the update
//! # Ok(())
//! # }
//! ```

use super::{
    AsyncConnection, ClientBuilder, ClientClock, ConnectError, LeaseError, connection::WAIT_MIN,
};
use chinwag_node::{
    client::{Acknowledged, ClientError, Route},
    config::Config,
    protocol::ServiceVTable,
    wire::{Notification, SessionError, SessionToken, Since, Status, SubscribeError},
};
use chinwag_proto::{
    causal::{ReplicaId, RequestId},
    service::Service,
};
use chinwag_service::store::{Condition, ReadContext, Store, StoreAnswer, StoreOp, StoreQuery};
use std::{fmt, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The blocking form of [`Client`](super::Client). Threads can share it, and its clones share one session.
///
/// Dropping the last clone waits for the posted updates as `flush` does, and logs those that fail.
#[derive(Clone)]
pub struct Client<S: Service> {
    inner: super::Client<S>,
    shared: Arc<Shared>,
}

/// Waits for the posted updates when the last clone of a client is dropped.
struct Shared {
    clock: ClientClock,
    connection: Arc<AsyncConnection>,
}

impl<S: Service> Client<S> {
    /// Starts a new session with the configured cluster. Requests time out after 10 s plus 20 round trips to
    /// the most distant member.
    pub fn connect(config: &Config) -> Result<Self, ConnectError> {
        Self::builder(config).connect()
    }

    /// Returns a builder, with which you can set a session token or a different timeout.
    pub fn builder(config: &Config) -> ClientBuilder<Self> {
        ClientBuilder::new(ServiceVTable::for_service::<S>(), config)
    }

    /// Changes the value, and waits until a replica has stored the update.
    /// See [`Client::update`](super::Client::update).
    pub fn update(&self, op: S::Op) -> Result<Acknowledged<S::Op>, ClientError> {
        self.block_on(self.inner.update(op))
    }

    /// Sends a query and waits for the answer. See [`Client::query`](super::Client::query).
    pub fn query(&self, query: S::Query) -> Result<S::Answer, ClientError> {
        self.block_on(self.inner.query(query))
    }

    /// Changes the value without waiting for the acknowledgement. See [`Client::post`](super::Client::post).
    pub fn post(&self, op: S::Op) -> Result<RequestId, ClientError> {
        self.block_on(self.inner.post(op))
    }

    /// Waits until a replica has stored every posted update. See [`Client::flush`](super::Client::flush).
    pub fn flush(&self) -> Result<(), ClientError> {
        self.block_on(self.inner.flush())
    }

    /// Makes the session see all updates that the reachable replicas hold now.
    /// See [`Client::catch_up`](super::Client::catch_up).
    pub fn catch_up(&self) -> Result<(), ClientError> {
        self.block_on(self.inner.catch_up())
    }

    /// Catches up, and makes the session see every ordered update that was acknowledged before.
    /// See [`Client::synchronize`](super::Client::synchronize).
    pub fn synchronize(&self) -> Result<(), ClientError> {
        self.block_on(self.inner.synchronize())
    }

    /// Returns a session token that covers the updates that the session has seen. See
    /// [`Client::token`](super::Client::token).
    pub fn token(&self) -> SessionToken {
        self.inner.token()
    }

    /// Merges another session's token. See [`Client::merge_token`](super::Client::merge_token).
    pub fn merge_token(&self, token: &SessionToken) -> Result<(), SessionError> {
        self.inner.merge_token(token)
    }

    /// Subscribes to the answer of a query. See [`Client::subscribe`](super::Client::subscribe).
    pub fn subscribe(&self, query: &S::Query, since: Since) -> Result<(), SubscribeError> {
        self.inner.subscribe(query, since)
    }

    /// Waits for the next notification. Returns `None` if none arrives within `at_most`, or if there is no
    /// subscription. See [`Client::next_notification`](super::Client::next_notification).
    pub fn next_notification(
        &self,
        at_most: Duration,
    ) -> Result<Option<Notification<S>>, ClientError> {
        let next = async { timeout(at_most.max(WAIT_MIN), self.inner.next_notification()).await };
        self.block_on(next).unwrap_or(Ok(None))
    }

    /// Returns the notifications of [`Client::subscribe`] as an iterator that waits for each.
    pub fn notifications(&self) -> impl Iterator<Item = Result<Notification<S>, ClientError>> {
        std::iter::from_fn(|| self.block_on(self.inner.next_notification()).transpose())
    }

    /// Selects the replicas for all further requests of all clones.
    pub fn set_route(&self, route: Route) {
        self.inner.set_route(route);
    }

    /// Sets the timeout, including all retries, for the future requests of all clones.
    pub fn set_timeout(&self, timeout: Duration) {
        self.inner.set_timeout(timeout);
    }

    /// Returns the connection, which gives access to the session.
    #[doc(hidden)]
    pub fn connection(&self) -> &AsyncConnection {
        self.inner.connection()
    }

    /// Returns the status of one replica, or `None` if it does not answer in time.
    #[doc(hidden)]
    pub fn status(&self, replica: ReplicaId, wait: Duration) -> Option<Status> {
        self.block_on(self.connection().status(replica, wait))
    }

    /// Returns the status of each replica, or `None` for those that do not answer in time.
    #[doc(hidden)]
    pub fn statuses(&self, wait: Duration) -> Vec<Option<Status>> {
        self.block_on(self.connection().statuses(wait))
    }

    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.shared.clock.block_on(future)
    }
}

impl Client<Store> {
    /// Returns an answer with its context.
    /// See [`Client::query_with_context`](super::Client::query_with_context).
    pub fn query_with_context(
        &self,
        query: StoreQuery,
    ) -> Result<(StoreAnswer, ReadContext), ClientError> {
        self.block_on(self.inner.query_with_context(query))
    }
}

impl<S: Service> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(background) = self.connection.take_background() {
            self.clock.block_on(background.close());
        }
    }
}

impl<S: Service> ClientBuilder<Client<S>> {
    /// Resolves the host names of the replicas and creates the client. Its first request connects to them.
    pub fn connect(self) -> Result<Client<S>, ConnectError> {
        let clock = ClientClock::from_config(self.config());
        let inner = clock.block_on(self.erased::<super::Client<S>>().connect())?;
        let connection = Arc::clone(&inner.connection);
        Ok(Client { inner, shared: Arc::new(Shared { clock, connection }) })
    }
}

/// The blocking form of [`Lease`](super::Lease). The background thread renews it.
///
/// Dropping the lease waits for one attempt to free the lock.
pub struct Lease {
    /// `None` only during the release and the drop.
    inner: Option<super::Lease>,
    clock: ClientClock,
}

impl Lease {
    /// Takes the lock on a key. See [`Lease::acquire`](super::Lease::acquire).
    pub fn acquire(
        config: &Config,
        client: &Client<Store>,
        key: &str,
        ttl: Duration,
        wait: Option<Duration>,
    ) -> Result<Self, LeaseError> {
        let clock = ClientClock::from_config(config);
        let inner = clock.block_on(super::Lease::acquire(config, &client.inner, key, ttl, wait))?;
        Ok(Self { inner: Some(inner), clock })
    }

    /// Returns the fencing token. See [`Lease::fence`](super::Lease::fence).
    pub fn fence(&self) -> u64 {
        self.inner().fence()
    }

    /// Returns whether the lease is certain to last. See [`Lease::is_held`](super::Lease::is_held).
    pub fn is_held(&self) -> bool {
        self.inner().is_held()
    }

    /// Returns how long the lease is certain to last. See [`Lease::remaining`](super::Lease::remaining).
    pub fn remaining(&self) -> Option<Duration> {
        self.inner().remaining()
    }

    /// Returns the condition of a guarded write. See [`Lease::guard`](super::Lease::guard).
    pub fn guard(&self) -> Condition {
        self.inner().guard()
    }

    /// Sends a guarded write. See [`Lease::update`](super::Lease::update).
    pub fn update(
        &self,
        client: &Client<Store>,
        op: StoreOp,
    ) -> Result<Acknowledged<StoreOp>, LeaseError> {
        self.clock.block_on(self.inner().update(&client.inner, op))
    }

    /// Frees the lock. See [`Lease::release`](super::Lease::release).
    pub fn release(mut self, client: &Client<Store>) -> Result<(), LeaseError> {
        let inner = self.inner.take().expect("the lease is not released yet");
        self.clock.block_on(inner.release(&client.inner))
    }

    fn inner(&self) -> &super::Lease {
        self.inner.as_ref().expect("the lease is not released yet")
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner().fmt(f)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(inner) = self.inner.take() {
            self.clock.block_on(inner.close());
        }
    }
}
