//! Lends the host to the threads of the HTTP API, while the event loop waits for a message. The host itself
//! decides what it can answer then (`crates/node/src/replica/first_try.rs`).
//!
//! No thread of the API ever waits for the host. If that is in use, the request leaves a *job*, which runs
//! when the host is next given back. So a sync blocks none of these threads, and a slow query at most one.
//!
//! The event loop comes first: once it wants the host, no further borrower or job gets it.

use crate::net::SystemClock;
use chinwag_node::{replica::Host, transport::Clock};
use std::{
    any::Any,
    collections::VecDeque,
    mem,
    ops::{Deref, DerefMut},
    panic::{self, AssertUnwindSafe},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    task::Waker,
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, oneshot},
    time::timeout,
};

/// Maximum number of jobs, including those whose result has not been taken. Each can hold a large answer.
const JOBS_MAX: usize = 256;

/// How long a request waits for its job. It then becomes an ordinary call, which has timeouts and errors.
const JOB_WAIT_MAX: Duration = Duration::from_millis(250);

/// Once the API has used the host for this long, further jobs wait for the next round of the event loop.
const JOBS_DURATION_MAX: Duration = Duration::from_millis(10);

/// If the event loop has waited this long for a borrower, that thread counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_millis(10);

/// The place where the event loop and the API exchange the host.
pub(crate) struct SharedHost {
    state: Mutex<State>,
    /// Notifies the event loop that a borrower has given the host back.
    returned: Condvar,
    job_slots: Arc<Semaphore>,
}

#[derive(Default)]
struct State {
    /// The host, while nobody uses it.
    idle: Option<Box<Loan>>,
    /// The runtime of the thread that has borrowed the host last.
    borrower: Option<Handle>,
    /// Whether the event loop is waiting for the host.
    is_wanted: bool,
    jobs: VecDeque<Job>,
    /// Interrupts the event loop's wait for a message. `None` unless the loop runs.
    event_loop: Option<Waker>,
}

type Job = Box<dyn FnOnce(Turn<'_>) + Send>;

/// The host, and what has happened to it since the event loop lent it.
pub(crate) struct Loan {
    host: Host,
    clock: SystemClock,
    used_for: Duration,
    /// The cause of a panic. The host may be inconsistent then, so the event loop must end with it.
    panic: Option<Box<dyn Any + Send>>,
}

/// One use of the host.
pub(crate) struct Turn<'a> {
    pub host: &'a mut Host,
    pub clock: SystemClock,
    /// When the turn began.
    pub now: Duration,
}

/// The event loop's access to its host.
pub(crate) enum HeldHost<'a> {
    /// Nobody else uses the host.
    Own(&'a mut Host),
    /// The loan is `None` only inside [`HeldHost::lend_during`].
    Shared(Arc<SharedHost>, Option<Box<Loan>>),
}

impl Default for SharedHost {
    fn default() -> Self {
        let job_slots = Arc::new(Semaphore::new(JOBS_MAX));
        Self { state: Mutex::default(), returned: Condvar::new(), job_slots }
    }
}

