//! The questions of a replica after its start, with the handlers of `src/handshake.rs`.
//! `life_cycle.rs` has the events that put back an old copy of a disk.
//!
//! Two messages stand for the runtime's heartbeat and its reply. An old copy that begins to serve can break
//! any guarantee for its clients. So the model loses its further messages, and follows only its updates and
//! the answers of its peers.

use super::{
    MemberState, MembershipEvent, Outgoing, ReplicaNode, ReplicaNodeState, Role, violation,
};
use crate::{application::Application, view::Record};
use chinwag_proto::{
    Change, Digests, Finding, Handshake, Message, PeerEvidence, Promises, RecordKey, ReplicaId,
    Sender, Sequencing, Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

/// The beginning of each message of the handshake.
pub(super) const HANDSHAKE: &[u8] = b"handshake";

/// The state for the handshakes of a replica and of its peers. A crash loses it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HandshakeState {
    /// The promises that each peer has sent.
    promises: BTreeMap<ReplicaId, Promises>,
    /// The own questions. The first start of a model has none.
    questions: Option<Questions>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Questions {
    handshake: Handshake,
    is_grace_over: bool,
    are_sent: bool,
    /// Ghost: the peers that have not answered.
    silent: BTreeSet<ReplicaId>,
}

#[derive(Serialize, Deserialize)]
enum HandshakeMessage {
    Question { replica_ts: Timestamp },
    Answer(Box<Answer>),
}

#[derive(Serialize, Deserialize)]
struct Answer {
    expected: Timestamp,
    promises: Promises,
    digests: Vec<(RecordKey, u64)>,
    /// Ghost: the records that the asking replica had at its question.
    replica_ts: Timestamp,
    /// Ghost: the records that the asking replica has confirmed.
    confirmed: Timestamp,
    /// Ghost: the records of the asking replica that the peer has ever received.
    records: Vec<Record>,
}

impl ReplicaNode {
    /// Begins the handshake after a start, if the model has one.
    pub(super) fn begin_handshake(&self, next: &mut ReplicaNodeState) {
        let Some(state) = &mut next.handshake else { return };
        let handshake = Handshake::new(self.peers().collect());
        let silent = self.peers().collect();
        let questions = Questions { handshake, is_grace_over: false, are_sent: false, silent };
        **state = HandshakeState { promises: BTreeMap::new(), questions: Some(questions) };
    }

    /// Returns the possible events of the handshake.
    pub(super) fn handshake_events(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        let Some(questions) = questions(local) else { return Vec::new() };
        let asks = (!questions.are_sent).then_some(MembershipEvent::AskPeers);
        let waits = !questions.is_grace_over && !questions.silent.is_empty();
        asks.into_iter().chain(waits.then_some(MembershipEvent::GraceEnds)).collect()
    }

    /// Returns whether a running replica still needs the answer of a peer.
    pub(super) fn awaits_answers(&self, local: &ReplicaNodeState) -> bool {
        questions(local).is_some_and(|questions| !questions.silent.is_empty())
    }

    /// Asks all peers which state they expect here.
    pub(super) fn ask_peers(&self, next: &mut ReplicaNodeState) -> Vec<Outgoing> {
        questions_mut(next).are_sent = true;
        let question = HandshakeMessage::Question { replica_ts: next.disk.replica_ts().clone() };
        self.peers().map(|to| self.handshake_message(to, &question)).collect()
    }

    /// Ends the grace period.
    pub(super) fn end_grace(&self, next: &mut ReplicaNodeState) {
        questions_mut(next).is_grace_over = true;
        self.check_wait(next);
    }

    /// Returns whether the replica accepts updates, sends gossip and acts on its timers.
    pub(super) fn accepts_updates(&self, local: &ReplicaNodeState) -> bool {
        let is_grace_over = questions(local).is_some_and(|questions| questions.is_grace_over);
        self.handshake(local).has_waited_enough(self.node.rules(), is_grace_over)
    }

    /// Returns whether the replica has lost state, and serves all the same.
    pub(super) fn serves_old_copy(&self, local: &ReplicaNodeState) -> bool {
        local.member_state == MemberState::Restored && self.accepts_updates(local)
    }

    /// Passes a message through the handshake. Returns whether a handler of the replica gets it.
    pub(super) fn admit(
        &self,
        next: &mut ReplicaNodeState,
        sender: Sender,
        message: &Message<Application>,
        sends: &mut Vec<Outgoing>,
    ) -> bool {
        match (sender, message) {
            (Sender::Replica(from), Message::Tell { body, .. }) if body.starts_with(HANDSHAKE) => {
                match postcard::from_bytes(&body[HANDSHAKE.len()..]).expect("a peer encoded it") {
                    HandshakeMessage::Question { replica_ts } => {
                        sends.push(self.answer(next, from, replica_ts))
                    }
                    HandshakeMessage::Answer(answer) => self.on_answer(next, from, &answer),
                }
                return false;
            }
            (Sender::Replica(from), Message::Sequencing(vote)) => self.note_vote(next, from, vote),
            _ => {}
        }
        let accepts_updates = self.accepts_updates(next);
        let is_admitted = self.handshake(next).may_handle(accepts_updates, sender, message);
        if self.step_properties && is_admitted != is_due(next, sender, message) {
            next.violations |= violation::STARTING;
        }
        is_admitted && (matches!(message, Message::Update(_)) || !self.serves_old_copy(next))
    }

    /// Removes the messages that must not leave a starting replica.
    pub(super) fn withhold(&self, next: &mut ReplicaNodeState, sends: &mut Vec<Outgoing>) {
        let accepts_updates = self.accepts_updates(next);
        let is_waiting = must_wait(next);
        sends.retain(|(_, message)| {
            let leaves = Handshake::may_send(accepts_updates, message);
            let must_stay = is_waiting && matches!(message, Message::Gossip(_));
            if self.step_properties && leaves == must_stay {
                next.violations |= violation::STARTING;
            }
            leaves
        });
    }

    /// Returns the open handshake, or one that waits for nobody if the replica has not restarted.
    fn handshake<'a>(&self, local: &'a ReplicaNodeState) -> Cow<'a, Handshake> {
        if let Some(questions) = questions(local) {
            return Cow::Borrowed(&questions.handshake);
        }
        Cow::Owned(Handshake::new(Vec::new()))
    }

    fn note_vote(
        &self,
        next: &mut ReplicaNodeState,
        from: ReplicaId,
        vote: &Sequencing<Application>,
    ) {
        let Some(state) = &mut next.handshake else { return };
        let was = state.promises.get(&from).copied().unwrap_or_default();
        let mut is = was;
        is.add(vote);
        if self.step_properties && is != with_vote(was, vote) {
            next.violations |= violation::STATE_LOST;
        }
        if is != was {
            state.promises.insert(from, is);
        }
    }

    fn answer(
        &self,
        local: &mut ReplicaNodeState,
        to: ReplicaId,
        replica_ts: Timestamp,
    ) -> Outgoing {
        // A peer must have the records that it has confirmed, and those that it has made.
        let is_right = |peer: ReplicaId| {
            let mut expected = local.state.causal.timestamp_table[peer.index()].clone();
            for record in local.records().filter(|record| record.origin == peer) {
                expected.set(peer, expected.get(peer).max(record.key().seq));
            }
            local.state.expected_at(peer) == expected
        };
        if self.step_properties && local.is_active() && !self.peers().all(is_right) {
            local.violations |= violation::STATE_LOST;
        }
        let promises = local.handshake.as_ref().and_then(|state| state.promises.get(&to));
        let answer = Answer {
            expected: local.state.expected_at(to),
            promises: promises.copied().unwrap_or_default(),
            digests: Digests::of(&local.disk).shared_with(&replica_ts),
            replica_ts,
            confirmed: local.state.causal.timestamp_table[to.index()].clone(),
            records: local.records().filter(|record| record.origin == to).cloned().collect(),
        };
        self.handshake_message(to, &HandshakeMessage::Answer(Box::new(answer)))
    }

    fn on_answer(&self, next: &mut ReplicaNodeState, from: ReplicaId, answer: &Answer) {
        let rules = self.node.rules();
        let me = self.node.id;
        let digests = answer.digests.iter().copied();
        let differences = Digests::of(&next.disk).differences(digests, &[]);
        let expected = Some((&answer.expected, answer.promises));
        let evidence = PeerEvidence { peer: from, expected, differences: &differences };
        let finding = evidence.judge(rules, me, &next.disk);
        let stops = matches!(finding, Some(Finding::Lost(_)));
        // The peer concludes the opposite from the same differences, and a third replica blames neither.
        let blames = |peer, finding| {
            let evidence = PeerEvidence { peer, expected: None, ..evidence };
            evidence.judge(rules, from, &next.disk) == differences.first().and(Some(finding))
        };
        let is_right = stops == shows_loss(next, me, answer)
            && stops == finding.is_some()
            && (!stops || next.member_state == MemberState::Restored)
            && blames(me, Finding::PeerReusedNumber)
            && blames(from, Finding::OtherReusedNumber);
        if self.step_properties && !is_right {
            next.violations |= violation::STATE_LOST;
        }
        if stops {
            next.member_state = MemberState::Lost;
            return;
        }
        let questions = questions_mut(next);
        questions.handshake.on_answer(from);
        questions.silent.remove(&from);
        questions.is_grace_over &= !questions.silent.is_empty();
        self.check_wait(next);
    }

    fn check_wait(&self, next: &mut ReplicaNodeState) {
        let is_right = self.accepts_updates(next) != must_wait(next)
            && questions(next).is_none_or(|Questions { handshake, silent, .. }| {
                handshake.unanswered().iter().eq(silent)
            });
        if self.step_properties && !is_right {
            next.violations |= violation::STARTING;
        }
    }

    fn handshake_message(&self, to: ReplicaId, message: &HandshakeMessage) -> Outgoing {
        let body = postcard::to_extend(message, HANDSHAKE.to_vec()).expect("it can be encoded");
        self.membership_message(to, body)
    }

    /// Returns whether an old copy of the disk can come back now. An equal copy would only be a crash.
    pub(super) fn may_go_back(&self, local: &ReplicaNodeState) -> bool {
        let is_old = match &local.backup {
            Some(backup) => **backup != local.disk,
            None => local.disk != self.empty_disk(),
        };
        matches!(self.role, Role::OldCopy) && is_old
    }
}

