//! The messages that have arrived for a replica or a session, from the network or from the same process.

use super::lock;
use crate::net::Address;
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

/// A shorter message counts with this size, so that at most 16,384 messages wait.
const MESSAGE_BYTES_MIN: usize = 4 << 10;

/// The messages for one receiver, in the order of their arrival. As a [`Wake`], it ends the receiver's wait.
#[derive(Default)]
pub(super) struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    messages: VecDeque<(Address, Vec<u8>)>,
    /// The size of the messages from replicas, and of those from clients.
    bytes: [usize; 2],
    is_interrupted: bool,
    waker: Option<Waker>,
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
    /// Adds a message. Returns false if the inbox is full.
    pub fn push(&self, from: Address, bytes: Vec<u8>) -> bool {
        let mut state = lock(&self.0);
        let (kind, size) = account(from, &bytes);
        if state.bytes[kind] + size > INBOX_BYTES_MAX {
            return false;
        }
        state.bytes[kind] += size;
        state.messages.push_back((from, bytes));
        let waker = state.waker.clone();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    pub fn pop(&self) -> Option<(Address, Vec<u8>)> {
        let mut state = lock(&self.0);
        let (from, bytes) = state.messages.pop_front()?;
        let (kind, size) = account(from, &bytes);
        state.bytes[kind] -= size;
        Some((from, bytes))
    }

    /// Calls `waker` for each further message and interruption. Returns false if there is one already.
    pub fn set_waker(&self, waker: Option<Waker>) -> bool {
        let mut state = lock(&self.0);
        state.waker = waker;
        state.messages.is_empty() && !state.is_interrupted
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

fn account(from: Address, bytes: &[u8]) -> (usize, usize) {
    (usize::from(from.channel != 0), bytes.len().max(MESSAGE_BYTES_MIN))
}
