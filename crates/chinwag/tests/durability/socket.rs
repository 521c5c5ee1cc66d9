//! Errors of the operating system when datagrams are sent or received (fault 14).

use super::{address, config, is_reply, open, update};
use chinwag::{ReplicaId, ServerError};
use chinwag_node::{
    host::{Counters, DropReason},
    storage::MemoryStorage,
    transport::{Address, Clock, Transport},
};
use chinwag_runtime::{
    net::SystemClock,
    server::{RECEIVE_FAILURES_MAX, serve},
};
use std::{
    cell::Cell,
    collections::VecDeque,
    io,
    net::SocketAddr,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc::channel,
    },
    time::Duration,
};

/// The errors that Linux reports for a UDP socket: a refused port, a filter, no buffers, too large, no route,
/// a signal.
const ERRORS: [i32; 6] = [111, 1, 105, 90, 101, 4];

/// A socket that alternates between errors and datagrams, and then stops the server. Each error of sending
/// occurs once.
struct Struck<'a> {
    arrives: VecDeque<Result<Vec<u8>, i32>>,
    fails: VecDeque<i32>,
    sent: Vec<Vec<u8>>,
    stop: &'a AtomicBool,
}

impl Transport for Struck<'_> {
    fn send(&mut self, _: Address, bytes: Vec<u8>) -> io::Result<()> {
        match self.fails.pop_front() {
            Some(code) => Err(io::Error::from_raw_os_error(code)),
            None => {
                self.sent.push(bytes);
                Ok(())
            }
        }
    }

    fn receive(&mut self, _: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        match self.arrives.pop_front() {
            None => self.stop.store(true, Ordering::Relaxed),
            Some(Err(code)) => return Err(io::Error::from_raw_os_error(code)),
            Some(Ok(bytes)) => {
                return Ok(Some((address(9).into(), bytes)));
            }
        }
        Ok(None)
    }
}

#[test]
fn socket_errors_are_counted_and_fatal_only_if_persistent() {
    let stop = AtomicBool::new(false);
    let (_addresses, none) = channel::<(ReplicaId, SocketAddr)>();
    let clock = SystemClock::default();
    let mut host = open(config(0), MemoryStorage::default(), Duration::ZERO);

    let each = ERRORS.into_iter().map(Err);
    let arrives = (1..=9).flat_map(|n| each.clone().chain([Ok(update(n))])).collect();
    let fails = ERRORS.into();
    let mut struck = Struck { arrives, fails, sent: Vec::new(), stop: &stop };
    serve(&mut host, &mut struck, &clock, &none, &stop).unwrap();
    let dropped = &host.observer::<Counters>().dropped;
    assert_eq!(dropped[&DropReason::NotReceived], 9 * ERRORS.len() as u64);
    assert_eq!(host.state().replica.replica_ts().get(ReplicaId(0)), 9);
    let codec = super::codec();
    let packets = struck.sent.iter().map(|bytes| codec.decode(bytes).unwrap().1);
    assert!(packets.filter(is_reply).count() >= 9 - ERRORS.len());

    stop.store(false, Ordering::Relaxed);
    let arrives = vec![Err(9); RECEIVE_FAILURES_MAX as usize + 1].into();
    let mut closed = Struck { arrives, fails: VecDeque::new(), sent: Vec::new(), stop: &stop };
    let ended = serve(&mut host, &mut closed, &clock, &none, &stop);
    assert!(matches!(ended, Err(ServerError::Io(error)) if error.raw_os_error() == Some(9)));
}

/// A clock that advances by a fixed step whenever it is read.
struct SteppingClock {
    now: Cell<Duration>,
    step: Duration,
}

impl Clock for SteppingClock {
    fn now(&self) -> Duration {
        self.now.replace(self.now.get() + self.step)
    }
}

#[test]
fn slow_inputs_do_not_share_a_batch() {
    let batches = [Duration::ZERO, Duration::from_millis(60)].map(|step| {
        let stop = AtomicBool::new(false);
        let (_addresses, none) = channel::<(ReplicaId, SocketAddr)>();
        let mut host = open(config(0), MemoryStorage::default(), Duration::ZERO);
        let arrives = (1..=9).map(|n| Ok(update(n))).collect();
        let mut socket = Struck { arrives, fails: VecDeque::new(), sent: Vec::new(), stop: &stop };
        serve(&mut host, &mut socket, &SteppingClock { now: Cell::default(), step }, &none, &stop)
            .unwrap();
        host.observer::<Counters>().batches
    });
    assert_eq!(batches, [1, 9]);
}
