//! All connections of one socket: which ones are accepted, and which one gets a message. `driver/mod.rs`
//! waits for the socket and the timers.
//!
//! A replica dials its peers from the port on which it listens, and both ends send on the same connection. It
//! is therefore enough that one of two peers can dial the other, for example from behind a NAT.
//!
//! The *caller* is the end that dialed, and `quic/tls.rs` authenticates it. Many client *sessions* share one
//! connection, so each message carries a session number. A *channel* combines the numbers of a connection and
//! a session, and tells a replica where to send a reply. `tls/key_ring.rs` explains rings, root keys and the
//! primary key.
//!
//! An *untrusted peer* has a key that is revoked or belongs to a read replica. Such peers can open only a
//! limited number of connections, and send only short messages on them.

use super::{
    TransportDrop,
    busy::PING,
    connection::{Change, Connection, Remote, WINDOW_BYTES, settings},
    inbox::Inbox,
    streams::{Arrival, Budget, Limits, Memory, Streams},
    tls::{Caller, Hello, Refused, Rejection, Tls},
};
use crate::{
    net::socket::{ReadBuffer, UdpSocket},
    telemetry::DiskWatch,
    tls::KeyFile,
};
use chinwag_node::{
    transport::{Address, CongestionControl, Delays, KeyRole, Link, canonical, machine_address},
    wire::{
        Direction, LinkError, MESSAGE_BYTES_MAX,
        payload::{Kind, is_notice},
    },
};
use chinwag_proto::{causal::ReplicaId, membership::KeyId};
use quinn_proto::{
    ClientConfig, ConnectionHandle, DatagramEvent, EcnCodepoint, EndpointConfig, EndpointEvent,
    HashedConnectionIdGenerator, Incoming, ServerConfig, Transmit,
};
use quinn_udp::RecvMeta;
use ring::hmac;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io, mem,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};
use tracing::debug;

/// Maximum number of client connections at one replica. At the limit, a new connection evicts the longest
/// idle one of the IP address that has the most connections.
pub const CLIENT_CONNECTIONS_MAX: usize = 4_096;

/// Maximum number of unfinished handshakes at one replica. At the limit, a new one evicts another.
const HANDSHAKES_MAX: usize = 512;

/// Maximum number of connections to peers with revoked keys. They stay open only to tell those peers to stop.
pub const REVOKED_CONNECTIONS_MAX: usize = 4;

/// Maximum number of connections to peers with the keys of read replicas: about twice as many as one member
/// serves, because a restarted read replica leaves its old connection behind. The tests use a lower number,
/// which they can reach.
pub const READ_REPLICA_CONNECTIONS_MAX: usize = if cfg!(test) { 8 } else { 2_048 };

/// Once this many handshakes are unfinished, a new caller must first validate its address (QUIC's `Retry`).
const HANDSHAKES_WITHOUT_RETRY_MAX: usize = 64;

/// Maximum number of closed connections that linger to retransmit their last packet. Without a limit, an
/// unauthenticated caller could create any number of them, and keep them longer by answering slowly.
pub const CLOSING_MAX: usize = 256;

/// Maximum size of the messages that wait for the handshake with one replica, in bytes.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The backoff between the start of a failed handshake and the next attempt. A replica refuses a wrong key
/// immediately, so without a backoff every retry of a request would dial again.
const REDIAL_INTERVAL: Duration = Duration::from_millis(200);

/// When the table of routes reaches this size, the routes without a connection are removed.
const ROUTES_MAX: usize = 1_024;

/// Maximum number of system calls that read the socket in a row, so that a flood cannot delay the timers.
const READS_IN_A_ROW_MAX: usize = 8;

/// The minimum interval between stateless resets, with which a restarted replica ends its old connections.
const RESET_INTERVAL: Duration = Duration::from_millis(1);

/// The session number under which a replica itself sends and receives.
pub(super) const REPLICA_SESSION: u32 = 0;

/// The settings that only a replica has.
#[derive(Clone, Copy)]
pub(super) struct Serving {
    pub id: ReplicaId,
    pub request_bytes_max: usize,
}

/// The QUIC state of one socket, which belongs either to a replica or to the sessions of a client.
pub(super) struct Endpoint {
    quic: quinn_proto::Endpoint,
    socket: Arc<UdpSocket>,
    serving: Option<Serving>,
    congestion: CongestionControl,
    keys: Keys,
    /// The keys that the cluster of a replica has revoked.
    revoked: BTreeSet<KeyId>,
    connections: BTreeMap<ConnectionHandle, Entry>,
    /// The incoming connections whose handshake has not finished.
    handshakes: BTreeSet<ConnectionHandle>,
    /// The established client connections, by their number.
    clients: BTreeMap<u32, ConnectionHandle>,
    /// The connections that have ended, oldest first.
    closing: VecDeque<ConnectionHandle>,
    routes: BTreeMap<SocketAddr, Route>,
    /// The receivers of messages: the sessions of a client by their number, or only [`REPLICA_SESSION`].
    sessions: BTreeMap<u32, Session>,
    /// The connections that may have something to transmit.
    changed: BTreeSet<ConnectionHandle>,
    /// When to wake each connection. A timer may fire early, because it is not updated when a deadline moves
    /// later, as most do.
    timers: BTreeSet<(Instant, ConnectionHandle)>,
    client_memory: Budget,
    /// The budget of the connections on which read replicas are peers.
    read_replica_memory: Budget,
    last_number: u32,
    read_buffer: Option<ReadBuffer>,
    write_buffer: Vec<u8>,
    pub problems: Problems,
    /// The disk of the replica. A client never waits for one.
    pub disk: DiskWatch,
    /// How busy the replica is. A client never is.
    pub delays: Delays,
}

