//! Sends the updates of `post` on a thread, so that they need no further call of their client.
//!
//! The thread has a session and a socket of its own. Each update carries the timestamp of its client, and the
//! client's next request waits for the thread and merges its timestamp. So both act as one session.

use super::Client;
use crate::{
    client::{self, UdpClient},
    config::{self, Config},
    net::STOP_POLL,
    net::{self, Clock, Process, Role, SystemClock},
    protocol::{ClusterSecret, Refusal, ReplicaId, RequestId, Service, Timestamp},
    session::{ClientError, Route, Session, Trust},
};
use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    task::Waker,
    thread,
    time::Duration,
};
use tracing::{Level, enabled, error};

/// The client's end of the thread. Dropping it waits for the queue, and reports lost updates.
pub(crate) struct Poster<S: Service> {
    shared: Arc<Shared<S>>,
    /// The identifier of the next update. The thread uses exactly one number for each.
    next: RequestId,
    /// How long the client waits for each acknowledgement.
    patience: Duration,
    process: Process,
}

struct Shared<S: Service> {
    state: Mutex<State<S>>,
    changed: Condvar,
}

struct State<S: Service> {
    /// The updates without a result. The first one is in progress.
    queue: VecDeque<Posted<S>>,
    /// The last refusal of the update in progress.
    refused: Option<Refusal>,
    /// The timestamp of the acknowledged updates and their cluster, until the client has merged it.
    seen: Option<(Timestamp, Option<ClusterSecret>)>,
    /// The first update that failed, and its error, until the client has reported it.
    failed: Option<(RequestId, ClientError)>,
    /// The number of updates that failed after this one.
    further_failures: usize,
    route: Route,
    is_closed: bool,
    waker: Option<Waker>,
}

#[derive(Clone)]
struct Posted<S: Service> {
    id: RequestId,
    op: S::Op,
    seen: Timestamp,
    secret: Option<ClusterSecret>,
    first_choice: Option<ReplicaId>,
}

impl<S: Service> Poster<S> {
    /// Starts the thread for the updates of this session.
    pub fn start(config: &Config, session: &Session<S>) -> io::Result<Self> {
        let mut setup = session.setup.clone();
        let socket = net::client_transport(setup.replicas.iter().flatten())?;
        let (mut lookups, found) = config.lookups();
        lookups.is_ipv6 = socket.local_addr()?.is_ipv6();
        let mut transport = config::sealed(config, Role::Client, socket)?;
        setup.front_end = transport.begin_session(client::random_client_id()?);
        let mut client = Client::new(setup, transport, SystemClock::default());
        client.continue_lookups(lookups, found);
        client.core.nearest.preferred = session.nearest.preferred;
        let next = client.core.id(0);
        let state = State {
            queue: VecDeque::new(),
            refused: None,
            seen: None,
            failed: None,
            further_failures: 0,
            route: session.route,
            is_closed: false,
            waker: None,
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() });
        let of_thread = Arc::clone(&shared);
        thread::Builder::new().name("chinwag-post".into()).spawn(move || of_thread.run(client))?;
        Ok(Self {
            shared,
            next,
            patience: session.setup.give_up_after,
            process: Process::current(),
        })
    }

    /// Adopts the route and the timeout of the session.
    pub fn configure(&mut self, session: &Session<S>) {
        self.patience = session.setup.give_up_after;
        if self.process.is_current() {
            self.shared.lock().route = session.route;
        }
    }

    /// Queues an update that depends on everything that the session has seen.
    pub fn post(&mut self, session: &mut Session<S>, op: S::Op) -> RequestId {
        let id = self.next;
        self.next.serial.number += 1;
        let seen = session.state.ts.clone();
        let first_choice = session.first_choice.take();
        let secret = session.trust.secret();
        self.shared.lock().queue.push_back(Posted { id, op, seen, secret, first_choice });
        self.shared.changed.notify_all();
        id
    }

    /// Returns the number of updates without a result.
    pub fn open(&self) -> usize {
        self.shared.lock().queue.len()
    }

    /// Waits until at most `open_max` updates have no result, or until one of them takes too long.
    pub fn wait(&self, open_max: usize) {
        loop {
            let state = self.shared.lock();
            let open = state.queue.len();
            if open <= open_max {
                return;
            }
            let is_unchanged = |state: &mut State<S>| state.queue.len() == open;
            let waited = self.shared.changed.wait_timeout_while(state, self.patience, is_unchanged);
            if waited.unwrap_or_else(PoisonError::into_inner).1.timed_out() {
                return;
            }
        }
    }

    /// Waits as [`Poster::wait`] does, without blocking the thread.
    #[cfg(feature = "tokio")]
    pub async fn wait_async(&self, open_max: usize) {
        use std::{future::poll_fn, task::Poll};
        loop {
            let open = self.open();
            let progress = poll_fn(|context| {
                let mut state = self.shared.lock();
                state.waker = Some(context.waker().clone());
                if state.queue.len() < open { Poll::Ready(()) } else { Poll::Pending }
            });
            if open <= open_max || tokio::time::timeout(self.patience, progress).await.is_err() {
                return;
            }
        }
    }

    /// Makes the session see the acknowledged updates.
    ///
    /// Errors: more than `open_max` updates have no result, or an update has failed since the last call.
    pub fn collect(&self, session: &mut Session<S>, open_max: usize) -> Result<(), ClientError> {
        let mut state = self.shared.lock();
        if let Some((seen, secret)) = state.seen.take()
            && secret.is_none_or(|secret| session.trust.on_reply(secret, &session.state.ts))
        {
            session.state.ts.merge(&seen);
        }
        if state.queue.len() > open_max {
            let id = state.queue[0].id;
            return Err(ClientError::OutcomeUnknown { id, refused: state.refused, missing: None });
        }
        state.take_failure().map_or(Ok(()), Err)
    }
}

