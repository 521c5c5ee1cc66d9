//! The step properties of the vote on ordered updates. `replica_step.rs` has those of updates and gossip.
//!
//! Together, the safety properties say that a majority has accepted each recorded position, and that later
//! leaders propose the same update for it. They fail many steps before two logs differ. None of them asks
//! the table of rules.

use super::{replica_step::ReplicaStep, violation};
use crate::{application::Application, properties::store::is_tick};
use chinwag_proto::{
    Ballot, Barrier, Change, ClientId, Destination, Input, Limits, LogRecord, ManagerState,
    Message, Order, Phase, Refusal, ReplicaId, RequestId, Sender, Sequencing, Service, Timer,
    Timestamp, Update, View, Votes,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

type State = ManagerState<Application>;
type Proposal = Arc<chinwag_proto::Proposal<Application>>;
type Vote = Sequencing<Application>;

/// One step of a replica, as a step of the vote.
pub(super) struct VoteStep<'a> {
    step: &'a ReplicaStep<'a>,
    me: ReplicaId,
    before: &'a State,
    after: &'a State,
    /// The promises before the step.
    was: &'a Votes<Application>,
    /// The promises after the step.
    is: &'a Votes<Application>,
    /// The other replicas that vote.
    voters: Vec<ReplicaId>,
}

impl<'a> VoteStep<'a> {
    /// Returns the properties that the step violates, as bits of [`violation`].
    pub fn check(step: &'a ReplicaStep<'a>) -> u64 {
        let ReplicaStep { node, before, after, .. } = *step;
        let voters = node.membership.members().filter(|peer| *peer != node.id).collect();
        let was = before.replica.votes();
        let is = after.replica.votes();
        let vote = Self { step, me: node.id, before, after, was, is, voters };
        let progress = vote.answers_messages()
            && vote.announces_changes()
            && vote.handles_timeout()
            && vote.disturbs_no_leader()
            && vote.takes_turns()
            && vote.is_not_stuck()
            && vote.pulls_dependencies();
        let properties = [
            (vote.keeps_promises() && vote.reports_promises(), violation::PROMISE),
            (vote.counts_votes() && vote.records_chosen_updates(), violation::MAJORITY),
            (
                vote.counts_answers() && vote.proposes_correctly() && vote.fills_bytes(),
                violation::PROPOSAL,
            ),
            (vote.counts_barriers() && vote.waits_for_barriers(), violation::BARRIER),
            (vote.replies_when_everywhere(), violation::EVERYWHERE),
            (
                vote.accepts_request() && vote.keeps_requests() && vote.names_stalled_requests(),
                violation::REPLIED,
            ),
            (vote.times_the_leader(), violation::VOTE_TIMER),
            (progress, violation::PROGRESS),
        ];
        properties.iter().filter(|(holds, _)| !holds).fold(0, |found, (_, bit)| found | bit)
    }

    // ---- voters ----

    /// View, ballot and barrier never decrease, and a replica accepts only proposals of its newest view.
    fn keeps_promises(&self) -> bool {
        let Self { was, is, .. } = self;
        let accepts_rightly = |new: &Proposal| {
            let is_received = matches!(self.received(), Some((_, Vote::Propose(p))) if p == new);
            let is_offered = self.before.sequencer.offered.as_ref() == Some(new);
            new.ballot.view >= was.view
                && Some(new.ballot) > ballot(was)
                && (new.ballot.view.leader == self.me || is_received || is_offered)
        };
        is.view >= was.view
            && is.barrier >= was.barrier
            && ballot(is).is_none_or(|ballot| ballot.view <= is.view)
            && (is.accepted == was.accepted || is.accepted.as_ref().is_some_and(accepts_rightly))
            && (self.after.sequencer.phase == Phase::Follower || is.view.leader == self.me)
            && (self.has_entry() || is == was)
    }

    /// Each message of the vote goes to a voter, and reports only durable promises.
    fn reports_promises(&self) -> bool {
        let is = self.is;
        self.sent().all(|(to, message)| {
            let is_true = match message {
                Vote::Forward(_) => to == is.view.leader,
                Vote::NewView { view } => *view == is.view,
                Vote::Joined { view, accepted } => {
                    (to, *view, accepted) == (is.view.leader, is.view, &is.accepted)
                }
                Vote::Propose(proposal) => Some(proposal) == open(self.after),
                Vote::Accepted { ballot: own } => Some(*own) == ballot(is) && to == own.view.leader,
                Vote::Chosen { ballot } => self.chosen().any(|chosen| chosen.ballot == *ballot),
                Vote::RaiseBarrier { position } => is.barrier >= *position,
                Vote::BarrierRaised { position, replica_ts, epoch } => {
                    is.barrier >= *position && replica_ts == self.replica_ts() && *epoch == 0
                }
                Vote::Command(_) => false,
            };
            is_true && self.has_entry() && self.voters.contains(&to)
        })
    }

