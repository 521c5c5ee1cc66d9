//! The threads that wait for the socket and the timers of an endpoint.
//!
//! A thread that waits for a message reads the socket itself, because a change of threads would double the
//! time of a request on a near replica. If several threads wait, one of them reads for all. If none does, a
//! background thread takes over, so that a wait for the disk or an idle program does not stop the
//! connections. The crate `quinn` would always change threads, and would need tokio for blocking clients.
//! In a runtime of tokio, a task has the role of the waiting thread: see `driver/task.rs`.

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

/// A thread that always finds messages from its own process still reads the socket this often.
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
    /// When the thread that waits for the socket wakes up, if there is one.
    reader_wakes_at: Option<Instant>,
    /// The other threads that wait for a message.
    followers: Vec<Thread>,
    /// When a thread other than the background thread has last read the socket, or waited for a message.
    attended_at: Option<Instant>,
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
            reader_wakes_at: None,
            followers: Vec::new(),
            attended_at: None,
            is_closed: false,
        };
        let shared = Arc::new(Shared { socket, state: Mutex::new(state) });
        let of_thread = Arc::clone(&shared);
        let thread = thread::Builder::new().name("chinwag-quic".into());
        let thread = thread.spawn(move || of_thread.run_in_background())?;
        Ok(Self { shared, thread: Some(thread), tasks: Mutex::default() })
    }

    pub fn socket(&self) -> &UdpSocket {
        &self.shared.socket
    }

    pub fn with<R>(&self, access: impl FnOnce(&mut Endpoint) -> R) -> R {
        access(&mut lock(&self.shared.state).endpoint)
    }

    /// See [`Transport::flush`](chinwag_node::transport::Transport::flush).
    pub fn flush(&self) -> io::Result<()> {
        let state = &mut *lock(&self.shared.state);
        let now = Instant::now();
        let is_due = state.attended_at.is_some_and(|at| now >= at + READ_INTERVAL);
        state.endpoint.flush(now);
        if is_due && state.reader_wakes_at.is_none() {
            state.attended_at = Some(now);
            state.handle_events(true)?;
            state.endpoint.flush(Instant::now());
        }
        self.shared.keep_deadline(state);
        state.endpoint.problems.send_error.take().map_or(Ok(()), Err)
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
            state.attended_at = Some(now);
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
            let is_attended = state.reader_wakes_at.is_some()
                || !state.followers.is_empty()
                || state.attended_at.is_some_and(|at| now < at + TAKE_OVER_AFTER);
            if !is_attended {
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

    /// Waits once for a message in this inbox: by reading the socket, unless another thread does.
    fn wait<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        inbox: &Inbox,
        end: Instant,
    ) -> (MutexGuard<'a, State>, io::Result<()>) {
        let now = Instant::now();
        let has_reader = state.reader_wakes_at.is_some();
        // Acknowledgements stay queued without a wait, because they can share a datagram with the replies.
        if now >= end {
            let result = if has_reader { Ok(()) } else { state.handle_events(true) };
            return (state, result);
        }
        if !has_reader {
            return self.read(state, Some(inbox), end);
        }
        state.endpoint.flush(now);
        self.keep_deadline(&mut state);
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

    /// Waits for the socket, a timer or a message in this inbox, and handles all that has happened.
    fn read<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        inbox: Option<&Inbox>,
        end: Instant,
    ) -> (MutexGuard<'a, State>, io::Result<()>) {
        let now = Instant::now();
        state.endpoint.flush(now);
        let wake_at = state.endpoint.deadline().map_or(end, |deadline| deadline.min(end));
        state.reader_wakes_at = Some(wake_at);
        drop(state);
        let waker = || Waker::from(Arc::clone(&self.socket));
        let is_readable = if inbox.is_none_or(|inbox| inbox.set_waker(Some(waker()))) {
            self.socket.wait(wake_at.saturating_duration_since(now))
        } else {
            Ok(true)
        };
        if let Some(inbox) = inbox {
            inbox.set_waker(None);
        }
        let mut state = lock(&self.state);
        state.reader_wakes_at = None;
        let result = is_readable.and_then(|is_readable| state.handle_events(is_readable));
        (state, result)
    }

    /// Wakes the thread that waits for the socket if it would sleep beyond a new timer.
    fn keep_deadline(&self, state: &mut State) {
        if let (Some(wake_at), Some(deadline)) = (state.reader_wakes_at, state.endpoint.deadline())
            && deadline < wake_at
        {
            state.reader_wakes_at = Some(deadline);
            self.socket.interrupt();
        }
    }
}

impl State {
    /// Reads the socket before the timers, because after a pause of the process it has the missing answers.
    fn handle_events(&mut self, is_readable: bool) -> io::Result<()> {
        let now = Instant::now();
        if is_readable && !self.is_closed {
            self.endpoint.read_socket(now)?;
        }
        self.endpoint.on_timeout(now);
        Ok(())
    }

    /// Lets a waiting thread read the socket, if none does.
    fn hand_over(&self) {
        if let (None, Some(follower)) = (self.reader_wakes_at, self.followers.last()) {
            follower.unpark();
        }
    }
}
