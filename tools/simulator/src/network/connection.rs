//! One simulated connection: its handshake, its streams, its delay and its rate. `mod.rs` decides when it
//! is blocked, and when it breaks.
//!
//! The model follows `chinwag_runtime::quic`: short messages have priority, gossip arrives in order, and
//! long messages share the remaining bandwidth with gossip. Unlike QUIC, it has no slow start.

use crate::random::Random;
use chinwag_node::transport::{Link, RESPONSE_TIMEOUT};
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// A message with more bytes than this is long.
const SHORT_BYTES_MAX: u64 = 8 << 10;

/// The streams take turns on the link. A turn lasts up to this many microseconds, but has room for at least
/// one packet.
const TURN: u64 = 2_000;
const PACKET_BYTES: u64 = 1_200;

/// The smallest window of congestion control, in bytes.
const WINDOW_BYTES_MIN: u64 = 10 * PACKET_BYTES;

/// The shortest pause between two attempts on a blocked link, in microseconds. The pauses double.
const PROBE_AFTER: u64 = 10_000;

/// The indices, called *lanes*, of the three streams in each direction.
const SHORT: usize = 0;
const GOSSIP: usize = 1;
const LONG: usize = 2;

/// A message with its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel {
    /// The sender.
    pub from: SocketAddr,
    /// The receiver.
    pub to: SocketAddr,
    /// The encoded message.
    pub bytes: Vec<u8>,
}

/// The properties of a link in one direction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    /// The one-way delay, in microseconds.
    pub delay: u64,
    /// The delay of both directions together, in microseconds.
    pub round_trip: u64,
    /// The bandwidth, in bytes per millisecond.
    pub rate: u64,
    /// The share of turns that lose a packet, in thousandths. The retransmission delays the stream by a round
    /// trip.
    pub loss: u64,
}

/// The connection between two machines. It opens with the first message, and again after it has broken.
#[derive(Debug, Default)]
pub(super) struct Connection {
    /// The time at which the handshake ends, or `None` if it has not begun.
    opens_at: Option<u64>,
    /// Whether an earlier connection has measured the round trip.
    was_open: bool,
    directions: [Direction; 2],
}

#[derive(Debug, Default)]
struct Direction {
    streams: [Stream; 3],
    /// The link transmits earlier bytes until this time.
    busy_until: u64,
    /// Gossip and long messages alternate. True if gossip had the more recent turn.
    gossip_was_last: bool,
    blocked_since: Option<u64>,
}

#[derive(Debug, Default)]
struct Stream {
    /// The messages with bytes that have not left yet.
    waiting: VecDeque<Transfer>,
    /// The messages that have been sent completely, each with the arrival time of its last byte.
    in_transit: VecDeque<(u64, Transfer)>,
    /// The time at which the most recently sent byte arrives.
    last_arrival: u64,
}

#[derive(Debug)]
struct Transfer {
    parcel: Parcel,
    unsent_bytes: u64,
    /// The time at which the first byte arrives, or `None` until it is sent.
    begins_at: Option<u64>,
}

impl Connection {
    /// Queues a message, unless it is long and on its way already. `side` is the sender's end, 0 or 1.
    pub fn send(&mut self, side: usize, parcel: Parcel, is_gossip: bool) {
        let unsent_bytes = parcel.bytes.len() as u64;
        let streams = &mut self.directions[side].streams;
        let lane = if is_gossip {
            GOSSIP
        } else if unsent_bytes <= SHORT_BYTES_MAX {
            SHORT
        } else if streams[LONG].transfers().any(|long| long.parcel == parcel) {
            return;
        } else {
            LONG
        };
        streams[lane].waiting.push_back(Transfer { parcel, unsent_bytes, begins_at: None });
    }

    /// Transmits the bytes whose turn has come, and returns the messages that have arrived.
    pub fn advance(
        &mut self,
        now: u64,
        side: usize,
        path: Path,
        random: &mut Random,
    ) -> Vec<Parcel> {
        let opens_at = *self.opens_at.get_or_insert(now + path.round_trip);
        let direction = &mut self.directions[side];
        direction.blocked_since = None;
        direction.busy_until = direction.busy_until.max(opens_at).max(now);

        // Short messages that are queued together leave in one step, which saves events.
        while direction.busy_until < now + TURN
            && let Some(lane) = direction.next_lane()
        {
            direction.transmit(lane, path, random);
        }

        let mut arrived = Vec::new();
        for stream in &mut direction.streams {
            while let Some((_, done)) = stream.in_transit.pop_front_if(|(at, _)| *at <= now) {
                arrived.push(done.parcel);
            }
        }
        arrived
    }

