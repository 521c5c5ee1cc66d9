//! The interface to the network and the clock. The runtime implements it with sockets, and the simulator with
//! virtual time.
//!
//! The QUIC implementation, including its TLS handshake, is in `crates/runtime/src/quic/`. `wire/` encodes
//! the messages.

mod delay;
mod fair_queue;

pub use delay::{DelayMeter, Delays};
pub use fair_queue::{FairQueue, Lane, Queued};

use crate::wire::LinkError;
use chinwag_proto::membership::KeyId;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fmt, io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    panic::RefUnwindSafe,
    pin::Pin,
    sync::Arc,
    task::Waker,
    time::Duration,
};

/// Sends and receives messages. A message arrives at most once, and is lost if its connection breaks.
pub trait Transport {
    /// Queues a message, and connects to a replica if necessary. An error means that the message is lost.
    /// Messages that the transport drops by itself are counted in [`Transport::dropped`].
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()>;

    /// Begins to transmit the queued messages, so that several of them can share a datagram. A call of
    /// [`Transport::receive`] that has to wait does so too.
    ///
    /// Fails if the operating system has refused a datagram since the last call. The transport retransmits
    /// its content.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Waits at most `wait` for a message, and returns it with its sender. Errors can be temporary.
    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>>;

    /// Takes a received [read request](crate::wire::payload::is_read) out of the queue, ahead of other
    /// messages. Never blocks.
    fn take_read(&mut self) -> Option<(Address, Vec<u8>)> {
        None
    }

    /// Takes a received message of another replica out of the queue, ahead of the requests of clients, if it
    /// has at most this many bytes. Never blocks.
    fn take_from_peer(&mut self, _bytes_max: usize) -> Option<(Address, Vec<u8>)> {
        None
    }

    /// Notes that a replica has handled the messages that it has taken, and made their effects durable. The
    /// transport derives the replica's [`Link::delay`] from these calls.
    ///
    /// `deferred_for` is how long the oldest update has waited among those that the replica has put aside.
    fn on_commit(&mut self, deferred_for: Duration) {
        let _ = deferred_for;
    }

    /// Returns whether the socket can send to IPv6 addresses.
    fn is_ipv6(&self) -> bool {
        false
    }

    /// Returns the state of the connection to a replica, if there ever was one.
    fn link(&self, to: SocketAddr) -> Option<Link> {
        let _ = to;
        None
    }

    /// Makes sure that the [`Link`] to a busy replica soon shows whether that replica has died or hangs. A
    /// session calls this while it waits for that replica, because it then sends nothing itself.
    fn ping_if_busy(&mut self, to: SocketAddr) {
        let _ = to;
    }

    /// Returns the next replica with which the transport cannot connect, and the reason.
    fn link_error(&mut self) -> Option<(SocketAddr, LinkError)> {
        None
    }

    /// Cancels the messages that are queued for these addresses, provided that nothing was ever transmitted
    /// to any of them. If it returns `true`, no message so far has reached them or ever will, so the caller
    /// knows that its request had no effect.
    fn cancel_unsent(&mut self, from: &[SocketAddr]) -> bool {
        let _ = from;
        false
    }

    /// Returns whether the replica at this address refused the last connection because of a wrong key or
    /// version.
    fn is_refused(&self, by: SocketAddr) -> bool {
        let _ = by;
        false
    }

    /// Returns the wire version of the replica at this address, if it refused the last connection because the
    /// versions differ.
    fn other_wire_version(&self, replica: SocketAddr) -> Option<u8> {
        let _ = replica;
        None
    }

    /// Stops sending to the holders of these revoked keys. The exception is the notice that tells a replica
    /// to shut down.
    fn set_revoked(&mut self, keys: &BTreeSet<KeyId>) {
        let _ = keys;
    }

    /// Returns how many datagrams, connections and messages the transport itself has dropped.
    fn dropped(&self) -> u64 {
        0
    }
}

/// The sender or the receiver of a message: a replica, or one session of a client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// The UDP address. All sessions of a process share one.
    pub socket: SocketAddr,
    /// Tells the sessions at one UDP address apart. Zero for a replica.
    pub channel: u64,
    /// The key with which the sender has authenticated. It is ignored in the address of a receiver.
    pub key: SenderKey,
}

