//! Models how a read replica follows the members, using the handlers of `src/membership/read_replicas.rs`.
//!
//! A read replica polls a member, which holds the poll until it has news and then replies with gossip. If the
//! member has already discarded the records that are needed, the read replica fetches a snapshot.
//!
//! Four messages stand in for those of the runtime (`crates/node/src/replica/read_replicas/`): the poll, the
//! reply that the read replica is too far behind, the request for a snapshot, and the whole snapshot. The
//! tests of the runtime cover the choice of a member and the transfer in chunks.

use super::{
    Goal, LifeStage, MembershipEvent, ModelReplica, ModelReplicaState, Outgoing,
    life_cycle::StateTransfer, violation,
};
use crate::{application::Application, properties::reason::list};
use chinwag_models::seeded_bugs::{DriverBug, SnapshotBug};
use chinwag_proto::{
    Destination, Message, Sender,
    causal::{RecordKey, ReplicaId},
    membership::{Gap, ReadReplicaProgress, ReadReplicaReply, RecentRecords},
    node::{Change, DurableState, Input},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The prefix of each message between a read replica and a member, other than gossip.
pub(super) const READ_REPLICA_PREFIX: &[u8] = b"reader";

/// A cache size, in bytes, that has room for exactly one record of a model.
pub(super) const RECORD_BYTES: usize = 450;

/// The state for the exchange with a read replica, at either end. A crash loses this state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReadReplicaState {
    /// At a member: the cache of its latest records, which the first poll creates.
    recent: Option<RecentRecords<Application>>,
    /// At a member: the poll of each read replica that waits for news.
    held: BTreeMap<ReplicaId, ReadReplicaProgress>,
    /// At a read replica: how often it has polled since the last reply.
    polls: u8,
    /// At a read replica: whether it waits for a snapshot.
    wants_snapshot: bool,
}

impl ReadReplicaState {
    /// Returns the state to carry across a restart, which keeps only the waiting polls of other replicas.
    pub(super) fn without_own_polls(self) -> Self {
        Self {
            held: self.held,
            recent: self.recent.map(|_| RecentRecords::default()),
            ..Self::default()
        }
    }
}

#[derive(Serialize, Deserialize)]
enum PollMessage {
    Poll(ReadReplicaProgress),
    TooOld,
    SnapshotRequest,
    Snapshot(Box<StateTransfer>),
}