    /// Returns when to call [`Connection::advance`]. `None` if no message is on its way.
    pub fn deadline(&self, side: usize) -> Option<u64> {
        let Direction { streams, busy_until, .. } = &self.directions[side];
        let stream_deadline = |stream: &Stream| {
            let departure = (!stream.waiting.is_empty()).then_some(*busy_until);
            stream.in_transit.front().map(|(at, _)| *at).into_iter().chain(departure).min()
        };
        streams.iter().filter_map(stream_deadline).min()
    }

    /// Notes that the link is blocked. Returns the time of the next attempt, or `None` if the connection has
    /// timed out.
    pub fn on_blocked(&mut self, now: u64, side: usize, path: Path) -> Option<u64> {
        let since = *self.directions[side].blocked_since.get_or_insert(now);
        let breaks_at = since + (RESPONSE_TIMEOUT.as_micros() as u64).max(6 * path.round_trip);
        let pause = (now - since).max(path.round_trip).max(PROBE_AFTER);
        (now < breaks_at).then(|| breaks_at.min(now + pause))
    }

    pub fn is_open(&self, now: u64) -> bool {
        self.opens_at.is_some_and(|at| at <= now)
    }

    /// Ends the connection. Returns the number of messages that are lost with it.
    pub fn close(&mut self, now: u64) -> u64 {
        let streams = self.directions.iter().flat_map(|direction| &direction.streams);
        let lost = streams.flat_map(Stream::transfers).count();
        *self = Self { was_open: self.was_open || self.is_open(now), ..Self::default() };
        lost as u64
    }

    /// Returns the measurements at one end. Of the long messages, only those from or to the address `own`
    /// count.
    pub fn link(&self, now: u64, side: usize, own: SocketAddr, path: Path) -> Option<Link> {
        let round_trip = Duration::from_micros(path.round_trip);
        if !self.is_open(now) {
            return self.was_open.then_some(Link::idle(round_trip));
        }

        let sending = self.directions[side].streams[LONG].transfers();
        let incoming = &self.directions[1 - side].streams;
        let is_arriving = |transfer: &Transfer| {
            transfer.parcel.to == own
                && transfer.parcel.bytes.len() as u64 > SHORT_BYTES_MAX
                && transfer.begins_at.is_some_and(|at| at <= now)
        };

        Some(Link {
            window_bytes: (path.rate * path.round_trip / 1_000).max(WINDOW_BYTES_MIN),
            sending_bytes: sending
                .filter(|long| long.parcel.from == own)
                .map(|long| long.parcel.bytes.len() as u64)
                .sum(),
            is_receiving: incoming[LONG].transfers().any(is_arriving),
            is_receiving_gossip: incoming[GOSSIP].transfers().next().is_some_and(is_arriving),
            loss_permille: path.loss as u16,
            stalled_for: Duration::from_micros(
                now - self.directions[side].blocked_since.unwrap_or(now),
            ),
            ..Link::idle(round_trip)
        })
    }
}

impl Direction {
    /// Returns the stream whose turn is next, or `None` if no message is waiting.
    fn next_lane(&self) -> Option<usize> {
        let [first, second] = if self.gossip_was_last { [LONG, GOSSIP] } else { [GOSSIP, LONG] };
        [SHORT, first, second].into_iter().find(|lane| !self.streams[*lane].waiting.is_empty())
    }

    /// Gives the link to the first waiting message of a stream, for one turn.
    fn transmit(&mut self, lane: usize, path: Path, random: &mut Random) {
        let stream = &mut self.streams[lane];
        let mut transfer = stream.waiting.pop_front().expect("the caller has seen a message");
        let bytes = transfer.unsent_bytes.min((path.rate * TURN / 1_000).max(PACKET_BYTES));
        self.busy_until += (bytes * 1_000).div_ceil(path.rate);
        if lane != SHORT {
            self.gossip_was_last = lane == GOSSIP;
        }

        let retransmission = if random.chance(path.loss) { path.round_trip } else { 0 };
        stream.last_arrival =
            stream.last_arrival.max(self.busy_until + path.delay + retransmission);
        transfer.begins_at.get_or_insert(stream.last_arrival);
        transfer.unsent_bytes -= bytes;

        if transfer.unsent_bytes == 0 {
            stream.in_transit.push_back((stream.last_arrival, transfer));
        } else if lane == LONG {
            // Each long message has a stream of its own, so they take turns.
            stream.waiting.push_back(transfer);
        } else {
            stream.waiting.push_front(transfer);
        }
    }
}

impl Stream {
    /// Returns the messages that have not arrived, beginning with the next one to arrive.
    fn transfers(&self) -> impl Iterator<Item = &Transfer> {
        self.in_transit.iter().map(|(_, transfer)| transfer).chain(&self.waiting)
    }
}
