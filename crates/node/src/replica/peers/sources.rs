//! Chooses for each origin the one peer that sends its records to this replica. `replication.rs` sends them.
//!
//! The *origin* of a record is the member that accepted its update. Normally each origin is the *source* of
//! its own records, and the leader is the source of the ordered ones. If a peer reports records that do not
//! arrive from their usual source, we ask that peer to forward them until the usual source is heard again. A
//! backlog thus comes from only one peer, and two sites that cannot reach each other stay connected through a
//! third.

use super::Peer;
use crate::wire::Origins;
use chinwag_proto::causal::{ReplicaId, Timestamp};
use std::{collections::BTreeMap, time::Duration};

/// How long to wait for missing records before choosing another source. Two gossip intervals and two round
/// trips are added, and more for a busy source, because the next one would send the same records again.
const SOURCE_TIMEOUT: Duration = Duration::from_millis(50);

/// The cap on the two gossip intervals that are added to [`SOURCE_TIMEOUT`]. A request may be waiting for the
/// records, so a long gossip interval must not delay the switch.
const INTERVALS_MAX: Duration = Duration::from_secs(1);

/// The peers from which a replica wants records.
#[derive(Debug)]
pub(super) struct Sources {
    me: ReplicaId,
    /// Whether this replica takes part in consensus, and learns the ordered updates that way.
    is_voter: bool,
    timeout: Duration,
    leader: Option<ReplicaId>,
    /// All records that any peer has reported.
    reported: Timestamp,
    /// The peers that forward records, by origin, each with the time at which it was chosen.
    forwarders: BTreeMap<ReplicaId, (ReplicaId, Duration)>,
    /// The origins with missing records: how many have arrived, and when to choose another source.
    missing: BTreeMap<ReplicaId, (u64, Duration)>,
}

impl Sources {
    pub fn new(me: ReplicaId, is_voter: bool, zero: Timestamp, gossip_interval: Duration) -> Self {
        Self {
            me,
            is_voter,
            timeout: SOURCE_TIMEOUT + (gossip_interval * 2).min(INTERVALS_MAX),
            leader: None,
            reported: zero,
            forwarders: BTreeMap::new(),
            missing: BTreeMap::new(),
        }
    }

    pub fn set_leader(&mut self, leader: Option<ReplicaId>) {
        self.leader = leader;
    }

    /// Notes that a peer has these records.
    pub fn on_report(&mut self, ts: &Timestamp) {
        self.reported.merge(ts);
    }

    /// Returns the origins whose records this peer should send.
    pub fn wanted_from(&self, peer: ReplicaId) -> Origins {
        let origins =
            [peer, ReplicaId::SEQUENCER].into_iter().chain(self.forwarders.keys().copied());
        origins.filter(|origin| self.source(*origin) == Some(peer)).collect()
    }

    /// Replaces sources that are late, and releases forwarders that are no longer needed. Returns the old and
    /// new sources, which must be told of the change.
    pub fn update(
        &mut self,
        now: Duration,
        replica_ts: &Timestamp,
        peers: &[Peer],
    ) -> Vec<ReplicaId> {
        let mut changed = Vec::new();
        if replica_ts.covers(&self.reported) && self.forwarders.is_empty() {
            self.missing.clear();
            return changed;
        }

        for (origin, reported) in self.reported.clone().entries() {
            let before = self.source(origin);
            let count = replica_ts.get(origin);
            self.release_forwarder(origin, count, peers);
            if reported > count {
                self.replace_if_late(now, origin, count, peers);
            } else {
                self.missing.remove(&origin);
            }

            if self.source(origin) != before {
                tracing::debug!(?origin, peer = ?self.source(origin), "changed the record source");
                changed.extend(before.into_iter().chain(self.source(origin)));
            }
        }
        changed
    }

    /// Returns when to call [`Sources::update`].
    pub fn deadline(&self) -> Option<Duration> {
        self.missing.values().map(|(_, late_at)| *late_at).min()
    }

