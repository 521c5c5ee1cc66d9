//! Answers the polls of read replicas at a member. `replica/snapshot/sender.rs` sends their snapshots.
//!
//! A member holds each poll until it has news, and never waits for a read replica. It answers the polls
//! together in *rounds*, so that most read replicas have the same records and can share one encoded answer.
//!
//! `following.rs` is the read replica's side.

use crate::{
    protocol::{Change, RecentRecords},
    replica::{DropReason, HostConfig, HostParts, authorization, state_machine::StateMachine},
    transport::{Address, SenderKey},
    wire::{Pace, ReadReplicaAnswer, ReadReplicaPoll},
};
use chinwag_proto::membership::ReadReplicaProgress;
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::Duration,
};

/// Maximum number of read replicas whose polls one member holds. Further ones turn to another member.
pub const READ_REPLICAS_MAX: usize = 1_000;

/// The memory for the latest records, which all read replicas of a member share, in bytes.
pub const RECENT_BYTES_MAX: usize = 32 << 20;

/// How long a member holds a poll without news. The answer then shows that the member still runs.
pub const READ_REPLICA_POLL_HELD_FOR: Duration = Duration::from_secs(2);

/// How long after the last poll a member keeps its latest records.
const RECENT_KEPT_FOR: Duration = Duration::from_secs(60);

/// The minimum time between two scans for polls to answer, so that one answer carries several batches.
const SCAN_INTERVAL: Duration = Duration::from_millis(5);

/// After encoding this many bytes in one commit, the member postpones the other polls to serve its clients.
const ENCODED_BYTES_MAX: usize = 64 << 10;
/// The corresponding limit on the bytes sent in one commit. It is higher because answers are shared.
const SENT_BYTES_MAX: usize = 1 << 20;

/// The read replicas of a member.
#[derive(Debug)]
pub(in crate::replica) struct ReadReplicas {
    gossip_interval: Duration,
    recent_bytes_max: usize,
    /// The latest records and the time of the last poll, while there are read replicas.
    recent: Option<(RecentRecords, Duration)>,
    /// The unanswered poll of each read replica.
    held: BTreeMap<SocketAddr, HeldPoll>,
    /// The read replicas in `held` that get their answers next.
    due: VecDeque<SocketAddr>,
    /// The earliest times for the next search in `held`, and for the next round.
    scan_from: Duration,
    round_from: Duration,
    wake_at: Option<Duration>,
    /// The time of the last poll of each read replica, so that an operator can find them.
    seen: BTreeMap<SocketAddr, Duration>,
}

#[derive(Debug)]
struct HeldPoll {
    poll: ReadReplicaPoll,
    /// The read replica's version of the service.
    version: u32,
    key: SenderKey,
    since: Duration,
}

impl ReadReplicas {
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

    /// Keeps the records among the changes of a step, while there are read replicas.
    pub fn on_changes(&mut self, changes: &[Change]) {
        if let Some((recent, _)) = &mut self.recent {
            recent.append(changes, self.recent_bytes_max);
        }
    }

    /// Holds a poll, replacing any earlier one from the same read replica. Returns the reason to drop it if
    /// too many polls are held.
    pub fn on_poll(
        &mut self,
        now: Duration,
        from: Address,
        version: u32,
        poll: ReadReplicaPoll,
    ) -> Option<DropReason> {
        let Address { socket: from, key, .. } = from;
        if !self.held.contains_key(&from) && !self.has_room_for(key) {
            return Some(DropReason::Overloaded);
        }

        self.recent.get_or_insert_default().1 = now;
        self.held.insert(from, HeldPoll { poll, version, key, since: now });

        if self.seen.insert(from, now).is_none() {
            self.seen.retain(|_, at| now < *at + RECENT_KEPT_FOR);
            if self.seen.len() > READ_REPLICAS_MAX {
                self.seen.remove(&from);
            }
        }
        None
    }

    /// Stops listing this address as a read replica, because the replica there is a member.
    pub fn on_member(&mut self, address: SocketAddr) {
        self.seen.remove(&address);
    }

    /// Returns the read replicas that have polled lately.
    pub fn addresses(&self, now: Duration) -> Vec<SocketAddr> {
        let recent = self.seen.iter().filter(|(_, at)| now < **at + RECENT_KEPT_FOR);
        recent.map(|(address, _)| *address).collect()
    }

