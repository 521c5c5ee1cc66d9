//! The messages that have arrived for a replica or a session, from the network or from the same process.

use super::{endpoint::split_channel, lock};
use chinwag_node::transport::{Address, Shares};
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

/// A shorter message counts with this size, so that at most 16,384 messages wait.
const MESSAGE_BYTES_MIN: usize = 4 << 10;

/// The messages for one receiver, in the order of their arrival. As a [`Wake`], it ends the receiver's wait.
#[derive(Default)]
pub(super) struct Inbox(Mutex<State>);

struct State {
    messages: VecDeque<(Address, Vec<u8>)>,
    /// The size of the messages from replicas, and of those from clients.
    shares: [Shares<IpAddr, u32>; 2],
    is_interrupted: bool,
    waker: Option<Waker>,
}

impl Default for State {
    fn default() -> Self {
        let shares = [(); 2].map(|()| Shares::new(INBOX_BYTES_MAX, ADDRESS_FACTOR));
        Self { messages: VecDeque::new(), shares, is_interrupted: false, waker: None }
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
        let (kind, sender, size) = account(from, &bytes);
        if !state.shares[kind].take(&sender, size) {
            return false;
        }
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
        let (kind, sender, size) = account(from, &bytes);
        state.shares[kind].release(&sender, size);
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

/// Returns the shares in which a message counts, its sender there, and its size.
fn account(from: Address, bytes: &[u8]) -> (usize, (IpAddr, u32), usize) {
    let (connection, _) = split_channel(from.channel);
    (
        usize::from(from.channel != 0),
        (from.machine(), connection),
        bytes.len().max(MESSAGE_BYTES_MIN),
    )
}
