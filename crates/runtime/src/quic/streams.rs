//! The messages in the streams of one connection. `connection.rs` decides when the connection ends.
//!
//! Each end sends on unidirectional streams. A message is `session u32 | length u32 | bytes`, little-endian.
//!
//! | Stream | Content | Because |
//! |---|---|---|
//! | first | short messages, with priority | consensus and replies must not wait behind a backlog |
//! | second | gossip | log records must arrive in order, with none missing |
//! | each further one | one long message | it must delay no other message |

use super::TransportDrop;
use bytes::Bytes;
use chinwag_node::{
    transport::{KeyRole, SenderKey},
    wire::{UNTRUSTED_PEER_BYTES_MAX, payload::is_gossip},
};
use chinwag_proto::membership::KeyId;
use quinn_proto::{Connection, Dir, ReadError, StreamEvent, StreamId, VarInt, WriteError};
use std::{
    collections::{BTreeMap, VecDeque},
    slice,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

/// Maximum number of streams that the other end can have open. Further long messages wait.
pub(super) const STREAMS_MAX: u32 = 2 + 32;

/// A message with more bytes than this is long.
pub(super) const SHORT_BYTES_MAX: usize = 8 << 10;

/// Maximum size of the messages that one connection sends and receives concurrently, in bytes.
const CONNECTION_BYTES_MAX: usize = 128 << 20;

/// Replaces [`CONNECTION_BYTES_MAX`] for a peer with a revoked key, which gets only the notice to stop.
const REVOKED_BYTES_MAX: usize = 1 << 20;

/// Maximum size of the queued and the long messages of all clients at one replica, in bytes. All read
/// replicas together have a second budget of this size.
pub(super) const CLIENT_BYTES_MAX: usize = 256 << 20;

/// The part of a [`Budget`] that one key of a read replica can take. Other keys can take all of it, because
/// their holders could also delete all data, and because many processes share them.
const READ_REPLICA_KEY_BYTES_MAX: usize = CLIENT_BYTES_MAX / 4 * 3;

/// The bytes that a connection can use even if others have exhausted its [`Budget`]. They are not charged to
/// the budget, because a key could otherwise take the part that it must leave, with many connections.
pub(super) const GUARANTEED_BYTES: usize = 16 << 10;

/// A batch of short messages is passed to QUIC when it reaches this size, without waiting for the next flush.
const BATCH_BYTES: usize = 4 << 10;

/// The size of the session number and the length that precede each message.
const HEADER_BYTES: usize = 8;

/// The indexes of the two *ordered* streams, each of which carries many messages in order.
const SHORT: usize = 0;
const GOSSIP: usize = 1;

/// A message that has arrived, with the number of its session; or the reason why one was dropped.
pub(super) type Arrival = Result<(u32, Vec<u8>), TransportDrop>;

/// A protocol violation by the other end, which closes the connection.
pub(super) struct Violation;

/// The partly sent and partly received messages of one connection.
pub(super) struct Streams {
    /// The streams for short messages and for gossip.
    ordered: [OrderedStream; 2],
    /// The latest short messages. They are passed to QUIC as one chunk, because each chunk has a fixed cost.
    batch: Vec<u8>,
    /// The long messages that the other end has not acknowledged completely, oldest first.
    long: VecDeque<LongMessage>,
    incoming: BTreeMap<StreamId, Incoming>,
    pub memory: Memory,
    limits: Limits,
}

/// The limits on the messages that the other end may send.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub message_bytes_max: usize,
    pub has_gossip: bool,
    /// Whether the other end is a peer whose key is revoked or belongs to a read replica. Its messages above
    /// [`UNTRUSTED_PEER_BYTES_MAX`] are skipped. They must not end the connection, because a removed member
    /// can still have a backlog of gossip, and needs the connection to learn of its removal.
    pub is_untrusted_peer: bool,
}

#[derive(Default)]
struct OrderedStream {
    /// `None` until the stream is opened, after the handshake.
    id: Option<StreamId>,
    /// The bytes that QUIC has not taken yet.
    queue: VecDeque<Bytes>,
}

struct LongMessage {
    session: u32,
    whole: Bytes,
    /// The bytes that QUIC has not taken yet.
    rest: Bytes,
    stream: Option<StreamId>,
}

/// The message that is arriving on a stream.
#[derive(Default)]
struct Incoming {
    /// The session and the length, once the header is complete.
    header: Option<(u32, usize)>,
    /// The header so far, and afterwards the message so far.
    bytes: Vec<u8>,
    /// The bytes of a skipped message that are still to come.
    bytes_to_skip: usize,
}

