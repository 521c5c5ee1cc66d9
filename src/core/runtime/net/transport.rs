//! The interface to the network and the clock. [`udp`](super::udp) implements it with sockets, and the
//! simulator with virtual time.

use crate::runtime::Obstacle;
use std::{io, net::SocketAddr, time::Duration};

/// Sends and receives datagrams, unreliably.
pub trait Transport {
    /// Sends a datagram. An error means that this datagram is lost. Datagrams that the transport drops by
    /// itself are counted in [`Transport::refused`].
    fn send(&mut self, to: SocketAddr, bytes: &[u8]) -> io::Result<()>;

    /// Waits at most `wait` for a datagram; with zero, takes one that is there already.
    ///
    /// Returns the length and the sender of a datagram. Longer datagrams are truncated to `buffer`, so
    /// provide one more byte than the maximum. Errors can be temporary.
    fn receive(
        &mut self,
        buffer: &mut [u8],
        wait: Duration,
    ) -> io::Result<Option<(usize, SocketAddr)>>;

    /// Returns the next sender whose datagrams the transport drops, and the reason.
    fn obstacle(&mut self) -> Option<(SocketAddr, Obstacle)> {
        None
    }

    /// Takes back the datagrams that wait for these addresses, if none was ever sent to any of them. Returns
    /// whether that is so: then nothing that was handed over has reached them, or ever will.
    fn take_back(&mut self, from: &[SocketAddr]) -> bool {
        let _ = from;
        false
    }

    /// How many datagrams it has dropped by itself so far.
    fn refused(&self) -> u64 {
        0
    }
}

/// A monotonic clock with an arbitrary origin.
pub trait Clock {
    /// Since that moment.
    fn now(&self) -> Duration;
}
