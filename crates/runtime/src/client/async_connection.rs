//! The type-erased requests of a client, which are compiled once for all services. `driver.rs` runs their
//! operations, and `background.rs` sends the posted updates.
//!
//! A *posted* update is one whose caller does not wait for the acknowledgement. A session is *lost* if it has
//! seen updates that no reachable replica can get. It normally *starts over* as a session that has seen
//! nothing. A *named* session never does, because its user has asked for those updates with a session token.
//! To *catch up* is to make the session depend on the updates that the replicas hold now.

use super::{
    ClientBuilder, ConnectError,
    background::{BackgroundSender, POSTED_MAX},
    builder::Addresses,
    connection::{expect_acknowledgement, expect_answer},
    driver::{Driver, Signal},
};
use crate::net::LOOKUP_POLL;
use chinwag_node::{
    client::{
        Acknowledged, CausalContext, ClientError, Operation, Output, Route, Scope, Session,
        SessionKind,
    },
    config::Config,
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery, ErasedService},
    transport::Clock,
    wire::{Notification, SessionError, SessionToken, Since, Status, SubscribeError},
};
use chinwag_proto::{
    causal::{ClientId, ReplicaId, RequestId, Timestamp},
    service::{Order, Service},
};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{runtime::Handle, time::sleep};

/// The type-erased session behind a [`Client`](super::Client), where its requests are documented. The
/// additional methods serve the HTTP API.
pub struct AsyncConnection {
    driver: Driver,
    id: ClientId,
    /// Lock order: `posts` before `driver`.
    posts: Mutex<Posts>,
    /// The settings and the runtime with which the first `post` starts the background sender.
    config: Box<Config>,
    runtime: Handle,
}

/// The state of `post` that all clones of a client share.
#[derive(Default)]
struct Posts {
    sender: Option<BackgroundSender>,
    /// How often a [`ClientError::PostFailed`] was taken from the background sender, by any clone.
    failure_count: u64,
    last_failure: Option<ClientError>,
}

impl AsyncConnection {
    /// Resolves the host names of the replicas and creates the session. Its first request connects to them.
    pub async fn connect(builder: ClientBuilder<Self>) -> Result<Self, ConnectError> {
        let mut addresses = Addresses::look_up(builder.config());
        while addresses.must_wait() {
            sleep(LOOKUP_POLL).await;
        }

        let config = Box::new(builder.config().clone());
        let signal = Arc::<Signal>::default();
        let (connection, id) = builder.open(addresses, Some(Arc::clone(&signal).into()))?;
        let driver = Driver::spawn(connection, signal);
        Ok(Self { driver, id, posts: Mutex::default(), config, runtime: Handle::current() })
    }

    // ---- settings and tokens ----

    pub(crate) fn set_route(&self, route: Route) {
        self.driver.lock().connection.set_route(route);
        if let Some(sender) = &self.posts().sender {
            sender.set_route(route);
        }
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) {
        self.driver.lock().connection.set_timeout(timeout);
        if let Some(sender) = &self.posts().sender {
            sender.set_timeout(timeout);
        }
    }

    /// Returns the timestamp of all updates that the session has seen.
    pub fn seen(&self) -> Timestamp {
        self.driver.lock().connection.seen().clone()
    }

    pub(crate) fn token(&self) -> SessionToken {
        self.driver.lock().connection.token()
    }

    /// Returns a session token that includes the current time, so that a later update with an idempotency key
    /// can reuse the token.
    #[cfg(feature = "http")]
    pub(crate) fn dated_token(&self) -> SessionToken {
        let connection = &self.driver.lock().connection;
        connection.session.token_with_time(connection.clock.now())
    }

    /// See [`Session::token_for_update`].
    #[cfg(feature = "http")]
    pub(crate) fn token_for_update(&self) -> SessionToken {
        let connection = &self.driver.lock().connection;
        connection.session.token_for_update(connection.clock.now())
    }

    /// See [`Session::adopt_catch_up`].
    pub fn adopt_catch_up(&self, context: &CausalContext) {
        let connection = &mut self.driver.lock().connection;
        connection.session.adopt_catch_up(connection.clock.now(), context);
    }

    pub(crate) fn merge_token(&self, token: &SessionToken) -> Result<(), SessionError> {
        // First handle any session loss that the background sender has noticed, because it predates this
        // token.
        self.loss_count();
        self.driver.lock().connection.merge_token(token)?;
        self.share_kind();
        Ok(())
    }

