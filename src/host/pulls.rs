//! Requests missing updates from the replicas that accepted them.
//!
//! The gossip of a peer or the dependencies of a request show that updates are missing. The replica pulls
//! them at once, and again after each incomplete answer, so a long backlog costs round trips instead of
//! gossip intervals. It does not pull while the fragments of a message are arriving. Without an answer, it
//! backs off and finally leaves the updates to gossip. To the protocol, an extra pull is a duplicated
//! message, and an omitted pull is a lost one.

use super::Host;
use crate::{
    host::Observer,
    protocol::{Destination, Membership, Message, ReplicaId, Sender, Service, Timestamp},
    storage::Storage,
};
use std::time::Duration;

/// The initial time to wait for the answer to a pull, or for the rest of a message. It doubles with each
/// attempt.
pub const PULL_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum number of requests without success. After that, gossip brings the updates.
pub const PULLS_MAX: u32 = 6;

/// The missing updates of each peer.
#[derive(Debug)]
pub(super) struct Missing {
    peers: Vec<Asking>,
}

#[derive(Clone, Debug, Default)]
struct Asking {
    /// The number of updates that the peer has, according to itself.
    claimed: u64,
    /// The number of updates that the peer has, according to a request. This can be false.
    wanted: u64,
    /// The time of the last pull, and how many updates of the peer this replica had then.
    asked: Option<(Duration, u64)>,
    /// The number of pulls since the back-off was last reset.
    times: u32,
    /// The deadline for the remaining fragments of a message. After it, they count as lost.
    rest_until: Option<Duration>,
}

impl Asking {
    /// When to ask, if anything is missing.
    fn due(&self, held: u64) -> Option<Duration> {
        let is_missing = self.claimed.max(self.wanted) > held || self.rest_until.is_some();
        (is_missing && self.times(held) < PULLS_MAX).then(|| self.earliest(held))
    }

    /// Returns the earliest time for the next pull: at once if updates have arrived since the last one.
    fn earliest(&self, held: u64) -> Duration {
        let unanswered = self.asked.filter(|_| !self.has_answered(held));
        let again =
            unanswered.map(|(at, _)| at + PULL_INTERVAL * (1 << self.times.saturating_sub(1)));
        again.unwrap_or_default().max(self.rest_until.unwrap_or_default())
    }

    fn has_answered(&self, held: u64) -> bool {
        self.asked.is_some_and(|(_, then)| held > then)
    }

    /// The answer can bring all updates that the peer has claimed. It may not have the others.
    fn times(&self, held: u64) -> u32 {
        if self.claimed > held && self.has_answered(held) { 0 } else { self.times }
    }
}

impl Missing {
    pub fn new(membership: Membership) -> Self {
        Self { peers: vec![Asking::default(); membership.replicas.into()] }
    }

    /// Notes the number of its own updates that a peer reports in a complete message.
    fn claims(&mut self, peer: ReplicaId, count: u64, held: u64) {
        let asking = &mut self.peers[peer.index()];
        asking.rest_until = None;
        asking.claimed = asking.claimed.max(count);
        if count > held {
            // The peer is reachable.
            asking.times = 0;
        }
    }

    /// Notes that a fragment has arrived and that more will follow.
    fn arrives(&mut self, peer: ReplicaId, now: Duration) {
        let asking = &mut self.peers[peer.index()];
        asking.rest_until = Some(now + PULL_INTERVAL);
        asking.times = 0;
    }

    /// Notes the dependencies of a request.
    fn wants(&mut self, prev: &Timestamp, held: &Timestamp) {
        let missing = prev.entries().filter(|(origin, count)| *count > held.get(*origin));
        // The leader sends ordered updates without being asked.
        for (origin, count) in missing.filter(|(origin, _)| *origin != ReplicaId::SEQUENCER) {
            let asking = &mut self.peers[origin.index()];
            if count > asking.wanted || asking.times >= PULLS_MAX {
                asking.wanted = count;
                asking.times = 0;
            }
        }
    }