    // ---- majorities ----

    /// A leader counts exactly the votes for its open proposal, and chooses it with a majority of them.
    fn counts_votes(&self) -> bool {
        let mut votes = BTreeSet::new();
        if let Phase::Leader { proposal: Some(open), accepted_by, .. } =
            &self.before.sequencer.phase
        {
            votes.clone_from(accepted_by);
            if let Some((from, Vote::Accepted { ballot })) = self.received() {
                votes.extend((*ballot == open.ballot).then_some(from));
            }
        }
        let is_counted = match &self.after.sequencer.phase {
            Phase::Leader { proposal: Some(proposal), accepted_by, .. } => {
                let is_new = Some(proposal) != open(self.before);
                if is_new { accepted_by.is_empty() } else { *accepted_by == votes }
            }
            Phase::Leader { .. } | Phase::Candidate { .. } | Phase::Follower => true,
        };
        let due = match open(self.before) {
            Some(proposal) if self.is_majority(votes.len() + 1) => Some(proposal),
            _ => None,
        };
        self.voters.is_empty() || is_counted && self.chosen().eq(due)
    }

    /// An ordered update enters the log only from gossip or from a chosen proposal.
    fn records_chosen_updates(&self) -> bool {
        let confirmed = self.was.accepted.iter().filter(|accepted| {
            matches!(self.received(), Some((_, Vote::Chosen { ballot })) if *ballot == accepted.ballot)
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
            && chosen.iter().all(|proposal| last(proposal) <= self.replica_ts().ordered())
    }

    // ---- leaders ----

    /// Returns the answers that a candidate has for its view, including the one in this step. A timeout
    /// drops the answers of a majority whose dependencies are missing.
    fn answers(&self) -> BTreeMap<ReplicaId, Option<Proposal>> {
        let Phase::Candidate { joined } = &self.before.sequencer.phase else {
            return [(self.me, self.was.accepted.clone())].into();
        };
        if self.is.view != self.was.view {
            return [(self.me, self.was.accepted.clone())].into();
        }
        let mut answers = joined.clone();
        if let Some((from, Vote::Joined { view, accepted, .. })) = self.received()
            && *view == self.was.view
        {
            answers.insert(from, accepted.clone());
        }
        if self.has_timed_out() && self.is_majority(answers.len()) {
            answers.retain(|_, accepted| accepted.iter().all(|p| self.has_dependencies(p)));
        }
        answers
    }

    /// Returns the proposal that a new leader must complete, because an earlier one may have chosen it.
    fn inherited(&self) -> Option<Proposal> {
        let newest = self.answers().into_values().flatten().max_by_key(|last| last.ballot);
        newest.filter(|newest| last(newest) > self.replica_ts().ordered())
    }

    fn begins_to_lead(&self) -> bool {
        let leads = |state: &State| matches!(state.sequencer.phase, Phase::Leader { .. });
        leads(self.after) && (!leads(self.before) || self.is.view != self.was.view)
    }

    /// A candidate counts exactly the answers for its view. It leads when a majority has answered and it
    /// has the dependencies of their newest proposal, and then proposes the same updates first.
    fn counts_answers(&self) -> bool {
        let may_lead = || {
            self.is_majority(self.answers().len())
                && self.inherited().is_none_or(|proposal| self.has_dependencies(&proposal))
        };
        if let Phase::Candidate { joined } = &self.after.sequencer.phase {
            let is_new = self.is.view != self.was.view;
            let was_candidate = matches!(self.before.sequencer.phase, Phase::Candidate { .. });
            return (is_new || was_candidate) && *joined == self.answers() && !may_lead();
        }
        let completes = |old: Proposal| open(self.after).is_some_and(|p| p.records == old.records);
        !self.begins_to_lead()
            || self.voters.is_empty()
            || may_lead() && self.inherited().is_none_or(completes)
    }

    /// Returns the proposal that the replica has made in this step, if it needs the votes of others.
    fn proposed(&self) -> Option<&'a Proposal> {
        open(self.after).filter(|proposal| Some(*proposal) != open(self.before))
    }

    /// Returns the proposal of this step, unless it completes the proposal of an earlier leader.
    fn fresh(&self) -> Option<&'a Proposal> {
        let proposal = self.proposed()?;
        (!self.begins_to_lead() || self.inherited().is_none()).then_some(proposal)
    }

