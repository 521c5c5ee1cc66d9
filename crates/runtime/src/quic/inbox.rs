//! The messages that have arrived for a replica or a session, from the network or from the same process.
//!
//! A sender's address includes a *channel*, which combines the numbers of a client's connection and session
//! (see `join_channel` in `endpoint.rs`). Messages from replicas have channel zero.

use super::{endpoint::split_channel, lock};
use crate::{net::SystemClock, server::shared_host::SharedHost};
use chinwag_node::{
    transport::{Address, Clock, DelayMeter, Delays, FairQueue, Lane, Link, Queued},
    wire::payload::is_read,
};
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    task::{Wake, Waker},
    time::Duration,
};

/// The address under which a session reaches the replica in its own process: see [`InProcess`].
pub const IN_PROCESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Maximum size of the messages in an inbox, in bytes. The requests of clients, gossip, and the other
/// messages of replicas count separately, so that they cannot displace each other.
const INBOX_BYTES_MAX: usize = 64 << 20;

/// Once a connection has this many bytes in the inbox, its further messages are dropped.
const SENDER_BYTES_MAX: usize = INBOX_BYTES_MAX / 2;

/// Each message is charged at least this many bytes, which limits a queue to 16,384 messages.
const MESSAGE_BYTES_MIN: usize = 4 << 10;

/// How many messages a connection of an untrusted peer can have in one budget. A read replica waits for each
/// answer, so only a flood needs more, and that would displace the heartbeats and votes of the members.
pub(super) const UNTRUSTED_MESSAGES_MAX: usize = 4;

/// How many queued messages [`Inbox::pop_read`] searches for a read, which bounds the cost of the search.
const SEARCHED_MESSAGES_MAX: usize = 256;

/// The messages for one receiver. Waking it through [`Wake`] interrupts the receiver's wait.
///
/// Fair queuing keeps queries, heartbeats and votes from waiting behind a backlog of gossip. Each lane is
/// first in, first out, except for [`Inbox::pop_read`].
#[derive(Default)]
pub(super) struct Inbox(Mutex<State>);

#[derive(Default)]
struct State {
    clock: SystemClock,
    messages: FairQueue,
    clients: Budget,
    replicas: Budget,
    gossip: Budget,
    /// Only a replica commits, so only its inbox measures anything.
    meter: DelayMeter,
    is_interrupted: bool,
    waker: Option<Waker>,
}

/// The bytes that one kind of messages holds in the inbox.
#[derive(Default)]
struct Budget {
    bytes: usize,
    bytes_by_sender: BTreeMap<Sender, usize>,
}

/// The address and the number of a connection.
type Sender = (SocketAddr, u32);

fn sender(from: Address) -> Sender {
    let (connection, _) = split_channel(from.channel);
    (from.socket, connection)
}

impl Budget {
    /// Counts a message. Returns false if it exceeds a limit.
    fn take(&mut self, from: Address, message: &[u8], sender_bytes_max: usize) -> bool {
        let size = message.len().max(MESSAGE_BYTES_MIN);
        if self.bytes + size > INBOX_BYTES_MAX {
            return false;
        }
        let held = self.bytes_by_sender.entry(sender(from)).or_default();
        if *held >= sender_bytes_max {
            return false;
        }

        *held += size;
        self.bytes += size;
        true
    }

    fn release(&mut self, from: Address, message: &[u8]) {
        let size = message.len().max(MESSAGE_BYTES_MIN);
        self.bytes -= size;
        let held = self.bytes_by_sender.get_mut(&sender(from)).expect("`take` has counted it");
        *held -= size;
        if *held == 0 {
            self.bytes_by_sender.remove(&sender(from));
        }
    }
}

impl State {
    fn budget(&mut self, lane: Lane) -> &mut Budget {
        match lane {
            Lane::Clients => &mut self.clients,
            Lane::Replicas => &mut self.replicas,
            Lane::Gossip(_) => &mut self.gossip,
        }
    }

    /// Accounts for a message that has left the queue.
    fn on_taken(&mut self, Queued { from, bytes, since }: Queued) -> (Address, Vec<u8>) {
        let lane = Lane::of(from, &bytes);
        self.budget(lane).release(from, &bytes);
        self.meter.on_taken(self.clock.now(), (lane == Lane::Clients).then_some(since));
        (from, bytes)
    }
}

/// Connects sessions with the replica in their process, without the network.
#[derive(Clone, Default)]
pub struct InProcess {
    pub(super) replica: Arc<Inbox>,
    /// The replica itself, for the requests that it can answer at once.
    pub(crate) host: Arc<SharedHost>,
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
        self.push_within(from, bytes, SENDER_BYTES_MAX)
    }

    /// Adds a message of a peer whose key is revoked or belongs to a read replica. Returns false if it
    /// exceeds a limit.
    pub fn push_untrusted(&self, from: Address, bytes: Vec<u8>) -> bool {
        self.push_within(from, bytes, UNTRUSTED_MESSAGES_MAX * MESSAGE_BYTES_MIN)
    }

    fn push_within(&self, from: Address, bytes: Vec<u8>, sender_bytes_max: usize) -> bool {
        let mut state = lock(&self.0);
        if !state.budget(Lane::of(from, &bytes)).take(from, &bytes, sender_bytes_max) {
            return false;
        }
        let since = state.clock.now();
        state.messages.push(Queued { from, bytes, since });

        let waker = state.waker.clone();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    /// Takes the message whose turn is next.
    pub fn pop(&self) -> Option<(Address, Vec<u8>)> {
        let mut state = lock(&self.0);
        let message = state.messages.pop()?;
        Some(state.on_taken(message))
    }

    /// Takes the oldest read request out of turn. It is not charged to the clients' share. If it were, reads
    /// could use up that share, and the clients' updates would starve behind gossip.
    pub fn pop_read(&self) -> Option<(Address, Vec<u8>)> {
        let mut state = lock(&self.0);
        let requests = state.messages.lane(Lane::Clients);
        let index =
            requests.take(SEARCHED_MESSAGES_MAX).position(|message| is_read(&message.bytes))?;
        let message = state.messages.remove(Lane::Clients, index)?;
        Some(state.on_taken(message))
    }

    /// See [`FairQueue::pop_from_peer`].
    pub fn pop_from_peer(&self, bytes_max: usize) -> Option<(Address, Vec<u8>)> {
        let mut state = lock(&self.0);
        let message = state.messages.pop_from_peer(bytes_max)?;
        Some(state.on_taken(message))
    }

    /// Notes a commit of the replica, and returns its delays.
    pub fn on_commit(&self, deferred_for: Duration) -> Delays {
        let State { clock, meter, .. } = &mut *lock(&self.0);
        meter.on_commit(clock.now(), deferred_for);
        meter.delays()
    }

    /// Returns the link from a session in this process to the replica of this inbox.
    pub fn link(&self) -> Link {
        let State { clock, messages, meter, .. } = &*lock(&self.0);
        let oldest = messages.lane(Lane::Clients).next().map(|message| message.since);
        let stalled_for = meter.stalled_for(clock.now(), oldest);
        Link { delay: meter.delays().of_clients, stalled_for, ..Link::default() }
    }

    /// Registers `waker` for future messages and interruptions. Returns false if a message or an interruption
    /// is already pending, in which case the caller must not sleep.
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
