//! The open connections by client, and the choice of one to close when there are too many.

use crate::http::budget::Client;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};
use tokio::sync::oneshot;

/// Maximum number of connections without an accepted request, including those in a TLS handshake.
const ANONYMOUS_MAX: usize = 2_048;

/// On a full server, anonymous clients keep one in this number of connections, because every client begins
/// as one.
const ANONYMOUS_ONE_IN: usize = 8;

/// The open connections of a server.
pub struct Connections {
    count_max: usize,
    table: Mutex<Table>,
}

/// Dropping this value closes a connection.
type Closer = oneshot::Sender<()>;

#[derive(Default)]
struct Table {
    /// The connections of each client by their numbers, which rise with time. Invariant: no map is empty.
    clients: BTreeMap<Client, BTreeMap<u64, Closer>>,
    /// The number of connections for each name of a token, and for anonymous clients.
    counts: BTreeMap<Option<Arc<str>>, usize>,
    opened: u64,
}

/// The state of one connection, which its socket and its requests share.
pub struct Connection {
    all: Arc<Connections>,
    number: u64,
    client: Mutex<Client>,
    is_in_request: AtomicBool,
    /// The bytes that have arrived since the last request ended.
    head_bytes: AtomicUsize,
}

impl Connections {
    pub fn new(count_max: usize) -> Arc<Self> {
        Arc::new(Self { count_max, table: Mutex::default() })
    }

    /// Adds the connection of an anonymous client, and closes another one if there is no room. The receiver
    /// completes when the new connection must close.
    pub fn open(self: &Arc<Self>, client: Client) -> (Connection, oneshot::Receiver<()>) {
        let mut table = lock(&self.table);
        if let Some((other, number)) = table.first_to_close(self.count_max) {
            table.remove(&other, number);
        }
        let (closer, closed) = oneshot::channel();
        table.opened += 1;
        let number = table.opened;
        table.insert(&client, number, closer);
        let connection = Connection {
            all: Arc::clone(self),
            number,
            client: Mutex::new(client),
            is_in_request: AtomicBool::new(false),
            head_bytes: AtomicUsize::new(0),
        };
        (connection, closed)
    }
}

impl Table {
    /// Chooses anonymous clients or the token with the most connections, and then its address with the most.
    fn first_to_close(&self, count_max: usize) -> Option<(Client, u64)> {
        let anonymous = self.counts.get(&None).copied().unwrap_or(0);
        if anonymous < ANONYMOUS_MAX && self.counts.values().sum::<usize>() < count_max {
            return None;
        }
        let token = if anonymous >= (count_max / ANONYMOUS_ONE_IN).clamp(1, ANONYMOUS_MAX) {
            &None
        } else {
            self.counts.iter().max_by_key(|(token, count)| (token.is_some(), **count))?.0
        };
        let addresses = self.clients.iter().filter(|(client, _)| client.0 == *token);
        let (client, open) =
            addresses.max_by_key(|(_, open)| (open.len(), Reverse(open.keys().next())))?;
        Some((client.clone(), *open.keys().next()?))
    }

    fn insert(&mut self, client: &Client, number: u64, closer: Closer) {
        self.clients.entry(client.clone()).or_default().insert(number, closer);
        *self.counts.entry(client.0.clone()).or_default() += 1;
    }

    fn remove(&mut self, client: &Client, number: u64) -> Option<Closer> {
        let open = self.clients.get_mut(client)?;
        let closer = open.remove(&number)?;
        if open.is_empty() {
            self.clients.remove(client);
        }
        let count = self.counts.get_mut(&client.0)?;
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&client.0);
        }
        Some(closer)
    }
}

impl Connection {
    /// Returns the client of the last accepted request, or an anonymous one.
    pub fn client(&self) -> Client {
        lock(&self.client).clone()
    }

    /// Counts the connection for this client from now on.
    pub fn assign(&self, new: &Client) {
        let mut client = lock(&self.client);
        if *client == *new {
            return;
        }
        let mut table = lock(&self.all.table);
        if let Some(closer) = table.remove(&client, self.number) {
            table.insert(new, self.number, closer);
        }
        client.clone_from(new);
    }

    /// Runs the handler of a request. Bytes that arrive meanwhile belong to its body.
    pub async fn during_request<T>(&self, handler: impl Future<Output = T>) -> T {
        self.head_bytes.store(0, Ordering::Relaxed);
        self.is_in_request.store(true, Ordering::Relaxed);
        let response = handler.await;
        self.is_in_request.store(false, Ordering::Relaxed);
        response
    }

    /// Counts received bytes.
    pub fn on_read(&self, bytes: usize) {
        if !self.is_in_request.load(Ordering::Relaxed) {
            self.head_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Returns the size of the unfinished head or TLS handshake.
    pub fn head_bytes(&self) -> usize {
        self.head_bytes.load(Ordering::Relaxed)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let client = self.client();
        lock(&self.all.table).remove(&client, self.number);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
