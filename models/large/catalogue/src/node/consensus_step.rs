//! Checks each step of a replica against the rules of consensus. `replica_step.rs` checks causal updates and
//! gossip. Each predicate's comment states the rule that it checks.
//!
//! Consensus gives each *ordered* update a *position* in one total order, much as Multi-Paxos does. A *view*
//! is the term of one leader, and a *ballot* numbers a proposal within it. A *forced* update is ordered only
//! among the ordered updates, and an *immediate* one among all updates. Before an immediate update, every
//! member raises a *barrier*: it promises to place its later causal updates after that position. A *tick* is
//! an ordered update with which the leader ends expired leases.
//!
//! Together, the safety properties say that a quorum has accepted each recorded position, and that later
//! leaders propose the same update for it. They fail many steps before two logs differ. They do not use the
//! protocol's `Rules`, so a bug that is seeded there cannot hide itself.

use super::{Rule, replica_step::ReplicaStep, violation};
use crate::{application::Application, properties::store::is_tick};
use chinwag_proto::{
    Destination, Message, Refusal, Sender, Timer,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Timestamp, Update},
    node::{Change, Input, Limits, ReplicaState},
    ordered::{AcceptorState, Ballot, Barrier, ConsensusMessage, Phase, View},
    service::{Order, Service},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

type State = ReplicaState<Application>;
type Proposal = Arc<chinwag_proto::ordered::Proposal<Application>>;
type Consensus = ConsensusMessage<Application>;

/// One step of a replica, with the parts of its state that matter for consensus.
pub(super) struct ConsensusStep<'a> {
    step: &'a ReplicaStep<'a>,
    me: ReplicaId,
    before: &'a State,
    after: &'a State,
    /// The acceptor's state before the step.
    prior: &'a AcceptorState<Application>,
    /// The acceptor's state after the step.
    now: &'a AcceptorState<Application>,
    /// The other acceptors.
    peers: Vec<ReplicaId>,
}

impl<'a> ConsensusStep<'a> {
    /// Checks the step against each rule of consensus.
    pub fn check(step: &'a ReplicaStep<'a>) -> impl Iterator<Item = Rule> + use<> {
        let ReplicaStep { node, before, after, .. } = *step;
        let peers = node.membership.members().filter(|peer| *peer != node.id).collect();
        let prior = before.durable.acceptor();
        let now = after.durable.acceptor();
        let this = Self { step, me: node.id, before, after, prior, now, peers };

        [
            (
                this.keeps_promises(),
                violation::PROMISE,
                "breaks its promise never to go back to an earlier view, proposal or barrier",
            ),
            (
                this.reports_promises(),
                violation::PROMISE,
                "sends a consensus message that does not match its promises",
            ),
            (
                this.counts_votes(),
                violation::QUORUM,
                "miscounts the votes, of which a proposal needs those of more than half of the \
                 members",
            ),
            (
                this.records_chosen_updates(),
                violation::QUORUM,
                "records an ordered update that no quorum has chosen, or omits one that is chosen",
            ),
            (
                this.counts_answers(),
                violation::PROPOSAL,
                "does not begin to lead as it must: once a quorum has joined its view, and by \
                 proposing again the newest proposal that they had accepted",
            ),
            (
                this.proposes_correctly(),
                violation::PROPOSAL,
                "makes a proposal with the wrong number, positions or dependencies",
            ),
            (
                this.respects_byte_limit(),
                violation::PROPOSAL,
                "would not keep the limit on the bytes of a proposal",
            ),
            (
                this.counts_barriers(),
                violation::BARRIER,
                "miscounts the members that have raised their barriers",
            ),
            (
                this.waits_for_barriers(),
                violation::BARRIER,
                "proposes or declines an immediate update without waiting for the barriers of all \
                 members",
            ),
            (
                this.replies_when_everywhere(),
                violation::EVERYWHERE,
                "replies to an immediate update before it knows that every member has it",
            ),
            (
                this.accepts_request(),
                violation::REPLIED,
                "does not keep, answer or refuse an ordered update as it should",
            ),
            (
                this.keeps_requests(),
                violation::REPLIED,
                "drops an ordered update before its reply, or keeps it afterwards",
            ),
            (
                this.names_stalled_requests(),
                violation::REPLIED,
                "misjudges which ordered updates it cannot propose",
            ),
            (
                this.monitors_leader(),
                violation::CONSENSUS_TIMER,
                "does not start its consensus timer exactly when it begins to wait or hears from \
                 the leader",
            ),
            (
                this.answers_messages(),
                violation::PROGRESS,
                "does not give a consensus message the answer that is due",
            ),
            (
                this.announces_changes(),
                violation::PROGRESS,
                "does not tell the others of a new view, barrier, proposal, choice or request",
            ),
            (
                this.handles_timeout(),
                violation::PROGRESS,
                "does not retransmit, or try to lead, as it should after a timeout",
            ),
            (
                this.disturbs_no_leader(),
                violation::PROGRESS,
                "disturbs the leader without a reason",
            ),
            (
                this.takes_turns(),
                violation::PROGRESS,
                "does not propose the requests whose turn it is",
            ),
            (
                this.is_not_stuck(),
                violation::PROGRESS,
                "keeps waiting for a proposal, barrier or request although that wait is over or \
                 useless",
            ),
            (
                this.pulls_dependencies(),
                violation::PROGRESS,
                "does not pull a record on which a request depends",
            ),
        ]
        .into_iter()
    }