/// The identifier and the role of the key with which a process has authenticated. It contains no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SenderKey {
    /// The identifier by which the key can be revoked. Zero for an unnamed key, which only a key rotation
    /// invalidates.
    pub id: KeyId,
    /// The permissions of the key's holder.
    pub role: KeyRole,
}

/// The permissions of the key's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyRole {
    /// Read and change the data.
    Client,
    /// Serve as a read replica: follow the members, and answer queries.
    ReadReplica,
    /// Join the cluster and serve as a member, until this member is removed.
    Member,
    /// Everything, including reconfigurations.
    Operator,
}

impl SenderKey {
    /// The key of the operator. Every process has it in a cluster without keys.
    pub const OPERATOR: Self = Self { id: 0, role: KeyRole::Operator };

    /// Returns the identifier if the key was issued to a single holder, and so can be revoked.
    pub fn own_id(self) -> Option<KeyId> {
        (self.id != 0).then_some(self.id)
    }
}

impl fmt::Display for KeyRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Client => "client",
            Self::ReadReplica => "read-replica",
            Self::Member => "member",
            Self::Operator => "operator",
        })
    }
}

/// Returns the address of the replica at this UDP address.
impl From<SocketAddr> for Address {
    fn from(socket: SocketAddr) -> Self {
        Self { socket, channel: 0, key: SenderKey::OPERATOR }
    }
}

/// `10.0.0.1:7400`, or for a session `10.0.0.7:51000#100000002`.
impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.channel {
            0 => write!(f, "{}", self.socket),
            channel => write!(f, "{}#{channel:x}", self.socket),
        }
    }
}

/// Statistics of the connection to a replica. They tune pacing and timeouts, and no guarantee depends on
/// them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The smoothed round-trip time. While disconnected, it is that of the last connection.
    pub round_trip: Duration,
    /// How many bytes congestion control permits in one round trip.
    pub window_bytes: u64,
    /// The total size of the large messages that are still being sent, in bytes. Gossip does not count.
    pub sending_bytes: u64,
    /// Whether a large message other than gossip is partly received.
    pub is_receiving: bool,
    /// Whether a large gossip message is partly received.
    pub is_receiving_gossip: bool,
    /// The packet loss of the connection, per 1,000 packets. Zero until enough packets were sent for an
    /// estimate.
    pub loss_permille: u16,
    /// Whether the other end is at another site: even without load, the round trip exceeds
    /// [`SITE_ROUND_TRIP_MAX`].
    pub is_distant: bool,
    /// Whether the other end has said in the last seconds that it is waiting for its disk.
    pub has_slow_disk: bool,
    /// The longest time that the replica at the other end has lately needed until it had committed a message.
    /// It includes the wait for its disk, and for a client also the wait in its queue. Zero unless it is
    /// busy.
    pub delay: Duration,
    /// The [`Link::delay`] that this end has announced to the other one.
    pub own_delay: Duration,
    /// For how long a message has been outstanding without any sign of progress at the other end.
    pub stalled_for: Duration,
}

/// A message may take this many times the [`Link::delay`] before it counts as lost. The queue may have grown
/// since the last measurement, and the reply may also wait for a peer that is just as busy.
const DELAY_FACTOR: u32 = 3;

/// From this [`Link::delay`] on, a missing answer is blamed on the load of the other end.
const BUSY_FROM: Duration = Duration::from_millis(200);

/// After this time without progress, plus a round trip, a replica may be dead, however busy it was before. It
/// is shorter than the default `retry_after_ms`, so that the first retry already goes to another replica.
const STALLED_AFTER: Duration = Duration::from_millis(150);

/// The longest round trip between two machines of one site.
pub const SITE_ROUND_TRIP_MAX: Duration = Duration::from_millis(10);

impl Link {
    /// Returns the measurements of a link of which only the round trip is known.
    pub fn idle(round_trip: Duration) -> Self {
        Self { round_trip, is_distant: round_trip > SITE_ROUND_TRIP_MAX, ..Self::default() }
    }

