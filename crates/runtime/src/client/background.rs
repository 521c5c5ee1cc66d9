//! Sends posted updates from a background task, so that they make progress while the client is idle.
//!
//! The task has a session of its own. Each update carries the timestamp of its client, and the
//! client's next request waits for the task and merges its timestamp. So both act as one session.
//!
//! A *posted* update is one whose caller does not wait for the acknowledgement. A session is *lost* if it has
//! seen updates that no reachable replica can get. `async_connection.rs` starts the task and handles such
//! losses.

use super::{
    QuicConnection,
    builder::open_sender,
    driver::{Driver, Signal},
};
use chinwag_node::{
    client::{CausalContext, ClientError, ClientSetup, Operation, Route, Session},
    config::Config,
    protocol::ErasedOp,
    transport::Clock,
    wire::SessionToken,
};
use chinwag_proto::{
    Refusal,
    causal::{RequestId, Serial},
};
use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::{Notify, oneshot},
    task::JoinHandle,
    time::timeout,
};
use tracing::{Level, debug, enabled, error};

/// Maximum number of posted updates that are pending: neither acknowledged nor failed.
pub(super) const POSTED_MAX: usize = 1_024;

/// The client's handle to the task. If the handle is dropped, the task still sends the queued updates.
pub(super) struct BackgroundSender {
    shared: Arc<Shared>,
    /// The identifier of the next update. It is known in advance, because the task uses exactly one serial
    /// number per update.
    next: RequestId,
    /// Dropping this end of the channel tells the task that no further update follows.
    open: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// Waits for the results of the updates that were posted before its creation, but not for later ones.
pub(super) struct Barrier {
    shared: Arc<Shared>,
    /// The barrier opens when this many updates have a result.
    target: u64,
}

/// The state that the task shares with the client and the barriers.
struct Shared {
    /// Lock order: `state` before `driver`.
    state: Mutex<State>,
    driver: Driver,
    /// Wakes the task when an update is queued.
    queued: Notify,
    /// Wakes the barriers when an update finishes or the session is lost.
    progressed: Notify,
    /// The [`Session::loss_count`] of the client's session to which the updates belong.
    loss_count: u64,
}

#[derive(Default)]
struct State {
    /// The pending updates, oldest first. Only the first one is in flight.
    queue: VecDeque<Posted>,
    /// The number of updates that were acknowledged or have failed.
    finished: u64,
    /// The acknowledged updates, kept until the client adopts them.
    acknowledged: Option<Acknowledged>,
    /// The first update that failed, and its error, until the client has reported it.
    failed: Option<(RequestId, ClientError)>,
    /// The number of updates that failed after the one in `failed`.
    further_failures: usize,
    /// How long the client waits for each acknowledgement.
    timeout: Duration,
    /// Whether the session of the task or that of its client is lost. The task then sends nothing more.
    is_lost: bool,
}

/// The updates that the task's session has seen.
enum Acknowledged {
    Verified(Box<CausalContext>),
    /// After the removal of a member, a reply can leave the session with timestamps that it has yet to check
    /// for lost updates. Only a token keeps them apart.
    Unverified(SessionToken),
}

/// A queued update, with the task's monotonic time and the client's dependencies at the moment of posting.
#[derive(Clone)]
struct Posted {
    id: RequestId,
    op: ErasedOp,
    posted_at: Duration,
    context: CausalContext,
}

impl BackgroundSender {
    /// Starts the task for the updates of this client.
    pub fn start(config: &Config, client: &QuicConnection) -> io::Result<Self> {
        let signal = Arc::<Signal>::default();
        let connection = open_sender(config, client, Arc::clone(&signal).into())?;
        let loss_count = client.session.loss_count();
        let ClientSetup { client, incarnation, .. } = connection.session.setup();
        let serial = Serial { incarnation: incarnation.into(), number: 0 };

        let shared = Arc::new(Shared {
            state: Mutex::default(),
            driver: Driver::spawn(connection, signal),
            queued: Notify::new(),
            progressed: Notify::new(),
            loss_count,
        });
        let (open, closed) = oneshot::channel();
        let task = tokio::spawn(Arc::clone(&shared).run(closed));
        Ok(Self { shared, next: RequestId { client, serial }, open, task })
    }

    pub fn set_route(&self, route: Route) {
        self.shared.driver.lock().connection.set_route(route);
    }

    /// See [`Session::keep_dependencies`].
    pub fn keep_dependencies(&self) {
        self.shared.driver.lock().connection.session.keep_dependencies();
    }

    /// Returns whether the task has lost its session.
    pub fn is_lost(&self) -> bool {
        self.shared.lock().is_lost
    }

    /// Returns whether the client has begun another session since the start of the task.
    pub fn is_outdated(&self, session: &Session) -> bool {
        session.loss_count() != self.shared.loss_count
    }

    /// Drops the updates of a lost session.
    pub fn abandon(self) {
        debug!("stopping the sender of posted updates, because its session is lost");
        self.task.abort();
        self.shared.on_session_lost();
        // Clear the queue so that dropping it logs nothing, because the client reports the loss itself.
        self.shared.lock().queue.clear();
    }

    pub fn set_timeout(&self, timeout: Duration) {
        self.shared.lock().timeout = timeout;
    }