struct Entry {
    connection: Connection,
    /// The entry in `timers`.
    wake_at: Option<Instant>,
}

struct Keys {
    /// The source of the ring, and the version of it that was read. `None` in a cluster without keys.
    file: Option<(KeyFile, u64)>,
    tls: Tls,
}

/// The connections and the queued messages for one replica's address.
#[derive(Default)]
struct Route {
    /// The established connection that gets new messages.
    current: Option<ConnectionHandle>,
    dialing: Option<ConnectionHandle>,
    /// The end of the backoff after a failed handshake. Until then, messages that have no connection are
    /// dropped.
    paused_until: Option<Instant>,
    /// Why the replica has refused the last connection, if no further handshake has begun.
    refused: Option<Refused>,
    /// The messages that wait for a handshake, each with its session, and their total size.
    waiting: Vec<(u32, Vec<u8>)>,
    waiting_bytes: usize,
    /// The round trip of the last connection that has ended.
    round_trip: Option<Duration>,
}

/// A receiver of messages at this endpoint.
struct Session {
    inbox: Arc<Inbox>,
    /// The replicas that may have received a message of this session. If all messages to a replica used the
    /// same connection, the value is that connection's number.
    reached: BTreeMap<SocketAddr, Option<u32>>,
}

/// The failures of an endpoint, for its operator.
#[derive(Default)]
pub(super) struct Problems {
    pub dropped: BTreeMap<TransportDrop, u64>,
    pub on_drop: Option<Box<dyn FnMut(TransportDrop) + Send>>,
    /// Only addresses with a route have an entry, because anyone can send datagrams.
    pub link_errors: BTreeMap<SocketAddr, LinkError>,
    pub send_error: Option<io::Error>,
}

impl Problems {
    pub fn count(&mut self, reason: TransportDrop) {
        *self.dropped.entry(reason).or_default() += 1;
        if let Some(notify) = &mut self.on_drop {
            notify(reason);
        }
    }
}

impl Keys {
    pub fn read(file: Option<KeyFile>) -> Self {
        // The version is read first, so that a change in between is noticed later.
        let version = file.as_ref().map(KeyFile::version);
        let file = file.zip(version);
        let tls = Tls::new(file.as_ref().map(|(file, _)| file.ring()));
        Self { file, tls }
    }

    /// Returns the settings for incoming connections. Every caller gets a client's small windows until it has
    /// authenticated as a peer.
    fn server_config(&self, congestion: CongestionControl) -> Arc<ServerConfig> {
        let mut config = ServerConfig::with_crypto(self.tls.server_config());
        config.transport_config(settings(Remote::Client, congestion));
        Arc::new(config)
    }
}

