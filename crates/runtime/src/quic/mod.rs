//! QUIC (RFC 9000) for all traffic of replicas and clients, with the library `quinn-proto`.
//!
//! This layer only moves messages. The replica's state machine in `chinwag-node` decides which records to
//! send, and the sessions decide when to retry a request. Both treat a broken connection as message loss.
//!
//! | File | Subject |
//! |---|---|
//! | `replica.rs`, `client.rs` | the two kinds of [`Transport`](chinwag_node::transport::Transport) |
//! | `driver/mod.rs` | the threads that wait for the socket and the timers |
//! | `endpoint.rs` | all connections of one socket: which are accepted, and which gets a message |
//! | `connection.rs`, `streams.rs` | one connection, and the messages in its streams |
//! | `congestion.rs` | how fast a connection sends |
//! | `tls.rs` | authentication |
//! | `inbox.rs` | messages that have arrived |
//! | `busy.rs` | how a replica tells the other ends that it is busy |

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod busy;
mod client;
mod congestion;
mod connection;
mod driver;
mod endpoint;
mod inbox;
mod replica;
mod streams;
#[cfg(test)]
mod tests;
mod tls;

pub use client::{ClientOptions, ClientTransport};
pub use endpoint::CLIENT_CONNECTIONS_MAX;
pub use inbox::{IN_PROCESS, InProcess};
pub use replica::{ReplicaOptions, ReplicaTransport};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Why the transport has dropped a datagram, a connection or a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TransportDrop {
    /// A datagram neither belongs to a connection nor starts a valid handshake.
    InvalidDatagram,
    /// A new connection has no key, but this replica has keys.
    MissingKey,
    /// A new connection has a key, but this replica has none.
    UnexpectedKey,
    /// A new connection has a key that is revoked, or not from a root key in the ring.
    UnknownKey,
    /// A new connection has another version of the protocol.
    OtherVersion,
    /// A connection ended before its handshake was complete.
    HandshakeFailed,
    /// A connection was closed to make room for a new one.
    ConnectionLimit,
    /// The holder of this key must not send this message.
    NotAllowed,
    /// A message is larger than `value_bytes_max` allows.
    TooLarge,
    /// Too many bytes are queued for one receiver or from one sender.
    QueueFull,
    /// The client has disconnected before its reply, or the handshake with a replica has just failed.
    NoConnection,
    /// The kernel refused to send a datagram, because of a missing route, a full buffer or a firewall.
    NotSent,
}

impl TransportDrop {
    /// Returns a short label for counters.
    pub fn reason(self) -> &'static str {
        match self {
            Self::InvalidDatagram => "invalid_datagram",
            Self::MissingKey => "missing_key",
            Self::UnexpectedKey => "unexpected_key",
            Self::UnknownKey => "unknown_key",
            Self::OtherVersion => "other_wire_version",
            Self::HandshakeFailed => "handshake_failed",
            Self::ConnectionLimit => "connection_limit",
            Self::NotAllowed => "key_not_permitted",
            Self::TooLarge => "request_too_large",
            Self::QueueFull => "queue_full",
            Self::NoConnection => "no_connection",
            Self::NotSent => "send_failed",
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
