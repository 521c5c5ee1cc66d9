//! The messages that have arrived for a replica or a session, from the network or from the same process.

use super::{endpoint::split_channel, lock};
use chinwag_node::{
    transport::{Address, Shares},
    wire::payload::is_read,
};
use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    task::{Wake, Waker},
};

/// The address under which a session reaches the replica in its own process: see [`InProcess`].
pub const IN_PROCESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Maximum size of the messages in an inbox, in bytes. Those of clients and those of replicas count
/// separately, so that clients cannot displace gossip, and each connection gets only a share.
const INBOX_BYTES_MAX: usize = 64 << 20;

/// An IP address can hold this multiple of the free memory, which is three quarters of all.
const ADDRESS_FACTOR: usize = 3;

/// A shorter message counts with this size, so that about 16,384 messages wait at most.
const MESSAGE_BYTES_MIN: usize = 4 << 10;

/// This number of short messages of each kind need no share, because counting it costs time.
const FREE_MESSAGES: usize = 64;

/// A read overtakes fewer than this number of requests, because the search for it costs time.
const SEARCHED_MESSAGES_MAX: usize = 256;

/// The two kinds of senders, as indexes.
const REPLICAS: usize = 0;
const CLIENTS: usize = 1;

/// The messages for one receiver. As a [`Wake`], it ends the receiver's wait.
///
/// Replicas and clients take turns by their bytes, so that a query does not wait behind a whole backlog of
/// gossip. The messages of each kind keep the order of their arrival, except in [`Inbox::pop_read`].
#[derive(Default)]
pub(super) struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    /// The messages from replicas, and those from clients.
    queues: [Queue; 2],
    is_interrupted: bool,
    waker: Option<Waker>,
}

struct Queue {
    messages: VecDeque<Queued>,
    shares: Shares<IpAddr, u32>,
    /// The size of the messages that the receiver has taken since the other queue was last empty.
    taken_bytes: u64,
}

struct Queued {
    from: Address,
    bytes: Vec<u8>,
    /// The amount that the message has taken from the share of its sender.
    share: usize,
}

impl Default for Queue {
    fn default() -> Self {
        let shares = Shares::new(INBOX_BYTES_MAX, ADDRESS_FACTOR);
        Self { messages: VecDeque::new(), shares, taken_bytes: 0 }
    }
}

impl Queue {
    fn remove(&mut self, index: usize) -> Option<(Address, Vec<u8>)> {
        let Queued { from, bytes, share } = self.messages.remove(index)?;
        self.shares.release(&sender(from), share);
        Some((from, bytes))
    }
}

/// Connects sessions with the replica in their process, without the network.
#[derive(Clone, Default)]
pub struct InProcess {
    pub(super) replica: Arc<Inbox>,
    /// The inbox of each session, by its channel.
    pub(super) sessions: Arc<Mutex<BTreeMap<u64, Arc<Inbox>>>>,
}

impl fmt::Debug for InProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InProcess").finish_non_exhaustive()
    }
}

impl Inbox {
    /// Adds a message. Returns false if the share of its sender is full.
    pub fn push(&self, from: Address, bytes: Vec<u8>) -> bool {
        let mut state = lock(&self.0);
        let queue = &mut state.queues[if from.channel == 0 { REPLICAS } else { CLIENTS }];
        let is_free = bytes.len() <= MESSAGE_BYTES_MIN && queue.messages.len() < FREE_MESSAGES;
        let share = if is_free { 0 } else { bytes.len().max(MESSAGE_BYTES_MIN) };
        if !queue.shares.take(&sender(from), share) {
            return false;
        }
        queue.messages.push_back(Queued { from, bytes, share });
        let waker = state.waker.clone();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    pub fn pop(&self) -> Option<(Address, Vec<u8>)> {
        let queues = &mut lock(&self.0).queues;
        if queues.iter().any(|queue| queue.messages.is_empty()) {
            queues.iter_mut().for_each(|queue| queue.taken_bytes = 0);
        }
        let waiting = queues.iter_mut().filter(|queue| !queue.messages.is_empty());
        let queue = waiting.min_by_key(|queue| queue.taken_bytes)?;
        let (from, bytes) = queue.remove(0)?;
        queue.taken_bytes += bytes.len() as u64;
        Some((from, bytes))
    }

    /// Takes the oldest read, whoever has the turn. It does not count towards the turn of the clients, or
    /// their updates would starve behind gossip.
    pub fn pop_read(&self) -> Option<(Address, Vec<u8>)> {
        let queue = &mut lock(&self.0).queues[CLIENTS];
        let mut searched = queue.messages.iter().take(SEARCHED_MESSAGES_MAX);
        let index = searched.position(|message| is_read(&message.bytes))?;
        queue.remove(index)
    }

    /// Calls `waker` for each further message and interruption. Returns false if there is one already.
    pub fn set_waker(&self, waker: Option<Waker>) -> bool {
        let mut state = lock(&self.0);
        state.waker = waker;
        state.queues.iter().all(|queue| queue.messages.is_empty()) && !state.is_interrupted
    }

    /// Returns whether the wait was interrupted since the last call.
    pub fn take_interruption(&self) -> bool {
        std::mem::take(&mut lock(&self.0).is_interrupted)
    }
}

impl Wake for Inbox {
    fn wake(self: Arc<Self>) {
        let mut state = lock(&self.0);
        state.is_interrupted = true;
        if let Some(waker) = &state.waker {
            waker.wake_by_ref();
        }
    }
}

/// Returns the machine and the connection in whose share a message counts.
fn sender(from: Address) -> (IpAddr, u32) {
    let (connection, _) = split_channel(from.channel);
    (from.machine(), connection)
}
