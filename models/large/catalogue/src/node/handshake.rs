//! Models the handshake by which a restarted replica finds out whether it has lost state.
//!
//! The replica asks each peer which records and consensus promises it should have, and stops if it lacks any.
//! It accepts no updates until all peers have answered or a grace period has ended. The handlers are in
//! `src/membership/handshake.rs`, and `life_cycle.rs` has the events that replace a disk by an old copy.
//!
//! Two messages stand in for the runtime's heartbeat and its reply. A replica that begins to serve from an
//! old disk can break any guarantee. The model therefore drops what it sends from then on, and delivers only
//! updates and handshake messages to it, to check that it still detects the loss.
//!
//! Fields marked "Ghost:" exist only for the checks.

use super::{
    LifeStage, MembershipEvent, ModelReplica, ModelReplicaState, Outgoing, PermanentFault,
    violation,
};
use crate::{application::Application, properties::reason::update, view::Record};
use chinwag_proto::{
    Destination, Message, Sender,
    causal::{RecordKey, ReplicaId, Timestamp},
    membership::{Digests, Handshake, LossFinding, PeerEvidence, Promises},
    node::Change,
    ordered::ConsensusMessage,
};
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The prefix of each handshake message.
pub(super) const HANDSHAKE_PREFIX: &[u8] = b"handshake";

/// The state for the handshakes of a replica and of its peers. A crash loses it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HandshakeState {
    /// The promises that each peer has sent.
    promises: BTreeMap<ReplicaId, Promises>,
    /// This replica's own handshake, or `None` if it has never restarted.
    questions: Option<Questions>,
}

/// The progress of the handshake that a replica runs after a restart.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Questions {
    handshake: Handshake,
    is_grace_over: bool,
    /// Whether the replica has sent its questions at least once.
    are_sent: bool,
    /// Ghost: the peers that have not answered.
    silent: BTreeSet<ReplicaId>,
}

#[derive(Serialize, Deserialize)]
enum HandshakeMessage {
    Question { replica_ts: Timestamp },
    Answer(Box<Answer>),
}

/// A peer's report of the state that the restarted replica must have.
#[derive(Serialize, Deserialize)]
struct Answer {
    expected: Timestamp,
    promises: Promises,
    digests: Vec<(RecordKey, u64)>,
    /// Ghost: the records that the asking replica had when it sent its question.
    replica_ts: Timestamp,
    /// Ghost: the records that the asking replica has confirmed.
    confirmed: Timestamp,
    /// Ghost: the records of the asking replica that the peer has ever received.
    records: Vec<Record>,
}

/// Prints what the peer knows about the restarted replica, to continue a sentence that begins with the peer.
impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "knows that it had {:?}", self.confirmed)?;
        for record in &self.records {
            write!(f, ", had recorded {}", update(record))?;
        }

        let Promises { view, ballot, barrier } = self.promises;
        if let Some(view) = view {
            write!(f, ", had joined {view:?}")?;
        }
        if let Some(ballot) = ballot {
            write!(f, ", had accepted {ballot:?}")?;
        }
        if barrier > 0 {
            write!(f, ", had raised its barrier to {barrier}")?;
        }
        Ok(())
    }
}

impl ModelReplica {
    /// Begins the handshake after a start, if the model has one.
    pub(super) fn begin_handshake(&self, next: &mut ModelReplicaState) {
        let Some(state) = &mut next.handshake else { return };
        let handshake = Handshake::new(self.peers().collect());
        let silent = self.peers().collect();
        let questions = Questions { handshake, is_grace_over: false, are_sent: false, silent };
        **state = HandshakeState { promises: BTreeMap::new(), questions: Some(questions) };
    }

    /// Returns the possible events of the handshake.
    pub(super) fn handshake_events(&self, local: &ModelReplicaState) -> Vec<MembershipEvent> {
        let Some(questions) = questions(local) else { return Vec::new() };

        let mut events = Vec::new();
        if !questions.are_sent {
            events.push(MembershipEvent::AskPeers);
        }
        if !questions.is_grace_over && !questions.silent.is_empty() {
            events.push(MembershipEvent::GraceEnds);
        }
        events
    }

