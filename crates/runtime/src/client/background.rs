//! Sends the updates of `post` on a thread, so that they need no further call of their client.
//!
//! The thread has a session of its own. Each update carries the timestamp of its client, and the
//! client's next request waits for the thread and merges its timestamp. So both act as one session.

use super::{AnyTransport, ClientClock, Connection, QuicConnection};
use crate::{
    net::{ClientOptions, Process, STOP_POLL},
    settings,
};
use chinwag_node::{
    config::Config,
    protocol::{ErasedOp, ErasedService},
    session::{CausalContext, ClientError, Operation, Route, Session},
    transport::Clock,
};
use chinwag_proto::{Order, Refusal, RequestId, Serial, Service};
use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread::JoinHandle,
    time::Duration,
};
use tracing::{Level, enabled, error};

/// Maximum number of posted updates without a result.
pub const POSTED_MAX: usize = 1_024;

/// The client's end of the thread. Dropping it waits for the queue, and reports lost updates.
pub(super) struct BackgroundSender {
    shared: Arc<Shared>,
    /// The identifier of the next update. The thread uses exactly one number for each.
    next: RequestId,
    /// How long the client waits for each acknowledgement.
    timeout: Duration,
    process: Process,
    thread: JoinHandle<()>,
}

/// Waits for the results of the updates that were posted before its creation, but not for later ones.
pub(super) struct Barrier {
    shared: Arc<Shared>,
    /// The barrier opens when this many updates have a result.
    target: u64,
    timeout: Duration,
}

struct Shared {
    /// Not to be read under the lock of `state`, because a virtual network takes that lock under its own.
    clock: ClientClock,
    state: Mutex<State>,
    changed: Condvar,
    #[cfg(feature = "tokio")]
    progressed: tokio::sync::Notify,
}

struct State {
    /// The updates without a result. The first one is in progress.
    queue: VecDeque<Posted>,
    /// The number of updates with a result.
    finished: u64,
    /// The last refusal of the update in progress.
    refused: Option<Refusal>,
    /// The acknowledged updates, until the client has adopted them.
    acknowledged: Option<CausalContext>,
    /// The first update that failed, and its error, until the client has reported it.
    failed: Option<(RequestId, ClientError)>,
    /// The number of updates that failed after this one.
    further_failures: usize,
    route: Route,
    is_closed: bool,
}

#[derive(Clone)]
struct Posted {
    id: RequestId,
    op: ErasedOp,
    time_ms: u64,
    context: CausalContext,
}

impl BackgroundSender {
    /// Starts the thread for the updates of this session.
    pub fn start(config: &Config, session: &Session) -> io::Result<Self> {
        let mut setup = session.setup();
        let is_ipv6 = setup.replicas.iter().flatten().any(|address| address.is_ipv6());
        let (mut lookups, found) = settings::lookups(config);
        lookups.is_ipv6 = is_ipv6;
        let clock = ClientClock::of(config);
        let options = ClientOptions { is_ipv6, ..settings::client_options(config)? };
        let transport = AnyTransport::open(&clock, options, None)?;
        setup.client = clock.new_id()?;
        let serial = Serial { incarnation: setup.incarnation.into(), number: 0 };
        let next = RequestId { client: setup.client, serial };
        let timeout = setup.give_up_after;
        let mut connection = Connection::new(setup, transport, clock.clone());
        connection.session.begin_at_nearest();
        connection.continue_lookups(lookups, found);
        if let Some(replica) = session.preferred() {
            connection.prefer(replica);
        }
        let shared = Arc::new(Shared {
            clock,
            state: Mutex::new(State {
                queue: VecDeque::new(),
                finished: 0,
                refused: None,
                acknowledged: None,
                failed: None,
                further_failures: 0,
                route: session.route(),
                is_closed: false,
            }),
            changed: Condvar::new(),
            #[cfg(feature = "tokio")]
            progressed: tokio::sync::Notify::new(),
        });
        let of_thread = Arc::clone(&shared);
        let thread = shared.clock.spawn("chinwag-post", move || of_thread.run(connection))?;
        Ok(Self { shared, next, timeout, process: Process::current(), thread })
    }

    pub fn set_route(&self, route: Route) {
        if self.process.is_current() {
            self.shared.lock().route = route;
        }
    }

    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Queues an update that depends on everything that the session has seen. Returns the operation if the
    /// queue is full, or if the session has a token that is not verified.
    pub fn post(&mut self, session: &mut Session, op: ErasedOp) -> Result<RequestId, ErasedOp> {
        let time_ms = self.shared.clock.time_ms();
        let mut state = self.shared.lock();
        if state.queue.len() >= POSTED_MAX {
            return Err(op);
        }
        let Some(context) = session.delegate() else { return Err(op) };
        self.timeout = session.timeout();
        let id = self.next;
        self.next.serial.number += 1;
        state.queue.push_back(Posted { id, op, time_ms, context });
        drop(state);
        self.shared.changed.notify_all();
        Ok(id)
    }

    pub fn is_idle(&self) -> bool {
        self.shared.lock().queue.is_empty()
    }

