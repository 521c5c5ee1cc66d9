//! A pool of sessions with the cluster, from which each HTTP request borrows one.
//!
//! An HTTP request names the updates that its client has seen, in session tokens, so any session can serve
//! it. `chinwag_node::client::pool` makes the decisions, and this module does the waiting.
//!
//! A *gateway* serves the API without a replica of its own. A *catch-up* makes a session depend on the
//! updates that the replicas hold now, usually those of its *site*, the nearby replicas. A *timeline* is one
//! history of the cluster, and each restore begins a new one. Updates are *stranded* if a read replica has
//! them but no member can get them.

use crate::{
    client::{AsyncConnection, ClientBuilder, ConnectError},
    http::{
        access::Rights,
        connections::lock,
        cookies::IssuedCookies,
        credentials::Credentials,
        local_replica::LocalReplica,
        middleware::BODY_BYTES_FREE,
        problem::Problem,
        quota::{Permit, Quota},
        unreachable::UnreachableTokens,
        watch::gateway::Home,
    },
    quic::{IN_PROCESS, InProcess},
    server::shared_host::SharedHost,
    telemetry::ApiMetrics,
};
use axum::http::StatusCode;
use chinwag_node::{
    client::{
        ClientError, Operation, Output, Scope,
        pool::{ANSWER_TIMEOUT, Pool, Preparation, Reusable, SharedCatchUp, SharedKnowledge},
    },
    config::Config,
    protocol::{ErasedAnswer, ServiceVTable},
    wire::{SessionToken, VALUE_BYTES_DEFAULT},
};
use chinwag_proto::{
    Refusal,
    causal::{ReplicaId, Timestamp},
    service::Order,
};
use std::{
    ops::Deref,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    thread,
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, task};
use tracing::Instrument;

/// Maximum number of requests in progress at the cluster. Further ones wait for their turn.
pub const SESSIONS_MAX: usize = 512;

/// The memory for the bodies of requests, as a multiple of the largest value.
const REQUEST_MEMORY_VALUES: usize = 64;

/// The memory for responses and events, as a multiple of the largest value. Requests have a separate quota,
/// so that a queue of large writes cannot make reads fail.
const RESPONSE_MEMORY_VALUES: usize = 128;

/// The memory for the heads, keys and watched queries of requests, in bytes.
const PARSED_MEMORY_BYTES: usize = 64 << 20;

/// The memory that one copy of a key takes besides its text, in bytes: a `String` and its allocation.
pub const KEY_OVERHEAD_BYTES: usize = 56;

/// An answer with more bytes than this is *large*. Smaller ones take at most 32 MiB in all sessions together.
const SMALL_ANSWER_BYTES_MAX: usize = 64 << 10;

/// The state that all requests of a server share: the session pool, the quotas and the credentials.
pub struct Sessions {
    service: &'static ServiceVTable,
    config: Config,
    credentials: Arc<Credentials>,
    /// The replica of `config`, if it runs in this process.
    in_process: Option<InProcess>,
    local_replica: LocalReplica,
    request_memory: Quota,
    response_memory: Quota,
    /// Separate from `request_memory`, because watches can hold it for days, and would starve large writes.
    parsed_memory: Quota,
    /// Limits the large conversions from and to JSON: see [`Sessions::convert`].
    conversions: Quota,
    metrics: ApiMetrics,
    issued_cookies: IssuedCookies,
    pool: Mutex<Pool<PooledConnection>>,
    knowledge: Mutex<SharedKnowledge>,
    /// The replica that all sessions of a gateway prefer. It exists only while a watch is open.
    home: Mutex<Weak<Home>>,
    /// The member in this process, if there is one. The sessions then talk to no other replica.
    member: Option<ReplicaId>,
    /// Whether the replica in this process has ended. A mounted router can outlive it.
    is_closed: AtomicBool,
    /// The updates that only a read replica holds, as last reported by a session.
    stranded: Mutex<Option<Timestamp>>,
    /// Limits the requests in progress.
    turns: Quota,
    /// Limits the requests that need a quorum. This quota and the next two count against `turns` as well, and
    /// together leave a part of it to the requests that do not wait.
    quorum_turns: Quota,
    /// Limits the requests whose session tokens have updates that the server has not served yet.
    unserved_turns: Quota,
    /// Limits the requests that test whether the updates in `unreachable` have arrived. It has no queue.
    probe_turns: Quota,
    unreachable: Mutex<UnreachableTokens>,
    /// The latest catch-up for each kind of request. A session holds the lock while it catches up, so that
    /// waiting requests can share the result of the next one.
    catch_ups: [Arc<tokio::sync::Mutex<SharedCatchUp>>; SharedCatchUp::KINDS],
    started: Instant,
}

