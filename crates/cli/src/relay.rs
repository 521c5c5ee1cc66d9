//! Forwards datagrams on loopback, immediately or after a delay.
//!
//! The caller decides the fate of each datagram: `cluster/links.rs` cuts and delays the links of a local
//! cluster, and the tests with real processes also drop and duplicate datagrams.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant},
};

/// The size of a receive buffer that fits any datagram.
pub const BUFFER_BYTES: usize = 65_536;

/// The longest time until a thread checks whether it should end.
const POLL: Duration = Duration::from_millis(200);

/// Maximum number of delayed datagrams. Further ones are dropped.
const DELAYED_MAX: usize = 32_768;

/// A handle to the threads that receive and delay datagrams. They run until [`Relay::stop`].
#[derive(Clone)]
pub struct Relay {
    delayed: SyncSender<Datagram>,
    stop: Arc<AtomicBool>,
}

/// A datagram that waits for its delay to pass.
struct Datagram {
    due_at: Instant,
    out: Arc<UdpSocket>,
    to: SocketAddr,
    bytes: Vec<u8>,
}

/// Opens a socket on a free loopback port.
pub fn bind() -> io::Result<Arc<UdpSocket>> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(POLL))?;
    Ok(Arc::new(socket))
}

impl Relay {
    /// Starts the thread that sends delayed datagrams.
    pub fn start() -> Self {
        let (delayed, incoming) = sync_channel(DELAYED_MAX);
        let stop = Arc::<AtomicBool>::default();
        let stopped = Arc::clone(&stop);
        thread::spawn(move || send_when_due(&incoming, &stopped));
        Self { delayed, stop }
    }

    /// Starts a thread that calls `handle` with the sender and the bytes of each datagram that arrives.
    ///
    /// The socket must come from [`bind`], whose read timeout lets the thread notice [`Self::stop`].
    pub fn listen(
        &self,
        socket: Arc<UdpSocket>,
        handle: impl Fn(SocketAddr, &[u8]) + Send + 'static,
    ) {
        let stop = Arc::clone(&self.stop);
        thread::spawn(move || {
            let mut buffer = vec![0; BUFFER_BYTES];
            while !stop.load(Relaxed) {
                // Errors are harmless: either the read timed out, or ICMP reported that an earlier datagram
                // had no receiver.
                if let Ok((length, from)) = socket.recv_from(&mut buffer) {
                    handle(from, &buffer[..length]);
                }
            }
        });
    }

    /// Sends a datagram through the socket `out` after `delay`. The datagram is silently dropped if a buffer
    /// is full or nobody listens.
    pub fn send(&self, out: &Arc<UdpSocket>, to: SocketAddr, bytes: &[u8], delay: Duration) {
        if delay.is_zero() {
            let _ = out.send_to(bytes, to);
        } else {
            let due_at = Instant::now() + delay;
            let datagram = Datagram { due_at, out: Arc::clone(out), to, bytes: bytes.to_vec() };
            let _ = self.delayed.try_send(datagram);
        }
    }

    /// Asks all threads to exit, without waiting for them.
    pub fn stop(&self) {
        self.stop.store(true, Relaxed);
    }
}

/// Sends each datagram when its delay is over.
fn send_when_due(incoming: &Receiver<Datagram>, stop: &AtomicBool) {
    // The key includes a sequence number, because two datagrams can be due at the same instant.
    let mut delayed = BTreeMap::new();
    for sequence in (0_u64..).take_while(|_| !stop.load(Relaxed)) {
        let next = delayed.first_key_value().map(|((at, _), _)| *at);
        let wait = next.map_or(POLL, |at: Instant| at.saturating_duration_since(Instant::now()));
        if let Ok(datagram) = incoming.recv_timeout(wait.min(POLL))
            && delayed.len() < DELAYED_MAX
        {
            delayed.insert((datagram.due_at, sequence), datagram);
        }

        while let Some(datagram) = delayed.first_entry()
            && datagram.key().0 <= Instant::now()
        {
            let Datagram { out, to, bytes, .. } = datagram.remove();
            let _ = out.send_to(&bytes, to);
        }
    }
}