    // ---- acceptors ----

    /// View, ballot and barrier never decrease, and a replica accepts only proposals of its newest view.
    fn keeps_promises(&self) -> bool {
        let Self { prior, now, .. } = self;
        let may_accept = |new: &Proposal| {
            let is_received =
                matches!(self.received(), Some((_, Consensus::Propose(p))) if p == new);
            let is_offered = self.before.consensus.deferred_proposal.as_ref() == Some(new);
            new.ballot.view >= prior.view
                && Some(new.ballot) > accepted_ballot(prior)
                && (new.ballot.view.leader == self.me || is_received || is_offered)
        };

        now.view >= prior.view
            && now.barrier >= prior.barrier
            && accepted_ballot(now).is_none_or(|ballot| ballot.view <= now.view)
            && (now.accepted == prior.accepted || now.accepted.as_ref().is_some_and(may_accept))
            && (self.after.consensus.phase == Phase::Follower || now.view.leader == self.me)
            && (self.has_entry() || now == prior)
    }

    /// Each consensus message goes to an acceptor, and reports only promises that are durable.
    fn reports_promises(&self) -> bool {
        let now = self.now;
        self.sent().all(|(to, message)| {
            let is_true = match message {
                Consensus::Forward(_) => to == now.view.leader,
                Consensus::NewView { view } => *view == now.view,
                Consensus::Joined { view, accepted } => {
                    (to, *view, accepted) == (now.view.leader, now.view, &now.accepted)
                }
                Consensus::Propose(proposal) => Some(proposal) == open_proposal(self.after),
                Consensus::Accepted { ballot: own } => {
                    Some(*own) == accepted_ballot(now) && to == own.view.leader
                }
                Consensus::Chosen { ballot } => {
                    self.chosen().any(|chosen| chosen.ballot == *ballot)
                }
                Consensus::RaiseBarrier { position } => now.barrier >= *position,
                Consensus::BarrierRaised { position, replica_ts, epoch } => {
                    now.barrier >= *position && replica_ts == self.replica_ts() && *epoch == 0
                }
                Consensus::Command(_) => false,
            };

            is_true && self.has_entry() && self.peers.contains(&to)
        })
    }

    // ---- quorums ----

    /// A leader counts exactly the votes for its open proposal, which is chosen once a quorum has accepted
    /// it.
    fn counts_votes(&self) -> bool {
        let mut votes = BTreeSet::new();
        if let Phase::Leader { proposal: Some(open), accepted_by, .. } =
            &self.before.consensus.phase
        {
            votes.clone_from(accepted_by);
            if let Some((from, Consensus::Accepted { ballot })) = self.received() {
                votes.extend((*ballot == open.ballot).then_some(from));
            }
        }

        let is_counted = match &self.after.consensus.phase {
            Phase::Leader { proposal: Some(proposal), accepted_by, .. } => {
                let is_new = Some(proposal) != open_proposal(self.before);
                if is_new { accepted_by.is_empty() } else { *accepted_by == votes }
            }
            Phase::Leader { .. } | Phase::Candidate { .. } | Phase::Follower => true,
        };

        let due = match open_proposal(self.before) {
            Some(proposal) if self.is_quorum(votes.len() + 1) => Some(proposal),
            _ => None,
        };
        self.peers.is_empty() || is_counted && self.chosen().eq(due)
    }

    /// An ordered update enters the log only from gossip or from a chosen proposal.
    fn records_chosen_updates(&self) -> bool {
        let confirmed = self.prior.accepted.iter().filter(|accepted| {
            matches!(self.received(), Some((_, Consensus::Chosen { ballot })) if *ballot == accepted.ballot)
        });
        let chosen: Vec<_> = self.chosen().chain(confirmed).collect();
        let gossip = match self.step.input {
            Input::Message(_, Message::Gossip(gossip)) => gossip.log.as_slice(),
            _ => &[],
        };

        let logged = self.step.fx.journal.iter().flat_map(|change| match change {
            Change::Log { records, .. } => records.as_slice(),
            _ => &[],
        });
        let mut ordered = logged.filter(|record| record.origin == ReplicaId::SEQUENCER);
        ordered.all(|r| gossip.contains(r) || chosen.iter().any(|p| p.records.contains(r)))
            && chosen.iter().all(|proposal| last_position(proposal) <= self.replica_ts().ordered())
    }

    // ---- leaders ----

