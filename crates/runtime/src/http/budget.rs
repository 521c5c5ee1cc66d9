//! A resource of the server that clients borrow, such as memory. [`Shares`] decides how much each one gets.

use axum::body::Bytes;
use chinwag_node::transport::{Shares, machine};
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};
use tokio::sync::Notify;

/// All addresses of a token can hold this multiple of the free amount, which is three quarters of all.
const TOKEN_FACTOR: usize = 3;

/// The holder of a share: the name of a token, and an address. An *anonymous* client has no name, because the
/// server has not accepted a request of it.
pub type Client = (Option<Arc<str>>, IpAddr);

/// Returns the anonymous client at this address.
pub fn anonymous(address: IpAddr) -> Client {
    (None, machine(address))
}

/// A resource with a share for each client.
pub struct Budget {
    state: Mutex<State>,
    released: Notify,
}

struct State {
    shares: Shares<Option<Arc<str>>, IpAddr>,
    /// Each client has a queue, so that it never waits behind another client. The first in it holds the lock.
    queues: BTreeMap<Client, Weak<tokio::sync::Mutex<()>>>,
}

/// A borrowed amount. Dropping it returns the amount.
pub struct Lease {
    budget: Arc<Budget>,
    client: Client,
    amount: usize,
}

impl Budget {
    pub fn new(total: usize) -> Arc<Self> {
        let state = State { shares: Shares::new(total, TOKEN_FACTOR), queues: BTreeMap::new() };
        Arc::new(Self { state: Mutex::new(state), released: Notify::new() })
    }

    /// Waits until the amount fits into the client's share, which is at most half of the total.
    pub async fn take(self: &Arc<Self>, client: &Client, amount: usize) -> Lease {
        let queue = {
            let mut state = self.state();
            match state.queues.get(client).and_then(Weak::upgrade) {
                Some(queue) => queue,
                None if state.shares.take(client, amount) => return self.lease(client, amount),
                None => {
                    let queue = Arc::default();
                    state.queues.retain(|_, queue| queue.strong_count() > 0);
                    state.queues.insert(client.clone(), Arc::downgrade(&queue));
                    queue
                }
            }
        };
        let _first = queue.lock().await;
        loop {
            let released = self.released.notified();
            if self.state().shares.take(client, amount) {
                return self.lease(client, amount);
            }
            released.await;
        }
    }

    /// Takes an amount without waiting. The share is up to two thirds here, so that the queued requests of a
    /// client leave room for its responses.
    pub fn try_take(self: &Arc<Self>, client: &Client, amount: usize) -> Option<Lease> {
        let is_taken = self.state().shares.take_up_to(2, client, amount);
        is_taken.then(|| self.lease(client, amount))
    }

    fn lease(self: &Arc<Self>, client: &Client, amount: usize) -> Lease {
        Lease { budget: Arc::clone(self), client: client.clone(), amount }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lease {
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Returns the same bytes, which keep this lease until they are sent or dropped.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Leased { bytes, _lease: self })
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.budget.state().shares.release(&self.client, self.amount);
        self.budget.released.notify_waiters();
    }
}

struct Leased {
    bytes: Bytes,
    _lease: Lease,
}

impl AsRef<[u8]> for Leased {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
