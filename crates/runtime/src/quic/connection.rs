//! One connection: its flow control windows, its measurements, and when it counts as broken. `streams.rs` has
//! its messages.
//!
//! A *long* message is one that is large enough to get a stream of its own. The *caller* is the end that
//! dialed. The shortest timeout for an answer is [`RESPONSE_TIMEOUT`].

use super::{
    TransportDrop,
    busy::BusyNotices,
    congestion::{Factory, is_distant},
    streams::{Arrival, STREAMS_MAX, Streams},
    tls,
};
use crate::tls::Identity;
use bytes::Bytes;
use chinwag_node::transport::{CongestionControl, Link, RESPONSE_TIMEOUT};
use quinn_proto::{ConnectionError, Event, TransportConfig, VarInt};
use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

/// On a slow link, a connection times out after this many round trips without an answer.
const TIMEOUT_ROUND_TRIPS: u32 = 6;

/// How often a connection that expects an answer checks whether one has arrived.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for a whole handshake, even if the other end keeps answering. It does not grow with the round
/// trip, because an unauthenticated caller could otherwise prolong it by answering slowly.
const HANDSHAKE_DURATION_MAX: Duration = Duration::from_secs(10);

/// A connection without any traffic ends after this number of milliseconds.
const IDLE_TIMEOUT_MS: u32 = 30_000;

/// The assumed round trip before the first measurement. On a slower link, the first packet is retransmitted.
const INITIAL_ROUND_TRIP: Duration = Duration::from_millis(50);

/// The bytes in flight that flow control permits in each stream: 200 Mbit/s at a round trip of 600 ms.
const STREAM_WINDOW_BYTES: u32 = 16 << 20;

/// The bytes in flight that flow control permits in all streams together.
pub(super) const WINDOW_BYTES: u32 = 64 << 20;

/// The flow control window that a replica gives a client or an untrusted peer in each direction, not
/// counting long messages.
const CLIENT_WINDOW_BYTES: usize = 64 << 10;

/// A client that has sent this number of messages gets a wider window, if enough memory is free.
const WIDEN_AFTER_MESSAGES: u64 = 256;
const WIDER_BY_BYTES: usize = 1 << 20;

/// The number of packets that must have been sent before the loss rate is meaningful.
const LOSS_PACKETS_MIN: u64 = 200;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remote {
    /// Another replica, as seen from a replica.
    Peer,
    /// A client, as seen from a replica.
    Client,
    /// A replica, as seen from a client.
    Replica,
}

/// A change of the connection's state, to which `endpoint.rs` must react.
pub(super) enum Change {
    Established,
    Ended,
}

pub(super) struct Connection {
    pub quic: quinn_proto::Connection,
    pub streams: Streams,
    pub remote: Remote,
    /// The address of the other end when the connection began. It is not updated if a NAT changes the port.
    pub address: SocketAddr,
    /// Tells this connection from earlier ones with the same address. Never zero.
    pub number: u32,
    /// The authenticated identity of the other end, once the handshake has finished.
    pub holder: Option<Identity>,
    /// Why the connection has ended, unless this end has closed it.
    pub error: Option<ConnectionError>,
    pub began_at: Instant,
    pub established_at: Option<Instant>,
    pub used_at: Instant,
    pub sent_at: Instant,
    pub busy: BusyNotices,
    /// When the first message was sent since the last datagram arrived.
    pub unanswered_since: Option<Instant>,
    /// Whether this end has noticed the end of the connection.
    has_ended: bool,
    is_rejected: bool,
    wait: Option<LivenessCheck>,
    messages_received: u64,
    window_bytes: usize,
}

/// The state of a connection that expects a sign of life from the other end.
#[derive(Clone, Copy)]
struct LivenessCheck {
    since: Instant,
    check_at: Instant,
    /// The number of frames that had been received at `since`.
    frames: u64,
}