    /// Returns the answers that a candidate should have after this step: the last accepted proposal of each
    /// acceptor that has joined its view. If the candidate times out although a quorum has answered, it drops
    /// the answers whose proposals depend on records that it lacks.
    fn answers(&self) -> BTreeMap<ReplicaId, Option<Proposal>> {
        let Phase::Candidate { joined } = &self.before.consensus.phase else {
            return [(self.me, self.prior.accepted.clone())].into();
        };
        if self.now.view != self.prior.view {
            return [(self.me, self.prior.accepted.clone())].into();
        }

        let mut answers = joined.clone();
        if let Some((from, Consensus::Joined { view, accepted, .. })) = self.received()
            && *view == self.prior.view
        {
            answers.insert(from, accepted.clone());
        }
        if self.has_timed_out() && self.is_quorum(answers.len()) {
            answers.retain(|_, accepted| accepted.iter().all(|p| self.has_dependencies(p)));
        }
        answers
    }

    /// Returns the proposal that a new leader must complete, because an earlier one may have chosen it.
    fn inherited(&self) -> Option<Proposal> {
        let newest = self.answers().into_values().flatten().max_by_key(|last| last.ballot);
        newest.filter(|newest| last_position(newest) > self.replica_ts().ordered())
    }

    fn begins_to_lead(&self) -> bool {
        let leads = |state: &State| matches!(state.consensus.phase, Phase::Leader { .. });
        leads(self.after) && (!leads(self.before) || self.now.view != self.prior.view)
    }

    /// A candidate counts exactly the answers for its view. It leads when a quorum has answered and it has
    /// the dependencies of their newest proposal, and then proposes the same updates first.
    fn counts_answers(&self) -> bool {
        let may_lead = || {
            self.is_quorum(self.answers().len())
                && self.inherited().is_none_or(|proposal| self.has_dependencies(&proposal))
        };

        if let Phase::Candidate { joined } = &self.after.consensus.phase {
            let is_new = self.now.view != self.prior.view;
            let was_candidate = matches!(self.before.consensus.phase, Phase::Candidate { .. });
            return (is_new || was_candidate) && *joined == self.answers() && !may_lead();
        }

        let completes =
            |old: Proposal| open_proposal(self.after).is_some_and(|p| p.records == old.records);
        !self.begins_to_lead()
            || self.peers.is_empty()
            || may_lead() && self.inherited().is_none_or(completes)
    }

