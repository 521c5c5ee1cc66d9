//! Answers the polls of readers at a member. `host/snapshots.rs` sends their copies.
//!
//! A member never waits for a reader. It answers all readers together, so that most of them
//! have the same records and share one encoded answer.

use crate::{
    host::{Context, DropReason, HostConfig, state_machine::StateMachine},
    protocol::{Change, RecentRecords},
    wire::{Pace, Packet, ReaderAnswer, ReaderPoll},
};
use chinwag_proto::ReaderProgress;
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::Duration,
};

/// Maximum number of readers whose polls one member holds. Further ones turn to another member.
pub const READERS_MAX: usize = 1_000;

/// The memory for the latest records, which all readers of a member share, in bytes.
pub const RECENT_BYTES_MAX: usize = 32 << 20;

/// How long a member holds a poll without news. The answer then shows that the member still runs.
pub const READER_POLL_HELD_FOR: Duration = Duration::from_secs(2);

/// How long after the last poll a member keeps its latest records.
const RECENT_KEPT_FOR: Duration = Duration::from_secs(60);

/// How often at most a member looks for polls to answer, so that one answer carries several batches.
const SCAN_INTERVAL: Duration = Duration::from_millis(5);

/// A commit answers no further poll after it has encoded or sent this many bytes, so that clients have their
/// turn.
const ENCODED_BYTES_MAX: usize = 64 << 10;
const SENT_BYTES_MAX: usize = 1 << 20;

/// The readers of a member.
#[derive(Debug)]
pub(in crate::host) struct Readers {
    gossip_interval: Duration,
    recent_bytes_max: usize,
    /// The latest records and the time of the last poll, while there are readers.
    recent: Option<(RecentRecords, Duration)>,
    /// The latest poll of each reader, with its arrival.
    held: BTreeMap<SocketAddr, (ReaderPoll, Duration)>,
    /// The readers in `held` that get their answers next.
    due: VecDeque<SocketAddr>,
    /// The earliest times for the next search in `held`, and for the next round.
    scan_from: Duration,
    round_from: Duration,
    wake_at: Option<Duration>,
    /// The time of the last poll of each reader, so that an operator can find them.
    seen: BTreeMap<SocketAddr, Duration>,
}

impl Readers {
    pub fn new(config: &HostConfig) -> Self {
        Self {
            gossip_interval: config.gossip_interval,
            recent_bytes_max: config.recent_bytes_max,
            recent: None,
            held: BTreeMap::new(),
            due: VecDeque::new(),
            scan_from: Duration::ZERO,
            round_from: Duration::ZERO,
            wake_at: None,
            seen: BTreeMap::new(),
        }
    }

    /// Keeps the records among the changes of a step, while there are readers.
    pub fn on_changes(&mut self, changes: &[Change]) {
        if let Some((recent, _)) = &mut self.recent {
            recent.note(changes, self.recent_bytes_max);
        }
    }

    /// Holds a poll in the place of the reader's earlier one. Returns the reason if there is no room.
    pub fn on_poll(
        &mut self,
        now: Duration,
        from: SocketAddr,
        poll: ReaderPoll,
    ) -> Option<DropReason> {
        if self.held.len() >= READERS_MAX && !self.held.contains_key(&from) {
            return Some(DropReason::Overloaded);
        }
        self.recent.get_or_insert_default().1 = now;
        self.held.insert(from, (poll, now));
        if self.seen.insert(from, now).is_none() {
            self.seen.retain(|_, at| now < *at + RECENT_KEPT_FOR);
            if self.seen.len() > READERS_MAX {
                self.seen.remove(&from);
            }
        }
        None
    }

    /// Notes that a member has this address. Before it joined, it has polled like a reader.
    pub fn on_member(&mut self, address: SocketAddr) {
        self.seen.remove(&address);
    }

    /// Returns the readers that have polled lately.
    pub fn addresses(&self, now: Duration) -> Vec<SocketAddr> {
        let recent = self.seen.iter().filter(|(_, at)| now < **at + RECENT_KEPT_FOR);
        recent.map(|(reader, _)| *reader).collect()
    }

    /// Queues the answers that are due.
    pub fn answer(&mut self, cx: &mut Context) {
        let now = cx.now;
        if self.held.is_empty() {
            self.recent.take_if(|(_, polled_at)| now >= *polled_at + RECENT_KEPT_FOR);
            self.wake_at = None;
            return;
        }
        if self.due.is_empty() {
            self.scan(now, &cx.machine);
        }
        let Some((recent, _)) = &self.recent else { return };
        let mut encoded = Vec::<(ReaderPoll, Vec<u8>)>::new();
        let mut sent_bytes = 0;
        while sent_bytes < SENT_BYTES_MAX
            && encoded.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() < ENCODED_BYTES_MAX
            && let Some((to, (poll, _))) =
                self.due.pop_front().and_then(|reader| self.held.remove_entry(&reader))
        {
            if encoded.iter().all(|(same, _)| *same != poll) {
                let answer = Packet::ReaderAnswer(answer_to(&poll, recent, &cx.machine).into());
                encoded.extend(cx.outbox.encode(&answer).map(|bytes| (poll.clone(), bytes)));
            }
            if let Some((_, bytes)) = encoded.iter().find(|(same, _)| *same == poll) {
                sent_bytes += bytes.len();
                cx.outbox.queue_bytes(to.into(), "reader answer", bytes.clone());
            }
        }
    }

    /// Returns when to call [`Readers::answer`] again.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        if self.due.is_empty() { self.wake_at } else { Some(now) }
    }

    fn scan(&mut self, now: Duration, machine: &StateMachine) {
        if now < self.scan_from {
            self.wake_at = Some(self.scan_from);
            return;
        }
        self.scan_from = now + SCAN_INTERVAL;
        let round_from = self.round_from;
        let mut later = Vec::new();
        for (reader, (poll, since)) in &self.held {
            let has_news = machine.manager().has_news_for(machine.state(), &poll.progress);
            let expiry = *since + READER_POLL_HELD_FOR;
            let due_at = match poll.pace {
                Pace::Probe => now,
                Pace::Urgent if has_news => now,
                Pace::Round if has_news => round_from.min(expiry),
                Pace::Urgent | Pace::Round => expiry,
            };
            if due_at > now {
                later.push(due_at);
                continue;
            }
            if has_news && poll.pace == Pace::Round {
                self.round_from = now + self.gossip_interval;
            }
            self.due.push_back(*reader);
        }
        self.wake_at = later.into_iter().min();
    }
}

fn answer_to(poll: &ReaderPoll, recent: &RecentRecords, machine: &StateMachine) -> ReaderAnswer {
    let replica = machine.replica();
    let asked = poll.progress.replica_ts.clone();
    let reply = || machine.manager().reply_to_reader(machine.state(), recent, &poll.progress);
    ReaderAnswer {
        reply: (poll.pace != Pace::Probe).then(reply),
        asked,
        secret: machine.secret(),
        member: ReaderProgress::of(replica),
        digests: machine.digests().shared_with(replica.replica_ts()),
    }
}