/// A connection of the pool. It is boxed because it takes several kilobytes and moves with every request.
type PooledConnection = Box<AsyncConnection>;

impl Reusable for PooledConnection {
    fn restart(&mut self) {
        AsyncConnection::restart(self);
    }

    fn is_stopped(&self) -> bool {
        AsyncConnection::is_stopped(self)
    }
}

/// A borrowed session, which starts without dependencies. Dropping it returns it to the pool. Its rare parts
/// are boxed, because a request moves it a dozen times.
pub struct Session {
    connection: Option<PooledConnection>,
    sessions: Arc<Sessions>,
    /// The stranded updates that the server knew when it lent the session.
    stranded: Option<Box<Timestamp>>,
    /// Whether a large answer may still arrive. An idle session reads no messages, so it would keep that
    /// answer in memory. Such a session is therefore closed instead of returned.
    may_get_answer: bool,
    /// The connection's number of lost sessions before the request. It grows if a dependency is unreachable.
    loss_count: u64,
    _turn: Permit,
    _quorum_turn: Option<Permit>,
    unserved: Option<Box<Unserved>>,
}

/// The part of a [`Session`] whose tokens have updates that the server has not served yet.
struct Unserved {
    needed: Timestamp,
    _turn: Permit,
}

impl Sessions {
    pub fn new(
        service: &'static ServiceVTable,
        mut config: Config,
        credentials: Arc<Credentials>,
        in_process: Option<InProcess>,
        local_replica: LocalReplica,
        metrics: ApiMetrics,
    ) -> Self {
        let mut member = None;
        if let (Some(replica), Some(_)) = (&config.replica, &in_process) {
            let address = IN_PROCESS.to_string();
            if replica.follow.is_some() {
                config.read_replicas = vec![address];
            } else {
                member = Some(ReplicaId(replica.id));
                config.replicas =
                    vec![address; config.replicas.len().max(usize::from(replica.id) + 1)];
                config.read_replicas.clear();
                config.members_file = None;
            }
        }

        let value_bytes = config.value_bytes_max.unwrap_or(0).max(VALUE_BYTES_DEFAULT);
        let threads = thread::available_parallelism().map_or(1, usize::from);
        Self {
            pool: Mutex::new(Pool::new(config.membership().zero())),
            knowledge: Mutex::default(),
            home: Mutex::default(),
            issued_cookies: IssuedCookies::new(member),
            member,
            is_closed: AtomicBool::new(false),
            stranded: Mutex::default(),
            quorum_turns: Quota::new(SESSIONS_MAX / 2),
            unserved_turns: Quota::new(SESSIONS_MAX / 4),
            probe_turns: Quota::new(SESSIONS_MAX / 16),
            unreachable: Mutex::default(),
            service,
            config,
            credentials,
            in_process,
            local_replica,
            request_memory: Quota::new(REQUEST_MEMORY_VALUES * value_bytes),
            response_memory: Quota::new(RESPONSE_MEMORY_VALUES * value_bytes),
            parsed_memory: Quota::new(PARSED_MEMORY_BYTES),
            conversions: Quota::new((threads - 1).max(1)),
            metrics,
            turns: Quota::new(SESSIONS_MAX),
            catch_ups: Default::default(),
            started: Instant::now(),
        }
    }

    /// The current access tokens, certificate and key ring.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// The condition of the replica in this process.
    pub fn local_replica(&self) -> &LocalReplica {
        &self.local_replica
    }