impl Endpoint {
    pub fn new(
        socket: Arc<UdpSocket>,
        keys: Option<KeyFile>,
        congestion: CongestionControl,
        serving: Option<Serving>,
    ) -> Self {
        let keys = Keys::read(keys);
        let mut config = EndpointConfig::default();
        let mut server = None;
        if let Some(Serving { id, .. }) = serving {
            // After a restart, the replica must recognise the identifiers of its old connections and be able
            // to reset them. Otherwise their other ends would wait for `RESPONSE_TIMEOUT`.
            let secret = keys.tls.restart_secret(id, "reset");
            let seed = keys.tls.restart_secret(id, "identifiers");
            let seed = u64::from_le_bytes(*seed.first_chunk().expect("it has 32 bytes"));
            config
                .reset_key(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &secret)))
                .cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(seed)))
                .min_reset_interval(RESET_INTERVAL);
            server = Some(keys.server_config(congestion));
        }

        let can_discover_mtu = !socket.may_fragment();
        Self {
            quic: quinn_proto::Endpoint::new(Arc::new(config), server, can_discover_mtu, None),
            socket,
            serving,
            congestion,
            keys,
            revoked: BTreeSet::new(),
            connections: BTreeMap::new(),
            handshakes: BTreeSet::new(),
            clients: BTreeMap::new(),
            closing: VecDeque::new(),
            routes: BTreeMap::new(),
            sessions: BTreeMap::new(),
            changed: BTreeSet::new(),
            timers: BTreeSet::new(),
            client_memory: Budget::default(),
            read_replica_memory: Budget::default(),
            last_number: 0,
            read_buffer: None,
            write_buffer: Vec::new(),
            problems: Problems::default(),
            disk: DiskWatch::default(),
            delays: Delays::default(),
        }
    }

    // ---- sessions ----

    /// Delivers the messages for this session to an inbox. Returns false if the number is in use.
    pub fn add_session(&mut self, session: u32, inbox: &Arc<Inbox>) -> bool {
        let new = || Session { inbox: Arc::clone(inbox), reached: BTreeMap::new() };
        Arc::ptr_eq(&self.sessions.entry(session).or_insert_with(new).inbox, inbox)
    }

    pub fn remove_session(&mut self, session: u32) {
        self.sessions.remove(&session);
    }

    /// See [`Transport::cancel_unsent`](chinwag_node::transport::Transport::cancel_unsent).
    pub fn cancel_unsent(&mut self, session: u32, from: &[SocketAddr]) -> bool {
        let reached = &self.sessions[&session].reached;
        if from.iter().any(|address| reached.contains_key(&canonical(*address))) {
            return false;
        }

        for address in from {
            if let Some(route) = self.routes.get_mut(&canonical(*address)) {
                route.waiting.retain(|(own, _)| *own != session);
                route.waiting_bytes = route.waiting.iter().map(|(_, bytes)| bytes.len()).sum();
            }
        }
        true
    }

    pub fn link(&self, session: u32, to: SocketAddr) -> Option<Link> {
        let route = self.routes.get(&canonical(to))?;
        match route.current {
            Some(handle) => Some(self.connections[&handle].connection.link(session)),
            None => route.round_trip.map(Link::idle),
        }
    }

    // ---- sending ----

    /// Queues a session's message for a replica, and dials the replica if necessary.
    pub fn send_to_replica(&mut self, now: Instant, session: u32, to: SocketAddr, bytes: Vec<u8>) {
        self.refresh_keys(now);
        let to = canonical(to);
        let route = self.route(to);

        if let Some(handle) = route.current {
            if let Some(own) = self.sessions.get_mut(&session) {
                let number = self.connections[&handle].connection.number;
                let only_connection = own.reached.entry(to).or_insert(Some(number));
                if *only_connection != Some(number) {
                    *only_connection = None;
                }
            }
            return self.send_on(now, handle, session, &bytes);
        }

        if route.paused_until.is_some_and(|until| now < until) {
            return self.problems.count(TransportDrop::NoConnection);
        }
        if route.waiting_bytes + bytes.len() > WAITING_BYTES_MAX {
            return self.problems.count(TransportDrop::QueueFull);
        }

        route.waiting_bytes += bytes.len();
        route.waiting.push((session, bytes));
        if route.dialing.is_none() {
            self.dial(now, to);
        }
    }

    /// Queues a reply on the connection of its request.
    pub fn send_to_client(&mut self, now: Instant, to: Address, bytes: &[u8]) {
        let (number, session) = split_channel(to.channel);
        let Some(&handle) = self.clients.get(&number) else {
            return self.problems.count(TransportDrop::NoConnection);
        };

        // The client may have further requests in the queue, and send nothing until they are answered.
        self.announce_if_busy(now, handle, /* waits_for_disk */ false);
        self.send_on(now, handle, session, bytes);
    }

    /// See [`Transport::ping_if_busy`](chinwag_node::transport::Transport::ping_if_busy). Returns whether it
    /// has queued a ping.
    pub fn ping_if_busy(&mut self, now: Instant, to: SocketAddr) -> bool {
        let route = self.routes.get(&canonical(to));
        let Some(handle) = route.and_then(|route| route.current) else { return false };

        let connection = self.connection(handle);
        let is_due = connection.busy.needs_ping(now - connection.sent_at);
        if is_due {
            self.send_on(now, handle, REPLICA_SESSION, &PING);
        }
        is_due
    }

    /// Tells the other end of a connection how busy the replica is, if that has changed.
    fn announce_if_busy(&mut self, now: Instant, handle: ConnectionHandle, waits_for_disk: bool) {
        // A replica whose disk hangs is no longer just busy, so nobody should wait for it.
        let hangs = waits_for_disk && self.disk.waited() > self.delays.of_peers * 2;
        let Delays { of_clients, of_peers } = if hangs { Delays::default() } else { self.delays };

        let connection = self.connection(handle);
        let delay = if connection.remote == Remote::Peer { of_peers } else { of_clients };
        if !connection.quic.is_closed()
            && let Some(notice) = connection.busy.poll(now, delay, waits_for_disk)
        {
            self.send_on(now, handle, REPLICA_SESSION, &notice);
        }
    }

    fn send_on(&mut self, now: Instant, handle: ConnectionHandle, session: u32, bytes: &[u8]) {
        if self.is_revoked(&self.connections[&handle].connection) && !is_notice(bytes) {
            return self.problems.count(TransportDrop::NoConnection);
        }

        self.changed.insert(handle);
        if let Err(reason) = self.connection(handle).send(now, session, bytes) {
            self.problems.count(reason);
        }
    }

    /// Transmits all that congestion control permits, and sets the timers.
    pub fn flush(&mut self, now: Instant) {
        let segments_max = self.socket.segments_max();
        while let Some(handle) = self.changed.pop_first() {
            self.connection(handle).write();

            let mut buffer = mem::take(&mut self.write_buffer);
            loop {
                buffer.clear();
                let quic = &mut self.connection(handle).quic;
                let Some(transmit) = quic.poll_transmit(now, segments_max, &mut buffer) else {
                    break;
                };
                self.transmit(&transmit, &buffer);
            }
            self.write_buffer = buffer;

            self.set_timer(handle);

            // A closed connection keeps its memory while it lingers, and the other end can prolong that by
            // feigning a long round trip. A revoked key must not have this power.
            let connection = &self.connections[&handle].connection;
            let holds_memory = connection.streams.memory.used() > 0;
            if holds_memory && self.is_revoked(connection) && self.closing.contains(&handle) {
                self.stop_lingering(handle);
            }
        }

        while self.closing.len() > CLOSING_MAX {
            self.stop_lingering(self.closing[0]);
        }
    }

    /// Forgets a closed connection early. If its last packet was lost, the other end gets a stateless reset.
    fn stop_lingering(&mut self, handle: ConnectionHandle) {
        self.quic.handle_event(handle, EndpointEvent::drained());
        self.forget(handle);
    }

    fn transmit(&mut self, transmit: &Transmit, buffer: &[u8]) {
        if let Err(error) = self.socket.send(transmit, buffer) {
            let to = canonical(transmit.destination);
            self.report(to, TransportDrop::NotSent, LinkError::Unreachable);
            self.problems.send_error = Some(io::Error::new(error.kind(), format!("{to}: {error}")));
        }
    }

    /// Sends the queued messages as far as possible, and then closes all connections.
    pub fn close(&mut self, now: Instant) {
        self.flush(now);
        for (handle, entry) in &mut self.connections {
            entry.connection.close(now);
            self.changed.insert(*handle);
        }
        self.flush(now);
    }

    // ---- time ----

    /// Returns when to call [`Endpoint::on_timeout`], as of the last flush.
    pub fn deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub fn on_timeout(&mut self, now: Instant) {
        self.refresh_keys(now);
        while let Some(&(at, handle)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.remove(&(at, handle));
            let entry = self.connections.get_mut(&handle).expect("a timer has a connection");
            entry.wake_at = None;
            entry.connection.on_timeout(now);
            self.advance(now, handle);
        }
    }

    fn set_timer(&mut self, handle: ConnectionHandle) {
        let entry = self.connections.get_mut(&handle).expect("the caller has used it");
        let Some(deadline) = entry.connection.deadline() else { return };
        if entry.wake_at.is_none_or(|at| deadline < at) {
            if let Some(later) = entry.wake_at.replace(deadline) {
                self.timers.remove(&(later, handle));
            }
            self.timers.insert((deadline, handle));
        }
    }

    // ---- receiving ----

    /// Handles the datagrams that have arrived, and delivers their messages. Returns whether more may be
    /// waiting.
    pub fn read_socket(&mut self, now: Instant) -> io::Result<bool> {
        self.refresh_keys(now);
        let socket = Arc::clone(&self.socket);
        let mut buffer = self.read_buffer.take().unwrap_or_default();

        let mut has_more = true;
        for _ in 0..READS_IN_A_ROW_MAX {
            has_more =
                socket.receive(&mut buffer, |meta, bytes| self.on_datagram(now, meta, bytes))?;
            if !has_more {
                break;
            }
        }

        self.read_buffer = Some(buffer);
        Ok(has_more)
    }

    fn on_datagram(&mut self, now: Instant, meta: &RecvMeta, bytes: &[u8]) {
        let ecn = meta.ecn.and_then(|ecn| EcnCodepoint::from_bits(ecn as u8));
        let mut response = Vec::new();
        match self.quic.handle(now, meta.addr, meta.dst_ip, ecn, bytes.into(), &mut response) {
            Some(DatagramEvent::ConnectionEvent(handle, event)) => {
                let connection = self.connection(handle);
                connection.unanswered_since = None;
                connection.quic.handle_event(event);
                self.advance(now, handle);
            }
            Some(DatagramEvent::NewConnection(incoming)) => {
                if let Some(transmit) = self.on_incoming(now, incoming, &mut response) {
                    self.transmit(&transmit, &response);
                }
            }
            Some(DatagramEvent::Response(transmit)) => self.transmit(&transmit, &response),
            None => self.problems.count(TransportDrop::InvalidDatagram),
        }
    }

    /// Handles all events of a connection, and forgets the connection when QUIC has finished with it.
    fn advance(&mut self, now: Instant, handle: ConnectionHandle) {
        self.changed.insert(handle);

        let mut arrivals = Vec::new();
        while let Some(change) = self.connection(handle).poll(now, &mut arrivals) {
            match change {
                Change::Established => self.on_established(now, handle),
                Change::Ended => self.on_ended(handle),
            }
        }

        if !arrivals.is_empty() {
            self.announce_if_busy(now, handle, self.disk.is_slow());
        }
        for arrival in arrivals {
            let notices = &mut self.connection(handle).busy;
            let is_notice = arrival.as_ref().is_ok_and(|(_, bytes)| notices.on_message(now, bytes));
            if !is_notice && let Err(reason) = self.deliver(handle, arrival) {
                self.problems.count(reason);
            }
        }

        while let Some(event) = self.connection(handle).quic.poll_endpoint_events() {
            let is_last = event.is_drained();
            if let Some(answer) = self.quic.handle_event(handle, event) {
                self.connection(handle).quic.handle_event(answer);
            }
            if is_last {
                return self.forget(handle);
            }
        }
    }

    fn forget(&mut self, handle: ConnectionHandle) {
        if let Some(Entry { wake_at: Some(at), .. }) = self.connections.remove(&handle) {
            self.timers.remove(&(at, handle));
        }
        self.changed.remove(&handle);
        self.closing.retain(|other| *other != handle);
    }

    /// Puts a message into its receiver's inbox, if this kind of connection may carry it. The replica itself
    /// checks the sender's role.
    fn deliver(&self, handle: ConnectionHandle, arrival: Arrival) -> Result<(), TransportDrop> {
        let (session, bytes) = arrival?;
        let Connection { remote, address, number, holder, streams, .. } =
            &self.connections[&handle].connection;
        let holder = holder.as_ref().ok_or(TransportDrop::NotAllowed)?;

        let (allowed, receiver, channel) = match remote {
            Remote::Peer => (Direction::BetweenReplicas, REPLICA_SESSION, 0),
            Remote::Client => {
                (Direction::ToReplica, REPLICA_SESSION, join_channel(*number, session))
            }
            Remote::Replica => (Direction::ToClient, session, 0),
        };
        // A message of an unknown kind may pass, because the receiver only counts and drops it.
        if Kind::peek(&bytes).is_some_and(|kind| kind.direction() != allowed) {
            return Err(TransportDrop::NotAllowed);
        }

        let receiver = self.sessions.get(&receiver).ok_or(TransportDrop::NoConnection)?;
        let from = Address { socket: *address, channel, key: holder.key };
        let is_queued = if streams.is_untrusted_peer() {
            receiver.inbox.push_untrusted(from, bytes)
        } else {
            receiver.inbox.push(from, bytes)
        };
        if is_queued { Ok(()) } else { Err(TransportDrop::QueueFull) }
    }

    // ---- the beginning and the end of connections ----

    fn dial(&mut self, now: Instant, to: SocketAddr) {
        let remote = if self.serving.is_some() { Remote::Peer } else { Remote::Replica };
        let mut config = ClientConfig::new(self.keys.tls.client_config(caller(remote)));
        config.transport_config(settings(remote, self.congestion));

        let name = self.keys.tls.server_name();
        let Ok((handle, quic)) = self.quic.connect(now, config, self.socket.native(to), name)
        else {
            self.route(to).take_waiting();
            return self.report(to, TransportDrop::NotSent, LinkError::Unreachable);
        };

        self.add(now, handle, quic, remote);
        self.route(to).refused = None;
        self.route(to).dialing = Some(handle);
    }

    /// Starts the handshake of an incoming connection, or returns a stateless response: a `Retry` or a
    /// refusal.
    fn on_incoming(
        &mut self,
        now: Instant,
        incoming: Incoming,
        response: &mut Vec<u8>,
    ) -> Option<Transmit> {
        if self.handshakes.len() >= HANDSHAKES_WITHOUT_RETRY_MAX && incoming.may_retry() {
            return Some(self.quic.retry(incoming, response).expect("`may_retry` allows it"));
        }
        if self.handshakes.len() >= HANDSHAKES_MAX {
            self.evict(now, self.handshakes.iter().copied().collect());
        }

        match self.quic.accept(incoming, now, response, None) {
            Ok((handle, quic)) => {
                self.add(now, handle, quic, Remote::Client);
                self.handshakes.insert(handle);
                self.advance(now, handle);
                None
            }
            Err(error) => {
                self.problems.count(TransportDrop::HandshakeFailed);
                error.response
            }
        }
    }

    /// Registers a new connection under a nonzero number that no client connection is using.
    fn add(
        &mut self,
        now: Instant,
        handle: ConnectionHandle,
        quic: quinn_proto::Connection,
        remote: Remote,
    ) {
        let mut number = self.last_number.wrapping_add(1);
        while number == 0 || self.clients.contains_key(&number) {
            number = number.wrapping_add(1);
        }
        self.last_number = number;

        let address = canonical(quic.remote_address());
        // No message passes during the handshake, and afterwards `set_limits` replaces these streams.
        let limits = Limits { message_bytes_max: 0, has_gossip: false, is_untrusted_peer: false };
        let streams = Streams::new(limits, Memory::unshared());
        let connection = Connection::new(now, quic, streams, remote, address, number);
        self.connections.insert(handle, Entry { connection, wake_at: None });
        self.changed.insert(handle);
    }

    /// Gives a new connection the limits of the other end's key, whichever end has dialed.
    fn set_limits(&mut self, handle: ConnectionHandle) {
        let connection = &self.connections[&handle].connection;
        let Some(key) = connection.holder.as_ref().map(|holder| holder.key) else { return };
        let remote = connection.remote;
        let is_peer = remote == Remote::Peer;
        let is_revoked = self.is_revoked(connection);
        let is_read_replica = key.role == KeyRole::ReadReplica;

        // Peers do not share the clients' memory budget, because clients could otherwise crowd out gossip.
        let memory = match remote {
            Remote::Client => self.client_memory.memory_for(key),
            Remote::Peer if is_revoked => Memory::for_revoked_peer(),
            Remote::Peer if is_read_replica => self.read_replica_memory.memory_for(key),
            Remote::Peer | Remote::Replica => Memory::unshared(),
        };
        let message_bytes_max = match self.serving {
            Some(serving) if remote == Remote::Client => serving.request_bytes_max,
            _ => MESSAGE_BYTES_MAX,
        };
        let is_untrusted_peer = is_peer && (is_revoked || is_read_replica);
        let limits = Limits { message_bytes_max, has_gossip: is_peer, is_untrusted_peer };

        let connection = self.connection(handle);
        connection.streams = Streams::new(limits, memory);
        if is_peer && !is_untrusted_peer {
            connection.quic.set_send_window(WINDOW_BYTES.into());
            connection.quic.set_receive_window(WINDOW_BYTES.into());
        }
    }

    /// Authorises a caller whose handshake has finished, and notes whether it is a peer.
    fn admit(&mut self, handle: ConnectionHandle) -> Result<(), Rejection> {
        let Connection { quic, holder, .. } = &self.connections[&handle].connection;
        let hello = Hello::read(quic.crypto_session().handshake_data());
        let (Some(hello), Some(holder)) = (hello, holder) else {
            return Err(Rejection::UnknownKey);
        };
        self.keys.tls.admit(&hello, holder, &self.revoked)?;

        if hello.caller == Caller::Peer {
            self.connection(handle).remote = Remote::Peer;
        }
        Ok(())
    }

    /// Handles a finished handshake: authorises the other end, and sends the messages that waited for it.
    fn on_established(&mut self, now: Instant, handle: ConnectionHandle) {
        let was_accepted = self.handshakes.remove(&handle);
        if was_accepted && let Err(rejection) = self.admit(handle) {
            let address = self.connection(handle).address;
            self.report(address, rejection.drop_reason(), rejection.link_error());
            return self.connection(handle).reject(now, rejection);
        }

        self.set_limits(handle);
        let connection = self.connection(handle);
        connection.streams.open(&mut connection.quic);
        if self.has_untrusted_key(&self.connections[&handle].connection) {
            return self.connection(handle).close(now);
        }

        let Connection { remote, address, number, .. } = *self.connection(handle);
        debug!(?remote, "connection {number} with {address} is established");
        if remote == Remote::Client {
            if self.clients.len() >= CLIENT_CONNECTIONS_MAX {
                self.evict(now, self.clients.values().copied().collect());
            }
            self.clients.insert(number, handle);
            return;
        }
        if self.connection(handle).streams.is_untrusted_peer() {
            self.evict_untrusted_peers(now, handle);
        }

        // A route forgets the connection that it is dialing when the primary key changes. Such a connection
        // has the old key, and gets no messages.
        let was_dialing =
            self.route(address).dialing.take_if(|dialing| *dialing == handle).is_some();
        if !was_dialing && !was_accepted {
            return;
        }

        if self.route(address).current.is_none_or(|current| self.replaces(handle, current)) {
            self.route(address).current = Some(handle);
        }
        for (session, bytes) in self.route(address).take_waiting() {
            self.send_to_replica(now, session, address, bytes);
        }
    }

    /// Evicts the connections beyond [`REVOKED_CONNECTIONS_MAX`] and [`READ_REPLICA_CONNECTIONS_MAX`], but
    /// never the `new` one.
    fn evict_untrusted_peers(&mut self, now: Instant, new: ConnectionHandle) {
        let mut revoked = Vec::new();
        let mut read_replicas = Vec::new();
        for (handle, Entry { connection, .. }) in &self.connections {
            if connection.streams.is_untrusted_peer() && !connection.quic.is_closed() {
                let group =
                    if self.is_revoked(connection) { &mut revoked } else { &mut read_replicas };
                group.push(*handle);
            }
        }

        for (group, limit) in
            [(revoked, REVOKED_CONNECTIONS_MAX), (read_replicas, READ_REPLICA_CONNECTIONS_MAX)]
        {
            for _ in limit..group.len() {
                let others = group.iter().copied().filter(|handle| *handle != new);
                self.evict(now, self.of_busiest_key(others));
            }
        }
    }

    /// Returns the open connections of the key that has the most of them among `candidates`. Evicting from
    /// these keeps a stolen key from displacing the holders of other keys.
    fn of_busiest_key(
        &self,
        candidates: impl Iterator<Item = ConnectionHandle>,
    ) -> Vec<ConnectionHandle> {
        let mut by_key = BTreeMap::<KeyId, Vec<_>>::new();
        for handle in candidates {
            if let Some(Entry { connection, .. }) = self.connections.get(&handle)
                && let Some(holder) = &connection.holder
                && !connection.quic.is_closed()
            {
                by_key.entry(holder.key.id).or_default().push(handle);
            }
        }
        by_key.into_values().max_by_key(Vec::len).unwrap_or_default()
    }

    /// Returns whether a new connection to a peer takes the place of the current one.
    ///
    /// Usually it does, because the peer has restarted or abandoned the current connection. If both peers
    /// have dialed at the same time, a tie-breaker makes them choose the same connection, and the other one
    /// times out.
    fn replaces(&self, new: ConnectionHandle, current: ConnectionHandle) -> bool {
        let [new, current] = [new, current].map(|handle| &self.connections[&handle].connection);
        let is_simultaneous = new.quic.side() != current.quic.side()
            && current.established_at.is_some_and(|at| at >= new.began_at);
        !is_simultaneous || new.tie_breaker() > current.tie_breaker()
    }

    /// Stops routing messages to a closed connection. After a failed dial, starts the backoff.
    fn on_ended(&mut self, handle: ConnectionHandle) {
        self.closing.push_back(handle);
        if self.handshakes.remove(&handle) {
            self.on_failed_handshake(handle);
        }

        let Connection { address, number, quic, began_at, error, .. } =
            &self.connections[&handle].connection;
        self.clients.remove(number);
        let Some(route) = self.routes.get_mut(address) else { return };

        // A replica reads nothing from a connection that it refuses, so those messages have not reached it.
        let refused = match error {
            Some(error) if quic.side().is_client() => Refused::from_error(error),
            _ => None,
        };
        if refused.is_some() {
            for session in self.sessions.values_mut() {
                session.reached.retain(|_, only| *only != Some(*number));
            }
        }
        if let Some(Refused::Version(theirs)) = refused {
            let link_error = Rejection::OtherVersion(theirs).link_error();
            self.problems.link_errors.insert(*address, link_error);
        }

        let was_current = route.current.take_if(|current| *current == handle).is_some();
        let was_dialing = route.dialing.take_if(|dialing| *dialing == handle).is_some();
        if was_current {
            debug!("connection {number} with {address} has ended");
            route.round_trip = Some(quic.rtt());
        }
        if was_dialing || (was_current && refused.is_some()) {
            debug!(?refused, "cannot connect to {address}");
            route.refused = refused;
            route.paused_until = Some(*began_at + REDIAL_INTERVAL);
            route.take_waiting();
        }
    }

    fn on_failed_handshake(&mut self, handle: ConnectionHandle) {
        let Connection { address, quic, error, .. } = &self.connections[&handle].connection;
        if let Some(hello) = Hello::read(quic.crypto_session().handshake_data())
            && let Some(error) = error
            && let Some(rejection) = self.keys.tls.explain(&hello, error)
        {
            self.report(*address, rejection.drop_reason(), rejection.link_error());
        } else {
            self.problems.count(TransportDrop::HandshakeFailed);
        }
    }

    /// Finds the IP address with the most `candidates`, and closes its longest idle connection.
    fn evict(&mut self, now: Instant, candidates: Vec<ConnectionHandle>) {
        let mut by_address = BTreeMap::<IpAddr, Vec<_>>::new();
        for handle in candidates {
            let Connection { address, used_at, .. } = self.connections[&handle].connection;
            by_address.entry(machine_address(address.ip())).or_default().push((used_at, handle));
        }

        let busiest = by_address.into_values().max_by_key(Vec::len).unwrap_or_default();
        if let Some((_, handle)) = busiest.into_iter().min() {
            self.problems.count(TransportDrop::ConnectionLimit);
            self.end(now, handle);
        }
    }

    fn end(&mut self, now: Instant, handle: ConnectionHandle) {
        self.connection(handle).close(now);
        self.advance(now, handle);
    }

    /// Switches to the new key ring after a reload. A replica closes the connections whose root key was
    /// removed, and new messages use connections with the primary key.
    fn refresh_keys(&mut self, now: Instant) {
        let Some((file, version)) = &self.keys.file else { return };
        if file.version() == *version {
            return;
        }

        debug!("the transport switches to the reloaded key ring");
        let keys = Keys::read(Some(file.clone()));
        let earlier = mem::replace(&mut self.keys, keys);
        if self.serving.is_some() {
            self.quic.set_server_config(Some(self.keys.server_config(self.congestion)));
        }

        if !self.keys.tls.has_same_primary(&earlier.tls) {
            for route in self.routes.values_mut() {
                route.current = None;
                route.dialing = None;
                route.paused_until = None;
                route.refused = None;
            }
        }
        self.close_untrusted(now);
    }

    /// See [`Transport::set_revoked`](chinwag_node::transport::Transport::set_revoked).
    pub fn set_revoked(&mut self, now: Instant, keys: &BTreeSet<KeyId>) {
        let changed: BTreeSet<_> = self.revoked.symmetric_difference(keys).copied().collect();
        self.revoked.clone_from(keys);

        // A connection gets its limits when it begins, and its queues and windows cannot be taken back. So it
        // ends, and a revoked peer is told to stop when it has dialed again.
        let ending = self.connections.iter().filter(|(_, entry)| {
            entry.connection.holder.iter().any(|holder| changed.contains(&holder.key.id))
        });
        for handle in ending.map(|(handle, _)| *handle).collect::<Vec<_>>() {
            self.end(now, handle);
        }
    }

    /// Returns why the replica at this address refused the last connection, until a new handshake begins.
    pub fn refused(&self, by: SocketAddr) -> Option<Refused> {
        self.routes.get(&canonical(by))?.refused
    }

    fn close_untrusted(&mut self, now: Instant) {
        let ending =
            self.connections.iter().filter(|(_, entry)| self.has_untrusted_key(&entry.connection));
        for handle in ending.map(|(handle, _)| *handle).collect::<Vec<_>>() {
            let address = self.connection(handle).address;
            debug!("closing the connection with {address}, whose key is no longer trusted");
            self.end(now, handle);
        }
    }

    /// Returns whether a replica no longer accepts the key of a connection.
    fn has_untrusted_key(&self, connection: &Connection) -> bool {
        let caller = caller(connection.remote);
        let is_untrusted = |holder| !self.keys.tls.trusts(caller, holder, &self.revoked);
        self.serving.is_some() && connection.holder.as_ref().is_some_and(is_untrusted)
    }

    fn is_revoked(&self, connection: &Connection) -> bool {
        connection.holder.iter().any(|holder| self.revoked.contains(&holder.key.id))
    }

    /// Counts a failure with this address, and keeps its reason if the address belongs to a replica.
    fn report(&mut self, address: SocketAddr, reason: TransportDrop, error: LinkError) {
        debug!("no connection with {address}: {error}");
        self.problems.count(reason);
        if self.routes.contains_key(&address) {
            self.problems.link_errors.insert(address, error);
        }
    }

    /// Returns the route to a replica, and creates it if necessary.
    fn route(&mut self, to: SocketAddr) -> &mut Route {
        if self.routes.len() >= ROUTES_MAX && !self.routes.contains_key(&to) {
            self.routes.retain(|_, route| route.current.or(route.dialing).is_some());
            self.problems.link_errors.clear();
        }
        self.routes.entry(to).or_default()
    }

    fn connection(&mut self, handle: ConnectionHandle) -> &mut Connection {
        &mut self.connections.get_mut(&handle).expect("QUIC still has the connection").connection
    }

    /// Returns the number of established connections of clients.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }
}

#[cfg(test)]
impl Endpoint {
    pub fn is_dialing(&self, to: SocketAddr) -> bool {
        self.routes.get(&to).is_some_and(|route| route.dialing.is_some())
    }

    /// Returns the memory of each connection.
    pub fn used_bytes(&self) -> Vec<usize> {
        self.connections.values().map(|entry| entry.connection.streams.memory.used()).collect()
    }
}

impl Route {
    fn take_waiting(&mut self) -> Vec<(u32, Vec<u8>)> {
        self.waiting_bytes = 0;
        mem::take(&mut self.waiting)
    }
}

fn caller(remote: Remote) -> Caller {
    if remote == Remote::Peer { Caller::Peer } else { Caller::Client }
}

/// Packs the numbers of a connection and a session into a channel. Connection zero stands for this process.
pub(super) fn join_channel(connection: u32, session: u32) -> u64 {
    u64::from(connection) << 32 | u64::from(session)
}

/// Unpacks a channel into the numbers of its connection and its session.
pub(super) fn split_channel(channel: u64) -> (u32, u32) {
    let [a, b, c, d, session @ ..] = channel.to_be_bytes();
    (u32::from_be_bytes([a, b, c, d]), u32::from_be_bytes(session))
}