    /// Returns the proposal that the replica has made in this step, if it needs the votes of others.
    fn proposed(&self) -> Option<&'a Proposal> {
        open_proposal(self.after).filter(|proposal| Some(*proposal) != open_proposal(self.before))
    }

    /// Returns the proposal of this step, unless it completes the proposal of an earlier leader.
    fn fresh(&self) -> Option<&'a Proposal> {
        let proposal = self.proposed()?;
        (!self.begins_to_lead() || self.inherited().is_none()).then_some(proposal)
    }

    /// A proposal has a new ballot, and is made only after the leader's previous one is chosen. New records
    /// take the next positions, depend on all that the leader has applied, and respect the batch limits.
    fn proposes_correctly(&self) -> bool {
        let Some(proposal) = self.proposed() else { return true };
        let count = |state: &State| match state.consensus.phase {
            Phase::Leader { count, .. } => count,
            Phase::Candidate { .. } | Phase::Follower => 0,
        };
        let is_next = proposal.ballot == Ballot { view: self.now.view, count: count(self.after) }
            && count(self.after) > count(self.before)
            && open_proposal(self.before).is_none_or(|earlier| self.chosen().eq([earlier]));

        let Some(records) = self.fresh().map(|fresh| &fresh.records) else { return is_next };
        let value_ts = self.after.durable.value_ts();
        let ordered = self.replica_ts().ordered();
        let fits = |(position, record): (u64, &Arc<LogRecord<Application>>)| {
            let has_reason = match self.request(record.update.id) {
                Some(request) => self.can_propose(self.after, request),
                None => {
                    let is_needed = is_tick(record) || self.now.barrier > ordered;
                    record.update.id.client == ClientId::LEADER && is_needed
                }
            };
            has_reason
                && record.update.prev == value_ts.with(ReplicaId::SEQUENCER, position - 1)
                && record.ts == value_ts.with(ReplicaId::SEQUENCER, position)
        };

        let limits = self.step.node.limits;
        let ids: BTreeSet<_> = records.iter().map(|record| record.update.id).collect();
        is_next
            && value_ts.ordered() == ordered
            && (ordered + 1..).zip(records).all(fits)
            && (1..=limits.ordered_batch).contains(&records.len())
            && ids.len() == records.len()
            && (records.len() == 1 || batch_bytes(records) <= limits.ordered_batch_bytes)
    }

    /// The byte limit of a batch is exact. No model comes near that limit, so the check reruns the step with
    /// the limit set to the proposal's size, and then to one byte less, which must exclude one update.
    fn respects_byte_limit(&self) -> bool {
        let Some(fresh) = self.fresh().filter(|fresh| fresh.records.len() > 1) else { return true };
        let records_within = |bytes| {
            let mut node = self.step.node.clone();
            node.limits.ordered_batch_bytes = bytes;
            let mut state = self.before.clone();
            node.handle(&mut state, self.step.input.clone(), &mut Default::default());
            open_proposal(&state).map_or(0, |proposal| proposal.records.len())
        };

        let bytes = batch_bytes(&fresh.records);
        records_within(bytes) == fresh.records.len()
            && records_within(bytes - 1) == fresh.records.len() - 1
    }

    // ---- barriers ----

    /// Returns the barrier that the leader should have for this update and position, after it has counted the
    /// answer or the timeout of this step.
    fn expected_barrier(&self, id: RequestId, position: u64) -> Barrier {
        let earlier = barrier(self.before).filter(|old| (old.id, old.position) == (id, position));
        let Some(mut barrier) = earlier.cloned() else {
            return Barrier { id, position, raised_by: BTreeMap::new(), tries: 1 };
        };

        if let Some((from, Consensus::BarrierRaised { position: raised, replica_ts, .. })) =
            self.received()
            && *raised == position
        {
            barrier.raised_by.insert(from, replica_ts.clone());
        }
        let tries = barrier.tries + u8::from(self.has_timed_out());
        Barrier { tries: tries.min(self.step.node.limits.barrier_tries), ..barrier }
    }

    /// Returns whether all acceptors have raised the barrier, and the leader has the records that each of
    /// them held when it did so.
    fn is_prepared(&self, barrier: &Barrier) -> bool {
        let is_held =
            |peer| barrier.raised_by.get(peer).is_some_and(|ts| self.replica_ts().covers(ts));
        self.now.barrier >= barrier.position && self.peers.iter().all(is_held)
    }

    /// A leader counts exactly the answers for the position that it prepares.
    fn counts_barriers(&self) -> bool {
        barrier(self.after).is_none_or(|new| *new == self.expected_barrier(new.id, new.position))
    }

    /// An immediate update is proposed alone, after every acceptor has raised its barrier. It is declined
    /// (recorded without effect) only after the leader's last attempt to raise the barriers, and never shares
    /// a proposal with forced updates.
    fn waits_for_barriers(&self) -> bool {
        let Some(records) = self.fresh().map(|fresh| &fresh.records) else { return true };
        let is_asked = |r: &Arc<LogRecord<_>>| self.request(r.update.id).is_some_and(is_immediate);
        let Some(first) = records.first().filter(|first| is_asked(first)) else {
            return !records.iter().any(is_asked);
        };

        let barrier = self.expected_barrier(first.update.id, first.key().seq);
        if self.is_prepared(&barrier) {
            return records.len() == 1 && is_immediate(&first.update);
        }
        barrier.tries >= self.step.node.limits.barrier_tries
            && records.iter().all(|record| is_asked(record) && !is_immediate(&record.update))
    }

    /// Returns whether every peer is known to have the records that `ts` covers.
    fn is_everywhere(&self, ts: &Timestamp) -> bool {
        self.peers.iter().all(|peer| self.after.causal.timestamp_table[peer.index()].covers(ts))
    }

    /// The reply to an immediate update leaves only when all acceptors are known to have it.
    fn replies_when_everywhere(&self) -> bool {
        self.step.fx.sends.iter().all(|(_, message)| match message {
            Message::UpdateReply { ts, decided: Some(op), .. } => {
                Application::order(op) != Order::Immediate || self.is_everywhere(ts)
            }
            _ => true,
        })
    }

    // ---- requests ----

    fn is_replied(&self, id: RequestId) -> bool {
        let mut sent = self.step.fx.sends.iter();
        sent.any(|(_, message)| matches!(message, Message::UpdateReply { id: other, .. } if *other == id))
    }

    /// Returns whether the client of an ordered update has got its reply, or will get it from this replica.
    fn is_served(&self, id: RequestId) -> bool {
        let is_kept = self.after.consensus.requests.get(&id).is_some_and(|kept| kept.replies);
        is_kept || self.is_replied(id) || self.after.durable.known(id).finished
    }

    /// A replica keeps an ordered update or replies to it, unless it has a reason to refuse it.
    fn accepts_request(&self) -> bool {
        let (update, is_from_client) = match (self.step.input, self.received()) {
            (Input::Message(Sender::FrontEnd(_), Message::Update(update)), _) => (update, true),
            (_, Some((_, Consensus::Forward(update)))) => (update, false),
            _ => return true,
        };
        if Application::order(&update.op) == Order::Causal {
            return true;
        }

        let requests = &self.before.consensus.requests;
        let is_full = requests.len() >= self.step.node.limits.pending_updates;
        let is_known = is_known(self.before, update.id);
        let reason = if is_known {
            None
        } else if !self.has_entry() {
            Some(Refusal::ReadOnly)
        } else if is_from_client && self.step.reveals_loss(&update.prev) {
            Some(Refusal::MissingDependency)
        } else if is_full && !requests.contains_key(&update.id) {
            Some(Refusal::Overloaded)
        } else {
            None
        };

        let refusals = self.step.fx.sends.iter().filter_map(|(_, message)| match message {
            Message::Refused { reason, .. } => Some(*reason),
            _ => None,
        });
        let is_taken = if reason.is_some() {
            self.before == self.after
        } else if is_from_client {
            // If the queue is full and the reply must wait, the client has to retry.
            self.is_served(update.id) || is_known && is_full
        } else if is_known {
            self.before == self.after
        } else {
            self.request(update.id).is_some()
        };

        let refusal = if is_from_client { reason } else { None };
        is_taken && refusals.eq(refusal)
    }

    /// A request stays until its reply is sent, and no longer. Only a new leader makes a replica drop the
    /// requests that others have forwarded.
    fn keeps_requests(&self) -> bool {
        let replica = &self.after.durable;
        let stays = self.before.consensus.requests.iter().all(|(id, request)| {
            if request.replies {
                return self.is_served(*id);
            }
            self.request(*id).is_some()
                || is_known(self.after, *id)
                || self.now.view != self.prior.view
        });

        let leaves = self.after.consensus.requests.iter().all(|(id, request)| {
            let is_immediate = |op| Application::order(&op) == Order::Immediate;
            let waits = request.replies && replica.decided(*id).is_some_and(is_immediate);
            replica.timestamp_of(*id).is_none_or(|ts| waits && !self.is_everywhere(&ts))
        });

        stays && leaves
    }

    /// The replica reports exactly those requests as stalled that it cannot propose. The runtime may drop
    /// them.
    fn names_stalled_requests(&self) -> bool {
        let requests = self.after.consensus.requests.values().map(|request| &request.update);
        let stalled = requests.filter(|update| !self.can_propose(self.after, update));
        self.step.node.stalled_requests(self.after).eq(stalled.map(|update| update.id))
    }

    // ---- progress ----

    /// A replica tries to lead only after a timeout, or if it knows no other leader. It forwards only the
    /// requests of its own clients, and a leader hears of a newer view only if there is one.
    fn disturbs_no_leader(&self) -> bool {
        let prior = self.prior.view;
        let starts_view = self.now.view != prior && self.now.view.leader == self.me;
        let has_reason = match self.received() {
            Some((_, Consensus::NewView { view })) => view.leader == self.me,
            _ => self.has_timed_out() || prior == View::NONE || prior.leader == self.me,
        };

        let is_needed = |(_, message): (ReplicaId, &Consensus)| match (message, self.received()) {
            (Consensus::Forward(update), received) => {
                let is_own =
                    self.after.consensus.requests.get(&update.id).is_none_or(|kept| kept.replies);
                is_own
                    && (matches!(received, None | Some((_, Consensus::Forward(_))))
                        || self.now.view != prior)
            }
            (Consensus::NewView { view }, Some((_, Consensus::Propose(old)))) => {
                old.ballot.view < *view
            }
            _ => true,
        };

        (!starts_view || has_reason) && self.sent().all(is_needed)
    }

    /// Requests are proposed round-robin by identifier, starting after the last proposed one, so that none
    /// starves. They are batched where possible, because each consensus round costs a round trip and a sync.
    fn takes_turns(&self) -> bool {
        let last = self.now.accepted.as_ref().and_then(|accepted| accepted.records.last());
        let requests = self.after.consensus.requests.values().map(|request| &request.update);
        let mut proposable: Vec<_> =
            requests.filter(|update| self.can_propose(self.after, update)).collect();

        let key = |barrier: &Barrier| (barrier.id, barrier.position);
        let prepared = barrier(self.before).map(key);
        let mut in_turn = proposable.clone();
        in_turn.sort_by_key(|update| Some(update.id) <= last.map(|record| record.update.id));
        if let Some(new) = barrier(self.after).filter(|new| Some(key(new)) != prepared) {
            return in_turn.first().is_some_and(|first| first.id == new.id);
        }

        let Some(records) = self.fresh().map(|fresh| &fresh.records) else { return true };
        let Some(first) = records.first() else { return false };
        let mut expected: Vec<_> = match self.request(first.update.id) {
            Some(asked) if !is_immediate(asked) => {
                in_turn.into_iter().take_while(|next| !is_immediate(next)).collect()
            }
            Some(asked) if !is_immediate(&first.update) => {
                proposable.retain(|update| update.id >= asked.id);
                proposable.into_iter().take_while(|next| is_immediate(next)).collect()
            }
            Some(_) | None => return true,
        };

        // The proposal ends before an update that the service cannot decide behind its earlier ones.
        let must_wait = |at: &usize| {
            let mut earlier = records.iter().take(*at);
            earlier.any(|earlier| {
                (Application::STORE_HOOKS.must_follow)(&expected[*at].op, &earlier.update.op)
            })
        };
        if let Some(at) = (0..expected.len()).find(must_wait) {
            expected.truncate(at);
        }

        let limits = self.step.node.limits;
        let is_full = records.len() == expected.len().min(limits.ordered_batch)
            || limits.ordered_batch_bytes < Limits::STANDARD.ordered_batch_bytes;
        is_full && records.iter().zip(expected).all(|(record, next)| record.update.id == next.id)
    }

    /// An acceptor answers each message of a leader, and tells the leader of an old view about the new one.
    fn answers_messages(&self) -> bool {
        let Some((from, message)) = self.received() else { return true };
        let own_view = self.prior.view;
        let corrects = |to| self.sends(to, &Consensus::NewView { view: own_view });

        match message {
            Consensus::NewView { view } if *view < own_view => corrects(from),
            Consensus::NewView { view } if view.leader == self.me => {
                *view > own_view || self.before == self.after
            }
            Consensus::NewView { view } => {
                self.now.view == *view
                    && self.sent().any(|(_, m)| matches!(m, Consensus::Joined { .. }))
            }
            Consensus::Propose(proposal) => {
                let confirms = self.sends(from, &Consensus::Accepted { ballot: proposal.ballot });
                let is_kept = self.after.consensus.deferred_proposal.as_ref() == Some(proposal);
                if Some(proposal.ballot) == accepted_ballot(self.prior) {
                    confirms
                } else if proposal.ballot.view < own_view {
                    corrects(from)
                } else if Some(proposal.ballot) < accepted_ballot(self.prior) {
                    true
                } else if self.has_dependencies(proposal) {
                    confirms
                } else {
                    is_kept && self.pulls_from(from)
                }
            }
            Consensus::RaiseBarrier { position } => {
                let replica_ts = self.replica_ts().clone();
                self.sends(
                    from,
                    &Consensus::BarrierRaised { position: *position, replica_ts, epoch: 0 },
                )
            }
            Consensus::BarrierRaised { position, replica_ts, .. } => {
                let counts = barrier(self.before).is_some_and(|own| own.position == *position);
                !counts || self.replica_ts().covers(replica_ts) || self.pulls_from(from)
            }
            Consensus::Joined { view, .. } if *view == own_view => {
                let waits = matches!(self.after.consensus.phase, Phase::Candidate { .. });
                let has_quorum = self.is_quorum(self.answers().len());
                !waits || !has_quorum || self.peers.iter().any(|peer| self.pulls_from(*peer))
            }
            Consensus::Joined { .. }
            | Consensus::Command(_)
            | Consensus::Forward(_)
            | Consensus::Accepted { .. }
            | Consensus::Chosen { .. } => true,
        }
    }

    /// All acceptors hear of a new view, barrier, proposal or choice, and a leader hears of all requests.
    fn announces_changes(&self) -> bool {
        let view = self.now.view;
        let is_new_view = view != self.prior.view;
        let key = |barrier: &Barrier| (barrier.id, barrier.position);
        let prepared =
            barrier(self.after).filter(|new| barrier(self.before).map(key) != Some(key(new)));

        let mut announced = Vec::new();
        if is_new_view && view.leader == self.me {
            announced.push(Consensus::NewView { view });
        }
        announced.extend(prepared.map(|new| Consensus::RaiseBarrier { position: new.position }));
        announced.extend(self.proposed().map(|proposal| Consensus::Propose(Arc::clone(proposal))));
        announced.extend(self.chosen().map(|chosen| Consensus::Chosen { ballot: chosen.ballot }));

        let arrived = match self.step.input {
            Input::Message(_, Message::Update(update)) => Some(update.id),
            _ => None,
        };
        let follows = self.after.consensus.phase == Phase::Follower;
        let mut forwarded = self.after.consensus.requests.iter().filter(|(id, _)| {
            follows && (is_new_view || arrived == Some(**id)) && !is_known(self.after, **id)
        });

        announced.into_iter().all(|message| self.peers.iter().all(|to| self.sends(*to, &message)))
            && forwarded
                .all(|(_, kept)| self.sends(view.leader, &Consensus::Forward(kept.update.clone())))
    }

    /// After a timeout, a follower with work tries to lead. A candidate or leader retransmits its messages.
    fn handles_timeout(&self) -> bool {
        if !self.has_timed_out() {
            return true;
        }

        let mut peers = self.peers.iter().copied();
        match (&self.before.consensus.phase, &self.after.consensus.phase) {
            (Phase::Follower, _) if is_unfinished(self.before) || self.has_work(self.before) => {
                self.now.view > self.prior.view && self.now.view.leader == self.me
            }
            (Phase::Candidate { .. }, Phase::Candidate { joined }) => {
                let resent = Consensus::NewView { view: self.now.view };
                peers.all(|to| joined.contains_key(&to) || self.sends(to, &resent))
            }
            (Phase::Candidate { .. }, _) => true,
            (Phase::Leader { proposal: Some(open), accepted_by, .. }, _) => {
                let resent = Consensus::Propose(Arc::clone(open));
                peers.all(|to| accepted_by.contains(&to) || self.sends(to, &resent))
            }
            (Phase::Leader { barrier: Some(Barrier { position, raised_by, .. }), .. }, _) => {
                let is_fetched = |(from, ts)| self.replica_ts().covers(ts) || self.pulls_from(from);
                peers.all(|to| self.sends(to, &Consensus::RaiseBarrier { position: *position }))
                    && raised_by.iter().map(|(from, ts)| (*from, ts)).all(is_fetched)
            }
            (Phase::Follower | Phase::Leader { .. }, _) => self.before == self.after,
        }
    }

    /// After a step that affects consensus, no proposal, barrier or request waits although it could proceed.
    fn is_not_stuck(&self) -> bool {
        let is_news = match self.step.input {
            Input::Message(_, Message::Update(update)) => {
                self.request(update.id).is_some() && !is_known(self.before, update.id)
            }
            _ => {
                self.before.consensus != self.after.consensus
                    || self.before.durable.replica_ts() != self.replica_ts()
            }
        };

        // An acceptor keeps an offered proposal exactly until it has the dependencies or a newer promise.
        let offered = &self.after.consensus.deferred_proposal;
        let was_offered = self.before.consensus.deferred_proposal.as_ref().filter(|old| {
            let is_current =
                old.ballot.view >= self.now.view && Some(old.ballot) > accepted_ballot(self.now);
            is_current
                && self.now.view == self.prior.view
                && self.now.accepted == self.prior.accepted
        });
        if offered.iter().any(|p| self.has_dependencies(p))
            || was_offered.is_some() && offered.is_none()
        {
            return false;
        }

        let ordered = self.replica_ts().ordered();
        let Phase::Leader { proposal: None, barrier, .. } = &self.after.consensus.phase else {
            return true;
        };
        if !is_news || self.after.durable.value_ts().ordered() != ordered {
            return true;
        }

        match barrier {
            Some(barrier) => {
                barrier.position == ordered + 1
                    && self
                        .request(barrier.id)
                        .is_some_and(|kept| self.can_propose(self.after, kept))
                    && barrier.tries < self.step.node.limits.barrier_tries
                    && !self.is_prepared(barrier)
            }
            None => !self.has_work(self.after) && self.now.barrier <= ordered,
        }
    }

    /// If a request depends on a missing record, the replica pulls it from the record's origin, or from the
    /// leader if the record is ordered.
    fn pulls_dependencies(&self) -> bool {
        let prev = match self.step.input {
            Input::Message(_, Message::Update(update))
                if !is_known(self.before, update.id) && self.before != self.after =>
            {
                &update.prev
            }
            Input::Message(_, Message::Query { id, prev, .. })
                if self.after.causal.waiting.contains_key(id) =>
            {
                prev
            }
            _ => return true,
        };

        let missing = prev.entries().find(|(origin, n)| *n > self.replica_ts().get(*origin));
        let from = match missing {
            Some((ReplicaId::SEQUENCER, _)) if self.prior.view != View::NONE => {
                self.prior.view.leader
            }
            Some((origin, _)) => origin,
            None => return true,
        };

        let pulls = self.step.node.pulls && !self.step.node.is_read_replica();
        !pulls || !self.peers.contains(&from) || self.pulls_from(from)
    }

    /// The consensus timer runs while the replica has unfinished work. A sign of life from the leader
    /// restarts it. Gossip and further requests must not restart it, because they could hide a dead leader
    /// forever.
    fn monitors_leader(&self) -> bool {
        let follows = self.after.consensus.phase == Phase::Follower;
        let waits = match &self.after.consensus.phase {
            Phase::Follower => is_unfinished(self.after) || self.has_work(self.after),
            Phase::Candidate { .. } => true,
            Phase::Leader { proposal, barrier, .. } => proposal.is_some() || barrier.is_some(),
        };

        let restarts = self.step.fx.start_timers.contains(&Timer::Order);
        let was_follower = self.before.consensus.phase == Phase::Follower;
        let is_new_view = self.now.view != self.prior.view;
        let is_blocked = self.now.barrier > self.replica_ts().ordered();
        let has_position = |id: &RequestId| {
            self.request(*id).is_none() && self.after.durable.timestamp_of(*id).is_some()
        };
        let serves_others = !is_new_view
            && !self.after.consensus.requests.is_empty()
            && self.before.consensus.requests.keys().any(has_position);
        let is_alive = self.now.accepted != self.prior.accepted
            || serves_others
            || is_new_view && (self.has_work(self.after) || is_blocked || !was_follower)
            || matches!(self.received(), Some((_, Consensus::RaiseBarrier { .. })));

        let has_finished = |id| self.request(id).is_none();
        let is_news = is_alive
            || is_new_view
            || self.has_timed_out()
            || is_tick_due(self.after) && !is_tick_due(self.before)
            || self.before.consensus.requests.keys().copied().any(has_finished);

        let postpones = follows && self.has_work(self.before) && restarts && !is_news;
        let omits_restart = follows && waits && is_alive && !restarts;
        let may_wait = waits || follows && !self.after.consensus.requests.is_empty();
        self.step.node.awaits_order(self.after) == may_wait && !postpones && !omits_restart
    }

    // ---- the parts of a step ----

    /// Returns whether the replica has its own entry in timestamps, which a read replica lacks.
    fn has_entry(&self) -> bool {
        self.step.node.membership.has_entry(self.me)
    }

    /// Returns whether `count` replicas are a quorum, that is, a majority of all acceptors.
    fn is_quorum(&self, count: usize) -> bool {
        2 * count > self.peers.len() + 1
    }

    fn replica_ts(&self) -> &'a Timestamp {
        self.after.durable.replica_ts()
    }

    fn has_dependencies(&self, proposal: &Proposal) -> bool {
        proposal.records.first().is_some_and(|first| self.replica_ts().covers(&first.update.prev))
    }

    /// Returns the ordered update with this identifier, if it still waits at the replica after the step.
    fn request(&self, id: RequestId) -> Option<&'a Update<Application>> {
        self.after.consensus.requests.get(&id).map(|request| &request.update)
    }

    /// Returns whether an update needs a position, and its dependencies are applied.
    fn can_propose(&self, state: &State, update: &Update<Application>) -> bool {
        state.durable.value_ts().covers(&update.prev) && !is_known(state, update.id)
    }

    /// Returns whether a tick is due, or a request could be proposed.
    fn has_work(&self, state: &State) -> bool {
        let mut requests = state.consensus.requests.values();
        is_tick_due(state) || requests.any(|request| self.can_propose(state, &request.update))
    }

    fn has_timed_out(&self) -> bool {
        *self.step.input == Input::Timer(Timer::Order)
    }

    fn received(&self) -> Option<(ReplicaId, &'a Consensus)> {
        match self.step.input {
            Input::Message(Sender::Replica(from), Message::Consensus(message)) => {
                Some((*from, message))
            }
            _ => None,
        }
    }

    fn sent(&self) -> impl Iterator<Item = (ReplicaId, &'a Consensus)> {
        self.step.fx.sends.iter().filter_map(|sent| match sent {
            (Destination::Replica(to), Message::Consensus(message)) => Some((*to, message)),
            _ => None,
        })
    }

    fn sends(&self, to: ReplicaId, message: &Consensus) -> bool {
        self.sent().any(|sent| sent == (to, message))
    }

    fn pulls_from(&self, peer: ReplicaId) -> bool {
        let pull = Message::Pull { replica_ts: self.replica_ts().clone() };
        self.step.fx.sends.contains(&(Destination::Replica(peer), pull))
    }

    /// Returns the proposals that the replica has chosen in this step, as their leader.
    fn chosen(&self) -> impl Iterator<Item = &'a Proposal> {
        self.step.fx.journal.iter().filter_map(|change| match change {
            Change::Accept { proposal } if proposal.ballot.view.leader == self.me => Some(proposal),
            _ => None,
        })
    }
}