/// The memory that a group of connections shares, up to [`CLIENT_BYTES_MAX`].
#[derive(Default)]
pub(super) struct Budget {
    total: Arc<AtomicUsize>,
    /// The part of `total` that each key of a read replica holds. Only the operator can issue further keys.
    by_key: BTreeMap<KeyId, Arc<AtomicUsize>>,
}

/// Accounts for the bytes that a connection holds. Dropping this value returns them to its [`Budget`].
pub(super) struct Memory {
    used: usize,
    bytes_max: usize,
    total: Arc<AtomicUsize>,
    /// The part of `total` that the connection's key holds, if it is the key of a read replica.
    of_key: Option<Arc<AtomicUsize>>,
}

impl Streams {
    pub fn new(limits: Limits, memory: Memory) -> Self {
        Self {
            ordered: Default::default(),
            batch: Vec::new(),
            long: VecDeque::new(),
            incoming: BTreeMap::new(),
            memory,
            limits,
        }
    }

    pub fn is_untrusted_peer(&self) -> bool {
        self.limits.is_untrusted_peer
    }

    /// Opens the two ordered streams, before any other one.
    pub fn open(&mut self, quic: &mut Connection) {
        for stream in &mut self.ordered {
            stream.id = quic.streams().open(Dir::Uni);
        }
        if let Some(stream) = self.ordered[SHORT].id {
            let _ = quic.send_stream(stream).set_priority(1);
        }
    }

    // ---- sending ----

    /// Queues a message. A retry of a long message is ignored while the original is still in flight.
    pub fn send(
        &mut self,
        quic: &mut Connection,
        session: u32,
        message: &[u8],
    ) -> Result<(), TransportDrop> {
        let is_long = message.len() > SHORT_BYTES_MAX && !is_gossip(message);
        let is_same =
            |long: &LongMessage| long.session == session && long.whole[HEADER_BYTES..] == *message;
        if is_long && self.long.iter().any(is_same) {
            return Ok(());
        }

        let length = u32::try_from(message.len()).map_err(|_| TransportDrop::TooLarge)?;
        if !self.memory.take(HEADER_BYTES + message.len()) {
            return Err(TransportDrop::QueueFull);
        }

        let parts = [&session.to_le_bytes(), &length.to_le_bytes(), message];
        if is_long {
            let whole = Bytes::from(parts.concat());
            self.long.push_back(LongMessage { session, rest: whole.clone(), whole, stream: None });
        } else if is_gossip(message) {
            self.ordered[GOSSIP].queue.push_back(parts.concat().into());
            self.write_ordered(quic, GOSSIP);
        } else {
            self.batch.reserve(HEADER_BYTES + message.len());
            for part in parts {
                self.batch.extend_from_slice(part);
            }
            if self.batch.len() >= BATCH_BYTES {
                self.write_short(quic);
            }
        }
        Ok(())
    }

    /// Passes as many queued bytes to QUIC as flow control permits.
    pub fn write(&mut self, quic: &mut Connection) {
        self.write_short(quic);
        self.write_ordered(quic, GOSSIP);

        for long in self.long.iter_mut().filter(|long| !long.rest.is_empty()) {
            long.stream = long.stream.or_else(|| quic.streams().open(Dir::Uni));
            let Some(stream) = long.stream else { return };
            write(quic, stream, &mut long.rest);
            if long.rest.is_empty() {
                // This fails only if the other end has stopped the stream, which an event reports.
                let _ = quic.send_stream(stream).finish();
            }
        }
    }

    fn write_short(&mut self, quic: &mut Connection) {
        if !self.batch.is_empty() {
            self.ordered[SHORT].queue.push_back(std::mem::take(&mut self.batch).into());
        }
        self.write_ordered(quic, SHORT);
    }

    fn write_ordered(&mut self, quic: &mut Connection, lane: usize) {
        let OrderedStream { id: Some(stream), queue } = &mut self.ordered[lane] else { return };
        while let Some(first) = queue.front_mut() {
            self.memory.release(write(quic, *stream, first));
            if !first.is_empty() {
                return;
            }
            queue.pop_front();
        }
    }

    // ---- receiving ----

    /// Handles an event of a stream, and adds the complete messages to `arrivals`.
    pub fn on_event(
        &mut self,
        quic: &mut Connection,
        event: StreamEvent,
        arrivals: &mut Vec<Arrival>,
    ) -> Result<(), Violation> {
        match event {
            StreamEvent::Opened { .. } => {
                while let Some(id) = quic.streams().accept(Dir::Uni) {
                    self.incoming.insert(id, Incoming::default());
                    self.read(quic, id, arrivals)?;
                }
            }
            StreamEvent::Readable { id } => self.read(quic, id, arrivals)?,
            StreamEvent::Finished { id } => self.end_long(id)?,
            StreamEvent::Stopped { id, .. } => {
                let _ = quic.send_stream(id).reset(VarInt::default());
                self.end_long(id)?;
            }
            // Each flush writes to all streams.
            StreamEvent::Writable { .. } | StreamEvent::Available { .. } => {}
        }
        Ok(())
    }