    /// Copies the session's kind to the background sender, because a token can change it to `Named`.
    fn share_kind(&self) {
        if let Some(sender) = &self.posts().sender
            && self.with_session(|session| session.kind()) == SessionKind::Named
        {
            sender.keep_dependencies();
        }
    }

    /// Returns how often the session was lost.
    ///
    /// This also propagates a loss in both directions: if the background sender has lost its session, this
    /// one starts over unless it is named, and if this one has started over, the sender is abandoned.
    pub(super) fn loss_count(&self) -> u64 {
        let mut posts = self.posts();
        if let Some(sender) = &posts.sender {
            let is_outdated = || self.with_session(|session| sender.is_outdated(session));
            if sender.is_lost() && !is_outdated() {
                self.start_over();
            }
            if is_outdated()
                && let Some(sender) = posts.sender.take()
            {
                sender.abandon();
            }
        }
        self.with_session(|session| session.loss_count())
    }

    /// See [`Session::start_over`].
    pub(super) fn start_over(&self) {
        self.interrupt(Session::start_over);
    }

    /// Gives access to the tokens and settings of the session. Operations go through
    /// [`AsyncConnection::execute`].
    pub fn with_session<R>(&self, access: impl FnOnce(&mut Session) -> R) -> R {
        access(&mut self.driver.lock().connection.session)
    }

    /// Begins another session that has seen nothing: see [`Session::restart`].
    pub fn restart(&self) {
        self.interrupt(|session, now| session.restart(now, self.id));
    }

    /// Returns whether the connection's task has ended, so that every request fails with
    /// [`ClientError::Stopped`].
    #[cfg(feature = "http")]
    pub(crate) fn is_stopped(&self) -> bool {
        self.driver.lock().is_stopped
    }

    /// Applies `change`, which aborts the session's open operations, and wakes their callers.
    fn interrupt(&self, change: impl FnOnce(&mut Session, Duration)) {
        let mut state = self.driver.lock();
        let connection = &mut state.connection;
        change(&mut connection.session, connection.clock.now());
        connection.process_output();
        state.notify();
    }

    pub(crate) fn subscribe(
        &self,
        query: &ErasedQuery,
        since: Since,
    ) -> Result<(), SubscribeError> {
        let mut state = self.driver.lock();
        state.connection.subscribe(query, since)?;
        state.notify();
        drop(state);
        self.share_kind();
        Ok(())
    }

    // ---- requests ----

