//! Shares a connection between concurrent calls. `async_connection.rs` builds the client's requests on it.
//!
//! A caller sends its request itself, under a lock. One task handles all replies and timers, and wakes only
//! the callers whose results have arrived. The task is idle while no call is open.
//!
//! This driver runs the client's session. The socket below it has a separate driver, in `quic/driver/`.

use super::{QuicConnection, connection::OperationResult};
use chinwag_node::{
    client::{ClientError, Operation, OperationId},
    transport::Clock,
};
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    task::Wake,
    time::Duration,
};
use tokio::{
    sync::{Notify, oneshot},
    task::{AbortHandle, coop::consume_budget},
    time::sleep,
};

/// A connection with its task. Dropping this value closes the connection and aborts the task.
pub(super) struct Driver {
    state: Arc<Mutex<State>>,
    task: AbortHandle,
}

/// The state that the callers share with the task.
pub(super) struct State {
    pub connection: QuicConnection,
    /// One entry for each operation in progress.
    callers: BTreeMap<OperationId, oneshot::Sender<OperationResult>>,
    signal: Arc<Signal>,
    /// When the task's timer fires, or `None` while the task is idle. The timer is allowed to fire early, so
    /// that most requests need neither reset it nor wake the task.
    wake_at: Option<Duration>,
    /// True once the task has ended, for example because its runtime has shut down.
    pub is_stopped: bool,
}

/// Wakes the task of a [`Driver`].
#[derive(Default)]
pub(super) struct Signal(Notify);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

impl Driver {
    /// Starts the task on the current runtime. The transport must report its messages to `signal`.
    pub fn spawn(connection: QuicConnection, signal: Arc<Signal>) -> Self {
        let state = Arc::new(Mutex::new(State {
            connection,
            callers: BTreeMap::new(),
            signal: Arc::clone(&signal),
            wake_at: None,
            is_stopped: false,
        }));
        let task = Task { state: Arc::downgrade(&state), signal };
        Self { state, task: tokio::spawn(task.run()).abort_handle() }
    }

    /// Locks the connection. Call [`State::notify`] after a change that can end operations or move deadlines.
    pub fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Runs an operation. Dropping the future cancels it.
    ///
    /// `posted_at` is when the application requested the operation, on the connection's clock.
    /// `None` means now.
    pub async fn execute(
        &self,
        operation: Operation,
        posted_at: Option<Duration>,
    ) -> OperationResult {
        let (caller, result) = oneshot::channel();
        let id = self.lock().submit(operation, posted_at, caller)?;

        let mut call = Call { driver: self, id, result };
        (&mut call.result).await.expect("each operation ends with a result")
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl State {
    /// Hands the results to their callers, and wakes the task if it would miss a deadline.
    pub fn notify(&mut self) {
        self.deliver_results();
        if self.callers.is_empty() {
            return;
        }

        let now = self.connection.clock.now();
        if !self.timer_fires_by(now, self.connection.next_deadline(now)) {
            self.signal.0.notify_one();
        }
    }

    fn submit(
        &mut self,
        operation: Operation,
        posted_at: Option<Duration>,
        caller: oneshot::Sender<OperationResult>,
    ) -> Result<OperationId, ClientError> {
        if self.is_stopped {
            return Err(ClientError::Stopped);
        }

        let submitted = self.connection.submit(operation, posted_at);
        if let Ok(id) = submitted {
            self.callers.insert(id, caller);
        }
        // Even a failed submission may have read the replies to other calls.
        self.notify();
        submitted
    }

    /// Handles the messages and deadlines. Returns the new duration of the timer, if it has to be set.
    fn step(&mut self) -> Option<Duration> {
        if self.callers.is_empty() {
            self.wake_at = None;
            return None;
        }

        let has_more = self.connection.drain_inbox();
        let now = self.connection.clock.now();
        if self.connection.handle_timeouts(now) || has_more {
            self.signal.0.notify_one();
        }
        self.deliver_results();

        let deadline = self.connection.next_deadline(now);
        if self.timer_fires_by(now, deadline) {
            return None;
        }
        self.wake_at = Some(deadline);
        Some(deadline.saturating_sub(now))
    }

    /// Returns whether the timer is still pending and fires no later than `deadline`.
    fn timer_fires_by(&self, now: Duration, deadline: Duration) -> bool {
        self.wake_at.is_some_and(|at| now < at && at <= deadline)
    }

    fn deliver_results(&mut self) {
        while let Some((id, result)) = self.connection.results.pop_first() {
            if let Some(caller) = self.callers.remove(&id) {
                let _ = caller.send(result);
            }
        }
    }
}

/// An operation in progress. Dropping this value cancels it.
struct Call<'a> {
    driver: &'a Driver,
    id: OperationId,
    result: oneshot::Receiver<OperationResult>,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.result.is_terminated() {
            return;
        }

        let mut state = self.driver.lock();
        if state.callers.remove(&self.id).is_some() {
            let _ = state.connection.cancel(self.id);
            state.notify();
        }
    }
}

/// The background task of a [`Driver`], which handles replies and timers.
struct Task {
    state: Weak<Mutex<State>>,
    signal: Arc<Signal>,
}

impl Task {
    async fn run(self) {
        let mut timer = pin!(sleep(Duration::ZERO));
        let mut is_armed = false;
        loop {
            tokio::select! {
                biased;
                // A stream of messages must not starve the other tasks.
                () = self.signal.0.notified() => consume_budget().await,
                () = &mut timer, if is_armed => is_armed = false,
            }

            let Some(state) = self.state.upgrade() else { return };
            let mut state = lock(&state);
            if !is_armed {
                state.wake_at = None;
            }
            if let Some(wait) = state.step() {
                timer.set(sleep(wait));
                is_armed = true;
            }
        }
    }
}

/// Fails the open calls as a timeout would, because callers on another runtime would wait forever.
impl Drop for Task {
    fn drop(&mut self) {
        let Some(state) = self.state.upgrade() else { return };
        let mut state = lock(&state);
        state.is_stopped = true;

        // Cancel the newest call first, because ending an older request would send the next queued one.
        while let Some((id, caller)) = state.callers.pop_last() {
            let _ = caller.send(state.connection.cancel(id));
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