    /// Returns whether to pull from this peer now, and if so, records the pull.
    fn asks(&mut self, peer: ReplicaId, was_told_to: bool, held: u64, now: Duration) -> bool {
        let asking = &mut self.peers[peer.index()];
        let told = was_told_to.then(|| asking.earliest(held));
        let asks = asking.due(held).or(told).is_some_and(|at| at <= now);
        if asks {
            asking.times = (asking.times(held) + 1).min(PULLS_MAX);
            asking.asked = Some((now, held));
            asking.rest_until = None;
        }
        asks
    }
}

/// Information in a message about missing updates.
pub(super) enum News {
    /// The sender has accepted this number of updates.
    Claims(u64),
    /// More fragments of the message follow.
    MoreArrives,
    /// The input depends on these updates.
    BuildsOn(Timestamp),
}

impl News {
    pub fn of<S: Service>(from: Sender, message: &Message<S>, held: &Timestamp) -> Option<Self> {
        match (from, message) {
            (Sender::Replica(peer), Message::Gossip(gossip)) => Some(if !gossip.complete {
                Self::MoreArrives
            } else if peer.index() < gossip.ts.len() {
                Self::Claims(gossip.ts.get(peer))
            } else {
                // A read-only replica has no entry and records no updates.
                Self::Claims(0)
            }),
            (_, Message::Query { prev, .. }) => Self::builds_on(prev, held),
            (_, Message::Update(update)) => Self::builds_on(&update.prev, held),
            _ => None,
        }
    }

    fn builds_on(prev: &Timestamp, held: &Timestamp) -> Option<Self> {
        (!held.covers(prev)).then(|| Self::BuildsOn(prev.clone()))
    }
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Returns the information in this message about missing updates. Note it after handling the message.
    pub(super) fn note_missing(&mut self, now: Duration, from: Sender, news: Option<News>) {
        let held = self.state.replica.replica_ts();
        match (from, news) {
            (_, Some(News::BuildsOn(prev))) => self.missing.wants(&prev, held),
            (Sender::Replica(peer), Some(News::Claims(count))) => {
                self.missing.claims(peer, count, self.held_of(peer));
            }
            (Sender::Replica(peer), Some(News::MoreArrives)) => self.missing.arrives(peer, now),
            _ => {}
        }
    }

    /// Adds requests for missing updates to the messages, together with those of the protocol.
    pub(super) fn ask_for_missing(
        &mut self,
        now: Duration,
        sends: &mut Vec<(Destination, Message<S>)>,
    ) {
        let mut told = Vec::new();
        sends.retain(|(to, message)| match (to, message) {
            (Destination::Replica(peer), Message::Pull { .. }) => {
                told.push(*peer);
                false
            }
            _ => true,
        });
        for peer in self.asked() {
            let held = self.held_of(peer);
            if self.missing.asks(peer, told.contains(&peer), held, now) {
                let replica_ts = self.state.replica.replica_ts().clone();
                sends.push((Destination::Replica(peer), Message::Pull { replica_ts }));
            }
        }
    }

    /// When to ask next.
    pub(super) fn pull_at(&self) -> Option<Duration> {
        self.asked()
            .filter_map(|peer| self.missing.peers[peer.index()].due(self.held_of(peer)))
            .min()
    }

    /// Returns the replicas that can be asked, without this one, because a request can overestimate its
    /// updates, too.
    fn asked(&self) -> impl Iterator<Item = ReplicaId> + use<S, D, O> {
        let me = self.config.node.id;
        let membership = self.config.node.membership;
        membership.members().filter(move |peer| *peer != me)
    }

    /// Returns how many of the peer's own updates this replica has: zero for a read-only peer.
    fn held_of(&self, peer: ReplicaId) -> u64 {
        let takes_updates = self.config.node.membership.is_writable(peer);
        if takes_updates { self.state.replica.replica_ts().get(peer) } else { 0 }
    }
}