    /// The memory for the bodies of requests, in bytes.
    pub fn request_memory(&self) -> &Quota {
        &self.request_memory
    }

    /// The memory for responses and events that are not sent yet, in bytes.
    pub fn response_memory(&self) -> &Quota {
        &self.response_memory
    }

    /// Charges the memory of a parsed part of a request to the access token with this name. A small part
    /// needs no permit.
    ///
    /// Fails with status 503 instead of waiting, because the request would occupy the memory meanwhile.
    pub fn charge_parsed(&self, name: &str, bytes: usize) -> Result<Option<Permit>, Problem> {
        if bytes <= BODY_BYTES_FREE {
            return Ok(None);
        }

        match self.parsed_memory.try_acquire(name, bytes) {
            Some(permit) => Ok(Some(permit)),
            None => {
                Err(Problem::overloaded(name, "watches and requests with many keys or headers"))
            }
        }
    }

    /// The metrics of the API.
    pub fn metrics(&self) -> &ApiMetrics {
        &self.metrics
    }

    /// The service of the cluster.
    pub fn service(&self) -> &'static ServiceVTable {
        self.service
    }

    pub fn issued_cookies(&self) -> &IssuedCookies {
        &self.issued_cookies
    }

    /// The name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.config.cluster
    }

    /// Maximum size of the body of a request, in bytes. It leaves room for the syntax of JSON.
    pub fn body_bytes_max(&self) -> usize {
        2 * self.config.value_bytes_max.unwrap_or(VALUE_BYTES_DEFAULT)
    }

    /// The host of the member in this process, if there is one.
    pub fn shared_host(&self) -> Option<&SharedHost> {
        self.member?;
        Some(&self.in_process.as_ref()?.host)
    }

    /// Notes that the cluster has answered a session that has now seen these updates.
    pub fn note_served(&self, seen: &Timestamp) {
        self.pool().record_served(seen);
    }

    /// Notes that a request has failed because no replica can get all of these updates.
    pub fn note_unreachable(&self, needed: Timestamp) {
        lock(&self.unreachable).record(needed);
    }

    fn is_unreachable(&self, needed: &Timestamp) -> bool {
        let pool = self.pool();
        lock(&self.unreachable).contains(needed, |failed| pool.has_served(failed))
    }

    fn pool(&self) -> MutexGuard<'_, Pool<PooledConnection>> {
        lock(&self.pool)
    }

    /// Borrows a session, and lets `merge` add the client's session tokens to it.
    ///
    /// A request can block if it needs a quorum, or if earlier responses did not cover its tokens. Each kind
    /// gets only a part of the sessions, so that the other requests continue during a partition.
    pub async fn begin_with_tokens<T>(
        self: &Arc<Self>,
        rights: &Rights,
        needs_quorum: bool,
        merge: impl Fn(&Session) -> Result<T, Problem>,
    ) -> Result<(Session, T), Problem> {
        let session = self.begin(rights).await?;
        let merged = merge(&session)?;
        let needed = session.seen();
        let is_served = self.pool().has_served(&needed);
        if is_served && !needs_quorum {
            return Ok((session, merged));
        }
        drop((session, merged));

        // The turn for the tokens comes first, so that blocked tokens cannot take all turns for a quorum.
        let token_turn =
            if is_served { None } else { self.take_unserved_turn(rights, &needed).await? };
        let quorum_turn =
            if needs_quorum { Some(take_turn(&self.quorum_turns, rights).await?) } else { None };

        let mut session = self.begin(rights).await?;
        session.unserved = token_turn.map(|turn| Box::new(Unserved { needed, _turn: turn }));
        session._quorum_turn = quorum_turn;

        let merged = merge(&session)?;
        Ok((session, merged))
    }

    /// Takes the turn of a request that may block on these updates. Returns `None` if the site turns out to
    /// have them, so that the request needs no such turn.
    ///
    /// If they are known to be unreachable, the request would only delay those with other tokens. A few such
    /// requests still go to the cluster, so that we notice when the updates arrive. The others fail at once.
    async fn take_unserved_turn(
        self: &Arc<Self>,
        rights: &Rights,
        needed: &Timestamp,
    ) -> Result<Option<Permit>, Problem> {
        if !self.is_unreachable(needed) {
            if let Some(turn) = self.unserved_turns.try_acquire(rights.token_name(), 1) {
                return Ok(Some(turn));
            }

            // The turns may all belong to blocked tokens, behind which a healthy one must not queue. A
            // catch-up tells the two apart. If it fails, the request gets its own error at its turn.
            let _ = self.begin(rights).await?.share_catch_up(None).await;
            if self.pool().has_served(needed) {
                return Ok(None);
            }

            let turn = take_turn(&self.unserved_turns, rights).await?;
            // A request ahead of this one may have failed meanwhile.
            if !self.is_unreachable(needed) {
                return Ok(Some(turn));
            }
        }

        match self.probe_turns.try_acquire(rights.token_name(), 1) {
            Some(turn) => Ok(Some(turn)),
            None => Err(ClientError::SessionLost { may_take_effect: false }.into()),
        }
    }

    /// Borrows a session. Fails with status 503 if none becomes free within [`ANSWER_TIMEOUT`], if a new one
    /// cannot connect, or if the replica in this process has ended.
    pub async fn begin(self: &Arc<Self>, rights: &Rights) -> Result<Session, Problem> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(ClientError::Refused(Refusal::ReadOnly).into());
        }

        let turn = take_turn(&self.turns, rights).await?;
        let idle = self.pool().lend();
        let connection = match idle {
            Some(connection) => connection,
            None => Box::pin(self.connect_for_pool()).await.map_err(|error| {
                let reason = format!("the server has no connection to its cluster: {error}");
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no_cluster", reason)
            })?,
        };

        self.exchange_configuration(&connection);
        self.prefer_home(&connection);
        let stranded = lock(&self.stranded).clone();
        connection.with_session(|session| session.set_stranded_updates(stranded.clone()));

        Ok(Session {
            loss_count: connection.with_session(|session| session.loss_count()),
            connection: Some(connection),
            sessions: Arc::clone(self),
            stranded: stranded.map(Box::new),
            may_get_answer: false,
            _turn: turn,
            _quorum_turn: None,
            unserved: None,
        })
    }

    /// Converts a body, an answer or an event of this size in bytes from or to JSON, for the access token
    /// with this name.
    ///
    /// A replica builds large answers faster than we convert them, and each one occupies memory outside the
    /// quota until its request runs. So a conversion lets the other requests run first, and leaves a thread
    /// to them. Access tokens take turns, so that one with many conversions does not hold up the others.
    pub async fn convert<T>(&self, name: &str, bytes: usize, conversion: impl FnOnce() -> T) -> T {
        if bytes <= SMALL_ANSWER_BYTES_MAX {
            return conversion();
        }

        let _permit = self.conversions.acquire(name, 1, Duration::MAX).await;
        // In this task, the yield would end with the second poll of `repoll.rs`, before any other request.
        let _ = task::spawn(task::yield_now()).await;
        conversion()
    }

    /// Opens a session outside the pool.
    pub async fn connect(&self) -> Result<AsyncConnection, ConnectError> {
        let builder = ClientBuilder::new(self.service, &self.config).keys(self.credentials.keys());
        let member = self.member;
        let builder = builder.adapt_setup(move |setup| setup.for_pool(member));
        let client = AsyncConnection::connect(builder.in_process(self.in_process.clone())).await?;
        if member.is_some() {
            return Ok(client);
        }

        self.exchange_configuration(&client);
        let knowledge = self.knowledge();
        client.with_session(|session| knowledge.suggest_timeline(session));
        Ok(client)
    }

    /// Returns what the sessions have learnt. Lock it before any session.
    pub fn knowledge(&self) -> MutexGuard<'_, SharedKnowledge> {
        lock(&self.knowledge)
    }

    /// Returns the home of a gateway for a new watch, which keeps it in existence.
    pub fn join_home(&self) -> Arc<Home> {
        let mut shared = lock(&self.home);
        let home = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&home);
        home
    }

    /// Refuses all further requests, because the replica in this process has ended.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Shares the newest timeline and cluster configuration between a session and the pool, both ways.
    ///
    /// This lets new and idle sessions find the cluster after all members that they know have left. If a
    /// replica runs in this process, each session learns the configuration from that replica instead.
    pub fn exchange_configuration(&self, client: &AsyncConnection) {
        if self.member.is_none() {
            let mut knowledge = self.knowledge();
            client.with_session(|session| knowledge.exchange_timelines(session));
        }
        if self.in_process.is_none() {
            let mut knowledge = self.knowledge();
            client.with_session(|session| knowledge.exchange_configuration(session));
        }
    }

    async fn connect_for_pool(&self) -> Result<PooledConnection, ConnectError> {
        let client = self.connect().await?;
        if let (Some(replica), None) = (&self.config.replica, self.member) {
            // Prefer the local replica, or its subscribers and the client's next request would wait for
            // gossip. A read replica has the first index after the members.
            let local = replica.id.min(self.config.membership().replicas);
            client.with_session(|session| session.prefer(ReplicaId(local)));
        }
        Ok(Box::new(client))
    }

    /// Lets a gateway's session prefer the replica of the open watches, or else the fastest one.
    fn prefer_home(&self, connection: &AsyncConnection) {
        if self.in_process.is_some() {
            return;
        }

        let home = lock(&self.home).upgrade().and_then(|home| home.replica());
        connection.with_session(|session| match home {
            Some(replica) => session.prefer(replica),
            None if self.config.replica.is_none() => session.end_preference(),
            // A gateway with the config file of a replica keeps its last preference.
            None => {}
        });
    }
}

