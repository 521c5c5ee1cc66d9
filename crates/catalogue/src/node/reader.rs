//! A reader and the members that it polls, with the handlers of `src/readers.rs`.
//!
//! Four messages stand for the runtime's own (`crates/node/src/host/readers/`): the poll, the reply that the
//! reader is too old, its request for a copy, and the whole copy. The reply with records is gossip. The tests
//! of the runtime cover the choice of a member and the transfer in pieces.

use super::{
    Goal, MemberState, MembershipEvent, Outgoing, ReplicaNode, ReplicaNodeState,
    life_cycle::StateTransfer, violation,
};
use crate::application::Application;
use chinwag_models::mutants::{CopyBug, DriverMutation};
use chinwag_proto::{
    Change, Destination, Gap, Input, Message, ReaderProgress, ReaderReply, RecentRecords,
    RecordKey, Replica, ReplicaId, Sender,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The beginning of each of these messages.
pub(super) const READER: &[u8] = b"reader";

/// The memory into which one of the latest records of a member fits, in bytes.
pub(super) const RECORD_BYTES: usize = 450;

/// The state for the exchange with a reader, at either end. A crash loses it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReaderState {
    /// At a member: the latest records since the first poll, and the poll that it holds of each reader.
    recent: Option<RecentRecords<Application>>,
    held: BTreeMap<ReplicaId, ReaderProgress>,
    /// At the reader: how often it has polled since the last reply, and whether it waits for a copy.
    polls: u8,
    wants_copy: bool,
}

impl ReaderState {
    /// Returns the state of a reader that has become a member.
    pub(super) fn without_own_polls(self) -> Self {
        Self {
            held: self.held,
            recent: self.recent.map(|_| RecentRecords::default()),
            ..Self::default()
        }
    }
}

#[derive(Serialize, Deserialize)]
enum ReaderMessage {
    Poll(ReaderProgress),
    TooOld,
    CopyRequest,
    Copy(Box<StateTransfer>),
}