impl SharedHost {
    /// Shares a host until the result is dropped. `waker` must interrupt the wait of its event loop.
    pub fn hold(
        self: Arc<Self>,
        host: Host,
        clock: SystemClock,
        waker: Waker,
    ) -> HeldHost<'static> {
        self.lock().event_loop = Some(waker);
        let loan = Loan { host, clock, used_for: Duration::ZERO, panic: None };
        HeldHost::Shared(self, Some(Box::new(loan)))
    }

    /// Runs `work` between two commits. Returns `None` if the host stays busy, or its event loop does not
    /// run.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Turn<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        if let Some(mut loan) = self.borrow() {
            let result = loan.run(work);
            self.give_back(loan);
            return result;
        }

        let slot = Arc::clone(&self.job_slots).try_acquire_owned().ok()?;
        let (sender, receiver) = oneshot::channel();
        self.queue(Box::new(move |turn| {
            if !sender.is_closed() {
                let _ = sender.send((work(turn), slot));
            }
        }));

        let (result, _slot) = timeout(JOB_WAIT_MAX, receiver).await.ok()?.ok()?;
        Some(result)
    }

    /// Takes the host for the current thread, if it is free.
    fn borrow(&self) -> Option<Box<Loan>> {
        // A query can read a hanging disk. A program that has mounted the API must not lose its only thread.
        let runtime = Handle::current();
        if runtime.metrics().num_workers() == 1 {
            return None;
        }

        let mut state = self.lock();
        if state.is_wanted {
            return None;
        }
        let loan = state.idle.take()?;
        state.borrower = Some(runtime);
        Some(loan)
    }

    /// Adds a job, or drops it if the event loop does not run.
    fn queue(&self, job: Job) {
        let state = &mut *self.lock();
        let Some(event_loop) = &state.event_loop else { return };

        state.jobs.push_back(job);
        // Otherwise, the job runs when the present user gives the host back.
        if state.idle.is_some() {
            event_loop.wake_by_ref();
        }
    }

    /// Runs the jobs for which there is time, and then leaves the host to its next user.
    fn give_back(&self, mut loan: Box<Loan>) {
        let mut state = self.lock();
        while !state.is_wanted
            && loan.used_for < JOBS_DURATION_MAX
            && let Some(job) = state.jobs.pop_front()
        {
            drop(state);
            loan.run(job);
            state = self.lock();
        }

        // A host can need a commit without having been used, if it holds replies until its next deadline.
        let has_new_work = !loan.used_for.is_zero() && loan.host.needs_commit();
        let needs_round = has_new_work || loan.panic.is_some() || !state.jobs.is_empty();
        state.idle = Some(loan);

        if state.is_wanted {
            self.returned.notify_one();
        } else if needs_round && let Some(event_loop) = &state.event_loop {
            event_loop.wake_by_ref();
        }
    }

    /// Waits until the host is free, and takes it for the event loop.
    fn take_back(&self) -> Box<Loan> {
        let mut state = self.lock();
        loop {
            if let Some(loan) = state.idle.take() {
                state.is_wanted = false;
                return loan;
            }

            state.is_wanted = true;
            let waited = self.returned.wait_timeout(state, BLOCKED_AFTER);
            let (guard, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            state = guard;

            // The blocked thread may be the one that has polled the sockets for all. Tokio then lets the
            // others sleep, and no ping is answered, until a new task wakes one of them.
            if wait.timed_out()
                && let Some(runtime) = &state.borrower
            {
                runtime.spawn(async {});
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Loan {
    /// Returns `None` if this or an earlier turn has panicked.
    fn run<T>(&mut self, work: impl FnOnce(Turn<'_>) -> T) -> Option<T> {
        if self.panic.is_some() {
            return None;
        }

        let (host, clock) = (&mut self.host, self.clock);
        let now = clock.now();
        let result = panic::catch_unwind(AssertUnwindSafe(|| {
            host.set_time_of_day(now, clock.time_ms());
            work(Turn { host, clock, now })
        }));
        self.used_for += clock.now() - now;

        match result {
            Ok(result) => Some(result),
            Err(cause) => {
                self.panic = Some(cause);
                None
            }
        }
    }
}

impl HeldHost<'_> {
    /// Lends the host while `wait` runs. Also returns for how long the API has used it.
    pub fn lend_during<T>(&mut self, wait: impl FnOnce() -> T) -> (T, Duration) {
        let Self::Shared(shared, held) = self else { return (wait(), Duration::ZERO) };

        shared.give_back(held.take().expect(NOT_LENT));
        let result = wait();
        let loan = held.insert(shared.take_back());

        if let Some(cause) = loan.panic.take() {
            panic::resume_unwind(cause);
        }
        (result, mem::take(&mut loan.used_for))
    }
}

const NOT_LENT: &str = "the event loop uses its host only between two waits";

impl Drop for HeldHost<'_> {
    fn drop(&mut self) {
        let Self::Shared(shared, held) = self else { return };

        // After a panic during the wait, the API would keep the host, and with it the data directory.
        if held.is_none() {
            *held = Some(shared.take_back());
        }
        *shared.lock() = State::default();
    }
}

impl Deref for HeldHost<'_> {
    type Target = Host;

    fn deref(&self) -> &Host {
        match self {
            Self::Own(host) => host,
            Self::Shared(_, held) => &held.as_ref().expect(NOT_LENT).host,
        }
    }
}

impl DerefMut for HeldHost<'_> {
    fn deref_mut(&mut self) -> &mut Host {
        match self {
            Self::Own(host) => host,
            Self::Shared(_, held) => &mut held.as_mut().expect(NOT_LENT).host,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_node::{
        protocol::ServiceVTable,
        replica::HostConfig,
        storage::MemoryStorage,
        wire::{ClusterId, Codec},
    };
    use chinwag_proto::{causal::ReplicaId, membership::Membership, node::ReplicaNode};
    use chinwag_service::demos::Counter;
    use std::{
        pin::pin,
        sync::atomic::{AtomicBool, Ordering},
        task::{Context, Wake},
        thread,
    };
    use tokio::runtime::{Builder, Runtime};

    fn share() -> (Arc<SharedHost>, HeldHost<'static>) {
        let members = Membership::new(1);
        let codec = Codec::new(ClusterId(7), members, ServiceVTable::for_service::<Counter>());
        let config = HostConfig::new(ReplicaNode::new(ReplicaId(0), members), codec);
        let host = Host::open(config, MemoryStorage::default(), (), Duration::ZERO).unwrap();

        let shared = Arc::<SharedHost>::default();
        let held = Arc::clone(&shared).hold(host, SystemClock::default(), Waker::noop().clone());
        (shared, held)
    }

    fn runtime(threads: usize) -> Runtime {
        Builder::new_multi_thread().worker_threads(threads).enable_time().build().unwrap()
    }

    /// Begins a request, and abandons it. Returns whether it was waiting for its job.
    fn abandon(shared: &SharedHost, work: fn(Turn<'_>)) -> bool {
        pin!(shared.run(work)).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    #[test]
    fn only_thread_of_a_runtime_never_borrows() {
        let (shared, mut held) = share();

        let (is_job, _) = held.lend_during(|| {
            [1, 2].map(|threads| runtime(threads).block_on(async { abandon(&shared, |_| {}) }))
        });

        assert_eq!(is_job, [true, false]);
    }

    #[test]
    fn nobody_borrows_what_the_event_loop_wants() {
        let (shared, mut held) = share();

        let (is_job, _) = held.lend_during(|| {
            shared.lock().is_wanted = true;
            runtime(2).block_on(async { abandon(&shared, |_| {}) })
        });

        assert!(is_job);
    }

    #[derive(Default)]
    struct IsWoken(AtomicBool);

    impl Wake for IsWoken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[tokio::test]
    async fn job_wakes_a_waiting_event_loop() {
        let (shared, mut held) = share();
        let is_woken = Arc::<IsWoken>::default();
        shared.lock().event_loop = Some(Waker::from(Arc::clone(&is_woken)));

        held.lend_during(|| abandon(&shared, |_| {}));

        assert!(is_woken.0.load(Ordering::Relaxed));
    }

    #[tokio::test]
    async fn abandoned_jobs_are_limited_and_never_run() {
        let (shared, mut held) = share();

        let queued = (0..2 * JOBS_MAX).filter(|_| abandon(&shared, |_| panic!("it was abandoned")));

        assert_eq!(queued.count(), JOBS_MAX);
        held.lend_during(|| {});
        assert!(abandon(&shared, |_| {}), "there is room again");
    }

    #[tokio::test]
    async fn slow_jobs_take_turns_with_the_event_loop() {
        let (shared, mut held) = share();
        let slow = |_: Turn<'_>| thread::sleep(JOBS_DURATION_MAX);
        let mut requests = [(); 3].map(|()| Box::pin(shared.run(slow)));
        for request in &mut requests {
            assert!(request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }

        let (_, used_for) = held.lend_during(|| {});

        assert_eq!(shared.lock().jobs.len(), 2);
        assert!(used_for >= JOBS_DURATION_MAX);
    }

    #[test]
    fn panic_of_a_borrower_ends_the_event_loop() {
        let (shared, mut held) = share();
        let runtime = runtime(2);
        let mut results = Vec::new();

        let ended = panic::catch_unwind(AssertUnwindSafe(|| {
            held.lend_during(|| {
                results.push(runtime.block_on(shared.run(|_| panic!("an assertion has failed"))));
                results.push(runtime.block_on(shared.run(|_| {})));
            })
        }));

        assert!(ended.is_err());
        assert_eq!(results, [None, None]);
    }
}