    /// Returns whether a running replica still needs the answer of a peer.
    pub(super) fn awaits_answers(&self, local: &ModelReplicaState) -> bool {
        questions(local).is_some_and(|questions| !questions.silent.is_empty())
    }

    /// Asks all peers which state they expect this replica to have.
    pub(super) fn ask_peers(&self, next: &mut ModelReplicaState) -> Vec<Outgoing> {
        questions_mut(next).are_sent = true;
        let question = HandshakeMessage::Question { replica_ts: next.disk.replica_ts().clone() };
        self.peers().map(|to| self.handshake_message(to, &question)).collect()
    }

    /// Ends the grace period.
    pub(super) fn end_grace(&self, next: &mut ModelReplicaState) {
        questions_mut(next).is_grace_over = true;
        self.check_wait(next);
    }

    /// Returns whether the replica accepts updates, sends gossip and acts on its timers.
    pub(super) fn accepts_updates(&self, local: &ModelReplicaState) -> bool {
        let is_grace_over = questions(local).is_some_and(|questions| questions.is_grace_over);
        self.handshake(local).has_waited_enough(self.node.rules(), is_grace_over)
    }

    /// Returns whether the replica runs from an old disk, and has begun to serve without noticing that.
    pub(super) fn serves_old_copy(&self, local: &ModelReplicaState) -> bool {
        local.life_stage == LifeStage::Restored && self.accepts_updates(local)
    }

    /// Handles a handshake message, or filters any other message while the replica is starting. Returns
    /// whether the message should go on to the protocol's handlers.
    pub(super) fn admit(
        &self,
        next: &mut ModelReplicaState,
        sender: Sender,
        message: &Message<Application>,
        sends: &mut Vec<Outgoing>,
    ) -> bool {
        match (sender, message) {
            (Sender::Replica(from), Message::Tell { body, .. })
                if body.starts_with(HANDSHAKE_PREFIX) =>
            {
                match postcard::from_bytes(&body[HANDSHAKE_PREFIX.len()..])
                    .expect("a peer encoded it")
                {
                    HandshakeMessage::Question { replica_ts } => {
                        sends.push(self.answer(next, from, replica_ts))
                    }
                    HandshakeMessage::Answer(answer) => self.on_answer(next, from, &answer),
                }
                return false;
            }
            (Sender::Replica(from), Message::Consensus(message)) => {
                self.record_promises(next, from, message)
            }
            _ => {}
        }

        let accepts_updates = self.accepts_updates(next);
        let is_admitted = self.handshake(next).may_handle(accepts_updates, sender, message);
        if self.step_properties && is_admitted != must_admit(next, sender, message) {
            let mistake = if is_admitted {
                "handles a message although it still waits for the answers of its peers"
            } else {
                "holds back a message that need not wait for the answers of its peers"
            };
            next.violate(violation::STARTING, mistake);
        }

        is_admitted && (matches!(message, Message::Update(_)) || !self.serves_old_copy(next))
    }

    /// Removes the messages that must not leave a starting replica.
    pub(super) fn withhold(&self, next: &mut ModelReplicaState, sends: &mut Vec<Outgoing>) {
        let accepts_updates = self.accepts_updates(next);
        let is_waiting = must_wait(next);

        sends.retain(|(to, message)| {
            let is_sent = self.handshake(next).may_send(accepts_updates, *to, message);
            let mut silent = questions(next).into_iter().flat_map(|open| &open.silent);
            let is_silent = silent.any(|peer| *to == Destination::Replica(*peer));
            let must_stay = (is_waiting || is_silent) && matches!(message, Message::Gossip(_));
            if self.step_properties && is_sent == must_stay {
                let mistake = if is_sent {
                    "gossips although it still waits for the answers of its peers"
                } else {
                    "does not send a message that need not wait for the answers of its peers"
                };
                next.violate(violation::STARTING, mistake);
            }
            is_sent
        });
    }