    /// Queues the answers that are due. They tell whether this member `is_isolated`.
    pub fn answer(&mut self, cx: &mut HostParts, is_isolated: bool) {
        let now = cx.now;
        // A removed member may lack records that the others have discarded, so its reply must not convince a
        // joining replica that it has caught up.
        if !self.held.is_empty() && cx.machine.node().is_removed(cx.machine.durable()) {
            self.held.clear();
            self.due.clear();
        }
        if self.held.is_empty() {
            self.recent.take_if(|(_, polled_at)| now >= *polled_at + RECENT_KEPT_FOR);
            self.wake_at = None;
            return;
        }

        if self.due.is_empty() {
            self.scan(now, &cx.machine);
        }

        let Some((recent, _)) = &self.recent else { return };
        let mut encoded = Vec::<((ReadReplicaPoll, u32), Vec<u8>)>::new();
        let mut sent_bytes = 0;
        while sent_bytes < SENT_BYTES_MAX
            && encoded.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() < ENCODED_BYTES_MAX
            && let Some((to, HeldPoll { poll, version, .. })) =
                self.due.pop_front().and_then(|address| self.held.remove_entry(&address))
        {
            let request = (poll, version);
            if encoded.iter().all(|(answered, _)| *answered != request) {
                let answer = answer_to(&request.0, recent, &cx.machine);
                let codec = cx.outbox.codec().for_service_version(version);
                let bytes =
                    codec.encode_for_read_replica(cx.machine.node().id, answer, is_isolated);
                encoded.extend(bytes.ok().map(|bytes| (request.clone(), bytes)));
            }

            if let Some((_, bytes)) = encoded.iter().find(|(answered, _)| *answered == request) {
                sent_bytes += bytes.len();
                cx.outbox.queue_bytes(to.into(), "read replica answer", bytes.clone());
            }
        }
    }

    /// Returns when to call [`ReadReplicas::answer`] again.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        if self.due.is_empty() { self.wake_at } else { Some(now) }
    }

    /// Checks the limit on the held polls, and that each of them can be answered.
    pub fn assert_invariants(&self) {
        assert!(self.held.len() <= READ_REPLICAS_MAX, "too many polls of read replicas are held");
        assert!(self.due.len() <= self.held.len(), "an answer is due without a held poll");
        assert!(
            self.held.is_empty() || self.recent.is_some(),
            "a poll is held, but the latest records are not kept"
        );
    }

    /// Returns whether a further read replica with this key can have its poll held.
    fn has_room_for(&self, key: SenderKey) -> bool {
        if self.held.len() >= READ_REPLICAS_MAX {
            return false;
        }

        // Counting visits all polls, so skip it while no key can have reached its share.
        let share_max = authorization::share_max(key, READ_REPLICAS_MAX);
        self.held.len() < share_max
            || self.held.values().filter(|held| held.key == key).count() < share_max
    }

    /// Queues the held polls that are due, and computes when the next one will be.
    fn scan(&mut self, now: Duration, machine: &StateMachine) {
        if now < self.scan_from {
            self.wake_at = Some(self.scan_from);
            return;
        }
        self.scan_from = now + SCAN_INTERVAL;

        let round_from = self.round_from;
        let mut later = Vec::new();
        for (address, HeldPoll { poll, since, .. }) in &self.held {
            let has_news = machine.node().has_news_for(machine.state(), &poll.progress);
            let expiry = *since + READ_REPLICA_POLL_HELD_FOR;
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
            self.due.push_back(*address);
        }

        self.wake_at = later.into_iter().min();
    }
}

fn answer_to(
    poll: &ReadReplicaPoll,
    recent: &RecentRecords,
    machine: &StateMachine,
) -> ReadReplicaAnswer {
    let replica = machine.durable();
    let asked = poll.progress.replica_ts.clone();
    let reply = || machine.node().reply_to_read_replica(machine.state(), recent, &poll.progress);
    ReadReplicaAnswer {
        reply: (poll.pace != Pace::Probe).then(reply),
        asked,
        secret: machine.secret(),
        member: ReadReplicaProgress::new(replica),
        digests: machine.digests().shared_with(replica.replica_ts()),
    }
}
