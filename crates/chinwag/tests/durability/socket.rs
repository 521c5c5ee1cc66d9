//! Tests how the server's event loop batches requests, and how it handles socket errors.

use super::{MEMBERSHIP, address, config, is_reply, open, query, update};
use chinwag::{AppliedUpdate, ReplicaId, ServerError, Service};
use chinwag_harness::hosts;
use chinwag_node::{
    protocol::Message,
    replica::{BATCH_INPUTS_MAX, Counters, DropReason, Host, HostConfig},
    storage::MemoryStorage,
    transport::{Address, Clock, Transport},
    wire::{Packet, payload::is_read},
};
use chinwag_proto::membership::Membership;
use chinwag_runtime::{
    net::SystemClock,
    server::{RECEIVE_FAILURES_MAX, serve},
};
use std::{
    assert_matches,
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

/// The error codes that Linux reports for a UDP socket: `ECONNREFUSED`, `EPERM` (from a firewall), `ENOBUFS`,
/// `EMSGSIZE`, `ENETUNREACH` and `EINTR`.
const ERRORS: [i32; 6] = [111, 1, 105, 90, 101, 4];

/// A socket that delivers a fixed sequence of datagrams and errors, and then stops the server.
struct ScriptedSocket<'a> {
    incoming: VecDeque<Result<Vec<u8>, i32>>,
    /// The messages that are handed out only as those of peers.
    from_peers: VecDeque<Vec<u8>>,
    /// The error codes with which the next sends fail.
    send_errors: VecDeque<i32>,
    sent: Vec<Vec<u8>>,
    /// The length of `sent` at each flush.
    flushes: Vec<usize>,
    stop: &'a AtomicBool,
}

impl<'a> ScriptedSocket<'a> {
    fn new(incoming: VecDeque<Result<Vec<u8>, i32>>, stop: &'a AtomicBool) -> Self {
        Self {
            incoming,
            from_peers: VecDeque::new(),
            send_errors: VecDeque::new(),
            sent: Vec::new(),
            flushes: vec![0],
            stop,
        }
    }
}