    /// A proposal has a new ballot, and follows the last one of its leader. New records are for the next
    /// positions, depend on the value, and stay within the limits.
    fn proposes_correctly(&self) -> bool {
        let Some(proposal) = self.proposed() else { return true };
        let count = |state: &State| match state.sequencer.phase {
            Phase::Leader { count, .. } => count,
            Phase::Candidate { .. } | Phase::Follower => 0,
        };
        let is_next = proposal.ballot == Ballot { view: self.is.view, count: count(self.after) }
            && count(self.after) > count(self.before)
            && open(self.before).is_none_or(|earlier| self.chosen().eq([earlier]));
        let Some(records) = self.fresh().map(|fresh| &fresh.records) else { return is_next };
        let value_ts = self.after.replica.value_ts();
        let ordered = self.replica_ts().ordered();
        let fits = |(position, record): (u64, &Arc<LogRecord<Application>>)| {
            let has_reason = match self.request(record.update.id) {
                Some(request) => self.is_ready(self.after, request),
                None => {
                    let is_needed = is_tick(record) || self.is.barrier > ordered;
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
            && (records.len() == 1 || bytes_of(records) <= limits.ordered_batch_bytes)
    }

    /// A proposal with several updates needs exactly their bytes. The limits of the models are far from this
    /// size, so the step is tried again with this limit and with one byte less.
    fn fills_bytes(&self) -> bool {
        let Some(fresh) = self.fresh().filter(|fresh| fresh.records.len() > 1) else { return true };
        let records_within = |bytes| {
            let mut node = self.step.node.clone();
            node.limits.ordered_batch_bytes = bytes;
            let mut state = self.before.clone();
            node.handle(&mut state, self.step.input.clone(), &mut Default::default());
            open(&state).map_or(0, |proposal| proposal.records.len())
        };
        let bytes = bytes_of(&fresh.records);
        records_within(bytes) == fresh.records.len()
            && records_within(bytes - 1) == fresh.records.len() - 1
    }

    // ---- barriers ----

    /// Returns the barrier for an update at a position, with the answer or the timeout of this step.
    fn expected_barrier(&self, id: RequestId, position: u64) -> Barrier {
        let earlier = barrier(self.before).filter(|old| (old.id, old.position) == (id, position));
        let Some(mut barrier) = earlier.cloned() else {
            return Barrier { id, position, raised_by: BTreeMap::new(), tries: 1 };
        };
        if let Some((from, Vote::BarrierRaised { position: raised, replica_ts, .. })) =
            self.received()
            && *raised == position
        {
            barrier.raised_by.insert(from, replica_ts.clone());
        }
        let tries = barrier.tries + u8::from(self.has_timed_out());
        Barrier { tries: tries.min(self.step.node.limits.barrier_tries), ..barrier }
    }

    fn is_prepared(&self, barrier: &Barrier) -> bool {
        let is_held =
            |voter| barrier.raised_by.get(voter).is_some_and(|ts| self.replica_ts().covers(ts));
        self.is.barrier >= barrier.position && self.voters.iter().all(is_held)
    }

    /// A leader counts exactly the answers for the position that it prepares.
    fn counts_barriers(&self) -> bool {
        barrier(self.after).is_none_or(|new| *new == self.expected_barrier(new.id, new.position))
    }

    /// An immediate update is proposed alone, after every voter has raised its barrier. It is declined only
    /// after the last try, and never shares a proposal with forced updates.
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

    fn is_everywhere(&self, ts: &Timestamp) -> bool {
        self.voters.iter().all(|voter| self.after.causal.timestamp_table[voter.index()].covers(ts))
    }

    /// The reply to an immediate update leaves only when all voters are known to have it.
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
        sent.any(|(_, message)| matches!(message, Message::UpdateReply { id: of, .. } if *of == id))
    }

    /// Returns whether the client of an ordered update has got its reply, or will get it from this replica.
    fn is_served(&self, id: RequestId) -> bool {
        let is_kept = self.after.sequencer.requests.get(&id).is_some_and(|kept| kept.replies);
        is_kept || self.is_replied(id) || self.after.replica.known(id).finished
    }

    /// A replica keeps an ordered update or replies to it, unless it has a reason to refuse it.
    fn accepts_request(&self) -> bool {
        let (update, is_from_client) = match (self.step.input, self.received()) {
            (Input::Message(Sender::FrontEnd(_), Message::Update(update)), _) => (update, true),
            (_, Some((_, Vote::Forward(update)))) => (update, false),
            _ => return true,
        };
        if Application::order(&update.op) == Order::Causal {
            return true;
        }
        let requests = &self.before.sequencer.requests;
        let is_full = requests.len() >= self.step.node.limits.pending_updates;
        let is_known = is_known(self.before, update.id);
        let reason = if is_known {
            None
        } else if !self.has_entry() {
            Some(Refusal::ReadOnly)
        } else if is_from_client && self.step.is_beyond(&update.prev) {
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
            // Without room, the client has to repeat a request whose reply must wait.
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
        let replica = &self.after.replica;
        let stays = self.before.sequencer.requests.iter().all(|(id, request)| {
            if request.replies {
                return self.is_served(*id);
            }
            self.request(*id).is_some()
                || is_known(self.after, *id)
                || self.is.view != self.was.view
        });
        let leaves = self.after.sequencer.requests.iter().all(|(id, request)| {
            let is_immediate = |op| Application::order(&op) == Order::Immediate;
            let waits = request.replies && replica.decided(*id).is_some_and(is_immediate);
            replica.timestamp_of(*id).is_none_or(|ts| waits && !self.is_everywhere(&ts))
        });
        stays && leaves
    }

    /// The runtime may drop exactly the requests that no vote can finish.
    fn names_stalled_requests(&self) -> bool {
        let requests = self.after.sequencer.requests.values().map(|request| &request.update);
        let stalled = requests.filter(|update| !self.is_ready(self.after, update));
        self.step.node.stalled_requests(self.after).eq(stalled.map(|update| update.id))
    }

    // ---- progress ----

    /// A replica tries to lead only after a timeout, or if it knows no other leader. It forwards only the
    /// requests of its own clients, and a leader hears of a newer view only if there is one.
    fn disturbs_no_leader(&self) -> bool {
        let was = self.was.view;
        let starts_view = self.is.view != was && self.is.view.leader == self.me;
        let has_reason = match self.received() {
            Some((_, Vote::NewView { view })) => view.leader == self.me,
            _ => self.has_timed_out() || was == View::NONE || was.leader == self.me,
        };
        let is_needed = |(_, vote): (ReplicaId, &Vote)| match (vote, self.received()) {
            (Vote::Forward(update), received) => {
                let is_own =
                    self.after.sequencer.requests.get(&update.id).is_none_or(|kept| kept.replies);
                is_own
                    && (matches!(received, None | Some((_, Vote::Forward(_))))
                        || self.is.view != was)
            }
            (Vote::NewView { view }, Some((_, Vote::Propose(old)))) => old.ballot.view < *view,
            _ => true,
        };
        (!starts_view || has_reason) && self.sent().all(is_needed)
    }

    /// Requests get their positions in a circle, from the last proposed one on, so that none waits forever.
    /// They share a proposal where they can, because each vote costs a round trip and a sync.
    fn takes_turns(&self) -> bool {
        let last = self.is.accepted.as_ref().and_then(|accepted| accepted.records.last());
        let requests = self.after.sequencer.requests.values().map(|request| &request.update);
        let mut ready: Vec<_> =
            requests.filter(|update| self.is_ready(self.after, update)).collect();
        let key = |barrier: &Barrier| (barrier.id, barrier.position);
        let prepared = barrier(self.before).map(key);
        let mut in_turn = ready.clone();
        in_turn.sort_by_key(|update| Some(update.id) <= last.map(|record| record.update.id));
        if let Some(new) = barrier(self.after).filter(|new| Some(key(new)) != prepared) {
            return in_turn.first().is_some_and(|first| first.id == new.id);
        }
        let Some(records) = self.fresh().map(|fresh| &fresh.records) else { return true };
        let Some(first) = records.first() else { return false };
        let expected: Vec<_> = match self.request(first.update.id) {
            Some(asked) if !is_immediate(asked) => {
                in_turn.into_iter().take_while(|next| !is_immediate(next)).collect()
            }
            Some(asked) if !is_immediate(&first.update) => {
                ready.retain(|update| update.id >= asked.id);
                ready.into_iter().take_while(|next| is_immediate(next)).collect()
            }
            Some(_) | None => return true,
        };
        let limits = self.step.node.limits;
        let is_full = records.len() == expected.len().min(limits.ordered_batch)
            || limits.ordered_batch_bytes < Limits::STANDARD.ordered_batch_bytes;
        is_full && records.iter().zip(expected).all(|(record, next)| record.update.id == next.id)
    }

    /// A voter answers each message of a leader, and tells the leader of an old view about the new one.
    fn answers_messages(&self) -> bool {
        let Some((from, message)) = self.received() else { return true };
        let mine = self.was.view;
        let corrects = |to| self.sends(to, &Vote::NewView { view: mine });
        match message {
            Vote::NewView { view } if *view < mine => corrects(from),
            Vote::NewView { view } if view.leader == self.me => {
                *view > mine || self.before == self.after
            }
            Vote::NewView { view } => {
                self.is.view == *view && self.sent().any(|(_, m)| matches!(m, Vote::Joined { .. }))
            }
            Vote::Propose(proposal) => {
                let confirms = self.sends(from, &Vote::Accepted { ballot: proposal.ballot });
                let is_kept = self.after.sequencer.offered.as_ref() == Some(proposal);
                if Some(proposal.ballot) == ballot(self.was) {
                    confirms
                } else if proposal.ballot.view < mine {
                    corrects(from)
                } else if Some(proposal.ballot) < ballot(self.was) {
                    true
                } else if self.has_dependencies(proposal) {
                    confirms
                } else {
                    is_kept && self.pulls_from(from)
                }
            }
            Vote::RaiseBarrier { position } => {
                let replica_ts = self.replica_ts().clone();
                self.sends(from, &Vote::BarrierRaised { position: *position, replica_ts, epoch: 0 })
            }
            Vote::BarrierRaised { position, replica_ts, .. } => {
                let counts = barrier(self.before).is_some_and(|own| own.position == *position);
                !counts || self.replica_ts().covers(replica_ts) || self.pulls_from(from)
            }
            Vote::Joined { view, .. } if *view == mine => {
                let waits = matches!(self.after.sequencer.phase, Phase::Candidate { .. });
                let has_majority = self.is_majority(self.answers().len());
                !waits || !has_majority || self.voters.iter().any(|voter| self.pulls_from(*voter))
            }
            Vote::Joined { .. }
            | Vote::Command(_)
            | Vote::Forward(_)
            | Vote::Accepted { .. }
            | Vote::Chosen { .. } => true,
        }
    }

    /// All voters hear of a new view, barrier, proposal or choice, and a leader hears of all requests.
    fn announces_changes(&self) -> bool {
        let view = self.is.view;
        let is_new_view = view != self.was.view;
        let key = |barrier: &Barrier| (barrier.id, barrier.position);
        let prepared =
            barrier(self.after).filter(|new| barrier(self.before).map(key) != Some(key(new)));
        let announced = (is_new_view && view.leader == self.me)
            .then_some(Vote::NewView { view })
            .into_iter()
            .chain(prepared.map(|new| Vote::RaiseBarrier { position: new.position }))
            .chain(self.proposed().map(|proposal| Vote::Propose(Arc::clone(proposal))))
            .chain(self.chosen().map(|chosen| Vote::Chosen { ballot: chosen.ballot }));
        let arrived = match self.step.input {
            Input::Message(_, Message::Update(update)) => Some(update.id),
            _ => None,
        };
        let follows = self.after.sequencer.phase == Phase::Follower;
        let mut forwarded = self.after.sequencer.requests.iter().filter(|(id, _)| {
            follows && (is_new_view || arrived == Some(**id)) && !is_known(self.after, **id)
        });
        announced.into_iter().all(|vote| self.voters.iter().all(|to| self.sends(*to, &vote)))
            && forwarded
                .all(|(_, kept)| self.sends(view.leader, &Vote::Forward(kept.update.clone())))
    }

    /// After a timeout, a follower with work tries to lead, and the others repeat their messages.
    fn handles_timeout(&self) -> bool {
        if !self.has_timed_out() {
            return true;
        }
        let mut voters = self.voters.iter().copied();
        match (&self.before.sequencer.phase, &self.after.sequencer.phase) {
            (Phase::Follower, _) if is_unfinished(self.before) || self.has_work(self.before) => {
                self.is.view > self.was.view && self.is.view.leader == self.me
            }
            (Phase::Candidate { .. }, Phase::Candidate { joined }) => {
                let again = Vote::NewView { view: self.is.view };
                voters.all(|to| joined.contains_key(&to) || self.sends(to, &again))
            }
            (Phase::Candidate { .. }, _) => true,
            (Phase::Leader { proposal: Some(open), accepted_by, .. }, _) => {
                let again = Vote::Propose(Arc::clone(open));
                voters.all(|to| accepted_by.contains(&to) || self.sends(to, &again))
            }
            (Phase::Leader { barrier: Some(Barrier { position, raised_by, .. }), .. }, _) => {
                let is_fetched = |(from, ts)| self.replica_ts().covers(ts) || self.pulls_from(from);
                voters.all(|to| self.sends(to, &Vote::RaiseBarrier { position: *position }))
                    && raised_by.iter().map(|(from, ts)| (*from, ts)).all(is_fetched)
            }
            (Phase::Follower | Phase::Leader { .. }, _) => self.before == self.after,
        }
    }

    /// After news for the vote, no proposal, barrier or request waits without a reason.
    fn is_not_stuck(&self) -> bool {
        let is_news = match self.step.input {
            Input::Message(_, Message::Update(update)) => {
                self.request(update.id).is_some() && !is_known(self.before, update.id)
            }
            _ => {
                self.before.sequencer != self.after.sequencer
                    || self.before.replica.replica_ts() != self.replica_ts()
            }
        };
        let offered = &self.after.sequencer.offered;
        let was_offered = self.before.sequencer.offered.as_ref().filter(|old| {
            let is_current = old.ballot.view >= self.is.view && Some(old.ballot) > ballot(self.is);
            is_current && self.is.view == self.was.view && self.is.accepted == self.was.accepted
        });
        if offered.iter().any(|p| self.has_dependencies(p))
            || was_offered.is_some() && offered.is_none()
        {
            return false;
        }
        let ordered = self.replica_ts().ordered();
        let Phase::Leader { proposal: None, barrier, .. } = &self.after.sequencer.phase else {
            return true;
        };
        if !is_news || self.after.replica.value_ts().ordered() != ordered {
            return true;
        }
        match barrier {
            Some(barrier) => {
                barrier.position == ordered + 1
                    && self.request(barrier.id).is_some_and(|kept| self.is_ready(self.after, kept))
                    && barrier.tries < self.step.node.limits.barrier_tries
                    && !self.is_prepared(barrier)
            }
            None => !self.has_work(self.after) && self.is.barrier <= ordered,
        }
    }

    /// A request that waits for a record makes the replica ask its origin, or the leader for an ordered one.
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
        let from = match prev
            .entries()
            .find(|(origin, count)| *count > self.replica_ts().get(*origin))
        {
            Some((ReplicaId::SEQUENCER, _)) if self.was.view != View::NONE => self.was.view.leader,
            Some((origin, _)) => origin,
            None => return true,
        };
        let pulls = self.step.node.pulls && !self.step.node.is_reader();
        !pulls || !self.voters.contains(&from) || self.pulls_from(from)
    }

    /// The replica waits for the vote while it has work for it. A sign of life of a leader restarts the
    /// timeout, and gossip or further requests do not.
    fn times_the_leader(&self) -> bool {
        let follows = self.after.sequencer.phase == Phase::Follower;
        let waits = match &self.after.sequencer.phase {
            Phase::Follower => is_unfinished(self.after) || self.has_work(self.after),
            Phase::Candidate { .. } => true,
            Phase::Leader { proposal, barrier, .. } => proposal.is_some() || barrier.is_some(),
        };
        let restarts = self.step.fx.start_timers.contains(&Timer::Order);
        let was_follower = self.before.sequencer.phase == Phase::Follower;
        let is_new_view = self.is.view != self.was.view;
        let is_blocked = self.is.barrier > self.replica_ts().ordered();
        let has_position = |id: &RequestId| {
            self.request(*id).is_none() && self.after.replica.timestamp_of(*id).is_some()
        };
        let serves_others = !is_new_view
            && !self.after.sequencer.requests.is_empty()
            && self.before.sequencer.requests.keys().any(has_position);
        let is_alive = self.is.accepted != self.was.accepted
            || serves_others
            || is_new_view && (self.has_work(self.after) || is_blocked || !was_follower)
            || matches!(self.received(), Some((_, Vote::RaiseBarrier { .. })));
        let has_finished = |id| self.request(id).is_none();
        let is_news = is_alive
            || is_new_view
            || self.has_timed_out()
            || is_tick_due(self.after) && !is_tick_due(self.before)
            || self.before.sequencer.requests.keys().copied().any(has_finished);
        let postpones = follows && self.has_work(self.before) && restarts && !is_news;
        let is_impatient = follows && waits && is_alive && !restarts;
        let may_wait = waits || follows && !self.after.sequencer.requests.is_empty();
        self.step.node.awaits_order(self.after) == may_wait && !postpones && !is_impatient
    }

    // ---- the parts of a step ----

    fn has_entry(&self) -> bool {
        self.step.node.membership.has_entry(self.me)
    }

    /// Returns whether this many replicas are more than half of all that vote.
    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.voters.len() + 1
    }

    fn replica_ts(&self) -> &'a Timestamp {
        self.after.replica.replica_ts()
    }