    fn source(&self, origin: ReplicaId) -> Option<ReplicaId> {
        self.forwarders.get(&origin).map(|(peer, _)| *peer).or(self.usual_source(origin))
    }

    fn usual_source(&self, origin: ReplicaId) -> Option<ReplicaId> {
        let source = if origin == ReplicaId::SEQUENCER { self.leader } else { Some(origin) };
        source.filter(|source| *source != self.me)
    }

    /// Returns to the usual source when it is heard again. The forwarder finishes first, because the rest of
    /// its backlog is in flight.
    fn release_forwarder(&mut self, origin: ReplicaId, count: u64, peers: &[Peer]) {
        let Some(&(forwarder, chosen_at)) = self.forwarders.get(&origin) else { return };
        let is_back = match self.usual_source(origin) {
            Some(usual) => peers[usual.index()].received.reported_at() > Some(chosen_at),
            None => self.is_voter,
        };

        if is_back && count >= peers[forwarder.index()].received.reported().get(origin) {
            self.forwarders.remove(&origin);
            self.missing.remove(&origin);
        }
    }

    /// Switches to another peer that has the origin's next record, if the current source is absent or has
    /// made no progress by its deadline. `count` is how many records of the origin this replica has.
    fn replace_if_late(&mut self, now: Duration, origin: ReplicaId, count: u64, peers: &[Peer]) {
        let source = self.source(origin).map(|source| &peers[source.index()]);
        let current_wait = self.missing.get(&origin).filter(|(before, _)| *before == count);
        let is_late = match (current_wait, source.filter(|source| source.is_active)) {
            (Some((_, late_at)), source) => {
                now >= *late_at && !source.is_some_and(|source| source.link.is_receiving_gossip)
            }
            (None, source) => source.is_none_or(|source| source.is_absent(now)),
        };
        if current_wait.is_some_and(|(_, late_at)| now < *late_at) {
            return;
        }

        let source = source.map(|source| source.id);
        let has_more =
            |peer: &&Peer| peer.is_active && peer.received.has_next_record(origin, count);
        let candidates = peers.iter().filter(has_more).filter(|peer| Some(peer.id) != source);
        let candidates = candidates.filter(|peer| !peer.is_absent(now));
        if is_late && let Some(next) = candidates.max_by_key(|peer| peer.received.reported_at()) {
            if Some(next.id) == self.usual_source(origin) {
                self.forwarders.remove(&origin);
            } else {
                self.forwarders.insert(origin, (next.id, now));
            }
        }

        let link = self.source(origin).map(|source| peers[source.index()].link);
        let allowance = link.unwrap_or_default().allowance();
        self.missing.insert(origin, (count, now + self.timeout + allowance));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replica::{
            HostConfig,
            fixtures::{COUNTER, MS, SECOND},
            peers::Peers,
        },
        wire::{ClusterId, Codec},
    };
    use chinwag_proto::{membership::Membership, node::ReplicaNode};

    /// Otherwise the origin would send the records again that are on their way from the hub.
    #[test]
    fn hub_finishes_its_backlog_before_the_origin_returns() {
        let members = Membership::new(3);
        let [me, hub, origin] = [0, 1, 2].map(ReplicaId);
        let node = ReplicaNode::new(me, members);
        let config = HostConfig {
            grace: Duration::ZERO,
            ..HostConfig::new(node, Codec::new(ClusterId(7), members, COUNTER))
        };
        let Peers { mut all, mut sources, .. } = Peers::new(&config, 0, Duration::ZERO);

        let records = |count| members.zero().with(origin, count);
        all[hub.index()].received.on_report(Duration::ZERO, &records(10));
        sources.on_report(&records(10));
        sources.update(MS, &records(0), &all);
        sources.update(2 * SECOND, &records(0), &all);

        all[origin.index()].received.on_report(3 * SECOND, &records(0));
        let chosen = [5, 10].map(|count| {
            sources.update(3 * SECOND, &records(count), &all);
            sources.source(origin)
        });

        assert_eq!(chosen, [Some(hub), Some(origin)]);
    }
}
