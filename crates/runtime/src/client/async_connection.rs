//! Drives one connection from any number of futures.
//!
//! No future has a special role, because its owner may stop polling it at any time. Each one takes the lock,
//! handles the messages and timers of all, and waits without the lock. So dropping a future between two
//! steps loses nothing.

use super::{
    ClientBuilder, ConnectError, POSTED_MAX, QuicConnection,
    connection::{OperationResult, acknowledgement, answer},
};
use crate::net::{LOOKUP_POLL, Process};
use chinwag_node::{
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery},
    session::{
        Acknowledged, CausalContext, ClientError, IdempotencyKey, Operation, OperationId, Output,
        Route, Session,
    },
    transport::Clock,
    wire::{Notification, SessionError, SessionToken, Since, Status, SubscribeError},
};
use chinwag_proto::{ClientId, Order, RequestId, Timestamp};
use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    task::Wake,
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{sleep, timeout},
};

/// The session behind an [`AsyncClient`](super::AsyncClient), which documents its requests. The HTTP server
/// uses the further methods.
pub struct AsyncConnection {
    connection: Mutex<QuicConnection>,
    /// Wakes all futures after a message, and after a step that may have ended their operations or changed
    /// the next deadline.
    changed: Arc<Changes>,
    id: ClientId,
    /// A copy outside the lock, because the child of a `fork` may find the lock held forever.
    process: Process,
    /// The number of reports of failed posts to any clone. It is outside the locks for the same reason.
    failure_count: AtomicU64,
    last_failure: Mutex<Option<ClientError>>,
}

struct Changes(Notify);

impl Wake for Changes {
    fn wake(self: Arc<Self>) {
        self.0.notify_waiters();
    }
}

impl AsyncConnection {
    /// Looks up the names of the replicas. The first request connects to them.
    pub async fn connect(builder: ClientBuilder<Self>) -> Result<Self, ConnectError> {
        let mut addresses = builder.look_up();
        while addresses.must_wait() {
            sleep(LOOKUP_POLL).await;
        }
        let changed = Arc::new(Changes(Notify::new()));
        let (connection, id) = builder.open(addresses, Some(Arc::clone(&changed).into()))?;
        Ok(Self {
            connection: Mutex::new(connection),
            changed,
            id,
            process: Process::current(),
            failure_count: AtomicU64::new(0),
            last_failure: Mutex::new(None),
        })
    }

    // ---- settings and tokens ----

    pub(crate) fn set_route(&self, route: Route) {
        self.lock().set_route(route);
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) {
        self.lock().set_timeout(timeout);
    }

    /// Returns the timestamp of all updates that the session has seen.
    pub fn seen(&self) -> Timestamp {
        self.lock().seen().clone()
    }

    pub(crate) fn token(&self) -> SessionToken {
        self.lock().token()
    }

    /// Returns a token with the present time, which an update with an idempotency key can take over.
    #[cfg(feature = "http")]
    pub(crate) fn dated_token(&self) -> SessionToken {
        let connection = self.lock();
        connection.session.token_at(chinwag_node::transport::Clock::time_ms(&connection.clock))
    }

    pub(crate) fn merge_token(&self, token: &SessionToken) -> Result<(), SessionError> {
        self.lock().merge_token(token)
    }

    /// Gives access to the tokens and settings of the session. Operations go through
    /// [`AsyncConnection::execute`].
    pub fn with_session<R>(&self, access: impl FnOnce(&mut Session) -> R) -> R {
        access(&mut self.lock().session)
    }

    /// Begins another session that has seen nothing: see [`Session::restart`].
    pub fn restart(&self) {
        let connection = &mut *self.lock();
        connection.session.restart(connection.clock.now(), self.id);
        connection.take_output();
        self.changed.0.notify_waiters();
    }

    pub(crate) fn subscribe(
        &self,
        query: &ErasedQuery,
        since: Since,
    ) -> Result<(), SubscribeError> {
        self.lock().subscribe(query, since)?;
        self.changed.0.notify_waiters();
        Ok(())
    }

    // ---- requests ----