    /// Returns the open handshake, or one that waits for nobody if the replica has not restarted.
    fn handshake<'a>(&self, local: &'a ModelReplicaState) -> Cow<'a, Handshake> {
        if let Some(questions) = questions(local) {
            return Cow::Borrowed(&questions.handshake);
        }
        Cow::Owned(Handshake::new(Vec::new()))
    }

    /// Remembers the promises that a peer's consensus message implies, to report them if the peer restarts.
    fn record_promises(
        &self,
        next: &mut ModelReplicaState,
        from: ReplicaId,
        message: &ConsensusMessage<Application>,
    ) {
        let Some(state) = &mut next.handshake else { return };
        let old = state.promises.get(&from).copied().unwrap_or_default();
        let mut updated = old;
        updated.add(message);
        if updated != old {
            state.promises.insert(from, updated);
        }

        if self.step_properties && updated != promises_after(old, message) {
            next.violate(
                violation::STATE_LOST,
                "notes the wrong promises from the consensus message of a peer",
            );
        }
    }

    /// Answers the question of the restarted peer `to`, which holds the records in `replica_ts`.
    fn answer(
        &self,
        local: &mut ModelReplicaState,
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
            local.violate(
                violation::STATE_LOST,
                "would report the wrong records to a peer that asks what it must have",
            );
        }

        let promises = local.handshake.as_ref().and_then(|state| state.promises.get(&to));
        let answer = Answer {
            expected: local.state.expected_at(to),
            promises: promises.copied().unwrap_or_default(),
            digests: Digests::new(&local.disk).shared_with(&replica_ts),
            replica_ts,
            confirmed: local.state.causal.timestamp_table[to.index()].clone(),
            records: local.records().filter(|record| record.origin == to).cloned().collect(),
        };
        self.handshake_message(to, &HandshakeMessage::Answer(Box::new(answer)))
    }

    /// Handles a peer's answer, and stops this replica if the answer proves that it has lost state.
    fn on_answer(&self, next: &mut ModelReplicaState, from: ReplicaId, answer: &Answer) {
        let rules = self.node.rules();
        let me = self.node.id;
        let digests = answer.digests.iter().copied();
        let differences = Digests::new(&next.disk).differences(digests, &[]);
        let expected = Some((&answer.expected, answer.promises));
        let evidence = PeerEvidence { peer: from, expected, differences: &differences };
        let finding = evidence.detect_loss(rules, me, &next.disk);
        let stops = matches!(finding, Some(LossFinding::Lost(_)));

        // Check the other points of view too. Given the same differing digests, the peer must blame this
        // replica, and a comparison that does not involve this replica must blame a third party.
        let blames = |peer, finding| {
            let evidence = PeerEvidence { peer, expected: None, ..evidence };
            evidence.detect_loss(rules, from, &next.disk) == differences.first().and(Some(finding))
        };
        let is_right = stops == shows_loss(next, me, answer)
            && stops == finding.is_some()
            && (!stops || next.life_stage == LifeStage::Restored)
            && blames(me, LossFinding::PeerReusedNumber)
            && blames(from, LossFinding::OtherReusedNumber);
        if self.step_properties && !is_right {
            let conclusion = if stops { "stops" } else { "does not stop" };
            let mistake =
                format!("misjudges whether it has lost state, and {conclusion}. {from:?} {answer}");
            next.violate(violation::STATE_LOST, mistake);
        }

        if stops {
            next.life_stage = LifeStage::Lost;
            return;
        }

        let questions = questions_mut(next);
        questions.handshake.on_answer(from);
        questions.silent.remove(&from);
        questions.is_grace_over &= !questions.silent.is_empty();
        self.check_wait(next);
    }

    /// Checks that the replica waits exactly while it should, and for the right peers.
    fn check_wait(&self, next: &mut ModelReplicaState) {
        let is_right = self.accepts_updates(next) != must_wait(next)
            && questions(next).is_none_or(|Questions { handshake, silent, .. }| {
                handshake.unanswered().iter().eq(silent)
            });
        if self.step_properties && !is_right {
            next.violate(
                violation::STARTING,
                "does not wait exactly while the answers of peers are missing after its start",
            );
        }
    }

    fn handshake_message(&self, to: ReplicaId, message: &HandshakeMessage) -> Outgoing {
        let body = postcard::serialize_with_flavor(message, HANDSHAKE_PREFIX.to_vec())
            .expect("it can be encoded");
        self.membership_message(to, body)
    }

    /// Returns whether the disk can be rolled back now. The old copy must differ from the disk, because the
    /// rollback would otherwise be an ordinary crash.
    pub(super) fn may_roll_back(&self, local: &ModelReplicaState) -> bool {
        let is_old = match &local.backup {
            Some(backup) => **backup != local.disk,
            None => local.disk != self.empty_disk(),
        };
        matches!(self.fault, PermanentFault::OldCopy) && is_old
    }
}

