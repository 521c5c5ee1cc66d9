//! The threads that wait for the socket and the timers of an endpoint, which holds all connections of that
//! socket (`quic/endpoint.rs`).
//!
//! A thread that waits for a message reads the socket itself, because a thread switch would double the
//! latency of a request to a nearby replica. If several threads wait, one of them, the *poller*, reads for
//! all, and the *followers* sleep. If no thread waits, a background thread takes over, so that a slow disk or
//! an idle program does not stall the connections.
//!
//! The crate `quinn` would always switch threads, and would need tokio for blocking clients. Inside a tokio
//! runtime, a task plays the role of the waiting thread: see `task.rs`.

mod task;

use super::{endpoint::Endpoint, inbox::Inbox, lock};
use crate::net::socket::UdpSocket;
use chinwag_node::transport::Address;
use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
    task::{Wake, Waker},
    thread::{self, JoinHandle, Thread},
    time::{Duration, Instant},
};

/// The background thread reads the socket if no other thread has waited for it this long.
const TAKE_OVER_AFTER: Duration = Duration::from_millis(10);

/// How often a thread reads the socket if messages from its own process keep it from ever waiting.
const READ_INTERVAL: Duration = Duration::from_millis(1);

/// The longest single wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// An endpoint with its background thread. Dropping this value closes all connections and the socket.
pub(super) struct Driver {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    tasks: Mutex<Vec<task::Task>>,
}

struct Shared {
    socket: Arc<UdpSocket>,
    state: Mutex<State>,
}