/// Returns the settings of QUIC for connections with this kind of other end.
pub(super) fn settings(remote: Remote, congestion: CongestionControl) -> Arc<TransportConfig> {
    // A window cannot be taken back, so a replica grants a wide one only when it has seen a member's key.
    let window = if remote == Remote::Replica { WINDOW_BYTES } else { window(CLIENT_WINDOW_BYTES) };
    let mut settings = TransportConfig::default();
    settings
        .max_concurrent_bidi_streams(VarInt::default())
        .max_concurrent_uni_streams(STREAMS_MAX.into())
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(VarInt::from(IDLE_TIMEOUT_MS).into()))
        .initial_rtt(INITIAL_ROUND_TRIP)
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(window.into())
        .send_window(window.into())
        .congestion_controller_factory(Arc::new(Factory(congestion)));
    Arc::new(settings)
}

impl Connection {
    pub fn new(
        now: Instant,
        quic: quinn_proto::Connection,
        streams: Streams,
        remote: Remote,
        address: SocketAddr,
        number: u32,
    ) -> Self {
        let mut connection = Self {
            quic,
            streams,
            remote,
            address,
            number,
            holder: None,
            error: None,
            began_at: now,
            established_at: None,
            used_at: now,
            sent_at: now,
            busy: BusyNotices::default(),
            unanswered_since: None,
            has_ended: false,
            is_rejected: false,
            wait: None,
            messages_received: 0,
            window_bytes: CLIENT_WINDOW_BYTES,
        };
        connection.expect_answer(now);
        connection
    }

    pub fn send(&mut self, now: Instant, session: u32, bytes: &[u8]) -> Result<(), TransportDrop> {
        self.expect_answer(now);
        self.sent_at = now;
        self.unanswered_since.get_or_insert(now);
        self.streams.send(&mut self.quic, session, bytes)
    }

    /// Passes the queued messages to QUIC.
    pub fn write(&mut self) {
        if self.remote == Remote::Client || self.streams.is_untrusted_peer() {
            // Long messages are already charged to the memory limit, so the windows can grow by their size.
            let sending = self.window_bytes + self.streams.sending_bytes(None);
            let receiving = self.window_bytes + self.streams.receiving_bytes();
            self.quic.set_send_window(window(sending).into());
            self.quic.set_receive_window(window(receiving).into());
        }
        self.streams.write(&mut self.quic);
    }

    /// Handles the events of QUIC up to the next change, and adds the complete messages to `arrivals`.
    pub fn poll(&mut self, now: Instant, arrivals: &mut Vec<Arrival>) -> Option<Change> {
        while let Some(event) = self.quic.poll() {
            match event {
                Event::Connected => {
                    self.established_at = Some(now);
                    self.holder = tls::identity(self.quic.crypto_session().peer_identity());
                    return Some(Change::Established);
                }
                // Read nothing from a rejected caller, because the rejection promises that its messages had
                // no effect.
                Event::Stream(_) if self.is_rejected => {}
                Event::Stream(event) => {
                    let before = arrivals.len();
                    if self.streams.on_event(&mut self.quic, event, arrivals).is_err() {
                        self.close(now);
                    }
                    self.on_arrivals(now, arrivals.len() - before);
                }
                Event::ConnectionLost { reason } => self.error = Some(reason),
                Event::HandshakeDataReady | Event::DatagramReceived | Event::DatagramsUnblocked => {
                }
            }
        }

        if self.quic.is_closed() && !self.has_ended {
            self.has_ended = true;
            return Some(Change::Ended);
        }
        None
    }

    fn on_arrivals(&mut self, now: Instant, count: usize) {
        self.used_at = now;

        let was_new = self.messages_received < WIDEN_AFTER_MESSAGES;
        self.messages_received += count as u64;
        let has_become_busy = was_new && self.messages_received >= WIDEN_AFTER_MESSAGES;
        if self.remote == Remote::Client
            && has_become_busy
            && self.streams.memory.take_if_plentiful(2 * WIDER_BY_BYTES)
        {
            self.window_bytes += WIDER_BY_BYTES;
        }

        if self.wait.is_none() && self.streams.is_busy() {
            self.expect_answer(now);
        }
    }