/// Waits for one slot of a concurrency limit, and charges it to the client's access token.
async fn take_turn(turns: &Quota, rights: &Rights) -> Result<Permit, Problem> {
    let turn = turns.acquire(rights.token_name(), 1, ANSWER_TIMEOUT).await;
    turn.ok_or_else(|| Problem::overloaded(rights.token_name(), "requests in progress"))
}

impl Session {
    /// Returns the session token for a response, dated so that a later update can reuse it.
    pub fn dated_token(&self) -> SessionToken {
        self.note_token();
        AsyncConnection::dated_token(self)
    }

    /// Returns the session token for a client that is about to send an update with an idempotency key.
    pub fn token_for_update(&self) -> SessionToken {
        self.note_token();
        AsyncConnection::token_for_update(self)
    }

    /// Tells the watches of a gateway that a client gets the token of this session.
    fn note_token(&self) {
        if self.sessions.in_process.is_none() {
            let mut knowledge = self.sessions.knowledge();
            self.with_session(|session| knowledge.note_token(session));
        }
    }

    /// Does the work that a request needs before it is sent.
    pub async fn prepare(self, preparation: Option<Preparation>) -> Result<Self, ClientError> {
        match preparation {
            None => Ok(self),
            Some(Preparation::SharedCatchUp(order)) => self.share_catch_up(order).await,
            Some(Preparation::OwnCatchUp(order)) => {
                let context = self.catch_up(order, Scope::Site).await?;
                self.adopt_catch_up(&context);
                Ok(self)
            }
            Some(Preparation::Context(context)) => {
                let context = self.catch_up_with(context).await?;
                self.adopt_catch_up(&context);
                Ok(self)
            }
            Some(Preparation::Synchronize) => self.synchronize().await.map(|()| self),
        }
    }