/// Adds the records of a step to the digests on the disk, as the runtime does.
pub(super) fn add_digests(next: &mut ModelReplicaState, journal: &[Change<Application>]) {
    if next.handshake.is_some() && !journal.is_empty() {
        Digests::add(&mut next.disk, journal);
        Digests::discard(&mut next.disk);
    }
}

/// Describes a handshake message for a counterexample. `body` excludes the prefix.
pub(super) fn describe(body: &[u8]) -> &'static str {
    match postcard::from_bytes(body) {
        Ok(HandshakeMessage::Question { .. }) => "the question whether the sender has lost state",
        Ok(HandshakeMessage::Answer(_)) | Err(_) => {
            "a report of the state that the receiver must have"
        }
    }
}

/// Returns the replica's own handshake, or `None` if the replica has never restarted or has stopped.
fn questions(local: &ModelReplicaState) -> Option<&Questions> {
    if local.life_stage == LifeStage::Lost {
        return None;
    }
    local.handshake.as_ref()?.questions.as_ref()
}

fn questions_mut(local: &mut ModelReplicaState) -> &mut Questions {
    let questions = local.handshake.as_mut().and_then(|state| state.questions.as_mut());
    questions.expect("only a replica that has started again has questions")
}

// ---- the expected behaviour, independent of the protocol's `Rules` ----

/// Returns whether the replica must still hold back updates and gossip.
fn must_wait(local: &ModelReplicaState) -> bool {
    match questions(local) {
        Some(open) => !open.silent.is_empty() && !open.is_grace_over,
        None => local.life_stage == LifeStage::Restored,
    }
}

/// Returns whether a handler must get this message.
fn must_admit(local: &ModelReplicaState, sender: Sender, message: &Message<Application>) -> bool {
    let questions = questions(local);
    let Sender::Replica(peer) = sender else {
        return !must_wait(local) || !matches!(message, Message::Update(_));
    };
    if !matches!(message, Message::Consensus(_)) {
        return true;
    }
    !must_wait(local) && questions.is_none_or(|open| !open.silent.contains(&peer))
}

/// Returns the promises of a peer after it has sent this message.
fn promises_after(old: Promises, message: &ConsensusMessage<Application>) -> Promises {
    let view = |view| Promises { view: old.view.max(Some(view)), ..old };
    match message {
        ConsensusMessage::NewView { view: new } | ConsensusMessage::Joined { view: new, .. } => {
            view(*new)
        }
        ConsensusMessage::Propose(proposal) => view(proposal.ballot.view),
        ConsensusMessage::Accepted { ballot } | ConsensusMessage::Chosen { ballot } => {
            Promises { ballot: old.ballot.max(Some(*ballot)), ..old }
        }
        ConsensusMessage::BarrierRaised { position, .. } => {
            Promises { barrier: old.barrier.max(*position), ..old }
        }
        ConsensusMessage::Forward(_)
        | ConsensusMessage::RaiseBarrier { .. }
        | ConsensusMessage::Command(_) => old,
    }
}

/// Returns whether the peer knew of a record or a promise that this replica lacks. If the replica has reused
/// a sequence number, the answer can reveal that only if the question was sent after the reuse.
fn shows_loss(local: &ModelReplicaState, me: ReplicaId, answer: &Answer) -> bool {
    let disk = &local.disk;
    let replica_ts = disk.replica_ts();
    let is_lost = |record: &Record| {
        let key = record.key();
        let is_compared = key.seq <= answer.replica_ts.get(me);
        key.seq > replica_ts.get(me)
            || is_compared && disk.record(key).is_some_and(|own| *own != *record)
    };

    let Promises { view, ballot, barrier } = answer.promises;
    let acceptor = disk.acceptor();
    !replica_ts.covers(&answer.confirmed)
        || answer.records.iter().any(is_lost)
        || view.is_some_and(|view| view > acceptor.view)
        || ballot.is_some_and(|ballot| acceptor.accepted.iter().all(|own| own.ballot < ballot))
        || barrier > acceptor.barrier && barrier > replica_ts.ordered()
}