/// Adds the records of a step to the digests on the disk, as a host does.
pub(super) fn add_digests(next: &mut ReplicaNodeState, journal: &[Change<Application>]) {
    if next.handshake.is_some() && !journal.is_empty() {
        Digests::add(&mut next.disk, journal);
        Digests::discard(&mut next.disk);
    }
}

/// Returns the printed name of a message of the handshake, without its first bytes.
pub(super) fn describe(body: &[u8]) -> &'static str {
    match postcard::from_bytes(body) {
        Ok(HandshakeMessage::Question { .. }) => "its question whether it has lost state",
        Ok(HandshakeMessage::Answer(_)) | Err(_) => "the state that it expects there",
    }
}

fn questions(local: &ReplicaNodeState) -> Option<&Questions> {
    if local.member_state == MemberState::Lost {
        return None;
    }
    local.handshake.as_ref()?.questions.as_ref()
}

fn questions_mut(local: &mut ReplicaNodeState) -> &mut Questions {
    let questions = local.handshake.as_mut().and_then(|state| state.questions.as_mut());
    questions.expect("only a replica that has started again has questions")
}

// ---- the expected behaviour, without the table of rules ----

fn must_wait(local: &ReplicaNodeState) -> bool {
    match questions(local) {
        Some(open) => !open.silent.is_empty() && !open.is_grace_over,
        None => local.member_state == MemberState::Restored,
    }
}