impl ReplicaNode {
    /// Returns the polls that a reader can send: one after each reply, and one more after the last fault.
    pub(super) fn polls(&self, local: &ReplicaNodeState, is_fair: bool) -> Vec<MembershipEvent> {
        let polls = local.reader.as_ref().map_or(0, |state| state.polls);
        let wants_to_join = local.changes.as_ref().is_some_and(|state| state.goal == Goal::Member);
        let is_early = |from: &ReplicaId| {
            self.changes.is_none_or(|role| role.changes.gossips_early(from.0, role.place))
        };
        match (self.node.is_reader(), is_fair) {
            (true, true) if polls < 2 || wants_to_join => vec![MembershipEvent::Poll(None)],
            (true, false) if polls == 0 => {
                self.sources().filter(is_early).map(|to| MembershipEvent::Poll(Some(to))).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Polls one member, or all of them. The reader gives up a copy that has not arrived.
    pub(super) fn poll(
        &self,
        next: &mut ReplicaNodeState,
        member: Option<ReplicaId>,
    ) -> Vec<Outgoing> {
        let polls = if member.is_some() { 1 } else { 2 };
        let state = next.reader.get_or_insert_default();
        state.polls = polls;
        state.wants_copy = false;
        let poll = ReaderMessage::Poll(ReaderProgress::of(&next.state.replica));
        let asked = self.sources().filter(|to| member.is_none_or(|only| only == *to));
        asked.map(|to| self.reader_message(to, &poll)).collect()
    }

    fn sources(&self) -> impl Iterator<Item = ReplicaId> {
        // In a model with changes, a reader finds each member, as if a name in the DNS led to all of them.
        let places = self.changes.map_or(self.node.membership.replicas, |role| role.places);
        let own = self.changes.map(|role| ReplicaId(role.place));
        (0..places).map(ReplicaId).filter(move |place| Some(*place) != own)
    }

    /// Handles a message between a reader and a member. Returns whether no handler of the protocol gets it.
    pub(super) fn on_reader_message(
        &self,
        next: &mut ReplicaNodeState,
        input: &Input<Application>,
        sends: &mut Vec<Outgoing>,
    ) -> bool {
        let (&Input::Message(Sender::Replica(from), ref message), Some(state)) =
            (input, &mut next.reader)
        else {
            return false;
        };
        let body = match message {
            Message::Tell { body, .. } if body.starts_with(READER) => &body[READER.len()..],
            // Records wait until the copy is installed.
            Message::Gossip(_) if state.wants_copy => return true,
            _ => {
                state.polls = 0;
                return false;
            }
        };
        match postcard::from_bytes(body).expect("a replica encoded it") {
            ReaderMessage::Poll(progress) => {
                state.recent.get_or_insert_default();
                state.held.insert(from, progress);
            }
            ReaderMessage::TooOld if !state.wants_copy && self.node.is_reader() => {
                state.polls = 1;
                state.wants_copy = true;
                sends.push(self.reader_message(from, &ReaderMessage::CopyRequest));
            }
            ReaderMessage::CopyRequest => {
                let copy = ReaderMessage::Copy(Box::new(StateTransfer::of(next)));
                sends.push(self.reader_message(from, &copy));
            }
            ReaderMessage::Copy(copy) if state.wants_copy => {
                let before = next.clone();
                copy.replace(next);
                if self.driver != DriverMutation::Copy(CopyBug::ReaderTakesVotes) {
                    self.node.adopt_copy(&mut next.disk);
                }
                // With a proposal of its source, the reader would try to lead the vote without end.
                if self.step_properties && next.disk.votes().accepted.is_some() {
                    next.violations |= violation::COPY;
                }
                self.check_place(&before, next);
                let held = next.reader.take().map(|state| Box::new(state.without_own_polls()));
                self.restart_from_disk(next);
                next.reader = held;
                next.has_copied = true;
            }
            ReaderMessage::TooOld | ReaderMessage::Copy(_) => {}
        }
        true
    }

    /// Replies to the held polls for which this member has news.
    pub(super) fn serve_reader(&self, next: &mut ReplicaNodeState, sends: &mut Vec<Outgoing>) {
        let replica = &next.state.replica;
        let is_member = !self.node.is_reader() && !self.node.is_removed(replica);
        let serves =
            is_member && next.member_state == MemberState::Up && self.accepts_updates(next);
        let Some(ReaderState { recent: Some(recent), held, .. }) = next.reader.as_deref_mut()
        else {
            return;
        };
        // A host also replies to a poll after a while, and a new replica needs such a reply after its copy.
        let has_joined = |reader: &ReplicaId| {
            replica.group().is_some_and(|group| group.owner_of(reader.0.into()).is_some())
        };
        let is_due = |reader: &ReplicaId, poll: &mut ReaderProgress| {
            serves && (self.node.has_news_for(&next.state, poll) || has_joined(reader))
        };
        for (reader, mut poll) in held.extract_if(.., is_due) {
            if self.driver == DriverMutation::Copy(CopyBug::ReaderKeepsLost) {
                for gap in replica.gaps() {
                    if gap.has_lost(&poll.replica_ts) {
                        poll.replica_ts.set(gap.origin, gap.last);
                    }
                }
            }
            sends.push(match self.node.reply_to_reader(&next.state, recent, &poll) {
                ReaderReply::Records(gossip) => {
                    (Destination::Replica(reader), Message::Gossip(gossip))
                }
                ReaderReply::TooOld => {
                    let received = next.received.keys().copied();
                    if self.step_properties && can_send_records(replica, recent, received, &poll) {
                        next.violations |= violation::READER;
                    }
                    self.reader_message(reader, &ReaderMessage::TooOld)
                }
            });
        }
    }

    /// Keeps the records of a step at a member that a reader has polled.
    pub(super) fn note_recent(&self, next: &mut ReplicaNodeState, journal: &[Change<Application>]) {
        let Some(recent) = next.reader.as_mut().and_then(|state| state.recent.as_mut()) else {
            return;
        };
        let logged = journal.iter().flat_map(|change| match change {
            Change::Log { records, .. } => &records[..],
            _ => &[],
        });
        let latest = recent.keys().chain(logged.map(|record| record.key())).last();
        recent.note(journal, RECORD_BYTES);
        if self.step_properties && !recent.keys().eq(latest) {
            next.violations |= violation::READER;
        }
    }

    fn reader_message(&self, to: ReplicaId, message: &ReaderMessage) -> Outgoing {
        let body = postcard::to_extend(message, READER.to_vec()).expect("it can be encoded");
        self.membership_message(to, body)
    }
}

/// Returns whether a member has all records that a reader lacks, and can tell it of each gap between them.
pub(super) fn can_send_records(
    replica: &Replica<Application>,
    recent: &RecentRecords<Application>,
    mut received: impl Iterator<Item = RecordKey>,
    reader: &ReaderProgress,
) -> bool {
    let reader_ts = &reader.replica_ts;
    let is_named = |gap: &Gap| {
        replica.group().is_some_and(|group| {
            let start = group.entries.get(gap.origin.index()).map(|member| member.start);
            group.gaps.contains(gap) || gap.last == 0 && start == Some(gap.end)
        })
    };
    let is_kept = |key: RecordKey| {
        key.seq > replica.discarded().get(key.origin) || recent.keys().any(|kept| kept == key)
    };
    reader.timeline == replica.timeline()
        && !replica.has_lost(reader_ts)
        && replica.gaps().iter().all(|gap| gap.end <= reader_ts.get(gap.origin) || is_named(gap))
        && received.all(|key| key.seq <= reader_ts.get(key.origin) || is_kept(key))
}

/// Returns the printed name of one of these messages, without its first bytes.
pub(super) fn describe(body: &[u8]) -> &'static str {
    match postcard::from_bytes(body) {
        Ok(ReaderMessage::Poll(_)) => "its poll",
        Ok(ReaderMessage::TooOld) => "the reply that the next records are discarded",
        Ok(ReaderMessage::CopyRequest) => "its request for a copy",
        Ok(ReaderMessage::Copy(_)) | Err(_) => "a copy of itself",
    }
}
