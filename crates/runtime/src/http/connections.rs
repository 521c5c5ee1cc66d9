//! Limits the open connections of a server. `listener.rs` accepts and serves them.
//!
//! A connection is *anonymous* until it has sent a valid access token (see `access.rs`), and is charged to
//! its address. Afterwards it is charged only to its token, because all clients of a reverse proxy have the
//! same address.
//!
//! `api.rs` and `pages.rs` set the limits.

use crate::http::quota::{Permit, Quota};
use chinwag_node::transport::machine_address;
use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    ptr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};
use tokio::sync::Notify;
use tracing::debug;

/// The open connections of a server.
pub struct Connections {
    anonymous_max: usize,
    /// The anonymous connections, oldest first.
    anonymous: Mutex<VecDeque<Anonymous>>,
    authenticated: Quota,
}

struct Anonymous {
    address: IpAddr,
    connection: Weak<Connection>,
}

/// The slot of one open connection. Dropping this value frees the slot.
pub struct Connection {
    all: Arc<Connections>,
    /// The name of the last access token on this connection, with its permit.
    owner: Mutex<Option<(String, Permit)>>,
    evicted: Notify,
}

impl Connections {
    /// Sets both limits. One access token can have three quarters of the authenticated connections.
    pub fn new(anonymous_max: usize, authenticated_max: usize) -> Arc<Self> {
        let authenticated = Quota::new(authenticated_max);
        Arc::new(Self { anonymous_max, anonymous: Mutex::default(), authenticated })
    }

    /// Adds an anonymous connection. At the limit, it evicts an old one, because otherwise idle connections
    /// would lock out everybody behind the same proxy.
    pub fn open(self: &Arc<Self>, from: IpAddr) -> Arc<Connection> {
        let address = machine_address(from);
        let mut anonymous = lock(&self.anonymous);
        anonymous.retain(|other| other.connection.strong_count() > 0);

        if anonymous.len() >= self.anonymous_max
            && let Some(oldest) = remove_oldest(&mut anonymous)
            && let Some(connection) = oldest.connection.upgrade()
        {
            debug!("closing an HTTP connection from {}: too many have no token", oldest.address);
            connection.evicted.notify_one();
        }

        let connection = Arc::new(Connection {
            all: Arc::clone(self),
            owner: Mutex::default(),
            evicted: Notify::new(),
        });
        anonymous.push_back(Anonymous { address, connection: Arc::downgrade(&connection) });
        connection
    }
}

impl Connection {
    /// Charges the connection to the access token with this name. Returns false if that would exceed a limit.
    pub fn try_assign(&self, name: &str) -> bool {
        let mut owner = lock(&self.owner);
        if owner.as_ref().is_some_and(|(current, _)| current == name) {
            return true;
        }

        let Some(permit) = self.all.authenticated.try_acquire(name, 1) else { return false };
        *owner = Some((name.to_owned(), permit));
        lock(&self.all.anonymous).retain(|other| !ptr::eq(other.connection.as_ptr(), self));
        true
    }

    /// Completes when the connection must close to make room for a new one.
    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

/// Removes the oldest connection. If one address holds more than half of them, it removes the oldest
/// connection of that address.
///
/// An address has no limit while there is room, because an honest client can open all connections of a burst
/// before it sends its first access token.
fn remove_oldest(anonymous: &mut VecDeque<Anonymous>) -> Option<Anonymous> {
    let mut counts = BTreeMap::<IpAddr, usize>::new();
    for one in anonymous.iter() {
        *counts.entry(one.address).or_default() += 1;
    }

    let greedy_index = anonymous.iter().position(|one| counts[&one.address] > anonymous.len() / 2);
    anonymous.remove(greedy_index.unwrap_or(0))
}

/// Locks a mutex, even if another thread has panicked while holding it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