/// Returns whether a handler must get this message.
fn is_due(local: &ReplicaNodeState, sender: Sender, message: &Message<Application>) -> bool {
    let questions = questions(local);
    let Sender::Replica(peer) = sender else {
        return !must_wait(local) || !matches!(message, Message::Update(_));
    };
    if !matches!(message, Message::Sequencing(_)) {
        return true;
    }
    !must_wait(local) && questions.is_none_or(|open| !open.silent.contains(&peer))
}

/// Returns the promises of a peer after it has sent this message.
fn with_vote(was: Promises, vote: &Sequencing<Application>) -> Promises {
    let view = |view| Promises { view: was.view.max(Some(view)), ..was };
    match vote {
        Sequencing::NewView { view: new } | Sequencing::Joined { view: new, .. } => view(*new),
        Sequencing::Propose(proposal) => view(proposal.ballot.view),
        Sequencing::Accepted { ballot } | Sequencing::Chosen { ballot } => {
            Promises { ballot: was.ballot.max(Some(*ballot)), ..was }
        }
        Sequencing::BarrierRaised { position, .. } => {
            Promises { barrier: was.barrier.max(*position), ..was }
        }
        Sequencing::Forward(_) | Sequencing::RaiseBarrier { .. } | Sequencing::Command(_) => was,
    }
}

/// Returns whether the peer knew of a record or a promise that this replica lacks. Only a question after the
/// second use of a number can reveal it.
fn shows_loss(local: &ReplicaNodeState, me: ReplicaId, answer: &Answer) -> bool {
    let disk = &local.disk;
    let replica_ts = disk.replica_ts();
    let is_lost = |record: &Record| {
        let key = record.key();
        let is_compared = key.seq <= answer.replica_ts.get(me);
        key.seq > replica_ts.get(me)
            || is_compared && disk.record(key).is_some_and(|own| *own != *record)
    };
    let Promises { view, ballot, barrier } = answer.promises;
    let votes = disk.votes();
    !replica_ts.covers(&answer.confirmed)
        || answer.records.iter().any(is_lost)
        || view.is_some_and(|view| view > votes.view)
        || ballot.is_some_and(|ballot| votes.accepted.iter().all(|own| own.ballot < ballot))
        || barrier > votes.barrier && barrier > replica_ts.ordered()
}
