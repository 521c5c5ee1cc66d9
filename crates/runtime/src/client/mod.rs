//! The client of a cluster. This module does the I/O and runs the timers for a
//! [`Session`](chinwag_node::client::Session), which makes all protocol decisions.
//!
//! Each layer wraps the next one:
//!
//! | Layer | Adds |
//! |---|---|
//! | [`blocking::Client`] | waiting without a runtime |
//! | [`Client`] | the types of a service |
//! | [`AsyncConnection`] | concurrent calls, and a task for replies and timers |
//! | [`Connection`] | the transport, the clock and the lookup of names |
//!
//! The layers are in `blocking.rs`, this file, `async_connection.rs` with `driver.rs`, and `connection.rs`.
//! `builder.rs` assembles them with the clock and transport of `environment.rs`. `background.rs` sends posted
//! updates, `lease.rs` holds locks, `session_file.rs` saves a session, `tools.rs` takes backups, and
//! `export.rs` reads one state of the store.
//!
//! Retries and their backoff are in `crates/node/src/client/requests/attempts.rs`. The default retry interval
//! is in `crates/node/src/config/client.rs`.

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod async_connection;
mod background;
pub mod blocking;
mod builder;
mod connection;
mod driver;
mod environment;
mod export;
mod lease;
mod session_file;
mod store;
mod tools;

pub use async_connection::AsyncConnection;
pub use builder::{ClientBuilder, ConnectError, random_client_id};
pub use connection::Connection;
pub use environment::{AnyTransport, ClientClock};
pub use export::{ExportError, ExportEvent, ExportObstacle};
pub use lease::{Lease, LeaseError};
pub use session_file::{SessionFile, SessionFileError};

use chinwag_node::{
    client::{Acknowledged, ClientError, Route, Scope},
    config::Config,
    protocol::{ErasedOp, ErasedQuery, ServiceVTable},
    wire::{Notification, SessionError, SessionToken, Since, SubscribeError},
};
use chinwag_proto::{causal::RequestId, service::Service};
use chinwag_service::store::{ReadContext, Store, StoreAnswer, StoreQuery};
use std::{
    fmt,
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The connection of a [`Client`], or of an operator's tool.
pub type QuicConnection = Connection<AnyTransport, ClientClock>;

/// A client of a cluster: one session. Programs without tokio use [`blocking::Client`].
///
/// The client selects a replica, retries lost requests, and gives the session guarantees. After an error,
/// [`ClientError::had_no_effect`] tells whether an update can still take effect.
///
/// ```no_run
/// use chinwag::{Client, Config, services::Counter};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::<Counter>::connect(&Config::read("cluster.toml")?).await?;
/// let writer = client.clone();
/// tokio::spawn(async move { writer.update(5).await }).await??;
/// println!("{}", client.query(()).await?); // includes the update of the clone
/// # Ok(())
/// # }
/// ```
///
/// # Clones
///
/// Clones are cheap, and share one session: the updates that it has seen, its settings, and its subscription.
/// So a clone reads the writes of every other clone. Calls that overlap run concurrently, and have no order.
/// Up to 64 requests are in flight, and further ones wait. While 10,000 calls are in progress, further ones
/// fail with [`ClientError::QueueFull`].
///
/// A session is *lost* if it has seen updates that no reachable replica can get any more. In that case, all
/// open calls fail with [`ClientError::SessionLost`]. So does the next call of each other clone, unless that
/// clone was made afterwards.
///
/// # The runtime
///
/// `connect` spawns a task that handles replies and timeouts on the current tokio runtime. That runtime must
/// have I/O and timers enabled, as with `#[tokio::main]`. Once it has shut down, requests fail with
/// [`ClientError::Stopped`].
///
/// # Dropped futures
///
/// Dropping the future of a request acts like a timeout. A query or an unsent update has no effect. An update
/// that was sent may or may not take effect, and the session retries it during its next calls.
pub struct Client<S: Service> {
    connection: Arc<AsyncConnection>,
    /// The connection's count of failed posts when this clone was created or last reported such a failure.
    known_failures: AtomicU64,
    /// The connection's count of lost sessions when this clone was created or last reported a loss.
    known_losses: AtomicU64,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self {
            connection: Arc::clone(&self.connection),
            known_failures: self.connection.failure_count().into(),
            known_losses: self.connection.with_session(|session| session.loss_count()).into(),
            service: PhantomData,
        }
    }
}