    /// Ends the connection. Messages that are on their way are lost.
    pub fn close(&mut self, now: Instant) {
        self.quic.close(now, VarInt::default(), Bytes::new());
    }

    /// Ends a new connection without reading any of its messages.
    pub fn reject(&mut self, now: Instant, rejection: tls::Rejection) {
        self.is_rejected = true;
        self.quic.close(now, rejection.close_code(), Bytes::new());
    }

    // ---- time ----

    pub fn deadline(&mut self) -> Option<Instant> {
        let check_at = self.wait.map(|wait| wait.check_at);
        self.quic.poll_timeout().into_iter().chain(check_at).min()
    }

    /// Fires QUIC's timers, and closes the connection if the other end or the handshake has timed out.
    pub fn on_timeout(&mut self, now: Instant) {
        self.quic.handle_timeout(now);
        let Some(wait) = self.wait.take_if(|wait| wait.check_at <= now) else { return };

        let is_handshaking = self.established_at.is_none();
        let is_silent = self.frames() == wait.frames;
        let is_unresponsive = is_silent && now >= wait.since + response_timeout(self.quic.rtt());
        let is_handshake_overdue = is_handshaking && now >= self.began_at + HANDSHAKE_DURATION_MAX;

        if self.quic.is_closed() || is_unresponsive || is_handshake_overdue {
            self.close(now);
        } else if is_silent {
            self.wait = Some(LivenessCheck { check_at: now + CHECK_INTERVAL, ..wait });
        } else if is_handshaking || self.streams.is_busy() {
            self.expect_answer(now);
        }
    }

    /// Starts the timeout for a sign of life, unless it is already running.
    fn expect_answer(&mut self, now: Instant) {
        if self.wait.is_none() {
            let frames = self.frames();
            self.wait = Some(LivenessCheck { since: now, check_at: now + CHECK_INTERVAL, frames });
        }
    }

    /// Counts the received frames that show that the other end is making progress.
    fn frames(&self) -> u64 {
        let frames = self.quic.stats().frame_rx;
        frames.acks + frames.stream + frames.crypto
    }

    // ---- measurements ----

    /// Returns the measurements of the path. The fields about long messages cover only `session`.
    pub fn link(&self, session: u32) -> Link {
        let now = Instant::now();
        let path = self.quic.stats().path;
        let has_sample = path.sent_packets >= LOSS_PACKETS_MIN;
        let loss = if has_sample { path.lost_packets * 1_000 / path.sent_packets } else { 0 };

        Link {
            round_trip: path.rtt,
            window_bytes: path.cwnd,
            sending_bytes: self.streams.sending_bytes(Some(session)) as u64,
            is_receiving: self.streams.is_receiving(session),
            is_receiving_gossip: self.streams.is_receiving_gossip(),
            loss_permille: u16::try_from(loss).unwrap_or(1_000),
            is_distant: is_distant(&self.quic),
            has_slow_disk: self.busy.has_slow_disk(now),
            delay: self.busy.delay(),
            own_delay: self.busy.own_delay(),
            stalled_for: now - self.unanswered_since.unwrap_or(now),
        }
    }

    /// Returns a random number that both ends know, so that they can agree on one of two connections.
    pub fn tie_breaker(&self) -> [u8; 8] {
        let mut number = [0; 8];
        // A failure is harmless: the two peers may then keep using two connections instead of one.
        let _ = self.quic.crypto_session().export_keying_material(&mut number, b"chinwag", b"");
        number
    }
}

/// Returns how long a connection with this round trip waits for any answer.
pub(super) fn response_timeout(round_trip: Duration) -> Duration {
    RESPONSE_TIMEOUT.max(round_trip * TIMEOUT_ROUND_TRIPS)
}

fn window(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}
