//! The consensus handlers: electing a leader, accepting its proposals, and learning which ones are chosen.
//! The protocol is a variant of Multi-Paxos with one proposal in flight. `mod.rs` explains views,
//! ballots and barriers, and `ordered/proposals.rs` decides what the leader proposes.
//!
//! The conditions behind `self.rules`, such as the size of a quorum, are mostly in `ordered/rules.rs`.
//! `ordered/ticks.rs` explains ticks.

use crate::{
    Destination, Effects, Message, Refusal, Timer,
    causal::{ReplicaId, RequestId, Update},
    node::{Change, DurableState, ReplicaNode, ReplicaState},
    ordered::{Ballot, ConsensusMessage, ConsensusState, OrderedRequest, Phase, Proposal, View},
    service::Service,
};
use std::{collections::BTreeSet, sync::Arc};

impl ReplicaNode {
    /// Returns whether this replica is a member, and so takes part in consensus.
    pub(crate) fn is_voter<S: Service>(&self, replica: &DurableState<S>) -> bool {
        self.members(replica).has_entry(self.id) && !self.is_removed(replica)
    }

    /// Returns whether this replica and the peers that have answered in the current phase form a quorum.
    fn has_quorum<S: Service>(&self, state: &ReplicaState<S>) -> bool {
        let answers = match &state.consensus.phase {
            Phase::Candidate { joined } => joined.len(),
            Phase::Leader { accepted_by, .. } => accepted_by.len() + 1,
            Phase::Follower => 0,
        };
        self.rules.is_quorum(answers, self.peers(&state.durable).count() + 1)
    }

    pub(crate) fn broadcast<S: Service>(
        &self,
        replica: &DurableState<S>,
        message: ConsensusMessage<S>,
        fx: &mut Effects<S>,
    ) {
        for peer in self.peers(replica) {
            send(peer, message.clone(), fx);
        }
    }