impl<S: Service> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("service", &S::name()).finish_non_exhaustive()
    }
}

impl<S: Service> Client<S> {
    /// Returns the connection, which gives access to the session.
    #[doc(hidden)]
    pub fn connection(&self) -> &AsyncConnection {
        &self.connection
    }

    /// Starts a new session with the configured cluster. Requests time out after 10 s plus 20 round trips to
    /// the most distant member.
    pub async fn connect(config: &Config) -> Result<Self, ConnectError> {
        Self::builder(config).connect().await
    }

    /// Returns a builder, with which you can set a session token or a different timeout.
    pub fn builder(config: &Config) -> ClientBuilder<Self> {
        ClientBuilder::new(ServiceVTable::for_service::<S>(), config)
    }

    /// Changes the value, and waits until a replica has stored the update.
    ///
    /// After an error, [`ClientError::had_no_effect`] tells whether the update can still take effect.
    pub async fn update(&self, op: S::Op) -> Result<Acknowledged<S::Op>, ClientError> {
        self.call(self.connection.update(ErasedOp::new::<S>(op)))
            .await
            .map(Acknowledged::typed::<S>)
    }

    /// Sends a query and waits for the answer, which reflects all updates that the session has seen.
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, ClientError> {
        let answer = self.call(self.connection.query(ErasedQuery::new::<S>(query))).await?;
        // Another thread may have replaced a lost session just before the query was sent.
        self.check_session()?;
        Ok(answer.into_typed::<S>())
    }

    /// Changes the value without waiting for the acknowledgement. [`Client::flush`] waits for all posted
    /// updates.
    ///
    /// A task sends and retries the updates in order. Later updates and queries wait for them, so the session
    /// still reads its own writes. If 1,024 updates have no acknowledgement yet, this method waits for one.
    /// After an error, [`ClientError::had_no_effect`] tells whether this update can still take effect.
    ///
    /// Call `flush` before the runtime ends. After the last clone is dropped, the task continues until an
    /// update times out or the runtime ends, and then logs the remaining updates as an error.
    ///
    /// An ordered update waits for its reply, because the service can decline it. Every update also waits
    /// while the client has a session token that no replica has verified yet.
    pub async fn post(&self, op: S::Op) -> Result<RequestId, ClientError> {
        self.call(self.connection.post(ErasedOp::new::<S>(op))).await
    }

    /// Waits until a replica has stored every update that any clone has posted before, and every update that
    /// the session retries after an unknown outcome. If the future is dropped, the updates stay in progress.
    ///
    /// It succeeds only if all of these have taken effect. If one of the second kind has not, or still may
    /// not, the next `flush` returns that update's error.
    ///
    /// Errors: an update was not acknowledged in time, and later ones may not have been either. They stay in
    /// progress. [`ClientError::PostFailed`] reports updates that the replicas refused. The next update,
    /// query or `post` of any clone gets this error. The next `flush` of each other clone gets it as well,
    /// unless that clone was made afterwards.
    pub async fn flush(&self) -> Result<(), ClientError> {
        self.mark_reported(self.connection.flush().await)?;
        self.check_session().map_err(|_| ClientError::SessionLost { may_take_effect: true })?;

        let known = self.known_failures.load(Ordering::Relaxed);
        match self.connection.last_failure_after(known) {
            Some(failure) => self.mark_reported(Err(failure)),
            None => Ok(()),
        }
    }

    /// Makes the session see all updates that the reachable replicas hold now.
    ///
    /// Costs one round trip to the most distant member. By itself, a new session catches up only with its own
    /// site, that is, with the nearby replicas. Errors: no replica answered, or the cluster has not issued
    /// one of the merged session tokens.
    pub async fn catch_up(&self) -> Result<(), ClientError> {
        self.call(self.connection.catch_up(None, Scope::Cluster)).await.map(drop)
    }

    /// Makes the session see every ordered update that was acknowledged before, and all other updates that
    /// the reachable replicas hold now.
    ///
    /// The next query is then linearizable with regard to ordered updates. This needs a quorum of the
    /// replicas, and a service with a [`fence`](Service::fence). Errors: [`ClientError::NoFence`], and those
    /// of an update, except that a missing reply is [`ClientError::NoQuorum`].
    pub async fn synchronize(&self) -> Result<(), ClientError> {
        self.call(self.connection.synchronize()).await
    }