impl ModelReplica {
    /// Returns the polls that a read replica can send: one after each reply, and one more after the last
    /// fault, when `is_fair` is true.
    pub(super) fn polls(&self, local: &ModelReplicaState, is_fair: bool) -> Vec<MembershipEvent> {
        let polls = local.polling.as_ref().map_or(0, |state| state.polls);
        let wants_to_join = local.changes.as_ref().is_some_and(|state| state.goal == Goal::Member);
        let is_early = |from: &ReplicaId| {
            self.changes.is_none_or(|role| role.changes.gossips_early(from.0, role.node_index))
        };

        match (self.node.is_read_replica(), is_fair) {
            (true, true) if polls < 2 || wants_to_join => vec![MembershipEvent::Poll(None)],
            (true, false) if polls == 0 => {
                self.sources().filter(is_early).map(|to| MembershipEvent::Poll(Some(to))).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Polls one member, or all of them for `None`. The read replica stops waiting for a requested snapshot.
    pub(super) fn poll(
        &self,
        next: &mut ModelReplicaState,
        member: Option<ReplicaId>,
    ) -> Vec<Outgoing> {
        let polls = if member.is_some() { 1 } else { 2 };
        let state = next.polling.get_or_insert_default();
        state.polls = polls;
        state.wants_snapshot = false;

        let poll = PollMessage::Poll(ReadReplicaProgress::new(&next.state.durable));
        let asked = self.sources().filter(|to| member.is_none_or(|only| only == *to));
        asked.map(|to| self.poll_message(to, &poll)).collect()
    }

    /// Returns the nodes that this read replica can poll.
    fn sources(&self) -> impl Iterator<Item = ReplicaId> {
        // With reconfigurations, a read replica can reach every node, as if one DNS name listed them all.
        let node_count = self.changes.map_or(self.node.membership.replicas, |role| role.node_count);
        let own = self.changes.map(|role| ReplicaId(role.node_index));
        (0..node_count).map(ReplicaId).filter(move |node| Some(*node) != own)
    }

    /// Handles a message between a read replica and a member. Returns `true` if the input is consumed and
    /// must not reach the protocol's handlers.
    pub(super) fn on_poll_message(
        &self,
        next: &mut ModelReplicaState,
        input: &Input<Application>,
        sends: &mut Vec<Outgoing>,
    ) -> bool {
        let (&Input::Message(Sender::Replica(from), ref message), Some(state)) =
            (input, &mut next.polling)
        else {
            return false;
        };

        let body = match message {
            Message::Tell { body, .. } if body.starts_with(READ_REPLICA_PREFIX) => {
                &body[READ_REPLICA_PREFIX.len()..]
            }
            // Ignore records until the snapshot is installed.
            Message::Gossip(_) if state.wants_snapshot => return true,
            _ => {
                state.polls = 0;
                return false;
            }
        };

        match postcard::from_bytes(body).expect("a replica encoded it") {
            PollMessage::Poll(progress) => {
                state.recent.get_or_insert_default();
                state.held.insert(from, progress);
            }
            PollMessage::TooOld if !state.wants_snapshot && self.node.is_read_replica() => {
                state.polls = 1;
                state.wants_snapshot = true;
                sends.push(self.poll_message(from, &PollMessage::SnapshotRequest));
            }
            PollMessage::SnapshotRequest => {
                let snapshot = PollMessage::Snapshot(Box::new(StateTransfer::from_source(next)));
                sends.push(self.poll_message(from, &snapshot));
            }
            PollMessage::Snapshot(snapshot) if state.wants_snapshot => {
                let before = next.clone();
                snapshot.install_into(next);
                if self.driver != DriverBug::Snapshot(SnapshotBug::ReadReplicaTakesPromises) {
                    self.node.adopt_snapshot(&mut next.disk);
                }

                // If the read replica inherited an accepted proposal, it would try to become leader forever.
                if self.step_properties && next.disk.acceptor().accepted.is_some() {
                    let mistake = format!(
                        "is a read replica, but takes over the vote for {} with a snapshot",
                        list(&next.disk.acceptor().accepted)
                    );
                    next.violate(violation::SNAPSHOT, mistake);
                }
                self.check_identity(&before, next);

                let held = next.polling.take().map(|state| Box::new(state.without_own_polls()));
                self.restart_from_disk(next);
                next.polling = held;
                next.has_fetched_snapshot = true;
            }
            PollMessage::TooOld | PollMessage::Snapshot(_) => {}
        }
        true
    }

    /// Replies to the held polls for which this member has news.
    pub(super) fn answer_polls(&self, next: &mut ModelReplicaState, sends: &mut Vec<Outgoing>) {
        let replica = &next.state.durable;
        let is_member = !self.node.is_read_replica() && !self.node.is_removed(replica);
        let serves = is_member && next.life_stage == LifeStage::Up && self.accepts_updates(next);
        let Some(ReadReplicaState { recent: Some(recent), held, .. }) = next.polling.as_deref_mut()
        else {
            return;
        };

        // A joining replica needs one more reply after its snapshot, even without news. The runtime sends
        // that reply when the poll times out.
        let has_joined = |poller: &ReplicaId| {
            replica
                .configuration()
                .is_some_and(|current| current.owner_of(poller.0.into()).is_some())
        };
        let is_due = |poller: &ReplicaId, poll: &mut ReadReplicaProgress| {
            serves && (self.node.has_news_for(&next.state, poll) || has_joined(poller))
        };

        let mut needless = None;
        for (poller, mut poll) in held.extract_if(.., is_due) {
            if self.driver == DriverBug::Snapshot(SnapshotBug::ReadReplicaKeepsLost) {
                for gap in replica.gaps() {
                    if gap.has_lost(&poll.replica_ts) {
                        poll.replica_ts.set(gap.origin, gap.last);
                    }
                }
            }

            sends.push(match self.node.reply_to_read_replica(&next.state, recent, &poll) {
                ReadReplicaReply::Records(gossip) => {
                    (Destination::Replica(poller), Message::Gossip(gossip))
                }
                ReadReplicaReply::TooOld => {
                    let received = next.received.keys().copied();
                    if self.step_properties && can_send_records(replica, recent, received, &poll) {
                        needless = Some((poller, poll.replica_ts.clone()));
                    }
                    self.poll_message(poller, &PollMessage::TooOld)
                }
            });
        }

        if let Some((poller, ts)) = needless {
            let mistake = format!(
                "tells {poller:?}, which has {ts:?}, to fetch a snapshot, although it still has all the \
                 records that {poller:?} lacks"
            );
            next.violate(violation::READ_REPLICA, mistake);
        }
    }

    /// Adds the records of a step to the cache for read replicas, if this member has been polled.
    pub(super) fn note_recent(
        &self,
        next: &mut ModelReplicaState,
        journal: &[Change<Application>],
    ) {
        let Some(recent) = next.polling.as_mut().and_then(|state| state.recent.as_mut()) else {
            return;
        };

        let logged = journal.iter().flat_map(|change| match change {
            Change::Log { records, .. } => &records[..],
            _ => &[],
        });
        let latest = recent.keys().chain(logged.map(|record| record.key())).last();

        recent.append(journal, RECORD_BYTES);
        if self.step_properties && !recent.keys().eq(latest) {
            next.violate(
                violation::READ_REPLICA,
                "does not keep its latest record for read replicas",
            );
        }
    }

    fn poll_message(&self, to: ReplicaId, message: &PollMessage) -> Outgoing {
        let body = postcard::serialize_with_flavor(message, READ_REPLICA_PREFIX.to_vec())
            .expect("it can be encoded");
        self.membership_message(to, body)
    }
}

/// Returns whether a read replica can catch up without a snapshot. The member must still have all missing
/// records, and its configuration must describe each gap (a range of skipped sequence numbers) between them.
pub(super) fn can_send_records(
    replica: &DurableState<Application>,
    recent: &RecentRecords<Application>,
    mut received: impl Iterator<Item = RecordKey>,
    poll: &ReadReplicaProgress,
) -> bool {
    let poll_ts = &poll.replica_ts;
    let is_named = |gap: &Gap| {
        replica.configuration().is_some_and(|configuration| {
            let start = configuration.entries.get(gap.origin.index()).map(|member| member.start);
            configuration.gaps.contains(gap) || gap.last == 0 && start == Some(gap.end)
        })
    };
    let is_kept = |key: RecordKey| {
        key.seq > replica.discarded().get(key.origin) || recent.keys().any(|kept| kept == key)
    };

    poll.timeline == replica.timeline()
        && !replica.has_lost(poll_ts)
        && replica.gaps().iter().all(|gap| gap.end <= poll_ts.get(gap.origin) || is_named(gap))
        && received.all(|key| key.seq <= poll_ts.get(key.origin) || is_kept(key))
}

/// Describes one of this module's messages for a counterexample. `body` excludes the prefix.
pub(super) fn describe(body: &[u8]) -> &'static str {
    match postcard::from_bytes(body) {
        Ok(PollMessage::Poll(_)) => "a poll",
        Ok(PollMessage::TooOld) => "the reply that the next records are discarded",
        Ok(PollMessage::SnapshotRequest) => "a request for a snapshot",
        Ok(PollMessage::Snapshot(_)) | Err(_) => "a snapshot",
    }
}
