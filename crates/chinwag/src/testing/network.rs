//! Drives the replicas of a `Cluster` from the clock of the tokio runtime that also runs its clients' tasks.
//!
//! A paused clock jumps to the next timer whenever all tasks are waiting. An async test supplies the runtime.
//! In a blocking test, the network owns one, which runs only during blocking calls.
//!
//! The *world* (`world.rs`) holds the simulated replicas and the messages in flight.

use super::world::World;
use chinwag_node::transport::{Address, Clock, Transport, VirtualNetwork};
use std::{
    collections::{HashMap, VecDeque},
    fmt, io,
    pin::{Pin, pin},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    task::Waker,
    thread::{self, ThreadId},
    time::{Duration, Instant},
};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::Notify,
    time::{self, sleep, timeout},
};

/// The wall-clock time at which every cluster starts, in milliseconds since 1970. It lies in 2001.
pub(super) const FIRST_TIME_MS: u64 = 1_000_000_000_000;

/// The slice of virtual time after which a blocking call yields to the calls of other threads.
const TURN: Duration = Duration::from_millis(20);

/// How long a thread counts as busy after its last blocking call, in real time. Meanwhile virtual time runs
/// no faster than real time, because other threads may be waiting for that thread's next request.
const BUSY_MAX: Duration = Duration::from_secs(1);

/// The virtual clock and network that a test cluster shares with its clients.
pub(super) struct Network {
    world: Mutex<World>,
    /// Signals that the world has changed, so that its next event may be due earlier.
    changed: Notify,
    handle: Handle,
    /// `None` in an async test.
    own_runtime: Option<Runtime>,
    /// The runtime's time when the cluster started.
    origin: time::Instant,
    /// How far [`Network::advance`] has moved virtual time ahead of the runtime's clock, in an async test.
    skipped: Mutex<Duration>,
    threads: Mutex<Threads>,
    turn_ended: Condvar,
}

/// The threads of a blocking test, which take turns at driving the runtime.
#[derive(Default)]
struct Threads {
    /// The threads in a blocking call. The first one drives the runtime.
    waiting: VecDeque<ThreadId>,
    /// When each other thread has returned from its last call.
    returned_at: HashMap<ThreadId, Instant>,
}

impl Network {
    pub fn start(world: World) -> Arc<Self> {
        let mut own_runtime = None;
        let handle = Handle::try_current().unwrap_or_else(|_| {
            let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
            own_runtime.insert(runtime.expect("it needs no thread and no file")).handle().clone()
        });

        let _context = handle.enter();
        let network = Arc::new(Self {
            world: Mutex::new(world),
            changed: Notify::new(),
            handle: handle.clone(),
            own_runtime,
            origin: time::Instant::now(),
            skipped: Mutex::default(),
            threads: Mutex::default(),
            turn_ended: Condvar::new(),
        });

        if network.own_runtime.is_none() {
            tokio::spawn(Arc::clone(&network).run());
        }
        network
    }

    /// Locks the world for a change, and brings its clock up to date.
    pub fn world(&self) -> MutexGuard<'_, World> {
        let mut world = lock(&self.world);
        world.now = self.now();
        self.changed.notify_one();
        world
    }

    pub fn advance(&self, time: Duration) {
        if self.own_runtime.is_some() {
            return self.block_on(pin!(async { sleep(time).await }));
        }

        let mut world = self.world();
        *lock(&self.skipped) += time;
        world.run_until(self.now());
    }

    /// Handles each event of the world at its time, until the cluster and its clients are dropped.
    async fn run(self: Arc<Self>) {
        while Arc::strong_count(&self) > 1 {
            let _ = timeout(self.handle_events(), self.changed.notified()).await;
        }
    }

    /// Handles the events that are due, and returns the time until the next one.
    fn handle_events(&self) -> Duration {
        let mut world = lock(&self.world);
        world.run_until(self.now());
        world.next_event().map_or(Duration::MAX, |at| at - world.now)
    }

    /// Runs a future for one turn, and returns whether the future has completed. The replicas run here
    /// instead of in a task, so that their panics reach the test.
    async fn run_turn(&self, mut future: Pin<&mut dyn Future<Output = ()>>) -> bool {
        let end = self.now() + TURN;
        while self.now() < end {
            let pause = self.handle_events().min(TURN);
            tokio::select! {
                biased;
                _ = timeout(pause, self.changed.notified()) => {}
                () = &mut future => return true,
            }
        }
        false
    }
}

impl Clock for Network {
    fn now(&self) -> Duration {
        let _context = self.handle.enter();
        self.origin.elapsed() + *lock(&self.skipped)
    }

    fn time_ms(&self) -> u64 {
        FIRST_TIME_MS + self.now().as_millis() as u64
    }
}

impl VirtualNetwork for Network {
    fn open(self: Arc<Self>, waker: Waker) -> Box<dyn Transport + Send> {
        assert!(
            Handle::current().id() == self.handle.id(),
            "an async client needs a `Cluster` that was created inside the same tokio runtime"
        );
        let address = lock(&self.world).add_client(waker);
        Box::new(Socket { network: self, address })
    }

    fn unique_number(&self) -> u64 {
        lock(&self.world).unique_number()
    }

    fn block_on(&self, mut future: Pin<&mut dyn Future<Output = ()>>) {
        let Some(runtime) = &self.own_runtime else {
            panic!("this `Cluster` was created inside a tokio runtime: use `async_client`");
        };
        let call = BlockingCall::begin(self);

        loop {
            let is_other_busy = call.wait_for_turn();
            let began = self.now();
            if runtime.block_on(self.run_turn(future.as_mut())) {
                return;
            }

            if is_other_busy {
                thread::sleep(self.now() - began);
            }
            lock(&self.threads).waiting.rotate_left(1);
            self.turn_ended.notify_all();
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // A plain drop would panic inside another runtime.
        if let Some(runtime) = self.own_runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}

/// The place of a thread in [`Threads::waiting`].
struct BlockingCall<'a> {
    network: &'a Network,
    thread: ThreadId,
}

impl<'a> BlockingCall<'a> {
    fn begin(network: &'a Network) -> Self {
        let thread = thread::current().id();
        let mut threads = lock(&network.threads);
        threads.returned_at.remove(&thread);
        threads.waiting.push_back(thread);
        Self { network, thread }
    }

    /// Waits until this thread is at the front of the queue. Returns whether another thread is busy.
    fn wait_for_turn(&self) -> bool {
        let Network { threads, turn_ended, .. } = self.network;
        let threads = turn_ended.wait_while(lock(threads), |all| all.waiting[0] != self.thread);
        let threads = threads.unwrap_or_else(PoisonError::into_inner);
        threads.returned_at.values().any(|at| at.elapsed() < BUSY_MAX)
    }
}

impl Drop for BlockingCall<'_> {
    fn drop(&mut self) {
        let mut threads = lock(&self.network.threads);
        threads.waiting.retain(|thread| *thread != self.thread);
        threads.returned_at.insert(self.thread, Instant::now());
        self.network.turn_ended.notify_all();
    }
}

/// A client's endpoint in the virtual network. It never blocks.
struct Socket {
    network: Arc<Network>,
    address: Address,
}

impl Transport for Socket {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        self.network.world().send(self.address, to, bytes);
        Ok(())
    }

    fn receive(&mut self, _: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        let mut world = lock(&self.network.world);
        Ok(world.inboxes.get_mut(&self.address).and_then(|inbox| inbox.messages.pop_front()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        lock(&self.network.world).inboxes.remove(&self.address);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
