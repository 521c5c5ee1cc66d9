//! The messages that have arrived for a replica or a session, from the network or from the same process.
//!
//! A sender's address includes a *channel*, which combines the numbers of a client's connection and session
//! (see `join_channel` in `endpoint.rs`). Messages from replicas have channel zero.

use super::{endpoint::split_channel, lock};
use chinwag_node::{transport::Address, wire::payload::is_read};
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
/// separately, so that clients cannot displace gossip.
const INBOX_BYTES_MAX: usize = 64 << 20;

/// Once a connection has this many bytes in the inbox, its further messages are dropped.
const SENDER_BYTES_MAX: usize = INBOX_BYTES_MAX / 2;

/// Each message is charged at least this many bytes, which limits a queue to 16,384 messages.
const MESSAGE_BYTES_MIN: usize = 4 << 10;

/// How many queued messages [`Inbox::pop_read`] searches for a read, which bounds the cost of the search.
const SEARCHED_MESSAGES_MAX: usize = 256;

/// The indexes of the two queues in `State::queues`.
const REPLICAS: usize = 0;
const CLIENTS: usize = 1;

/// The messages for one receiver. Waking it through [`Wake`] interrupts the receiver's wait.
///
/// Fair queuing gives replicas and clients an equal share of the bytes, so that a query does not wait behind
/// a whole backlog of gossip. Each queue is first in, first out, except for [`Inbox::pop_read`].
#[derive(Default)]
pub(super) struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    /// The messages from replicas, and those from clients.
    queues: [Queue; 2],
    is_interrupted: bool,
    waker: Option<Waker>,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Queued>,
    bytes: usize,
    bytes_by_sender: BTreeMap<Sender, usize>,
    /// The size of the messages that the receiver has taken since the other queue was last empty.
    taken_bytes: u64,
}

struct Queued {
    from: Address,
    bytes: Vec<u8>,
}

/// The address and the number of a connection.
type Sender = (SocketAddr, u32);

impl Queued {
    fn sender(&self) -> Sender {
        let (connection, _) = split_channel(self.from.channel);
        (self.from.socket, connection)
    }

    /// Returns the bytes that the message counts towards the limits.
    fn size(&self) -> usize {
        self.bytes.len().max(MESSAGE_BYTES_MIN)
    }
}

impl Queue {
    fn push(&mut self, message: Queued) -> bool {
        if self.bytes + message.size() > INBOX_BYTES_MAX {
            return false;
        }
        let held = self.bytes_by_sender.entry(message.sender()).or_default();
        if *held >= SENDER_BYTES_MAX {
            return false;
        }

        *held += message.size();
        self.bytes += message.size();
        self.messages.push_back(message);
        true
    }

    fn remove(&mut self, index: usize) -> Option<(Address, Vec<u8>)> {
        let message = self.messages.remove(index)?;

        self.bytes -= message.size();
        let held = self.bytes_by_sender.get_mut(&message.sender()).expect("`push` has counted it");
        *held -= message.size();
        if *held == 0 {
            self.bytes_by_sender.remove(&message.sender());
        }
        Some((message.from, message.bytes))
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
    /// Adds a message. Returns false if it exceeds a limit.
    pub fn push(&self, from: Address, bytes: Vec<u8>) -> bool {
        let mut state = lock(&self.0);
        // Only clients have a nonzero channel.
        let queue = &mut state.queues[if from.channel == 0 { REPLICAS } else { CLIENTS }];
        if !queue.push(Queued { from, bytes }) {
            return false;
        }

        let waker = state.waker.clone();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    /// Takes the oldest message of the queue that has been served fewer bytes.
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

    /// Takes the oldest read request out of turn. It is not charged to the clients' share. If it were, reads
    /// could use up that share, and the clients' updates would starve behind gossip.
    pub fn pop_read(&self) -> Option<(Address, Vec<u8>)> {
        let queue = &mut lock(&self.0).queues[CLIENTS];
        let mut searched = queue.messages.iter().take(SEARCHED_MESSAGES_MAX);
        let index = searched.position(|message| is_read(&message.bytes))?;
        queue.remove(index)
    }

    /// Registers `waker` for future messages and interruptions. Returns false if a message or an interruption
    /// is already pending, in which case the caller must not sleep.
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
