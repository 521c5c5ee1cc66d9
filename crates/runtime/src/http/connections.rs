//! Limits the open connections of a server. `listener.rs` accepts and serves them.
//!
//! A connection is *anonymous* until it has sent a valid access token (see `access.rs`), and is charged to
//! its address. Afterwards it is charged only to its token, because all clients of a reverse proxy have the
//! same address.
//!
//! `api.rs` and `pages.rs` set the limits.

use crate::http::{
    access::Rights,
    credentials::Credentials,
    quota::{Permit, Quota},
};
use chinwag_node::transport::machine_address;
use futures_util::future::{Either, select};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{Notify, watch};
use tracing::debug;

/// The open connections of a server.
pub struct Connections {
    anonymous_max: usize,
    anonymous: Mutex<Anonymous>,
    authenticated: Quota,
}

/// The anonymous connections. No operation scans them, because a spike opens thousands in a second, when the
/// server has the least time for it.
#[derive(Default)]
struct Anonymous {
    /// The number of the last connection. Lower numbers are older.
    last_number: u64,
    /// The address of each connection, and the signal that evicts it.
    by_number: BTreeMap<u64, (IpAddr, Arc<Notify>)>,
    /// The numbers of each address. No set is empty.
    by_address: BTreeMap<IpAddr, BTreeSet<u64>>,
    /// Each address of `by_address`, after the number of its connections.
    by_count: BTreeSet<(usize, IpAddr)>,
}

/// The slot of one open connection. Dropping this value frees the slot.
pub struct Connection {
    all: Arc<Connections>,
    number: u64,
    /// The name of the last access token on this connection, with its permit.
    owner: Mutex<Option<(String, Permit)>>,
    /// The last access token that the connection was charged for. The connection ends when it is revoked.
    rights: watch::Sender<Option<Rights>>,
    evicted: Arc<Notify>,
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
        let mut anonymous = lock(&self.anonymous);
        if anonymous.by_number.len() >= self.anonymous_max
            && let Some(oldest) = anonymous.next_to_evict()
            && let Some((address, evicted)) = anonymous.remove(oldest)
        {
            debug!("closing an HTTP connection from {address}: too many have no token");
            evicted.notify_one();
        }

        let evicted = Arc::new(Notify::new());
        let number = anonymous.insert(machine_address(from), Arc::clone(&evicted));
        Arc::new(Connection {
            all: Arc::clone(self),
            number,
            owner: Mutex::default(),
            rights: watch::Sender::new(None),
            evicted,
        })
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
        lock(&self.all.anonymous).remove(self.number);
        true
    }

    /// Notes the access token of the current request, for [`Connection::revoked`].
    pub fn set_rights(&self, rights: &Rights) {
        let is_known =
            self.rights.borrow().as_ref().is_some_and(|last| last.has_same_token(rights));
        if !is_known {
            self.rights.send_replace(Some(rights.clone()));
        }
    }

    /// Completes when the last access token on this connection is revoked. Earlier ones do not matter,
    /// because a proxy uses one connection for many clients.
    pub async fn revoked(&self, credentials: &Credentials) {
        let mut last = self.rights.subscribe();
        loop {
            let rights = last.borrow_and_update().clone();
            let changed = pin!(last.changed());
            let Some(rights) = rights else {
                let _ = changed.await;
                continue;
            };

            let revoked = pin!(credentials.revoked(rights, Vec::new()));
            if let Either::Right(_) = select(changed, revoked).await {
                return;
            }
        }
    }

    /// Completes when the connection must close to make room for a new one.
    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        lock(&self.all.anonymous).remove(self.number);
    }
}

impl Anonymous {
    /// Adds a connection, and returns its number.
    fn insert(&mut self, address: IpAddr, evicted: Arc<Notify>) -> u64 {
        self.last_number += 1;
        self.by_number.insert(self.last_number, (address, evicted));

        let numbers = self.by_address.entry(address).or_default();
        self.by_count.remove(&(numbers.len(), address));
        numbers.insert(self.last_number);
        self.by_count.insert((numbers.len(), address));
        self.last_number
    }

    /// Removes a connection. Returns `None` if it is no longer anonymous, or has been evicted.
    fn remove(&mut self, number: u64) -> Option<(IpAddr, Arc<Notify>)> {
        let (address, evicted) = self.by_number.remove(&number)?;

        let numbers = self.by_address.get_mut(&address).expect("`insert` has added the address");
        self.by_count.remove(&(numbers.len(), address));
        numbers.remove(&number);
        if numbers.is_empty() {
            self.by_address.remove(&address);
        } else {
            self.by_count.insert((numbers.len(), address));
        }
        Some((address, evicted))
    }

    /// Returns the number of the oldest connection. If one address holds more than half of them, it returns
    /// the oldest connection of that address.
    ///
    /// An address has no limit while there is room, because an honest client can open all connections of a
    /// burst before it sends its first access token.
    fn next_to_evict(&self) -> Option<u64> {
        let (count, address) = self.by_count.last()?;
        if *count > self.by_number.len() / 2 {
            return self.by_address[address].first().copied();
        }
        self.by_number.keys().next().copied()
    }
}

/// Locks a mutex, even if another thread has panicked while holding it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