    /// Makes a new session depend on the updates that the replicas of this site hold now. The session
    /// must have no tokens, because other requests would wait until these are verified and reachable.
    ///
    /// A catch-up continues if its client disconnects, because other requests wait for it. The oldest request
    /// runs it, so on a busy server each one would otherwise begin it again, just before its client gives up.
    pub async fn share_catch_up(self, order: Option<Order>) -> Result<Self, ClientError> {
        let started = self.sessions.started;
        let arrived = started.elapsed();
        let shared = Arc::clone(&self.sessions.catch_ups[SharedCatchUp::index(order)]);
        let mut shared = shared.lock_owned().await;

        let (session, result) = match shared.result_for(arrived) {
            Some(result) => {
                drop(shared);
                (self, result)
            }
            None => {
                run_to_end(async move {
                    let begun = started.elapsed();
                    let result = self.catch_up(order, Scope::Site).await;
                    shared.record(begun, result.clone());
                    (self, result)
                })
                .await
            }
        };

        session.adopt_catch_up(&result?);
        // The site has these updates, so the client's next request need not queue with those that block.
        session.sessions.note_served(&session.seen());
        Ok(session)
    }

    /// Asks the nearest replica for the current period, the numbered window within which replicas recognise a
    /// retry. The session has seen nothing afterwards.
    pub async fn learn_period(&mut self) -> Result<(), ClientError> {
        self.catch_up(None, Scope::Nearest).await?;
        if let Some(connection) = &mut self.connection {
            connection.restart();
        }
        Ok(())
    }

