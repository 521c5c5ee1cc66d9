//! The interface to the network and the clock. [`udp`](crate::server::event_loop) implements it with sockets,
//! and the simulator with virtual time.

use crate::wire::LinkError;
use std::{io, net::SocketAddr, time::Duration};

/// How long a loop waits at most before it checks whether it should stop.
pub const STOP_POLL: Duration = Duration::from_millis(50);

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
    fn link_error(&mut self) -> Option<(SocketAddr, LinkError)> {
        None
    }

    /// Discards the datagrams that wait for these addresses, if none was ever sent to any of them. Returns
    /// `true` in this case: no datagram so far has reached these addresses, or ever will.
    fn take_back(&mut self, from: &[SocketAddr]) -> bool {
        let _ = from;
        false
    }

    /// Returns how many datagrams the transport itself has dropped.
    fn refused(&self) -> u64 {
        0
    }
}

/// A monotonic clock with an arbitrary origin.
pub trait Clock {
    /// Returns the time since the origin of the clock.
    fn now(&self) -> Duration;
}

/// A clock that measures the time since its creation.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock(std::time::Instant);

impl Default for SystemClock {
    fn default() -> Self {
        Self(std::time::Instant::now())
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }
}