    /// Returns the barrier that opens when at most `open_max` of the updates so far have no result.
    pub fn barrier(&self, open_max: usize) -> Barrier {
        let target = self.next.serial.number.saturating_sub(open_max as u64);
        Barrier { shared: Arc::clone(&self.shared), target, timeout: self.timeout }
    }
}

impl Drop for BackgroundSender {
    fn drop(&mut self) {
        // After a fork, the parent sends the updates, and the lock can be held forever.
        if !self.process.is_current() {
            return;
        }
        self.barrier(0).wait();
        let mut state = self.shared.lock();
        state.is_closed = true;
        self.shared.changed.notify_all();
        if let Some(failure) = state.take_failure() {
            report(&failure.to_string());
        }
        if let Some(Posted { id, .. }) = state.queue.front() {
            let later = state.queue.len() - 1;
            report(&format!(
                "posted update {id} may or may not take effect, and {later} later ones were not sent"
            ));
        }
        drop(state);
        self.shared.clock.let_finish(&self.thread);
    }
}

impl Barrier {
    /// Waits until the barrier opens, or until one update takes too long.
    pub fn wait(&self) {
        let mut finished = self.shared.lock().finished;
        while finished < self.target {
            let before = finished;
            finished =
                self.shared.wait(self.timeout, move |state| state.finished != before).finished;
            if finished == before {
                return;
            }
        }
    }

    /// Waits as [`Barrier::wait`] does, without blocking the thread.
    #[cfg(feature = "tokio")]
    pub async fn wait_async(&self) {
        loop {
            let progress = self.shared.progressed.notified();
            let is_open = self.shared.lock().finished >= self.target;
            if is_open || tokio::time::timeout(self.timeout, progress).await.is_err() {
                return;
            }
        }
    }

    /// Makes the session see the acknowledged updates.
    ///
    /// Errors: the barrier is not open, or an update has failed since the last call.
    pub fn finish(self, session: &mut Session) -> Result<(), ClientError> {
        let mut state = self.shared.lock();
        if let Some(acknowledged) = state.acknowledged.take() {
            session.adopt(&acknowledged);
        }
        if state.finished < self.target {
            let Posted { id, op, .. } = &state.queue[0];
            let is_ordered = ErasedService::order(op) != Order::Causal;
            return Err(ClientError::OutcomeUnknown {
                id: *id,
                is_ordered,
                refused: state.refused,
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

    /// Waits until the state has a property, at most for `time`.
    fn wait(
        self: &Arc<Self>,
        time: Duration,
        is_over: impl Fn(&State) -> bool + Send + 'static,
    ) -> MutexGuard<'_, State> {
        if self.clock.network.is_some() {
            let shared = Arc::clone(self);
            self.clock.park(time, move || is_over(&shared.lock()));
            return self.lock();
        }
        let waited = self.changed.wait_timeout_while(self.lock(), time, |state| !is_over(state));
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    fn run(self: &Arc<Self>, mut connection: QuicConnection) {
        while let Some(posted) = self.next() {
            let id = posted.id;
            let Some(result) = self.send(&mut connection, posted) else { return };
            let mut state = self.lock();
            state.queue.pop_front();
            state.finished += 1;
            state.refused = None;
            match result {
                Ok(()) => state.acknowledged = connection.session.delegate(),
                Err(_) if state.failed.is_some() => state.further_failures += 1,
                Err(error) => state.failed = Some((id, error)),
            }
            drop(state);
            self.changed.notify_all();
            #[cfg(feature = "tokio")]
            self.progressed.notify_waiters();
        }
    }

    /// Waits for an update. Returns `None` when the client has ended.
    fn next(self: &Arc<Self>) -> Option<Posted> {
        let state = self.wait(Duration::MAX, |state| !state.queue.is_empty() || state.is_closed);
        if state.is_closed { None } else { state.queue.front().cloned() }
    }

    /// Repeats an update until it is stored or finally refused. Returns `None` when the client has ended.
    fn send(
        &self,
        connection: &mut QuicConnection,
        posted: Posted,
    ) -> Option<Result<(), ClientError>> {
        connection.session.adopt(&posted.context);
        connection.set_route(self.lock().route);
        let id = match connection.submit_made_at(posted.time_ms, Operation::Persistent(posted.op)) {
            Ok(id) => id,
            Err(error) => return Some(Err(error)),
        };
        loop {
            if let Some(result) = connection.wait_until(id, connection.clock.now() + STOP_POLL) {
                return Some(result.map(drop));
            }
            let mut state = self.lock();
            if state.is_closed {
                return None;
            }
            state.refused = connection.session.last_refusal();
            connection.set_route(state.route);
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

/// Reports a loss that no caller can receive: to the log, or to standard error in a program without a log.
fn report(loss: &str) {
    let text = format!("a client was dropped: {loss}. Call `flush` first to handle this error");
    if enabled!(Level::ERROR) {
        error!("{text}");
    } else {
        let _ = writeln!(io::stderr(), "chinwag: {text}");
    }
}