    /// Handles a new ordered update. `replies` is true if it came directly from a client, to which this
    /// replica must reply, and false if a peer forwarded it.
    pub(crate) fn on_ordered_update<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        update: Update<S>,
        replies: bool,
        fx: &mut Effects<S>,
    ) {
        let id = update.id;
        let awaits_tick = state.consensus.phase == Phase::Follower && self.is_tick_due(state);
        let replica = &state.durable;
        let requests = &mut state.consensus.requests;
        let has_room = self.rules.has_room(requests.len(), self.limits.pending_updates);
        if !has_room && !requests.contains_key(&id) {
            if replies {
                fx.refuse(id, Refusal::Overloaded);
            }
            return;
        }

        // Start the leader's timeout when it first has something to order. Later requests must not restart
        // the timer, or a steady stream of them would hide a failed leader.
        let is_eligible = |update| self.can_be_ordered(replica, update);
        if is_eligible(&update)
            && !awaits_tick
            && !requests.values().any(|request| is_eligible(&request.update))
        {
            fx.start_timers.push(Timer::Order);
        }

        let replies = replies || requests.get(&id).is_some_and(|known| known.replies);
        requests.insert(id, OrderedRequest { update: update.clone(), replies });
        self.pull_for(state, &update.prev, fx);

        let view = state.durable.acceptor().view;
        match state.consensus.phase {
            Phase::Leader { .. } => self.propose_next(state, fx),
            Phase::Candidate { .. } => {}
            // A leader that restarts has forgotten its proposals, so it must not continue in its old view.
            Phase::Follower if !view.has_leader() || view.leader == self.id => {
                self.start_view(state, fx);
            }
            Phase::Follower if replies => send(view.leader, ConsensusMessage::Forward(update), fx),
            Phase::Follower => {}
        }
    }

    /// Returns whether an update needs a position, and this replica has applied its dependencies.
    pub(crate) fn can_be_ordered<S: Service>(
        &self,
        replica: &DurableState<S>,
        update: &Update<S>,
    ) -> bool {
        replica.value_ts().covers(&update.prev)
            && !replica.has_lost(&update.prev)
            && !self.has_expired(replica, update)
            && !self.rules.has_position(replica.known(update.id))
    }

    /// Returns whether an update is too old to order. The request identifiers of its period are
    /// garbage-collected, so nobody can tell whether it already has a position.
    fn has_expired<S: Service>(&self, replica: &DurableState<S>, update: &Update<S>) -> bool {
        let is_live = replica
            .configuration()
            .is_none_or(|configuration| configuration.is_period_live(self.rules, update.period));
        !self.rules.may_order(is_live)
    }

    /// Returns the pending ordered updates that wait for something other than consensus: their dependencies
    /// are missing, or their reply waits for an absent member.
    pub fn stalled_requests<'a, S: Service>(
        &'a self,
        state: &'a ReplicaState<S>,
    ) -> impl Iterator<Item = RequestId> + 'a {
        let updates = state.consensus.requests.values().map(|request| &request.update);
        let stalled = updates.filter(|update| !self.can_be_ordered(&state.durable, update));
        stalled.map(|update| update.id)
    }

    /// Handles a consensus message. Messages from other epochs are ignored.
    pub fn on_consensus<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        from: ReplicaId,
        message: ConsensusMessage<S>,
        fx: &mut Effects<S>,
    ) {
        let is_current = |epoch| self.rules.counts_in_epoch(epoch, state.durable.epoch());
        if !self.is_voter(&state.durable) || !message.epoch().is_none_or(is_current) {
            return;
        }

        match message {
            ConsensusMessage::Command(command) => self.on_command(state, from, command, fx),
            ConsensusMessage::Forward(update) => {
                if !self.rules.has_position(state.durable.known(update.id)) {
                    self.on_ordered_update(state, update, /* replies */ false, fx);
                }
            }
            ConsensusMessage::NewView { view } => self.on_new_view(state, from, view, fx),
            ConsensusMessage::Joined { view, accepted } => {
                if view != state.durable.acceptor().view {
                    return;
                }
                if let Phase::Candidate { joined } = &mut state.consensus.phase {
                    joined.insert(from, accepted);
                    self.lead_if_joined(state, fx);
                }
            }
            ConsensusMessage::Propose(proposal) => self.on_proposal(state, proposal, fx),
            ConsensusMessage::Accepted { ballot } => {
                let Phase::Leader { proposal: Some(proposal), accepted_by, .. } =
                    &mut state.consensus.phase
                else {
                    return;
                };
                if proposal.ballot == ballot {
                    accepted_by.insert(from);
                    self.choose_if_accepted(state, fx);
                }
            }
            ConsensusMessage::Chosen { ballot } => {
                let accepted = state.durable.acceptor().accepted.as_ref();
                if accepted.is_some_and(|accepted| accepted.ballot == ballot) {
                    self.record_chosen(state, fx);
                }
            }
            ConsensusMessage::RaiseBarrier { position } => {
                self.on_raise_barrier(state, from, position, fx);
            }
            ConsensusMessage::BarrierRaised { position, replica_ts, .. } => {
                self.on_barrier_raised(state, from, position, replica_ts, fx);
            }
        }
    }

    /// Tries to become the leader.
    pub(crate) fn start_view<S: Service>(&self, state: &mut ReplicaState<S>, fx: &mut Effects<S>) {
        let round = self.rules.next_round(state.durable.acceptor().view, self.id);
        let view = View { round, leader: self.id };
        self.commit(state, Change::JoinView { view }, fx);
        let accepted = state.durable.acceptor().accepted.clone();
        state.consensus.phase = Phase::Candidate { joined: [(self.id, accepted)].into() };

        fx.start_timers.push(Timer::Order);
        self.broadcast(&state.durable, ConsensusMessage::NewView { view }, fx);
        self.lead_if_joined(state, fx);
    }

    /// Promises to follow `view`, unless this replica has already joined a newer one.
    fn on_new_view<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        from: ReplicaId,
        view: View,
        fx: &mut Effects<S>,
    ) {
        let own_view = state.durable.acceptor().view;
        if view < own_view {
            // Tell the sender about the newer view, or it would try to lead the old one forever.
            return send(from, ConsensusMessage::NewView { view: own_view }, fx);
        }

        if view.leader == self.id {
            // After a start from an old copy of its data, a replica can lack a view that it has led.
            if view > own_view {
                self.commit(state, Change::JoinView { view }, fx);
                self.start_view(state, fx);
            }
            return;
        }

        if view > own_view {
            self.commit(state, Change::JoinView { view }, fx);
            self.follow(state, view.leader, fx);
        }
        let accepted = state.durable.acceptor().accepted.clone();
        send(view.leader, ConsensusMessage::Joined { view, accepted }, fx);
    }

    /// Becomes a follower of `leader`, and forwards the requests of this replica's own clients to it.
    fn follow<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        leader: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        let was_leading_round =
            state.consensus.phase != Phase::Follower && self.awaits_order(state);
        self.forward_command(state, leader, fx);
        let wants_proposal = self.wants_new_configuration(state) || self.is_tick_due(state);

        let ConsensusState { phase, deferred_proposal, requests, .. } = &mut state.consensus;
        *phase = Phase::Follower;
        *deferred_proposal = None;
        requests.retain(|_, request| request.replies);
        for request in requests.values() {
            send(leader, ConsensusMessage::Forward(request.update.clone()), fx);
        }

        // Restart the timeout for the new leader. Otherwise, replicas could replace each other without end.
        let is_blocked =
            state.durable.acceptor().is_barrier_open(state.durable.replica_ts().ordered());
        if was_leading_round || is_blocked || wants_proposal || !requests.is_empty() {
            fx.start_timers.push(Timer::Order);
        }
    }

    /// Becomes the leader if a quorum has joined the view.
    ///
    /// The new leader first proposes again the accepted proposal with the highest ballot, because an earlier
    /// leader may have told a client that it was chosen.
    fn lead_if_joined<S: Service>(&self, state: &mut ReplicaState<S>, fx: &mut Effects<S>) {
        let Phase::Candidate { joined } = &state.consensus.phase else { return };
        if !self.has_quorum(state) {
            return;
        }

        let accepted = joined.iter().filter_map(|(peer, last)| Some((*peer, last.as_ref()?)));
        let newest = accepted.reduce(|one, other| {
            let is_newer = self.rules.is_newer(other.1.ballot, one.1.ballot);
            if is_newer { other } else { one }
        });
        let replica_ts = state.durable.replica_ts();
        let unfinished = newest.filter(|(_, last)| {
            last.configuration.is_some()
                || self.rules.is_open(last.last_position(), replica_ts.ordered())
        });

        let mut proposal = None;
        if let Some((peer, unfinished)) = unfinished {
            let missing = unfinished.prev().is_some_and(|prev| !replica_ts.covers(prev));
            if missing {
                return self.pull_from(state, peer, fx);
            }
            let ballot = Ballot { view: state.durable.acceptor().view, count: 1 };
            proposal = Some(Arc::new(Proposal { ballot, ..Proposal::clone(unfinished) }));
        }

        let count = u64::from(proposal.is_some());
        state.consensus.phase =
            Phase::Leader { count, proposal: None, accepted_by: BTreeSet::new(), barrier: None };
        match proposal {
            Some(proposal) => self.propose(state, proposal, fx),
            None => self.propose_next(state, fx),
        }
    }

    /// Asks `peer` for the records that this replica lacks.
    pub(crate) fn pull_from<S: Service>(
        &self,
        state: &ReplicaState<S>,
        peer: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        if peer != self.id {
            let replica_ts = state.durable.replica_ts().clone();
            fx.sends.push((Destination::Replica(peer), Message::Pull { replica_ts }));
        }
    }

    /// Asks all peers to accept `next`, if this replica is the leader.
    pub(crate) fn propose<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        next: Arc<Proposal<S>>,
        fx: &mut Effects<S>,
    ) {
        let Phase::Leader { proposal, accepted_by, .. } = &mut state.consensus.phase else {
            return;
        };
        *proposal = Some(Arc::clone(&next));
        accepted_by.clear();

        fx.start_timers.push(Timer::Order);
        self.broadcast(&state.durable, ConsensusMessage::Propose(next), fx);
        self.choose_if_accepted(state, fx);
    }

    /// Accepts a proposal, unless its ballot is stale or its dependencies are missing.
    fn on_proposal<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        proposal: Arc<Proposal<S>>,
        fx: &mut Effects<S>,
    ) {
        let acceptor = state.durable.acceptor();
        let ballot = proposal.ballot;
        let last = acceptor.accepted.as_ref().map(|accepted| accepted.ballot);
        if !self.rules.may_accept(ballot, acceptor.view, last) {
            if last == Some(ballot) {
                send(ballot.view.leader, ConsensusMessage::Accepted { ballot }, fx);
            } else if ballot.view < acceptor.view {
                // Tell the old leader about the newer view. If it cannot reach its successor, it would
                // otherwise retransmit the proposal forever.
                send(ballot.view.leader, ConsensusMessage::NewView { view: acceptor.view }, fx);
            }
            return;
        }

        // A quorum must hold the dependencies, or the update could never be applied after the loss of the
        // leader.
        let replica_ts = state.durable.replica_ts();
        if !proposal.prev().is_some_and(|prev| self.rules.may_vote(prev, replica_ts)) {
            self.pull_from(state, ballot.view.leader, fx);
            state.consensus.deferred_proposal = Some(proposal);
            return;
        }

        if ballot.view != acceptor.view {
            self.follow(state, ballot.view.leader, fx);
        }
        state.consensus.deferred_proposal = None;
        self.commit(state, Change::Accept { proposal }, fx);
        fx.start_timers.push(Timer::Order);
        send(ballot.view.leader, ConsensusMessage::Accepted { ballot }, fx);
    }

    /// Announces the leader's proposal as chosen once a quorum has accepted it.
    pub(crate) fn choose_if_accepted<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        fx: &mut Effects<S>,
    ) {
        if !self.rules.is_chosen(self.has_quorum(state)) {
            return;
        }

        let Phase::Leader { proposal, .. } = &mut state.consensus.phase else { return };
        let Some(proposal) = proposal.take() else { return };
        let ballot = proposal.ballot;

        // This is the leader's own vote. It is durable before anyone hears that the proposal is chosen.
        self.commit(state, Change::Accept { proposal }, fx);
        self.broadcast(&state.durable, ConsensusMessage::Chosen { ballot }, fx);
        self.record_chosen(state, fx);
    }

    /// Adds the accepted proposal to the log, because it is chosen.
    fn record_chosen<S: Service>(&self, state: &mut ReplicaState<S>, fx: &mut Effects<S>) {
        let accepted = state.durable.acceptor().accepted.as_ref();
        if let Some(configuration) = accepted.and_then(|proposal| proposal.configuration.clone()) {
            return self.adopt_configuration(state, &configuration, fx);
        }

        let replica_ts = state.durable.replica_ts();
        let accepted = state.durable.acceptor().accepted.iter().flat_map(|last| &last.records);
        let new = accepted.filter(|record| {
            let known = state.durable.known(record.update.id);
            self.rules.records_chosen(record.key().seq, replica_ts.ordered(), known)
        });
        let records: Vec<_> = new.cloned().collect();

        if let Some(last) = records.last() {
            let replica_ts = replica_ts.with(ReplicaId::SEQUENCER, last.key().seq);
            self.commit(state, Change::Log { replica_ts, records }, fx);
            self.discard_and_answer(state, fx);
            self.drop_redundant_acks(state);
        }
        self.continue_ordering(state, fx);
    }

    /// Takes the next steps that new log records permit: replies, votes and proposals.
    pub(crate) fn continue_ordering<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.durable;
        let mut has_progress = false;
        state.consensus.requests.retain(|id, request| {
            if replica.causal.is_new(*id) {
                // Refuse an update that depends on a lost one. If it were ordered, its timestamp would lie
                // beyond the gap, and the session would never notice the loss.
                let has_lost_dependency = replica.has_lost(&request.update.prev);
                if has_lost_dependency && request.replies {
                    fx.refuse(*id, Refusal::Restored);
                }
                // Drop an expired update silently. A refusal could be wrong, because it may have been ordered
                // before its identifier was forgotten.
                return !has_lost_dependency && !self.has_expired(replica, &request.update);
            }

            let recorded = replica.timestamp_of(*id);
            let is_recorded = recorded.is_some();
            let ts = if request.replies { recorded } else { None };
            let is_early =
                |ts| !self.may_reply(replica, &state.causal.timestamp_table, &request.update, ts);
            let waits = ts.as_ref().is_some_and(is_early);
            if !waits {
                if let Some(ts) = ts {
                    fx.send_to_front_end(*id, Message::reply_to_update(replica, *id, ts));
                }
                has_progress |= is_recorded;
            }
            waits
        });

        // A newly ordered request shows that the leader is alive, so restart its timeout. A request that was
        // merely abandoned by its client shows nothing.
        if has_progress && !state.consensus.requests.is_empty() {
            fx.start_timers.push(Timer::Order);
        }

        if let Some(deferred) = state.consensus.deferred_proposal.take() {
            self.on_proposal(state, deferred, fx);
        }
        self.lead_if_joined(state, fx);
        self.propose_next(state, fx);
    }

    /// Returns whether [`Timer::Order`] must run, because something waits to be proposed or a consensus round
    /// is unfinished.
    pub fn awaits_order<S: Service>(&self, state: &ReplicaState<S>) -> bool {
        match &state.consensus.phase {
            _ if self.is_removed(&state.durable) => false,
            Phase::Follower => {
                let ordered = state.durable.replica_ts().ordered();
                state.durable.acceptor().has_unfinished_round(ordered)
                    || !state.consensus.requests.is_empty()
                    || self.wants_new_configuration(state)
                    || self.is_tick_due(state)
            }
            Phase::Candidate { .. } => true,
            Phase::Leader { proposal, barrier, .. } => proposal.is_some() || barrier.is_some(),
        }
    }

    /// Handles the consensus timeout. A candidate or leader retransmits its messages, and a follower that has
    /// waited in vain tries to become the leader.
    pub fn on_order_timer<S: Service>(&self, state: &mut ReplicaState<S>, fx: &mut Effects<S>) {
        if self.is_removed(&state.durable) {
            return;
        }

        self.drop_unusable_answers(state);
        let replica = &state.durable;
        let view = state.durable.acceptor().view;
        match &state.consensus.phase {
            Phase::Follower => {
                // No leader can order an update whose dependencies are missing.
                let is_eligible =
                    |request: &OrderedRequest<S>| self.can_be_ordered(replica, &request.update);
                let is_open =
                    replica.acceptor().has_unfinished_round(replica.replica_ts().ordered());
                let has_request = state.consensus.requests.values().any(is_eligible);
                if is_open
                    || has_request
                    || self.wants_new_configuration(state)
                    || self.is_tick_due(state)
                {
                    return self.start_view(state, fx);
                }
                if state.consensus.requests.is_empty() {
                    return;
                }
            }
            Phase::Candidate { joined } => {
                let silent = self.peers(replica).filter(|peer| !joined.contains_key(peer));
                for peer in silent {
                    send(peer, ConsensusMessage::NewView { view }, fx);
                }
                self.lead_if_joined(state, fx);
            }
            Phase::Leader { proposal: Some(proposal), accepted_by, .. } => {
                let silent = self.peers(replica).filter(|peer| !accepted_by.contains(peer));
                for peer in silent {
                    send(peer, ConsensusMessage::Propose(Arc::clone(proposal)), fx);
                }
            }
            Phase::Leader { barrier: Some(_), .. } => return self.retry_barrier(state, fx),
            Phase::Leader { .. } => return,
        }

        fx.start_timers.push(Timer::Order);
    }

    /// Forgets the promises that report a proposal whose dependencies this candidate lacks.
    ///
    /// A candidate with a quorum waits only for such dependencies. The acceptors that hold them may have
    /// failed since, so they must answer again. Any other quorum is just as safe.
    fn drop_unusable_answers<S: Service>(&self, state: &mut ReplicaState<S>) {
        if !self.has_quorum(state) {
            return;
        }

        let Phase::Candidate { joined } = &mut state.consensus.phase else { return };
        let replica_ts = state.durable.replica_ts();
        joined.retain(|voter, accepted| {
            let prev = accepted.as_ref().and_then(|proposal| proposal.prev());
            *voter == self.id || prev.is_none_or(|prev| replica_ts.covers(prev))
        });
    }
}

pub(crate) fn send<S: Service>(to: ReplicaId, message: ConsensusMessage<S>, fx: &mut Effects<S>) {
    fx.sends.push((Destination::Replica(to), Message::Consensus(message)));
}
