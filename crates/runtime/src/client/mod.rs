//! The clients of a cluster: [`Client`] for threads, and `AsyncClient` for tokio.
//!
//! They move bytes and time for a [`Session`](chinwag_node::session::Session), which makes all decisions.
//! Both are thin shells with the types of a service, around a connection that is compiled once.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

#[cfg(feature = "tokio")]
mod async_client;
#[cfg(feature = "tokio")]
mod async_connection;
#[cfg(feature = "tokio")]
mod async_lease;
mod background;
mod builder;
mod connection;
mod environment;
mod lease;
mod session_file;
mod tools;

#[cfg(feature = "tokio")]
pub use async_client::AsyncClient;
#[cfg(feature = "tokio")]
pub use async_connection::AsyncConnection;
#[cfg(feature = "tokio")]
pub use async_lease::AsyncLease;
pub use background::POSTED_MAX;
pub use builder::{ClientBuilder, ConnectError, random_client_id};
pub use connection::Connection;
pub use environment::{AnyTransport, ClientClock};
pub use lease::{Lease, LeaseError};
pub use session_file::{SessionFile, SessionFileError};

use chinwag_node::{
    config::Config,
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery, ServiceTable},
    session::{Acknowledged, ClientError, Route},
    wire::{Notification, SessionError, SessionToken, Since, SubscribeError},
};
use chinwag_proto::{Order, RequestId, Service};
use chinwag_services::{Context, Store, StoreAnswer, StoreQuery};
use std::{fmt, marker::PhantomData, time::Duration};

/// The connection of a [`Client`].
pub type QuicConnection = Connection<AnyTransport, ClientClock>;

/// A blocking client of a cluster: one session.
///
/// The client selects a replica, repeats lost requests, and gives the session guarantees. After an error,
/// [`ClientError::had_no_effect`] tells whether an update can still take effect.
///
/// ```no_run
/// use chinwag::{Client, Config, services::Counter};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut client = Client::<Counter>::connect(&Config::read("cluster.toml")?)?;
/// client.update(5)?;
/// println!("{}", client.query(())?); // includes the update
/// # Ok(())
/// # }
/// ```
pub struct Client<S: Service> {
    connection: QuicConnection,
    service: PhantomData<fn() -> S>,
}

impl<S: Service> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("service", &S::name()).finish_non_exhaustive()
    }
}

impl<S: Service> Client<S> {
    /// Gives a connection of the service `S` its types.
    fn of(connection: QuicConnection) -> Self {
        Self { connection, service: PhantomData }
    }

    /// Returns the connection, which has the requests of an operator's tools, such as `status` and `backup`.
    #[doc(hidden)]
    pub fn connection(&mut self) -> &mut QuicConnection {
        &mut self.connection
    }

    /// Starts a new session with the cluster of this configuration. A request fails after 10 s and 20
    /// round trips.
    pub fn connect(config: &Config) -> Result<Self, ConnectError> {
        Self::builder(config).connect()
    }

    /// Returns a builder for a client with a token or another timeout.
    pub fn builder(config: &Config) -> ClientBuilder<Self> {
        ClientBuilder::new(ServiceTable::of::<S>(), config)
    }

    /// Changes the value, and waits until a replica has stored the update.
    ///
    /// After [`ClientError::OutcomeUnknown`], the update can still take effect. After any other error, it has
    /// no effect.
    pub fn update(&mut self, op: S::Op) -> Result<Acknowledged<S::Op>, ClientError> {
        self.connection.update(ErasedOp::new::<S>(op)).map(Acknowledged::typed::<S>)
    }

    /// Sends a query and waits for the answer, which reflects all updates that the session has seen.
    pub fn query(&mut self, query: S::Query) -> Result<S::Answer, ClientError> {
        self.connection.query(ErasedQuery::new::<S>(query)).map(ErasedAnswer::into_typed::<S>)
    }

    /// Changes the value without waiting for the acknowledgement. [`Client::flush`] waits for all.
    ///
    /// A thread of this client sends and repeats the updates in order. Later updates and queries wait for
    /// them, so the session still reads its own writes. If 1,024 updates have no acknowledgement yet, this
    /// method waits for one. After an error other than [`ClientError::OutcomeUnknown`], this update has no
    /// effect.
    ///
    /// Dropping the client waits for the posted updates as `flush` does, and logs those that fail.
    ///
    /// An ordered update waits for its reply, because the service can decline it. So does every update of a
    /// client without the resources for a thread, or with a token that no replica has verified yet.
    pub fn post(&mut self, op: S::Op) -> Result<RequestId, ClientError> {
        self.connection.post(ErasedOp::new::<S>(op))
    }

