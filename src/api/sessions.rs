//! A pool of sessions with the cluster, from which each HTTP request borrows one.
//!
//! An HTTP request names the updates that its client has seen, in tokens. So any session can serve it, after
//! [`AsyncClient::restart`]. Sessions are reused, because replicas keep an entry for each session forever.

use crate::{
    access::{Rights, Tokens},
    problem::Problem,
};
use axum::{
    extract::{FromRequestParts, State},
    http::{StatusCode, request::Parts},
};
use chinwag::{
    Order, ReplicaId, Service,
    runtime::{AsyncClient, ClientError, Config, Latest, VALUE_BYTES_DEFAULT, udp},
};
use std::{
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

pub type Api<S> = State<Arc<Sessions<S>>>;

/// Maximum number of requests in progress at the cluster. Further ones wait for their turn.
pub const SESSIONS_MAX: usize = 256;

/// How long a request waits for the cluster, and before that for its turn.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// The sessions of one server.
pub struct Sessions<S: Service> {
    config: Config,
    tokens: Option<Tokens>,
    idle: Mutex<Vec<Own<S>>>,
    turns: Arc<Semaphore>,
    /// The last round trip for queries, and for each order. Its session holds the lock until it ends.
    rounds: [tokio::sync::Mutex<Option<Round>>; 4],
}

/// A request to all replicas for their timestamps.
struct Round {
    begun: Instant,
    result: Result<Latest, ClientError>,
}

/// Boxed, because a client has several kilobytes and moves with every request.
type Own<S> = Box<AsyncClient<S>>;

/// A session in use, which has seen nothing at first.
pub struct Session<S: Service> {
    own: Option<Own<S>>,
    home: Arc<Sessions<S>>,
    _turn: OwnedSemaphorePermit,
}

impl<S: Service> Sessions<S> {
    pub fn new(config: Config, tokens: Option<Tokens>) -> Self {
        let turns = Arc::new(Semaphore::new(SESSIONS_MAX));
        Self { config, tokens, idle: Mutex::default(), turns, rounds: Default::default() }
    }

    /// The configuration of the cluster.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.config.cluster
    }

    /// Maximum size of the body of a request, in bytes. It leaves room for the syntax of JSON.
    pub fn body_bytes_max(&self) -> usize {
        2 * self.config.value_bytes_max.unwrap_or(VALUE_BYTES_DEFAULT)
    }

    /// Borrows a session.
    pub async fn begin(self: &Arc<Self>) -> Result<Session<S>, Problem> {
        let turn = timeout(ANSWER_WITHIN, Arc::clone(&self.turns).acquire_owned()).await;
        let Ok(Ok(turn)) = turn else {
            let why = format!(
                "{SESSIONS_MAX} requests are in progress here, which is the limit. Try again later"
            );
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "overloaded", why));
        };
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut own = match idle {
            Some(own) => own,
            None => Box::pin(self.connect()).await.map_err(|error| {
                let why = format!("the server has no connection to its cluster: {error}");
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_cluster", why)
            })?,
        };
        own.restart();
        Ok(Session { own: Some(own), home: Arc::clone(self), _turn: turn })
    }

    /// Makes a new session depend on the updates that the reachable replicas hold now.
    ///
    /// Requests share a round trip if it began after their arrival, so they miss no earlier update.
    pub async fn catch_up(
        &self,
        session: &mut Session<S>,
        order: Option<Order>,
    ) -> Result<(), ClientError> {
        let arrived = Instant::now();
        let mut last = self.rounds[order.map_or(0, |order| 1 + order as usize)].lock().await;
        let round = match &mut *last {
            Some(round) if round.begun > arrived => round,
            old => {
                let begun = Instant::now();
                old.insert(Round { begun, result: session.find_latest(order).await })
            }
        };
        session.adopt(round.result.as_ref().map_err(ClientError::clone)?);
        Ok(())
    }

    async fn connect(&self) -> std::io::Result<Own<S>> {
        let front_end = udp::random_front_end()?;
        let (zero, config) = (self.config.group().zero(), &self.config);
        let mut client = AsyncClient::connect(config, (front_end, 0), zero, ANSWER_WITHIN).await?;
        if let Some(replica) = &config.replica {
            // Otherwise, the subscribers here and the client's next request would wait for gossip.
            client.prefer(ReplicaId(replica.id));
        }
        Ok(Box::new(client))
    }
}

impl<S: Service> FromRequestParts<Arc<Sessions<S>>> for Rights
where
    Sessions<S>: Send + Sync,
{
    type Rejection = Problem;

    async fn from_request_parts(head: &mut Parts, api: &Arc<Sessions<S>>) -> Result<Self, Problem> {
        Self::of(&head.headers, api.tokens.as_ref())
    }
}

impl<S: Service> Deref for Session<S> {
    type Target = AsyncClient<S>;

    fn deref(&self) -> &Self::Target {
        self.own.as_ref().expect("it is there until the session is dropped")
    }
}

impl<S: Service> DerefMut for Session<S> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.own.as_mut().expect("it is there until the session is dropped")
    }
}

impl<S: Service> Drop for Session<S> {
    fn drop(&mut self) {
        let mut idle = self.home.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.extend(self.own.take());
    }
}