    /// Frees the long message of a stream that has ended. The ordered streams must never end.
    fn end_long(&mut self, id: StreamId) -> Result<(), Violation> {
        let index = self.long.iter().position(|long| long.stream == Some(id));
        if let Some(long) = index.and_then(|index| self.long.remove(index)) {
            self.memory.release(long.whole.len());
        }
        if is_ordered(id) { Err(Violation) } else { Ok(()) }
    }

    /// Reads the available bytes of a stream, and adds the complete messages to `arrivals`.
    fn read(
        &mut self,
        quic: &mut Connection,
        id: StreamId,
        arrivals: &mut Vec<Arrival>,
    ) -> Result<(), Violation> {
        let Some(incoming) = self.incoming.get_mut(&id) else { return Ok(()) };
        let mut stream = quic.recv_stream(id);
        let Ok(mut chunks) = stream.read(true) else { return Ok(()) };

        let mut refused = None;
        let has_ended = loop {
            match chunks.next(usize::MAX) {
                Ok(Some(chunk)) => {
                    refused = incoming
                        .add(&chunk.bytes, self.limits, id, &mut self.memory, arrivals)
                        .err();
                    if refused.is_some() {
                        break true;
                    }
                }
                Err(ReadError::Blocked) => break false,
                Ok(None) | Err(ReadError::Reset(_)) => break true,
            }
        };
        // The result says whether to transmit, which the caller does in any case.
        let _ = chunks.finalize();

        if let Some(reason) = refused {
            let _ = stream.stop(VarInt::default());
            arrivals.push(Err(reason));
        }
        if has_ended {
            self.memory.release(incoming.reserved());
            self.incoming.remove(&id);
        }
        if has_ended && is_ordered(id) { Err(Violation) } else { Ok(()) }
    }

    // ---- measurements ----

    /// Returns the size of the long messages that are being sent, of one session or of all.
    pub fn sending_bytes(&self, session: Option<u32>) -> usize {
        let own = self.long.iter().filter(|long| session.is_none_or(|own| own == long.session));
        own.map(|long| long.whole.len()).sum()
    }

    /// Returns the size of the long messages that are arriving.
    pub fn receiving_bytes(&self) -> usize {
        self.incoming.values().map(Incoming::reserved).sum()
    }

    /// Returns whether a long message other than gossip is arriving for this session.
    pub fn is_receiving(&self, session: u32) -> bool {
        let mut long = self.incoming.iter().filter(|(id, _)| !is_ordered(**id));
        long.any(|(_, incoming)| incoming.header.is_some_and(|(own, _)| own == session))
    }

    pub fn is_receiving_gossip(&self) -> bool {
        self.incoming.iter().any(|(id, incoming)| is_ordered(*id) && incoming.reserved() > 0)
    }

    /// Returns whether a long message is on its way, or a message waits for flow control.
    pub fn is_busy(&self) -> bool {
        !self.long.is_empty()
            || self.receiving_bytes() > 0
            || self.ordered.iter().any(|stream| !stream.queue.is_empty())
    }
}

impl Limits {
    /// Returns the maximum size of a message on this stream.
    fn bytes_max_on(self, id: StreamId) -> usize {
        let is_gossip = id.index() == GOSSIP as u64 && self.has_gossip;
        if is_ordered(id) && !is_gossip { SHORT_BYTES_MAX } else { self.message_bytes_max }
    }
}