    /// Waits until a replica has stored every update of [`Client::post`], and every update that the session
    /// repeats after an unknown outcome.
    ///
    /// Errors: an update was not acknowledged in time, and later ones may not have been either. They stay in
    /// progress. [`ClientError::PostFailed`] reports updates that the replicas refused.
    pub fn flush(&mut self) -> Result<(), ClientError> {
        self.connection.flush()
    }

    /// Makes the session see all updates that the reachable replicas hold now.
    ///
    /// Costs one round trip. The first update of a new session does this by itself. Errors: no replica
    /// answered, or the cluster has not issued a token of the session.
    pub fn catch_up(&mut self) -> Result<(), ClientError> {
        self.connection.catch_up()
    }

    /// Makes the session see the updates that the nearest member has applied, without waiting for
    /// distant ones.
    ///
    /// A new session can call this in the place of the catch-up before its first update. That update then
    /// replaces only the values at this replica, and stays beside those that are still on their way from
    /// other sites. Errors are those of `catch_up`.
    pub fn catch_up_nearest(&mut self) -> Result<(), ClientError> {
        self.connection.catch_up_nearest(Some(Order::Causal))
    }

    /// Makes the session see every ordered update that was acknowledged before, and all other updates that
    /// the reachable replicas hold now.
    ///
    /// The next query is then linearizable with regard to ordered updates. This needs a majority of the
    /// replicas, and a service with a [`fence`](Service::fence). Errors: [`ClientError::NoFence`], and those
    /// of an update, except that a missing reply is [`ClientError::NoMajority`].
    pub fn synchronize(&mut self) -> Result<(), ClientError> {
        self.connection.synchronize()
    }

    /// Returns a token with which another process can continue from the updates that this client has seen.
    pub fn token(&self) -> SessionToken {
        self.connection.token()
    }

    /// Continues after another session: from now on, this session sees everything that the other one has
    /// seen.
    ///
    /// Errors: the cluster has not issued the token. A session that has seen no updates may find this out
    /// only with the next reply. All its requests then fail with
    /// [`Refusal::UnknownSession`](chinwag_proto::Refusal::UnknownSession), and none of them is sent.
    pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.connection.merge_token(token)
    }

    /// Subscribes to the answer of a query, in the place of an earlier subscription of this client.
    ///
    /// [`Client::next_notification`] contacts the replicas and returns the notifications. The session sees
    /// each of them, so its later requests depend on the reported updates.
    pub fn subscribe(&mut self, query: &S::Query, since: Since) -> Result<(), SubscribeError> {
        self.connection.subscribe(&ErasedQuery::new::<S>(query.clone()), since)
    }

    /// Waits for the next notification of [`Client::subscribe`]. Returns `None` after `at_most`, and without
    /// a subscription.
    ///
    /// Errors: no replica has served the subscription within the client's timeout, or the answer is too
    /// large. The subscription keeps its position, so the next call continues without a loss.
    pub fn next_notification(
        &mut self,
        at_most: Duration,
    ) -> Result<Option<Notification<S>>, ClientError> {
        Ok(self.connection.next_notification(at_most)?.as_ref().map(Notification::typed))
    }

    /// Returns the notifications of [`Client::subscribe`] as an iterator that waits for each.
    pub fn notifications(&mut self) -> impl Iterator<Item = Result<Notification<S>, ClientError>> {
        self.connection.notifications().map(|next| Ok(next?.typed()))
    }

    /// Selects the replicas for all further requests.
    pub fn set_route(&mut self, route: Route) {
        self.connection.set_route(route);
    }

    /// Sets the total time after which the client gives up a request.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.connection.set_timeout(timeout);
    }
}

impl Client<Store> {
    /// Returns an answer with its context. An update with this context replaces only the values that the
    /// answer reflects: see [`StoreOp::with_context`](chinwag_services::StoreOp::with_context).
    pub fn query_with_context(
        &mut self,
        query: StoreQuery,
    ) -> Result<(StoreAnswer, Context), ClientError> {
        let (answer, ts) = self.connection.query_with_ts(ErasedQuery::new::<Store>(query))?;
        Ok((answer.into_typed::<Store>(), Context::of(ts)))
    }
}