impl Transport for ScriptedSocket<'_> {
    fn send(&mut self, _: Address, bytes: Vec<u8>) -> io::Result<()> {
        match self.send_errors.pop_front() {
            Some(code) => Err(io::Error::from_raw_os_error(code)),
            None => {
                self.sent.push(bytes);
                Ok(())
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.flushes.push(self.sent.len());
        Ok(())
    }

    fn take_read(&mut self) -> Option<(Address, Vec<u8>)> {
        let index = self.incoming.iter().position(|next| next.as_deref().is_ok_and(is_read))?;
        Some((address(9).into(), self.incoming.remove(index)?.ok()?))
    }

    fn take_from_peer(&mut self, bytes_max: usize) -> Option<(Address, Vec<u8>)> {
        let bytes = self.from_peers.pop_front_if(|bytes| bytes.len() <= bytes_max)?;
        Some((address(9).into(), bytes))
    }

    fn receive(&mut self, _: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        match self.incoming.pop_front() {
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
    let (_addresses, no_addresses) = channel::<(ReplicaId, SocketAddr)>();
    let clock = SystemClock::default();
    let mut host = open(config(0), MemoryStorage::default(), Duration::ZERO);

    let each = ERRORS.into_iter().map(Err);
    let incoming = (1..=9).flat_map(|n| each.clone().chain([Ok(update(n))])).collect();
    let mut socket =
        ScriptedSocket { send_errors: ERRORS.into(), ..ScriptedSocket::new(incoming, &stop) };
    serve(&mut host, &mut socket, &clock, &no_addresses, &stop).unwrap();

    let dropped = &host.observer::<Counters>().dropped;
    assert_eq!(dropped[&DropReason::NotReceived], 9 * ERRORS.len() as u64);
    assert_eq!(host.state().durable.replica_ts().get(ReplicaId(0)), 9);
    let codec = super::codec();
    let packets = socket.sent.iter().map(|bytes| codec.decode(bytes).unwrap().1);
    assert!(packets.filter(is_reply).count() >= 9 - ERRORS.len());

    stop.store(false, Ordering::Relaxed);
    let incoming = vec![Err(9); RECEIVE_FAILURES_MAX as usize + 1].into();
    let mut closed = ScriptedSocket::new(incoming, &stop);
    let ended = serve(&mut host, &mut closed, &clock, &no_addresses, &stop);
    assert_matches!(ended, Err(ServerError::Io(error)) if error.raw_os_error() == Some(9));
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

const FAST: Duration = Duration::ZERO;
const SLOW: Duration = Duration::from_millis(60);

/// Serves messages that have arrived together. Returns the replies in each batch: `u` for an update, and `q`
/// for a query.
fn batches(step: Duration, messages: impl IntoIterator<Item = Vec<u8>>) -> Vec<String> {
    batches_with_peers(step, messages, [])
}

fn batches_with_peers(
    step: Duration,
    messages: impl IntoIterator<Item = Vec<u8>>,
    from_peers: impl IntoIterator<Item = Vec<u8>>,
) -> Vec<String> {
    let stop = AtomicBool::new(false);
    let (_addresses, no_addresses) = channel();
    let mut host = open(config(0), MemoryStorage::default(), Duration::ZERO);
    let mut socket = ScriptedSocket::new(messages.into_iter().map(Ok).collect(), &stop);
    socket.from_peers.extend(from_peers);
    // This error ends the first round of the loop, which therefore sends only the startup messages.
    socket.incoming.push_front(Err(ERRORS[0]));
    let clock = SteppingClock { now: Cell::default(), step };

    serve(&mut host, &mut socket, &clock, &no_addresses, &stop).unwrap();

    let letter = |bytes: &Vec<u8>| match super::codec().decode(bytes).unwrap().1 {
        Packet::Message(Message::UpdateReply { .. }) => Some('u'),
        Packet::Message(Message::QueryReply { .. }) => Some('q'),
        _ => None,
    };
    let batch = |ends: &[usize]| socket.sent[ends[0]..ends[1]].iter().filter_map(letter).collect();
    socket.flushes.windows(2).map(batch).filter(|batch: &String| !batch.is_empty()).collect()
}

#[test]
fn batch_is_limited_in_size_and_time() {
    let many = (1..).map(update).take(BATCH_INPUTS_MAX + 1);

    assert_eq!(batches(FAST, many), [&"u".repeat(BATCH_INPUTS_MAX), "u"]);
    assert_eq!(batches(SLOW, (1..=3).map(update)), ["u", "u", "u"]);
}

/// Queries stand in for the heartbeats of peers, because their replies show which batch has handled them.
#[test]
fn slow_batch_still_takes_short_messages_of_peers() {
    let half_a_backlog = vec![0; 16 << 10];
    let from_peers = [query(3), half_a_backlog.clone(), query(4), half_a_backlog, query(5)];

    assert_eq!(batches_with_peers(SLOW, (3..=4).map(update), from_peers), ["uqq", "uq"]);
}

#[test]
fn reads_are_answered_before_the_next_write() {
    let messages = [query(1), update(2), update(3)].into_iter().chain((4..=11).map(query));

    assert_eq!(batches(FAST, messages), ["qqqqqqqq", "q", "uu"]);
}

#[test]
fn reads_do_not_starve_a_write() {
    let overtaking = [FAST, SLOW].map(|step| {
        let messages = [update(1)].into_iter().chain(vec![query(2); BATCH_INPUTS_MAX + 1]);
        batches(step, messages).concat().find('u')
    });

    assert_eq!(overtaking, [Some(BATCH_INPUTS_MAX), Some(1)]);
}

/// A service whose garbage never ends.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Littered;

impl Service for Littered {
    type Op = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

    fn answer(&self, (): &()) {}

    fn collect_garbage(&mut self) -> bool {
        true
    }
}

/// A service whose expired values never end.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Perishing;

impl Service for Perishing {
    type Op = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

    fn answer(&self, (): &()) {}

    fn expiry(&self, _: u64) -> Option<()> {
        Some(())
    }
}

/// Serves one round that takes about this many milliseconds. Returns the host, and the number of its commits.
fn serve_round(config: HostConfig, round_ms: usize) -> (Host, usize) {
    let stop = AtomicBool::new(false);
    let mut host = open(config, MemoryStorage::default(), Duration::ZERO);
    let mut socket = ScriptedSocket::new(VecDeque::from([Ok(vec![0])]), &stop);
    socket.from_peers.extend(vec![vec![0]; round_ms]);
    let clock = SteppingClock { now: Cell::default(), step: Duration::from_millis(1) };

    serve(&mut host, &mut socket, &clock, &channel().1, &stop).unwrap();
    (host, socket.flushes.len())
}

#[test]
fn long_round_gives_garbage_collection_more_steps() {
    let [(_, after_short), (_, after_long)] = [1, 100]
        .map(|round_ms| serve_round(hosts::config_for::<Littered>(0, MEMBERSHIP), round_ms));

    assert!(after_long > after_short + 10, "{after_short} and {after_long} commits");
}

#[test]
fn long_round_gives_expiry_more_sweeps() {
    let [after_short, after_long] = [1, 100].map(|round_ms| {
        let (host, _) =
            serve_round(hosts::config_for::<Perishing>(0, Membership::new(1)), round_ms);
        host.state().durable.replica_ts().weight()
    });

    // With the usual pause between them, the further 100 ms would hold at most 10 sweeps.
    assert!(after_long > after_short + 20, "{after_short} and {after_long} expiries");
}

/// All timers are due at startup. A read must not wait for them, because they may write to the disk, for
/// example to discard a backlog of records.
#[test]
fn read_does_not_wait_for_due_timers() {
    let stop = AtomicBool::new(false);
    let mut host = open(config(0), MemoryStorage::default(), Duration::ZERO);
    let mut socket = ScriptedSocket::new([Ok(query(1))].into(), &stop);

    serve(&mut host, &mut socket, &SystemClock::default(), &channel().1, &stop).unwrap();

    let [_, before_timers, _, _at_stop] = socket.flushes[..] else {
        panic!("expected one commit before the timers, and one after them")
    };
    let mut early = socket.sent[..before_timers].iter().map(|bytes| super::codec().decode(bytes));
    assert!(early.any(|sent| matches!(sent, Ok((_, Packet::Message(Message::QueryReply { .. }))))));
}