struct State {
    endpoint: Endpoint,
    /// When the poller will wake up, or `None` if no thread is waiting for the socket.
    poller_wakes_at: Option<Instant>,
    /// The other threads that wait for a message.
    followers: Vec<Thread>,
    /// When a thread other than the background thread has last read the socket, or waited for a message.
    last_polled_at: Option<Instant>,
    is_closed: bool,
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Driver {
    pub fn start(socket: Arc<UdpSocket>, endpoint: Endpoint) -> io::Result<Self> {
        let state = State {
            endpoint,
            poller_wakes_at: None,
            followers: Vec::new(),
            last_polled_at: None,
            is_closed: false,
        };
        let shared = Arc::new(Shared { socket, state: Mutex::new(state) });

        let background = Arc::clone(&shared);
        let thread = thread::Builder::new().name("chinwag-quic".into());
        let thread = thread.spawn(move || background.run_in_background())?;
        Ok(Self { shared, thread: Some(thread), tasks: Mutex::default() })
    }

    pub fn socket(&self) -> &UdpSocket {
        &self.shared.socket
    }

    /// Calls `access` while holding the endpoint's lock.
    pub fn with<R>(&self, access: impl FnOnce(&mut Endpoint) -> R) -> R {
        access(&mut lock(&self.shared.state).endpoint)
    }

    /// See [`Transport::flush`](chinwag_node::transport::Transport::flush).
    pub fn flush(&self) -> io::Result<()> {
        let state = &mut *lock(&self.shared.state);
        let now = Instant::now();
        let is_read_due = state.last_polled_at.is_some_and(|at| now >= at + READ_INTERVAL);
        state.endpoint.flush(now);

        if is_read_due && state.poller_wakes_at.is_none() {
            state.last_polled_at = Some(now);
            state.handle_events(true)?;
            state.endpoint.flush(Instant::now());
        }

        self.shared.reschedule_poller(state);
        match state.endpoint.problems.send_error.take() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Waits at most `wait` for a message in this inbox, or until the inbox is woken.
    pub fn receive(&self, inbox: &Inbox, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        if let Some(message) = inbox.pop() {
            return Ok(Some(message));
        }

        let end = Instant::now() + wait.min(WAIT_MAX);
        let mut state = lock(&self.shared.state);
        let result = loop {
            let result;
            (state, result) = self.shared.wait(state, inbox, end);
            let now = Instant::now();
            state.last_polled_at = Some(now);

            let message = inbox.pop();
            if result.is_err() || message.is_some() || inbox.take_interruption() || now >= end {
                break result.map(|()| message);
            }
        };

        state.hand_over();
        result
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let mut state = lock(&self.shared.state);
        state.is_closed = true;
        state.endpoint.close(Instant::now());
        drop(state);

        self.shared.socket.interrupt();
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic of this thread was reported when it happened.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn run_in_background(&self) {
        let mut state = lock(&self.state);
        while !state.is_closed {
            let now = Instant::now();
            let is_polled = state.poller_wakes_at.is_some()
                || !state.followers.is_empty()
                || state.last_polled_at.is_some_and(|at| now < at + TAKE_OVER_AFTER);
            if !is_polled {
                let result;
                (state, result) = self.read(state, None, now + WAIT_MAX);
                state.hand_over();
                if result.is_ok() {
                    continue;
                }
            }

            drop(state);
            thread::park_timeout(TAKE_OVER_AFTER);
            state = lock(&self.state);
        }
    }

    /// Waits once for a message in `inbox`: as the poller if there is none, and otherwise as a follower.
    fn wait<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        inbox: &Inbox,
        end: Instant,
    ) -> (MutexGuard<'a, State>, io::Result<()>) {
        let now = Instant::now();
        let has_poller = state.poller_wakes_at.is_some();
        // A caller that does not block skips the flush, so that acknowledgements can share a datagram with
        // its replies.
        if now >= end {
            let result = if has_poller { Ok(()) } else { state.handle_events(true) };
            return (state, result);
        }
        if !has_poller {
            return self.read(state, Some(inbox), end);
        }

        state.endpoint.flush(now);
        self.reschedule_poller(&mut state);

        let me = thread::current();
        state.followers.push(me.clone());
        drop(state);

        if inbox.set_waker(Some(Arc::new(Unpark(me.clone())).into())) {
            thread::park_timeout(end - now);
        }
        inbox.set_waker(None);

        let mut state = lock(&self.state);
        state.followers.retain(|follower| follower.id() != me.id());
        (state, Ok(()))
    }

    /// Becomes the poller: waits for a datagram, a timer or a message in `inbox`, and then handles the
    /// events.
    fn read<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        inbox: Option<&Inbox>,
        end: Instant,
    ) -> (MutexGuard<'a, State>, io::Result<()>) {
        let now = Instant::now();
        state.endpoint.flush(now);
        let wake_at = state.endpoint.deadline().map_or(end, |deadline| deadline.min(end));
        state.poller_wakes_at = Some(wake_at);
        drop(state);

        let waker = || Waker::from(Arc::clone(&self.socket));
        let must_wait = inbox.is_none_or(|inbox| inbox.set_waker(Some(waker())));
        let is_readable = if must_wait {
            self.socket.wait(wake_at.saturating_duration_since(now))
        } else {
            Ok(true)
        };
        if let Some(inbox) = inbox {
            inbox.set_waker(None);
        }

        let mut state = lock(&self.state);
        state.poller_wakes_at = None;
        let result = is_readable.and_then(|is_readable| state.handle_events(is_readable));
        (state, result)
    }

    /// Wakes the poller if it would otherwise sleep past a new timer.
    fn reschedule_poller(&self, state: &mut State) {
        if let (Some(wake_at), Some(deadline)) = (state.poller_wakes_at, state.endpoint.deadline())
            && deadline < wake_at
        {
            state.poller_wakes_at = Some(deadline);
            self.socket.interrupt();
        }
    }
}

impl State {
    /// Reads the socket if `is_readable`, and then fires the timers. The order matters after a pause of the
    /// process, when the overdue answers are already waiting in the socket.
    fn handle_events(&mut self, is_readable: bool) -> io::Result<()> {
        let now = Instant::now();
        if is_readable && !self.is_closed {
            self.endpoint.read_socket(now)?;
        }
        self.endpoint.on_timeout(now);
        Ok(())
    }

    /// Wakes a follower to become the poller, if there is no poller.
    fn hand_over(&self) {
        if let (None, Some(follower)) = (self.poller_wakes_at, self.followers.last()) {
            follower.unpark();
        }
    }
}