    pub(crate) async fn update(&self, op: ErasedOp) -> Result<Acknowledged<ErasedOp>, ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.execute(Operation::Update(op)).await.map(acknowledgement)
    }

    /// Sends an update that any client can repeat: with the same key and after the same session token, it
    /// takes effect once.
    ///
    /// The update depends on exactly the updates that the session has seen. The session does not repeat it
    /// after an error, and must have no other call meanwhile.
    pub async fn update_with_key(
        &self,
        key: &IdempotencyKey,
        op: ErasedOp,
    ) -> Result<Acknowledged<ErasedOp>, ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        let operation = Operation::Keyed { key: key.clone(), client: key.client_id(), op };
        self.execute(operation).await.map(acknowledgement)
    }

    pub(crate) async fn query(&self, query: ErasedQuery) -> Result<ErasedAnswer, ClientError> {
        self.query_with_ts(query).await.map(|(answer, _)| answer)
    }

    /// Returns an answer with its timestamp. Other calls can have made the session see more.
    pub(super) async fn query_with_ts(
        &self,
        query: ErasedQuery,
    ) -> Result<(ErasedAnswer, Timestamp), ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.execute(Operation::Query(query)).await.map(answer)
    }

    pub(crate) async fn post(&self, op: ErasedOp) -> Result<RequestId, ClientError> {
        self.wait_for_posted(POSTED_MAX - 1).await.map_err(ClientError::for_later_request)?;
        self.execute(Operation::Flush).await.map_err(ClientError::for_later_request)?;
        let catch_up = self.lock().prepare_post(&op)?;
        if let Some(catch_up) = catch_up {
            self.execute(catch_up).await?;
        }
        let posted = self.lock().try_post(op);
        match posted {
            Ok(id) => Ok(id),
            Err(op) => self.update(op).await.map(|done| done.id),
        }
    }

    pub(crate) async fn flush(&self) -> Result<(), ClientError> {
        self.wait_for_posted(0).await?;
        self.execute(Operation::Flush).await.map(drop)
    }

    /// Catches up for an update of this order, or with `None` for a query. Other sessions can adopt the
    /// result.
    pub(crate) async fn catch_up(
        &self,
        order: Option<Order>,
    ) -> Result<CausalContext, ClientError> {
        let Output::CaughtUp(context) = self.execute(Operation::CatchUp(order)).await? else {
            unreachable!("a catch-up ends with its context")
        };
        Ok(context)
    }

    pub(crate) async fn synchronize(&self) -> Result<(), ClientError> {
        self.wait_for_posted(0).await.map_err(ClientError::for_later_request)?;
        self.execute(Operation::Synchronize).await.map(drop)
    }

    pub(crate) async fn next_notification(&self) -> Result<Option<Notification>, ClientError> {
        loop {
            self.execute(Operation::AwaitNotification).await?;
            let session = &mut self.lock().session;
            let notification = session.take_notification();
            // Otherwise, another future has taken the notification.
            if notification.is_some() || !session.is_subscribed() {
                return Ok(notification);
            }
        }
    }

    /// Returns the status of each replica, or `None` for those that do not answer in time.
    pub async fn statuses(&self, wait: Duration) -> Vec<Option<Status>> {
        let result = self.execute(Operation::StatusOfAll { wait }).await;
        self.lock().statuses_of(result)
    }

    async fn wait_for_posted(&self, open_max: usize) -> Result<(), ClientError> {
        let barrier = self.lock_in_own_process()?.posted_barrier(open_max)?;
        let Some(barrier) = barrier else { return Ok(()) };
        barrier.wait_async().await;
        let mut connection = self.lock();
        let result = barrier.finish(&mut connection.session);
        // Under the lock, so that a flush of another clone cannot end before the failure is kept.
        if let Err(failure @ ClientError::PostFailed { .. }) = &result {
            *self.last_failure.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(failure.clone());
            self.failure_count.fetch_add(1, Ordering::SeqCst);
        }
        result
    }

    pub(super) fn failure_count(&self) -> u64 {
        self.failure_count.load(Ordering::SeqCst)
    }

    /// Returns the last report of a failed post, if there were more than `known` reports.
    pub(super) fn last_failure_after(&self, known: u64) -> Option<ClientError> {
        let last = self.last_failure.lock().unwrap_or_else(PoisonError::into_inner);
        if self.failure_count() > known { last.clone() } else { None }
    }

    /// Runs an operation of the session. Dropping the future cancels it.
    pub async fn execute(&self, operation: Operation) -> Result<Output, ClientError> {
        let id = self.lock_in_own_process()?.submit(operation);
        self.changed.0.notify_waiters();
        Call { owner: self, id: id?, has_ended: false }.result().await
    }

    fn lock_in_own_process(&self) -> Result<MutexGuard<'_, QuicConnection>, ClientError> {
        if self.process.is_current() { Ok(self.lock()) } else { Err(ClientError::Forked) }
    }

    fn lock(&self) -> MutexGuard<'_, QuicConnection> {
        self.connection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for AsyncConnection {
    fn drop(&mut self) {
        let connection = self.connection.get_mut().unwrap_or_else(PoisonError::into_inner);
        if self.process.is_current()
            && let (Some(background), Ok(runtime)) =
                (connection.take_background(), Handle::try_current())
        {
            // Dropping the background sender waits for its queue, which must not block other tasks.
            runtime.spawn_blocking(|| drop(background));
        }
    }
}

/// An operation in progress. Dropping this value cancels it.
struct Call<'a> {
    owner: &'a AsyncConnection,
    id: OperationId,
    has_ended: bool,
}

impl Call<'_> {
    async fn result(mut self) -> OperationResult {
        let changed = &self.owner.changed.0;
        loop {
            let (wait, change) = {
                let connection = &mut *self.owner.lock();
                if let Some(result) = connection.take_result(self.id) {
                    self.has_ended = true;
                    return result;
                }
                // Created under the lock and before the inbox is read, so that it misses no later step of
                // another future, and no later message.
                let change = changed.notified();
                let has_received = connection.receive(Duration::ZERO);
                let now = connection.clock.now();
                if connection.handle_timeouts(now) || has_received {
                    changed.notify_waiters();
                    continue;
                }
                (connection.next_deadline(now).saturating_sub(now), change)
            };
            let _ = timeout(wait, change).await;
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let Ok(mut connection) = self.owner.lock_in_own_process() else { return };
        let _ = connection.cancel(self.id);
        self.owner.changed.0.notify_waiters();
    }
}
