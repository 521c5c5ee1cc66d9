//! Keeps a connection on its thread when it wakes itself.
//!
//! Hyper does that in each request with a body. Tokio takes it for a yield, and wakes a second thread, which
//! then takes the connection over. For a get, that costs more than the request itself.

use futures_util::task::AtomicWaker;
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
};

/// How often a future is polled before other tasks get their turn.
const POLLS_MAX: usize = 2;

/// The states of a [`Relay`].
const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// A future that is polled again at once, if it was woken while it ran.
pub struct Repoll<F> {
    future: F,
    relay: Arc<Relay>,
    /// The `relay` as a waker.
    waker: Waker,
}

/// Passes a wake-up on to the task, unless that is polling the future.
struct Relay {
    state: AtomicU8,
    task: AtomicWaker,
}

impl<F> Repoll<F> {
    pub fn new(future: F) -> Self {
        let relay = Arc::new(Relay { state: AtomicU8::new(IDLE), task: AtomicWaker::new() });
        Self { future, waker: Arc::clone(&relay).into(), relay }
    }
}

impl<F: Future + Unpin> Future for Repoll<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, relay, waker } = &mut *self;
        relay.task.register(cx.waker());

        for _ in 0..POLLS_MAX {
            relay.state.swap(POLLING, Ordering::AcqRel);
            let result = Pin::new(&mut *future).poll(&mut Context::from_waker(waker));
            let was_woken = relay.state.swap(IDLE, Ordering::AcqRel) == WOKEN;
            if result.is_ready() || !was_woken {
                return result;
            }
        }

        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == IDLE {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{future::poll_fn, sync::atomic::AtomicUsize};

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Polls a future that wakes itself in its first polls. Returns the number of its polls, and that of the
    /// task's wake-ups before and after a later wake-up from outside.
    fn counts(own_wakes: usize) -> [usize; 3] {
        let task = Arc::<Task>::default();
        let mut wakers = Vec::new();
        let mut future = Repoll::new(poll_fn(|cx| {
            if wakers.len() < own_wakes {
                cx.waker().wake_by_ref();
            }
            wakers.push(cx.waker().clone());
            Poll::<()>::Pending
        }));

        let _ = Pin::new(&mut future).poll(&mut Context::from_waker(&Arc::clone(&task).into()));
        let before = task.0.load(Ordering::Relaxed);
        wakers[0].wake_by_ref();
        [wakers.len(), before, task.0.load(Ordering::Relaxed)]
    }

    #[test]
    fn only_the_first_own_wake_up_stays_in_the_task() {
        assert_eq!([0, 1, 9].map(counts), [[1, 0, 1], [2, 0, 1], [2, 1, 2]]);
    }
}