    /// Returns a session token with which another process can continue from the updates that this session has
    /// seen.
    pub fn token(&self) -> SessionToken {
        self.connection.token()
    }

    /// Merges another session's token, so that all clones see every update that the other session had seen.
    /// From then on, this session waits for missing updates and never starts over by itself.
    ///
    /// Errors: the cluster has not issued the token. A session that has seen no updates may find this out
    /// only with the next reply. All requests of all clones then fail with
    /// [`Refusal::UnknownSession`](chinwag_proto::Refusal::UnknownSession), so give the token of an untrusted
    /// user to a client of its own.
    pub fn merge_token(&self, token: &SessionToken) -> Result<(), SessionError> {
        self.connection.merge_token(token)
    }

    /// Subscribes to the answer of a query. This replaces any earlier subscription, even that of a clone.
    ///
    /// [`Client::next_notification`] contacts the replicas and returns the notifications. The session
    /// sees each of them, so its later requests depend on the reported updates.
    pub fn subscribe(&self, query: &S::Query, since: Since) -> Result<(), SubscribeError> {
        self.connection.subscribe(&ErasedQuery::new::<S>(query.clone()), since)
    }

    /// Waits for the next notification of [`Client::subscribe`]. Returns `None` without a subscription.
    /// Dropping the future loses no notification. If several clones wait, each notification goes to one.
    ///
    /// Errors: no replica has served the subscription within the client's timeout, or the answer is too
    /// large. The subscription keeps its cursor, so the next call misses nothing. The exception is
    /// [`ClientError::SessionLost`], after which it starts over with the current answer.
    pub async fn next_notification(&self) -> Result<Option<Notification<S>>, ClientError> {
        let notification = self.mark_reported(self.connection.next_notification().await)?;
        Ok(notification.as_ref().map(Notification::typed))
    }

    /// Selects the replicas for all further requests of all clones.
    pub fn set_route(&self, route: Route) {
        self.connection.set_route(route);
    }

    /// Sets the timeout, including all retries, for the future requests of all clones.
    pub fn set_timeout(&self, timeout: Duration) {
        self.connection.set_timeout(timeout);
    }

    /// Runs a request, unless this clone has yet to report that its session is lost.
    async fn call<T>(
        &self,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        self.check_session()?;
        self.mark_reported(request.await)
    }

    /// Returns an error if the session was lost, and this clone has not reported that yet.
    fn check_session(&self) -> Result<(), ClientError> {
        let count = self.connection.loss_count();
        if self.known_losses.fetch_max(count, Ordering::Relaxed) < count {
            return Err(ClientError::SessionLost { may_take_effect: false });
        }
        Ok(())
    }

    /// Passes a result through. If it reports a failed post or a lost session, remembers that, so that this
    /// clone reports each of them only once.
    fn mark_reported<T>(&self, result: Result<T, ClientError>) -> Result<T, ClientError> {
        if matches!(result, Err(ClientError::PostFailed { .. })) {
            self.known_failures.store(self.connection.failure_count(), Ordering::Relaxed);
        }
        if matches!(result, Err(ClientError::SessionLost { .. })) {
            self.known_losses.fetch_max(self.connection.loss_count(), Ordering::Relaxed);
        }
        result
    }
}

impl Client<Store> {
    /// Returns an answer with its context, which is the timestamp of the read. An update with this context
    /// replaces only the values that the answer reflects: see
    /// [`StoreOp::with_context`](chinwag_service::store::StoreOp::with_context).
    pub async fn query_with_context(
        &self,
        query: StoreQuery,
    ) -> Result<(StoreAnswer, ReadContext), ClientError> {
        let output = self.connection.query_with_ts(ErasedQuery::new::<Store>(query));
        let (answer, ts) = self.call(output).await?;
        self.check_session()?;
        Ok((answer.into_typed::<Store>(), ReadContext::from_timestamp(ts)))
    }
}

impl<S: Service> ClientBuilder<Client<S>> {
    /// Resolves the host names of the replicas and creates the client. Its first request connects to them.
    pub async fn connect(self) -> Result<Client<S>, ConnectError> {
        let connection = Arc::new(AsyncConnection::connect(self.erased()).await?);
        Ok(Client {
            connection,
            known_failures: AtomicU64::new(0),
            known_losses: AtomicU64::new(0),
            service: PhantomData,
        })
    }
}
