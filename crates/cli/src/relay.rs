//! Forwards datagrams on loopback, at once or after a delay.
//!
//! The caller decides the fate of each datagram: `cluster/links.rs` cuts and delays the links of a local
//! cluster, and the tests with real processes also lose and repeat datagrams.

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

/// More than the size of any datagram.
pub const BUFFER_BYTES: usize = 65_536;

/// The longest time until a thread checks whether it should end.
const POLL: Duration = Duration::from_millis(200);

/// Maximum number of delayed datagrams. Further ones are lost.
const FLIGHTS_MAX: usize = 32_768;

/// A handle to the threads that receive and delay datagrams. They run until [`Relay::stop`].
#[derive(Clone)]
pub struct Relay {
    flights: SyncSender<Flight>,
    stop: Arc<AtomicBool>,
}

/// A delayed datagram.
struct Flight {
    leaves_at: Instant,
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
        let (flights, taken_off) = sync_channel(FLIGHTS_MAX);
        let stop = Arc::<AtomicBool>::default();
        let stopped = Arc::clone(&stop);
        thread::spawn(move || fly(&taken_off, &stopped));
        Self { flights, stop }
    }

    /// Passes each datagram that arrives at a socket of [`bind`] to `handle`, with its sender.
    pub fn listen(
        &self,
        socket: Arc<UdpSocket>,
        handle: impl Fn(SocketAddr, &[u8]) + Send + 'static,
    ) {
        let stop = Arc::clone(&self.stop);
        thread::spawn(move || {
            let mut buffer = vec![0; BUFFER_BYTES];
            while !stop.load(Relaxed) {
                // After an error, no datagram arrived in time, or the system reported an absent receiver of
                // an earlier one (ICMP).
                if let Ok((length, from)) = socket.recv_from(&mut buffer) {
                    handle(from, &buffer[..length]);
                }
            }
        });
    }

    /// Sends a datagram through the socket `out`. A full buffer or an absent receiver loses it.
    pub fn send(&self, out: &Arc<UdpSocket>, to: SocketAddr, bytes: &[u8], delay: Duration) {
        if delay.is_zero() {
            let _ = out.send_to(bytes, to);
        } else {
            let leaves_at = Instant::now() + delay;
            let flight = Flight { leaves_at, out: Arc::clone(out), to, bytes: bytes.to_vec() };
            let _ = self.flights.try_send(flight);
        }
    }

    /// Lets all threads end.
    pub fn stop(&self) {
        self.stop.store(true, Relaxed);
    }
}

/// Sends each datagram when its delay is over.
fn fly(taken_off: &Receiver<Flight>, stop: &AtomicBool) {
    let mut flights = BTreeMap::new();
    for place in (0_u64..).take_while(|_| !stop.load(Relaxed)) {
        let next = flights.first_key_value().map(|((at, _), _)| *at);
        let wait = next.map_or(POLL, |at: Instant| at.saturating_duration_since(Instant::now()));
        if let Ok(flight) = taken_off.recv_timeout(wait.min(POLL))
            && flights.len() < FLIGHTS_MAX
        {
            flights.insert((flight.leaves_at, place), flight);
        }
        while let Some(flight) = flights.first_entry()
            && flight.key().0 <= Instant::now()
        {
            let Flight { out, to, bytes, .. } = flight.remove();
            let _ = out.send_to(&bytes, to);
        }
    }
}