    /// Sends an update, and returns the session with the result.
    ///
    /// If the client disconnects, the update keeps its turn and its permits for `memory` until it ends.
    pub async fn send_update(
        self,
        operation: Operation,
        memory: impl Send + 'static,
    ) -> (Self, Result<Output, ClientError>) {
        run_to_end(async move {
            let result = self.execute(operation).await;
            drop(memory);
            (self, result)
        })
        .await
    }

    /// Sends a query, and returns its answer with the encoded size in bytes.
    pub async fn send_query(
        &mut self,
        operation: Operation,
    ) -> Result<(ErasedAnswer, usize), ClientError> {
        let sent_at = Instant::now();
        self.may_get_answer = true;
        let result = self.execute(operation).await;
        // Each copy of a retried query can get an answer.
        self.may_get_answer = sent_at.elapsed() >= self.sessions.config.retry_after();

        let Output::Answer { answer, .. } = result? else {
            unreachable!("a query ends with its answer")
        };
        // An answer that cannot be encoded is charged only once it is JSON.
        let bytes = answer.size().unwrap_or(0);
        self.may_get_answer &= bytes > SMALL_ANSWER_BYTES_MAX;
        Ok((answer, bytes))
    }
}

/// Runs work that is not cancelled with its request.
fn run_to_end<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> ToEnd<T> {
    ToEnd(Some(Box::pin(work.in_current_span())))
}

/// Work that moves to a task of its own if it is dropped before its end. Hardly any client disconnects, so a
/// task for all work would cost an allocation and two wake-ups in vain.
struct ToEnd<T: Send + 'static>(Option<Pin<Box<dyn Future<Output = T> + Send>>>);

impl<T: Send> Future for ToEnd<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        // Take the work out, so that it is not continued after a panic.
        let mut work = self.0.take().expect("a future is not polled after its end");
        let result = work.as_mut().poll(cx);
        if result.is_pending() {
            self.0 = Some(work);
        }
        result
    }
}

impl<T: Send> Drop for ToEnd<T> {
    fn drop(&mut self) {
        // Without a runtime, the session has stopped anyway.
        if let Some(work) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(work);
        }
    }
}

impl Deref for Session {
    type Target = AsyncConnection;

    fn deref(&self) -> &Self::Target {
        self.connection.as_ref().expect("it is there until the session is dropped")
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            let stranded = connection.with_session(|session| session.stranded_updates());
            if stranded.as_ref() != self.stranded.as_deref() {
                *lock(&self.sessions.stranded) = stranded;
            }

            if connection.with_session(|session| session.loss_count()) > self.loss_count {
                match &self.unserved {
                    Some(unserved) => self.sessions.note_unreachable(unserved.needed.clone()),
                    // Updates that we have served are gone, so their tokens must count as blocking again.
                    None => self.sessions.pool().forget_served(),
                }
            }

            self.sessions.exchange_configuration(&connection);
            if !self.may_get_answer {
                self.sessions.pool().give_back(connection);
            }
        }
    }
}
