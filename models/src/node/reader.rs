//! A reader and the members that it polls, with the handlers of `src/protocol/readers.rs`.
//!
//! Four messages stand for the runtime's own (`src/host/readers/`): the poll, the reply that the reader is
//! too old, its request for a copy, and the whole copy. The reply with records is gossip. The tests of the
//! runtime cover the choice of a member and the transfer in pieces.

use super::{
    MemberState, MembershipEvent, Outgoing, ReplicaNode, ReplicaNodeState,
    life_cycle::StateTransfer,
};
use crate::application::Application;
use chinwag::{
    ReplicaId,
    protocol::{
        Change, Destination, Input, Message, ReaderProgress, ReaderReply, RecentRecords, Sender,
    },
};
use serde::{Deserialize, Serialize};

/// The beginning of each of these messages.
pub(super) const READER: &[u8] = b"reader";

/// The memory for the latest records of a member, in bytes. One record fits.
const RECENT_BYTES_MAX: usize = 500;

/// The state for the exchange with a reader, at either end. A crash loses it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReaderState {
    /// At a member: the latest records since the first poll, and the poll that it holds.
    recent: Option<RecentRecords<Application>>,
    held: Option<ReaderProgress>,
    /// At the reader: how often it has polled since the last reply, and whether it waits for a copy.
    polls: u8,
    wants_copy: bool,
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
        match (self.node.is_reader(), is_fair) {
            (true, true) if polls < 2 => vec![MembershipEvent::Poll(None)],
            (true, false) if polls == 0 => {
                self.sources().map(|to| MembershipEvent::Poll(Some(to))).collect()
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
        next.reader = Some(Box::new(ReaderState { polls, ..ReaderState::default() }));
        let poll = ReaderMessage::Poll(ReaderProgress::of(&next.state.replica));
        let asked = self.sources().filter(|to| member.is_none_or(|only| only == *to));
        asked.map(|to| self.reader_message(to, &poll)).collect()
    }

    fn sources(&self) -> impl Iterator<Item = ReplicaId> {
        self.peers().filter(|peer| self.node.membership.is_writable(*peer))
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
                state.held = Some(progress);
            }
            ReaderMessage::TooOld if !state.wants_copy => {
                state.polls = 1;
                state.wants_copy = true;
                sends.push(self.reader_message(from, &ReaderMessage::CopyRequest));
            }
            ReaderMessage::CopyRequest => {
                let copy = ReaderMessage::Copy(Box::new(StateTransfer::of(next)));
                sends.push(self.reader_message(from, &copy));
            }
            ReaderMessage::Copy(copy) if state.wants_copy => {
                copy.replace(next);
                self.node.adopt_copy(&mut next.disk);
                self.restart_from_disk(next);
                next.has_copied = true;
            }
            ReaderMessage::TooOld | ReaderMessage::Copy(_) => {}
        }
        true
    }

    /// Replies to the held poll if this member has news for its reader.
    pub(super) fn serve_reader(&self, next: &mut ReplicaNodeState, sends: &mut Vec<Outgoing>) {
        let serves = next.member_state == MemberState::Up && self.accepts_updates(next);
        let Some(ReaderState { recent: Some(recent), held, .. }) = next.reader.as_deref_mut()
        else {
            return;
        };
        let Some(poll) = held.take_if(|poll| serves && self.node.has_news_for(&next.state, poll))
        else {
            return;
        };
        let reader = ReplicaId(self.node.membership.replicas);
        sends.push(match self.node.reply_to_reader(&next.state, recent, &poll) {
            ReaderReply::Records(gossip) => (Destination::Replica(reader), Message::Gossip(gossip)),
            ReaderReply::TooOld => self.reader_message(reader, &ReaderMessage::TooOld),
        });
    }

    fn reader_message(&self, to: ReplicaId, message: &ReaderMessage) -> Outgoing {
        let body = postcard::to_extend(message, READER.to_vec()).expect("it can be encoded");
        self.membership_message(to, body)
    }
}

/// Keeps the records of a step at a member that a reader has polled.
pub(super) fn note_recent(next: &mut ReplicaNodeState, journal: &[Change<Application>]) {
    if let Some(recent) = next.reader.as_mut().and_then(|state| state.recent.as_mut()) {
        recent.note(journal, RECENT_BYTES_MAX);
    }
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