impl Incoming {
    /// Appends the next bytes of the stream, and adds the completed messages to `arrivals`. Fails if a header
    /// announces a message that exceeds its limit or the free memory.
    fn add(
        &mut self,
        mut bytes: &[u8],
        limits: Limits,
        id: StreamId,
        memory: &mut Memory,
        arrivals: &mut Vec<Arrival>,
    ) -> Result<(), TransportDrop> {
        loop {
            let skipped = self.bytes_to_skip.min(bytes.len());
            self.bytes_to_skip -= skipped;
            bytes = &bytes[skipped..];

            let wanted = self.header.map_or(HEADER_BYTES, |(_, length)| length);
            let (part, rest) = bytes.split_at(bytes.len().min(wanted - self.bytes.len()));
            self.bytes.extend_from_slice(part);
            bytes = rest;
            if self.bytes.len() < wanted {
                return Ok(());
            }

            if let Some((session, _)) = self.header {
                memory.release(self.reserved());
                arrivals.push(Ok((session, std::mem::take(self).bytes)));
                continue;
            }

            // A header is complete. Check its length before allocating anything for the message.
            let (fields, _) = self.bytes.as_chunks();
            let [session, length] = [fields[0], fields[1]].map(u32::from_le_bytes);
            let length = length as usize;
            if length > limits.bytes_max_on(id) {
                return Err(TransportDrop::TooLarge);
            }
            if limits.is_untrusted_peer && length > UNTRUSTED_PEER_BYTES_MAX {
                arrivals.push(Err(TransportDrop::NotAllowed));
                *self = Self { bytes_to_skip: length, ..Self::default() };
                continue;
            }
            if length > SHORT_BYTES_MAX && !memory.take(length) {
                return Err(TransportDrop::QueueFull);
            }

            self.header = Some((session, length));
            self.bytes.clear();
            self.bytes.reserve_exact(length);
        }
    }

    /// Returns the bytes reserved for this message. A short one needs no reservation, so it always fits.
    fn reserved(&self) -> usize {
        self.header.map_or(0, |(_, length)| if length > SHORT_BYTES_MAX { length } else { 0 })
    }
}

impl Budget {
    /// Returns the account of a new connection with the holder of `key`.
    pub fn memory_for(&mut self, key: SenderKey) -> Memory {
        let of_key = match key.role {
            KeyRole::ReadReplica => Some(Arc::clone(self.by_key.entry(key.id).or_default())),
            KeyRole::Client | KeyRole::Member | KeyRole::Operator => None,
        };
        Memory { used: 0, bytes_max: CONNECTION_BYTES_MAX, total: Arc::clone(&self.total), of_key }
    }
}

impl Memory {
    /// Returns the account of a connection that shares no budget with others.
    pub fn unshared() -> Self {
        Self { used: 0, bytes_max: CONNECTION_BYTES_MAX, total: Arc::default(), of_key: None }
    }

    /// Returns the account of a connection with a revoked peer, which takes nothing from any budget.
    pub fn for_revoked_peer() -> Self {
        Self { used: 0, bytes_max: REVOKED_BYTES_MAX, total: Arc::default(), of_key: None }
    }

    /// Reserves `bytes`. Returns false if that exceeds the limit of the connection, its key or its budget.
    pub fn take(&mut self, bytes: usize) -> bool {
        let used = self.used + bytes;
        let charge = charged(used) - charged(self.used);
        let exceeds_budget = self.total.load(Relaxed) + charge > CLIENT_BYTES_MAX;
        let exceeds_share = self
            .of_key
            .as_ref()
            .is_some_and(|of_key| of_key.load(Relaxed) + charge > READ_REPLICA_KEY_BYTES_MAX);
        if used > self.bytes_max || exceeds_budget || exceeds_share {
            return false;
        }

        self.used = used;
        self.total.fetch_add(charge, Relaxed);
        if let Some(of_key) = &self.of_key {
            of_key.fetch_add(charge, Relaxed);
        }
        true
    }

    /// Reserves `bytes` for an optimisation, but only while less than half of the shared budget is in use.
    pub fn take_if_plentiful(&mut self, bytes: usize) -> bool {
        self.total.load(Relaxed) < CLIENT_BYTES_MAX / 2 && self.take(bytes)
    }

    pub fn used(&self) -> usize {
        self.used
    }

    fn release(&mut self, bytes: usize) {
        let refund = charged(self.used) - charged(self.used - bytes);
        self.used -= bytes;
        self.total.fetch_sub(refund, Relaxed);
        if let Some(of_key) = &self.of_key {
            of_key.fetch_sub(refund, Relaxed);
        }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.release(self.used);
    }
}

/// Returns how many of the bytes that a connection uses count towards its budget.
fn charged(used: usize) -> usize {
    used.saturating_sub(GUARANTEED_BYTES)
}

fn is_ordered(id: StreamId) -> bool {
    id.index() <= GOSSIP as u64
}

/// Moves as many bytes into a stream as flow control permits, and returns their number.
fn write(quic: &mut Connection, stream: StreamId, bytes: &mut Bytes) -> usize {
    match quic.send_stream(stream).write_chunks(slice::from_mut(bytes)) {
        Ok(written) => written.bytes,
        // An event reports a stream that the other end has stopped.
        Err(WriteError::Blocked | WriteError::Stopped(_) | WriteError::ClosedStream) => 0,
    }
}