    /// Queues an update that depends on everything that the session has seen. Returns the operation if the
    /// queue is full, or if the session is lost or has a session token that no replica has verified yet.
    pub fn post(&mut self, session: &mut Session, op: ErasedOp) -> Result<RequestId, ErasedOp> {
        let mut state = self.shared.lock();
        if state.queue.len() >= POSTED_MAX || state.is_lost || self.is_outdated(session) {
            return Err(op);
        }
        // A posted update has no deadline, so a context that no member has would block the queue forever.
        if session.lacks_context_of(&op) {
            return Err(op);
        }
        let Some(context) = session.delegate() else { return Err(op) };

        state.timeout = session.timeout();
        let id = self.next;
        self.next.serial.number += 1;
        let posted_at = self.shared.driver.lock().connection.clock.now();
        state.queue.push_back(Posted { id, op, posted_at, context });
        drop(state);

        self.shared.queued.notify_one();
        Ok(id)
    }

    pub fn is_idle(&self) -> bool {
        self.shared.lock().queue.is_empty()
    }

    /// Returns a barrier that opens when at most `pending_max` of the updates posted so far are pending.
    pub fn barrier(&self, pending_max: usize) -> Barrier {
        let target = self.next.serial.number.saturating_sub(pending_max as u64);
        Barrier { shared: Arc::clone(&self.shared), target }
    }

    /// Waits until the queue is empty, or until one update times out.
    pub async fn close(self) {
        drop(self.open);
        let _ = self.task.await;
    }
}

impl Barrier {
    /// Waits until the barrier opens, or until one update times out.
    pub async fn wait(&self) {
        self.shared.wait_until(|state| state.finished >= self.target || state.is_lost).await;
    }

    /// Makes the session see the acknowledged updates.
    ///
    /// Errors: the barrier is not open, the session is lost, or an update has failed since the last call.
    pub fn finish(self, session: &mut Session) -> Result<(), ClientError> {
        let mut state = self.shared.lock();
        let is_current = session.loss_count() == self.shared.loss_count;
        if is_current && let Some(acknowledged) = state.acknowledged.take() {
            match acknowledged {
                Acknowledged::Verified(context) => session.adopt(&context),
                Acknowledged::Unverified(token) => session
                    .merge_own_token(&token)
                    .map_err(|_| ClientError::Refused(Refusal::UnknownSession))?,
            }
        }

        if state.is_lost || !is_current {
            return Err(ClientError::SessionLost { may_take_effect: true });
        }
        if state.finished < self.target {
            return Err(ClientError::OutcomeUnknown {
                id: state.queue[0].id,
                is_ordered: false,
                refused: self.shared.driver.lock().connection.session.last_refusal(),
                cause: None,
                missing: None,
            });
        }
        state.take_failure().map_or(Ok(()), Err)
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn on_session_lost(&self) {
        self.lock().is_lost = true;
        self.progressed.notify_waiters();
    }

    /// Waits until `is_done` holds, or until one update times out.
    async fn wait_until(&self, is_done: impl Fn(&State) -> bool) {
        loop {
            let progress = self.progressed.notified();
            if is_done(&self.lock()) {
                return;
            }

            let limit = self.lock().timeout;
            if timeout(limit, progress).await.is_err() {
                return;
            }
        }
    }

    /// Sends updates until the session is lost. After `closed` fires, it also stops when the queue is empty
    /// or an update times out.
    async fn run(self: Arc<Self>, closed: oneshot::Receiver<()>) {
        let end = async {
            let _ = closed.await;
            self.wait_until(|state| state.queue.is_empty() || state.is_lost).await;
        };
        tokio::select! {
            biased;
            () = self.send_all() => {}
            () = end => {}
        }
    }

    async fn send_all(&self) {
        while !self.lock().is_lost {
            let next = self.lock().queue.front().cloned();
            match next {
                Some(posted) => self.send(posted).await,
                None => self.queued.notified().await,
            }
        }
    }

    /// Retries the first update of the queue until it is stored or permanently refused.
    async fn send(&self, Posted { id, op, posted_at, context }: Posted) {
        self.driver.lock().connection.session.send_for(&context);
        let result = self.driver.execute(Operation::Persistent(op), Some(posted_at)).await;
        if matches!(result, Err(ClientError::SessionLost { .. })) {
            return self.on_session_lost();
        }

        let mut state = self.lock();
        state.queue.pop_front();
        state.finished += 1;
        match result {
            Ok(_) => {
                let session = &mut self.driver.lock().connection.session;
                state.acknowledged = Some(match session.delegate() {
                    Some(context) => Acknowledged::Verified(Box::new(context)),
                    None => Acknowledged::Unverified(session.token()),
                });
            }
            Err(_) if state.failed.is_some() => state.further_failures += 1,
            Err(error) => state.failed = Some((id, error)),
        }
        self.progressed.notify_waiters();
    }
}

/// Reports the lost updates, after both the client and the task have ended.
impl Drop for State {
    fn drop(&mut self) {
        if let Some(failure) = self.take_failure() {
            report_loss(&failure.to_string());
        }
        if let Some(Posted { id, .. }) = self.queue.front() {
            let later = self.queue.len() - 1;
            report_loss(&format!(
                "posted update {id} may or may not take effect, and {later} later ones were not sent"
            ));
        }
    }
}

impl State {
    fn take_failure(&mut self) -> Option<ClientError> {
        let (id, cause) = self.failed.take()?;
        let further = std::mem::take(&mut self.further_failures);
        Some(ClientError::PostFailed { id, cause: Box::new(cause), further })
    }
}

/// Logs lost updates when no caller is left to receive an error. Falls back to standard error if logging is
/// off.
fn report_loss(loss: &str) {
    let text = format!("a client was dropped: {loss}. Call `flush` first to handle this error");
    if enabled!(Level::ERROR) {
        error!("{text}");
    } else {
        let _ = writeln!(io::stderr(), "chinwag: {text}");
    }
}