    pub(crate) async fn update(&self, op: ErasedOp) -> Result<Acknowledged<ErasedOp>, ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.execute(Operation::Update(op)).await.map(expect_acknowledgement)
    }

    pub(crate) async fn query(&self, query: ErasedQuery) -> Result<ErasedAnswer, ClientError> {
        self.query_with_ts(query).await.map(|(answer, _)| answer)
    }

    /// Returns an answer with its timestamp. The session's own timestamp may be ahead of the answer's,
    /// because of concurrent calls.
    pub(super) async fn query_with_ts(
        &self,
        query: ErasedQuery,
    ) -> Result<(ErasedAnswer, Timestamp), ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.execute(Operation::Query(query)).await.map(expect_answer)
    }

    pub(crate) async fn post(&self, op: ErasedOp) -> Result<RequestId, ClientError> {
        self.wait_for_posted(POSTED_MAX - 1).await.map_err(ClientError::for_later_request)?;
        self.execute(Operation::Drain).await.map_err(ClientError::for_later_request)?;

        let needs_catch_up = self.with_session(|session| session.check_update(&op))?;
        if needs_catch_up && self.posts().sender.as_ref().is_none_or(BackgroundSender::is_idle) {
            self.catch_up(Some(ErasedService::order(&op)), Scope::Site).await?;
        }

        match self.try_post(op) {
            Ok(id) => Ok(id),
            Err(op) => self.update(op).await.map(|done| done.id),
        }
    }

    pub(crate) async fn flush(&self) -> Result<(), ClientError> {
        self.wait_for_posted(0).await?;
        self.execute(Operation::Flush).await.map(drop)
    }

    /// Catches up before an update of the given order, or before a query if `order` is `None`. Other sessions
    /// can adopt the returned context.
    pub(crate) async fn catch_up(
        &self,
        order: Option<Order>,
        scope: Scope,
    ) -> Result<CausalContext, ClientError> {
        let Output::CaughtUp(context) = self.execute(Operation::CatchUp(order, scope)).await?
        else {
            unreachable!("a catch-up ends with its context")
        };
        Ok(*context)
    }

    /// Catches up until the session has seen the updates in the context of a causal update.
    #[cfg(feature = "http")]
    pub(crate) async fn catch_up_with(
        &self,
        context: Timestamp,
    ) -> Result<CausalContext, ClientError> {
        let Output::CaughtUp(context) = self.execute(Operation::CatchUpWith(context)).await? else {
            unreachable!("a catch-up ends with its context")
        };
        Ok(*context)
    }

    pub(crate) async fn synchronize(&self) -> Result<(), ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.execute(Operation::Synchronize).await.map(drop)
    }

    pub(crate) async fn next_notification(&self) -> Result<Option<Notification>, ClientError> {
        loop {
            self.execute(Operation::AwaitNotification).await?;
            let session = &mut self.driver.lock().connection.session;
            let notification = session.take_notification();
            // If a concurrent call has taken the notification, wait for the next one.
            if notification.is_some() || !session.is_subscribed() {
                return Ok(notification);
            }
        }
    }

    /// Returns the status of each replica, or `None` for those that do not answer in time.
    pub async fn statuses(&self, wait: Duration) -> Vec<Option<Status>> {
        let result = self.execute(Operation::StatusOfAll { wait }).await;
        self.driver.lock().connection.statuses_from(result)
    }

    pub(super) async fn status(&self, replica: ReplicaId, wait: Duration) -> Option<Status> {
        let result = self.execute(Operation::Status { replicas: vec![replica], wait }).await;
        self.driver.lock().connection.statuses_from(result).into_iter().nth(replica.index())?
    }

    /// See [`Session::freeze_time`](chinwag_node::client::Session::freeze_time).
    pub fn freeze_time(&self) -> u64 {
        let connection = &mut self.driver.lock().connection;
        connection.session.freeze_time(connection.clock.now())
    }

    /// Runs an operation of the session. Dropping the future cancels it.
    pub async fn execute(&self, operation: Operation) -> Result<Output, ClientError> {
        self.driver.execute(operation, None).await
    }

    // ---- posted updates ----

    pub(super) fn failure_count(&self) -> u64 {
        self.posts().failure_count
    }

    /// Returns the last report of a failed post, if there were more than `known` reports.
    pub(super) fn last_failure_after(&self, known: u64) -> Option<ClientError> {
        let posts = self.posts();
        if posts.failure_count > known { posts.last_failure.clone() } else { None }
    }

    pub(super) fn take_background(&self) -> Option<BackgroundSender> {
        self.posts().sender.take()
    }

    /// Queues an update for the background sender. Returns the operation if its caller must wait for the
    /// reply instead.
    fn try_post(&self, op: ErasedOp) -> Result<RequestId, ErasedOp> {
        if ErasedService::order(&op) != Order::Causal {
            return Err(op);
        }

        let mut posts = self.posts();
        let connection = &mut self.driver.lock().connection;
        if posts.sender.is_none() {
            let _context = self.runtime.enter();
            posts.sender = BackgroundSender::start(&self.config, connection).ok();
        }

        let Some(sender) = &mut posts.sender else { return Err(op) };
        sender.post(&mut connection.session, op)
    }

    /// Waits until at most `pending_max` of the updates posted so far are still pending.
    async fn wait_for_posted(&self, pending_max: usize) -> Result<(), ClientError> {
        let barrier = self.posts().sender.as_ref().map(|sender| sender.barrier(pending_max));
        let Some(barrier) = barrier else { return Ok(()) };
        barrier.wait().await;

        // Hold the lock, so that another clone's flush cannot return before the failure is recorded.
        let mut posts = self.posts();
        let result = self.with_session(|session| barrier.finish(session));
        if let Err(failure @ ClientError::PostFailed { .. }) = &result {
            posts.last_failure = Some(failure.clone());
            posts.failure_count += 1;
        }

        // A named session never starts over, so if its sender is lost, only the sender is replaced.
        if result.is_err()
            && self.with_session(|session| session.kind()) == SessionKind::Named
            && let Some(sender) = posts.sender.take_if(|sender| sender.is_lost())
        {
            sender.abandon();
        }
        result
    }

    fn posts(&self) -> MutexGuard<'_, Posts> {
        self.posts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