    /// Returns whether a large message other than gossip is on its way, in either direction.
    pub fn is_transferring(&self) -> bool {
        self.sending_bytes > 0 || self.is_receiving
    }

    /// Returns the time that a timeout must allow for the answer of a replica on top of its own duration: two
    /// round trips, and more while that replica is busy.
    pub fn allowance(&self) -> Duration {
        self.round_trip * 2 + self.delay * DELAY_FACTOR
    }

    /// Returns whether a message that was sent this long ago is probably still waiting for its turn. A
    /// connection is reliable, so a retry would then only lengthen the queue.
    pub fn may_be_queued(&self, waited: Duration) -> bool {
        waited < (self.delay + self.stalled_for) * DELAY_FACTOR
    }

    /// Returns the reason that the other end itself gives for being late, if it gives one.
    pub fn reason_for_delay(&self) -> Option<LinkError> {
        if self.has_slow_disk {
            Some(LinkError::SlowDisk)
        } else if self.delay >= BUSY_FROM {
            Some(LinkError::Busy)
        } else {
            None
        }
    }

    /// Returns whether this end is busy while the connection works, so that answers probably wait here.
    pub fn is_late_here(&self) -> bool {
        self.own_delay >= BUSY_FROM && self.stalled_for < self.own_delay * DELAY_FACTOR
    }

    /// Returns whether the other end has made no progress for so long that it may be dead.
    pub fn is_stalled(&self) -> bool {
        self.stalled_for > STALLED_AFTER + self.round_trip
    }
}

/// A monotonic clock with an arbitrary origin.
pub trait Clock {
    /// Returns the time since the origin of the clock.
    fn now(&self) -> Duration;

    /// Returns the wall-clock time, in milliseconds since 1970. Unlike [`Clock::now`], it can jump. A
    /// simulated clock begins at zero.
    fn time_ms(&self) -> u64 {
        self.now().as_millis().try_into().unwrap_or(u64::MAX)
    }
}

/// A reading of the wall clock, from which later wall-clock times are extrapolated with the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimeOfDay {
    read_at: Duration,
    time_ms: u64,
}

impl TimeOfDay {
    pub fn new(read_at: Duration, time_ms: u64) -> Self {
        Self { read_at, time_ms }
    }

    /// Returns the time of day at this monotonic time, in milliseconds since 1970.
    pub fn at(self, now: Duration) -> u64 {
        let elapsed_ms = now.saturating_sub(self.read_at).as_millis();
        self.time_ms.saturating_add(elapsed_ms.try_into().unwrap_or(u64::MAX))
    }
}

/// A network in memory with its own clock, which clients use in the place of sockets and of real time.
pub trait VirtualNetwork: Clock + fmt::Debug + Send + Sync + RefUnwindSafe {
    /// Opens the transport of a session. It never waits, and wakes `waker` whenever a message arrives.
    fn open(self: Arc<Self>, waker: Waker) -> Box<dyn Transport + Send>;

    /// Returns a number that no earlier call has returned. It is a deterministic substitute for a random
    /// identifier.
    fn unique_number(&self) -> u64;

    /// Lets virtual time pass, and runs the tasks of the clients, until the future has ended.
    fn block_on(&self, future: Pin<&mut dyn Future<Output = ()>>);
}

impl PartialEq for dyn VirtualNetwork {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self, other)
    }
}

impl Eq for dyn VirtualNetwork {}

/// A connection counts as broken once it has waited this long for any response, or six round trips if that is
/// longer.
///
/// QUIC itself would keep the connection and back off exponentially. After an outage, replication could then
/// stay paused for as long as the outage lasted. A new connection resumes within about a second.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The congestion control algorithm of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CongestionControl {
    /// Slows down after each loss, and so shares a link fairly with TCP (RFC 9438).
    #[default]
    Cubic,
    /// Keeps its rate despite random packet loss. During long transfers, it takes bandwidth away from TCP.
    Bbr,
}

/// Returns the address under which a sender counts towards per-machine limits. An IPv6 address is reduced to
/// its /64 prefix, because one machine can use all addresses with that prefix.
pub fn machine_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// Converts an IPv4-mapped address, as IPv6 sockets report it, to plain IPv4.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    (address.ip().to_canonical(), address.port()).into()
}