    fn has_dependencies(&self, proposal: &Proposal) -> bool {
        proposal.records.first().is_some_and(|first| self.replica_ts().covers(&first.update.prev))
    }

    fn request(&self, id: RequestId) -> Option<&'a Update<Application>> {
        self.after.sequencer.requests.get(&id).map(|request| &request.update)
    }

    /// Returns whether an update needs a position, and its dependencies are applied.
    fn is_ready(&self, state: &State, update: &Update<Application>) -> bool {
        state.replica.value_ts().covers(&update.prev) && !is_known(state, update.id)
    }

    fn has_work(&self, state: &State) -> bool {
        is_tick_due(state)
            || state
                .sequencer
                .requests
                .values()
                .any(|request| self.is_ready(state, &request.update))
    }

    fn has_timed_out(&self) -> bool {
        *self.step.input == Input::Timer(Timer::Order)
    }

    fn received(&self) -> Option<(ReplicaId, &'a Vote)> {
        match self.step.input {
            Input::Message(Sender::Replica(from), Message::Sequencing(vote)) => Some((*from, vote)),
            _ => None,
        }
    }

    fn sent(&self) -> impl Iterator<Item = (ReplicaId, &'a Vote)> {
        self.step.fx.sends.iter().filter_map(|sent| match sent {
            (Destination::Replica(to), Message::Sequencing(vote)) => Some((*to, vote)),
            _ => None,
        })
    }

    fn sends(&self, to: ReplicaId, vote: &Vote) -> bool {
        self.sent().any(|sent| sent == (to, vote))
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
pub(crate) fn open(state: &State) -> Option<&Proposal> {
    let Phase::Leader { proposal, .. } = &state.sequencer.phase else { return None };
    proposal.as_ref()
}

pub(super) fn barrier(state: &State) -> Option<&Barrier> {
    let Phase::Leader { barrier, .. } = &state.sequencer.phase else { return None };
    barrier.as_ref()
}

fn ballot(votes: &Votes<Application>) -> Option<Ballot> {
    votes.accepted.as_ref().map(|accepted| accepted.ballot)
}

fn bytes_of(records: &[Arc<LogRecord<Application>>]) -> usize {
    let size = |update| postcard::to_allocvec(update).expect("updates can be encoded").len();
    records.iter().map(|record| size(&record.update) + 2).sum()
}

fn last(proposal: &Proposal) -> u64 {
    proposal.records.iter().map(|record| record.key().seq).max().unwrap_or(0)
}

/// Returns whether the replica has accepted a proposal or raised its barrier for a position that it lacks.
pub(crate) fn is_unfinished(state: &State) -> bool {
    let votes = state.replica.votes();
    votes.accepted.iter().map(last).fold(votes.barrier, u64::max)
        > state.replica.replica_ts().ordered()
}

/// Returns whether the replica would refuse a second record of an update.
pub(crate) fn is_known(state: &State, id: RequestId) -> bool {
    let known = state.replica.known(id);
    known.finished || known.executed || known.waiting
}

fn is_tick_due(state: &State) -> bool {
    let ordered = state.replica.replica_ts().ordered();
    state
        .sequencer
        .stopwatch
        .as_ref()
        .is_some_and(|own| !own.due.is_empty() && own.position == ordered)
}

fn is_immediate(update: &Update<Application>) -> bool {
    Application::order(&update.op) == Order::Immediate
}