/// Returns the proposal for which a leader collects votes.
pub(crate) fn open_proposal(state: &State) -> Option<&Proposal> {
    let Phase::Leader { proposal, .. } = &state.consensus.phase else { return None };
    proposal.as_ref()
}

/// Returns the barrier for which a leader collects answers.
pub(super) fn barrier(state: &State) -> Option<&Barrier> {
    let Phase::Leader { barrier, .. } = &state.consensus.phase else { return None };
    barrier.as_ref()
}

fn accepted_ballot(acceptor: &AcceptorState<Application>) -> Option<Ballot> {
    acceptor.accepted.as_ref().map(|accepted| accepted.ballot)
}

/// Returns the size with which these records count towards the byte limit of a batch.
fn batch_bytes(records: &[Arc<LogRecord<Application>>]) -> usize {
    let size = |update| postcard::to_vec(update).expect("updates can be encoded").len();
    records.iter().map(|record| size(&record.update) + 2).sum()
}

fn last_position(proposal: &Proposal) -> u64 {
    proposal.records.iter().map(|record| record.key().seq).max().unwrap_or(0)
}

/// Returns whether the replica has accepted a proposal or raised its barrier for a position that it lacks.
pub(crate) fn is_unfinished(state: &State) -> bool {
    let acceptor = state.durable.acceptor();
    let promised = acceptor.accepted.iter().map(last_position).fold(acceptor.barrier, u64::max);
    promised > state.durable.replica_ts().ordered()
}

/// Returns whether the replica already knows the update, and so would not create a second record of it.
pub(crate) fn is_known(state: &State, id: RequestId) -> bool {
    let known = state.durable.known(id);
    known.finished || known.executed || known.waiting
}

/// Returns whether a lease has run out, and no ordered update has been logged since the replica noticed that.
fn is_tick_due(state: &State) -> bool {
    let ordered = state.durable.replica_ts().ordered();
    let stopwatch = state.consensus.stopwatch.as_ref();
    stopwatch.is_some_and(|own| !own.due.is_empty() && own.position == ordered)
}

fn is_immediate(update: &Update<Application>) -> bool {
    Application::order(&update.op) == Order::Immediate
}
