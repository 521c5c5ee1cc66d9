//! Shares the world of a `Cluster` between threads, and decides when its time passes.
//!
//! A thread of the test that waits handles the next events itself. Time stands still while another thread
//! has not yet noticed the end of its wait, and while a helper runs: see [`VirtualNetwork`].

use super::world::World;
use chinwag_node::transport::{Address, Clock, Transport, VirtualNetwork};
use std::{
    collections::HashMap,
    fmt, io,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    task::Waker,
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

/// The time of day at which a cluster starts, in the year 2001.
const FIRST_TIME_MS: u64 = 1_000_000_000_000;

/// For so long after its last use of the cluster, a thread that does not wait there counts as busy. Virtual
/// time is then no faster than real time, because the thread can be in the middle of a request.
const BUSY_MAX: Duration = Duration::from_secs(1);

pub(super) struct Network {
    state: Mutex<State>,
    /// Held while a thread waits for `state`, so that a thread that keeps taking that lock starves no other.
    turnstile: Mutex<()>,
    changed: Condvar,
}

pub(super) struct State {
    pub world: World,
    /// In the order of their beginning.
    waits: Vec<Wait>,
    helpers: Vec<ThreadId>,
    /// The helper that runs.
    turn: Option<ThreadId>,
    last_uses: HashMap<ThreadId, Instant>,
    last_step: Instant,
}

struct Wait {
    thread: ThreadId,
    end: Duration,
    is_over: Box<dyn Fn(&State) -> bool + Send>,
}

struct Socket(Arc<Network>, Address);

/// Runs a function at the end of a scope, also after a panic.
struct OnDrop<F: FnMut()>(F);

impl Network {
    pub fn new(world: World) -> Self {
        let state = State {
            world,
            waits: Vec::new(),
            helpers: Vec::new(),
            turn: None,
            last_uses: HashMap::new(),
            last_step: Instant::now(),
        };
        Self { state: Mutex::new(state), turnstile: Mutex::new(()), changed: Condvar::new() }
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        let _first = self.turnstile.lock();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.last_uses.insert(thread::current().id(), Instant::now());
        state
    }

    pub fn advance(&self, time: Duration) {
        self.wait_for(time, |_| false);
    }

    /// Waits until `is_over` holds, at most for this virtual time.
    fn wait_for(&self, time: Duration, is_over: impl Fn(&State) -> bool + Send + 'static) {
        let thread = thread::current().id();
        let mut state = self.lock();
        let end = state.world.now.saturating_add(time);
        state.waits.push(Wait { thread, end, is_over: Box::new(is_over) });
        self.changed.notify_all();
        if state.turn.take_if(|helper| *helper == thread).is_some() {
            return self.wait_for_turn(state);
        }
        drop(state);
        let _end = OnDrop(|| {
            self.lock().waits.retain(|wait| wait.thread != thread);
            self.changed.notify_all();
        });
        while !self.drive(thread) {}
    }

    fn wait_for_turn(&self, state: MutexGuard<'_, State>) {
        let own = Some(thread::current().id());
        drop(self.changed.wait_while(state, |state| state.turn != own));
    }

    /// Does one step for a waiting thread that is no helper. Returns whether its wait has ended.
    fn drive(&self, thread: ThreadId) -> bool {
        let mut state = self.lock();
        let ended = state.waits.iter().filter(|wait| state.has_ended(wait));
        let (helpers, others): (Vec<_>, Vec<_>) =
            ended.map(|wait| wait.thread).partition(|ended| state.helpers.contains(ended));
        if let (None, Some(&helper)) = (state.turn, helpers.first()) {
            state.waits.retain(|wait| wait.thread != helper);
            state.turn = Some(helper);
            self.changed.notify_all();
        }
        if state.turn.is_some() {
            drop(self.changed.wait(state));
        } else if others.contains(&thread) {
            return true;
        } else if !others.is_empty() {
            self.changed.notify_all();
            drop(self.changed.wait(state));
        } else {
            let ends = state.waits.iter().map(|wait| wait.end).chain(state.world.next_event());
            let next = ends.min().expect("this thread waits");
            match state.pause_before(next) {
                Duration::ZERO => {
                    state.world.step(next);
                    state.last_step = Instant::now();
                }
                pause => drop(self.changed.wait_timeout(state, pause)),
            }
        }
        false
    }

    /// Lets virtual time pass with the time of tokio, until the client with this address has ended.
    ///
    /// Only the runtime knows when all its tasks wait. So its clock leads, and a test can pause that clock.
    #[cfg(feature = "tokio")]
    async fn follow_tokio(self: Arc<Self>, client: Address) {
        while self.lock().world.inboxes.contains_key(&client) {
            let (before, began) = (self.now(), tokio::time::Instant::now());
            tokio::time::sleep(Duration::from_millis(1)).await;
            // Each client has such a task, so another one can have moved the time already.
            self.advance((before + began.elapsed()).saturating_sub(self.now()));
        }
    }
}

impl State {
    fn has_ended(&self, wait: &Wait) -> bool {
        let is_late = || self.world.next_event().is_none_or(|at| at > wait.end);
        (wait.is_over)(self) || self.world.now >= wait.end && is_late()
    }

    /// Returns how much real time must pass before the virtual time is `next`: see [`BUSY_MAX`].
    fn pause_before(&self, next: Duration) -> Duration {
        let is_waiting = |thread| self.waits.iter().any(|wait| wait.thread == thread);
        let others = self.last_uses.iter().filter(|(thread, _)| !is_waiting(**thread));
        let busy = others.map(|(_, used)| BUSY_MAX.saturating_sub(used.elapsed())).max();
        let ahead = next.saturating_sub(self.world.now).saturating_sub(self.last_step.elapsed());
        ahead.min(busy.unwrap_or_default())
    }
}

impl Clock for Network {
    fn now(&self) -> Duration {
        self.lock().world.now
    }

    fn time_ms(&self) -> u64 {
        FIRST_TIME_MS + self.now().as_millis() as u64
    }
}

impl VirtualNetwork for Network {
    fn open(self: Arc<Self>, waker: Option<Waker>) -> Box<dyn Transport + Send> {
        let address = self.lock().world.add_client(waker.clone());
        #[cfg(feature = "tokio")]
        if waker.is_some() {
            tokio::spawn(Arc::clone(&self).follow_tokio(address));
        }
        Box::new(Socket(self, address))
    }

    fn unique_number(&self) -> u64 {
        self.lock().world.unique_number()
    }

    fn wait(&self, time: Duration, is_over: Box<dyn Fn() -> bool + Send>) {
        self.wait_for(time, move |_| is_over());
    }

    fn add_helper(&self, thread: ThreadId) {
        let mut state = self.lock();
        state.helpers.push(thread);
        state.waits.push(Wait { thread, end: Duration::MAX, is_over: Box::new(|_| true) });
    }

    fn run_helper(&self, work: &mut dyn FnMut()) {
        let thread = thread::current().id();
        self.wait_for_turn(self.lock());
        let _end = OnDrop(|| {
            let mut state = self.lock();
            state.helpers.retain(|helper| *helper != thread);
            state.last_uses.remove(&thread);
            state.turn = None;
            self.changed.notify_all();
        });
        work();
    }

    fn join_helper(&self, thread: ThreadId) {
        self.wait_for(Duration::MAX, move |state| !state.helpers.contains(&thread));
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

impl Transport for Socket {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        self.0.lock().world.send(self.1, to, bytes);
        Ok(())
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        let (network, own) = (&self.0, self.1);
        if !wait.is_zero() {
            network.wait_for(wait, move |state| !state.world.inboxes[&own].messages.is_empty());
        }
        Ok(network.lock().world.inboxes.get_mut(&own).and_then(|inbox| inbox.messages.pop_front()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.0.lock().world.inboxes.remove(&self.1);
    }
}

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}