impl<S: Service> Drop for Poster<S> {
    fn drop(&mut self) {
        // After a fork, the parent sends the updates, and the lock can be held forever.
        if !self.process.is_current() {
            return;
        }
        self.wait(0);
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
    }
}

impl<S: Service> Shared<S> {
    fn lock(&self) -> MutexGuard<'_, State<S>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, mut client: UdpClient<S>) {
        while let Some(posted) = self.next() {
            let id = posted.id;
            let Some(result) = self.send(&mut client, posted) else { return };
            let mut state = self.lock();
            state.queue.pop_front();
            state.refused = None;
            match result {
                Ok(()) => state.seen = Some((client.seen().clone(), client.core.trust.secret())),
                Err(_) if state.failed.is_some() => state.further_failures += 1,
                Err(error) => state.failed = Some((id, error)),
            }
            let waker = state.waker.take();
            drop(state);
            self.changed.notify_all();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    /// Waits for an update. Returns `None` when the client has ended.
    fn next(&self) -> Option<Posted<S>> {
        let is_idle = |state: &mut State<S>| state.queue.is_empty() && !state.is_closed;
        let state = self.changed.wait_while(self.lock(), is_idle).ok()?;
        state.queue.front().filter(|_| !state.is_closed).cloned()
    }

    /// Repeats an update until it is stored or finally refused. Returns `None` when the client has ended.
    fn send(
        &self,
        client: &mut UdpClient<S>,
        posted: Posted<S>,
    ) -> Option<Result<(), ClientError>> {
        client.take_mail();
        if posted.secret.is_some() && posted.seen.weight() > 0 {
            client.core.trust = Trust::of(posted.secret);
        }
        client.core.state.ts.merge(&posted.seen);
        client.core.first_choice = posted.first_choice;
        client.core.set_route(self.lock().route);
        let ticket = client.core.begin_without_timeout(client.clock.now(), posted.op);
        loop {
            client.advance(client.clock.now() + STOP_POLL);
            let result = client.core.poll(client.clock.now(), ticket);
            // After an error with an unknown outcome, the update stays open.
            if let Some(result) = result.filter(|_| client.core.open() == 0) {
                return Some(result.and_then(|end| client.core.outcome(end)).map(drop));
            }
            let mut state = self.lock();
            if state.is_closed {
                return None;
            }
            state.refused = client.core.attempts.values().find_map(|attempts| attempts.reason);
            client.core.set_route(state.route);
        }
    }
}

impl<S: Service> State<S> {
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
