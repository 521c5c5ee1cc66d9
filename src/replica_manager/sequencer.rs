//! The vote on ordered updates, as handlers of a replica. `sequencer.rs` explains the vote.

use super::{ManagerState, ReplicaManager};
use crate::{
    Ballot, Change, Destination, Effects, Message, OrderedRequest, Phase, Proposal, Refusal,
    Replica, ReplicaId, RequestId, Sequencer, Sequencing, Service, Timer, Update, View,
};
use std::{collections::BTreeSet, sync::Arc};

impl ReplicaManager {
    /// Whether this replica takes part in the vote.
    pub(super) fn is_voter<S: Service>(&self, replica: &Replica<S>) -> bool {
        self.members(replica).has_entry(self.id) && !self.is_removed(replica)
    }

    /// Whether the replicas that have answered in the present phase are a majority, including this one.
    fn has_majority<S: Service>(&self, state: &ManagerState<S>) -> bool {
        let answers = match &state.sequencer.phase {
            Phase::Candidate { joined } => joined.len(),
            Phase::Leader { accepted_by, .. } => accepted_by.len() + 1,
            Phase::Follower => 0,
        };
        self.rules.is_majority(answers, self.peers(&state.replica).count() + 1)
    }

    pub(super) fn to_voters<S: Service>(
        &self,
        replica: &Replica<S>,
        message: Sequencing<S>,
        fx: &mut Effects<S>,
    ) {
        for peer in self.peers(replica) {
            send(peer, message.clone(), fx);
        }
    }

    /// Handles an ordered update: one of a client, or one that another replica has forwarded.
    pub(super) fn on_ordered_update<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        update: Update<S>,
        replies: bool,
        fx: &mut Effects<S>,
    ) {
        let id = update.id;
        let awaits_tick = state.sequencer.phase == Phase::Follower && self.is_tick_due(state);
        let replica = &state.replica;
        let requests = &mut state.sequencer.requests;
        let has_room = self.rules.has_room(requests.len(), self.limits.pending_updates);
        if !has_room && !requests.contains_key(&id) {
            return if replies {
                fx.refuse(id, Refusal::Overloaded)
            };
        }
        // The timeout for the leader begins with the first request or tick that it can order. Further
        // requests do not restart it.
        let is_ready = |update| self.can_have_position(replica, update);
        if is_ready(&update)
            && !awaits_tick
            && !requests.values().any(|request| is_ready(&request.update))
        {
            fx.start_timers.push(Timer::Order);
        }
        let replies = replies || requests.get(&id).is_some_and(|known| known.replies);
        requests.insert(id, OrderedRequest { update: update.clone(), replies });
        self.pull_for(state, &update.prev, fx);
        let view = state.replica.votes().view;
        match state.sequencer.phase {
            Phase::Leader { .. } => self.propose_next(state, fx),
            Phase::Candidate { .. } => {}
            // A leader that restarts has forgotten its proposals, so it must not continue in its old view.
            Phase::Follower if !view.has_leader() || view.leader == self.id => {
                self.start_view(state, fx);
            }
            Phase::Follower if replies => send(view.leader, Sequencing::Forward(update), fx),
            Phase::Follower => {}
        }
    }

    /// Returns whether an update needs a position, and this replica has applied its dependencies.
    pub(super) fn can_have_position<S: Service>(
        &self,
        replica: &Replica<S>,
        update: &Update<S>,
    ) -> bool {
        replica.value_ts().covers(&update.prev)
            && !replica.has_lost(&update.prev)
            && !self.has_expired(replica, update)
            && !self.rules.has_position(replica.known(update.id))
    }

    /// Returns whether the replicas have forgotten the identifiers that could show an earlier position of an
    /// update.
    fn has_expired<S: Service>(&self, replica: &Replica<S>, update: &Update<S>) -> bool {
        let is_live = replica.group().is_none_or(|group| group.is_live(self.rules, update.period));
        !self.rules.may_order(is_live)
    }

    /// Returns the ordered updates that this replica keeps although no vote can end their wait: their
    /// dependencies are missing, or their reply waits for an absent replica.
    pub fn stalled_requests<'a, S: Service>(
        &'a self,
        state: &'a ManagerState<S>,
    ) -> impl Iterator<Item = RequestId> + 'a {
        let updates = state.sequencer.requests.values().map(|request| &request.update);
        let stalled = updates.filter(|update| !self.can_have_position(&state.replica, update));
        stalled.map(|update| update.id)
    }

    /// Handles a message of another replica about ordered updates.
    pub fn on_sequencing<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        message: Sequencing<S>,
        fx: &mut Effects<S>,
    ) {
        let is_current = |epoch| self.rules.counts_in_epoch(epoch, state.replica.epoch());
        if !self.is_voter(&state.replica) || !message.epoch().is_none_or(is_current) {
            return;
        }
        match message {
            Sequencing::Command(command) => self.on_command(state, from, command, fx),
            Sequencing::Forward(update) => {
                if !self.rules.has_position(state.replica.known(update.id)) {
                    self.on_ordered_update(state, update, false, fx);
                }
            }
            Sequencing::NewView { view } => self.on_new_view(state, from, view, fx),
            Sequencing::Joined { view, accepted } => {
                if view != state.replica.votes().view {
                    return;
                }
                if let Phase::Candidate { joined } = &mut state.sequencer.phase {
                    joined.insert(from, accepted);
                    self.lead_if_joined(state, fx);
                }
            }
            Sequencing::Propose(proposal) => self.on_proposal(state, proposal, fx),
            Sequencing::Accepted { ballot } => {
                let Phase::Leader { proposal: Some(proposal), accepted_by, .. } =
                    &mut state.sequencer.phase
                else {
                    return;
                };
                if proposal.ballot == ballot {
                    accepted_by.insert(from);
                    self.choose_if_accepted(state, fx);
                }
            }
            Sequencing::Chosen { ballot } => {
                let accepted = state.replica.votes().accepted.as_ref();
                if accepted.is_some_and(|accepted| accepted.ballot == ballot) {
                    self.record_chosen(state, fx);
                }
            }
            Sequencing::RaiseBarrier { position } => {
                self.on_raise_barrier(state, from, position, fx);
            }
            Sequencing::BarrierRaised { position, replica_ts, .. } => {
                self.on_barrier_raised(state, from, position, replica_ts, fx);
            }
        }
    }

    /// Tries to become the leader.
    pub(super) fn start_view<S: Service>(&self, state: &mut ManagerState<S>, fx: &mut Effects<S>) {
        let round = self.rules.next_round(state.replica.votes().view, self.id);
        let view = View { round, leader: self.id };
        self.commit(state, Change::Join { view }, fx);
        let accepted = state.replica.votes().accepted.clone();
        state.sequencer.phase = Phase::Candidate { joined: [(self.id, accepted)].into() };
        fx.start_timers.push(Timer::Order);
        self.to_voters(&state.replica, Sequencing::NewView { view }, fx);
        self.lead_if_joined(state, fx);
    }

    fn on_new_view<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        view: View,
        fx: &mut Effects<S>,
    ) {
        let mine = state.replica.votes().view;
        if view < mine {
            // Otherwise a replica that missed a view would try to lead an old one forever.
            return send(from, Sequencing::NewView { view: mine }, fx);
        }
        if view.leader == self.id {
            // After a start from an old copy of its data, a replica can lack a view that it has led.
            if view > mine {
                self.commit(state, Change::Join { view }, fx);
                self.start_view(state, fx);
            }
            return;
        }
        if view > mine {
            self.commit(state, Change::Join { view }, fx);
            self.follow(state, view.leader, fx);
        }
        let accepted = state.replica.votes().accepted.clone();
        send(view.leader, Sequencing::Joined { view, accepted }, fx);
    }

    /// Another replica leads. Each replica forwards the requests of its own clients to it.
    fn follow<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        leader: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        let was_at_work = state.sequencer.phase != Phase::Follower && self.awaits_order(state);
        self.forward_command(state, leader, fx);
        let wants_record = self.wants_group_record(state) || self.is_tick_due(state);
        let Sequencer { phase, offered, requests, .. } = &mut state.sequencer;
        *phase = Phase::Follower;
        *offered = None;
        requests.retain(|_, request| request.replies);
        for request in requests.values() {
            send(leader, Sequencing::Forward(request.update.clone()), fx);
        }
        // Restart the timeout for the new leader. Otherwise, replicas could replace each other without end.
        let is_blocked =
            state.replica.votes().is_barrier_open(state.replica.replica_ts().ordered());
        if was_at_work || is_blocked || wants_record || !requests.is_empty() {
            fx.start_timers.push(Timer::Order);
        }
    }

    /// Leads if a majority has joined the view, and completes the newest proposal first.
    ///
    /// An earlier leader may have told a client that this proposal is chosen.
    fn lead_if_joined<S: Service>(&self, state: &mut ManagerState<S>, fx: &mut Effects<S>) {
        let Phase::Candidate { joined } = &state.sequencer.phase else { return };
        if !self.has_majority(state) {
            return;
        }
        let accepted = joined.iter().filter_map(|(peer, last)| Some((*peer, last.as_ref()?)));
        let newest = accepted.reduce(|one, other| {
            let is_newer = self.rules.is_newer(other.1.ballot, one.1.ballot);
            if is_newer { other } else { one }
        });
        let replica_ts = state.replica.replica_ts();
        let open = newest.filter(|(_, last)| {
            last.group.is_some() || self.rules.is_open(last.last(), replica_ts.ordered())
        });
        let mut proposal = None;
        if let Some((peer, open)) = open {
            let missing = open.prev().is_some_and(|prev| !replica_ts.covers(prev));
            if missing {
                return self.pull_from(state, peer, fx);
            }
            let ballot = Ballot { view: state.replica.votes().view, count: 1 };
            proposal = Some(Arc::new(Proposal { ballot, ..Proposal::clone(open) }));
        }
        let count = u64::from(proposal.is_some());
        state.sequencer.phase =
            Phase::Leader { count, proposal: None, accepted_by: BTreeSet::new(), barrier: None };
        match proposal {
            Some(proposal) => self.propose(state, proposal, fx),
            None => self.propose_next(state, fx),
        }
    }

    pub(super) fn pull_from<S: Service>(
        &self,
        state: &ManagerState<S>,
        peer: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        if peer != self.id {
            let replica_ts = state.replica.replica_ts().clone();
            fx.sends.push((Destination::Replica(peer), Message::Pull { replica_ts }));
        }
    }

    pub(super) fn propose<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        next: Arc<Proposal<S>>,
        fx: &mut Effects<S>,
    ) {
        let Phase::Leader { proposal, accepted_by, .. } = &mut state.sequencer.phase else {
            return;
        };
        *proposal = Some(Arc::clone(&next));
        accepted_by.clear();
        fx.start_timers.push(Timer::Order);
        self.to_voters(&state.replica, Sequencing::Propose(next), fx);
        self.choose_if_accepted(state, fx);
    }

    fn on_proposal<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        proposal: Arc<Proposal<S>>,
        fx: &mut Effects<S>,
    ) {
        let votes = state.replica.votes();
        let ballot = proposal.ballot;
        let last = votes.accepted.as_ref().map(|accepted| accepted.ballot);
        if !self.rules.may_accept(ballot, votes.view, last) {
            if last == Some(ballot) {
                send(ballot.view.leader, Sequencing::Accepted { ballot }, fx);
            } else if ballot.view < votes.view {
                // Otherwise a leader that cannot reach its successor would repeat the proposal forever.
                send(ballot.view.leader, Sequencing::NewView { view: votes.view }, fx);
            }
            return;
        }
        // A majority must hold the dependencies, or the update could never be applied after the loss of the
        // leader.
        let replica_ts = state.replica.replica_ts();
        if !proposal.prev().is_some_and(|prev| self.rules.may_vote(prev, replica_ts)) {
            self.pull_from(state, ballot.view.leader, fx);
            state.sequencer.offered = Some(proposal);
            return;
        }
        if ballot.view != votes.view {
            self.follow(state, ballot.view.leader, fx);
        }
        state.sequencer.offered = None;
        self.commit(state, Change::Accept { proposal }, fx);
        fx.start_timers.push(Timer::Order);
        send(ballot.view.leader, Sequencing::Accepted { ballot }, fx);
    }

    pub(super) fn choose_if_accepted<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) {
        if !self.rules.is_chosen(self.has_majority(state)) {
            return;
        }
        let Phase::Leader { proposal, .. } = &mut state.sequencer.phase else { return };
        let Some(proposal) = proposal.take() else { return };
        let ballot = proposal.ballot;
        // This is the leader's own vote. It is durable before anyone hears that the proposal is chosen.
        self.commit(state, Change::Accept { proposal }, fx);
        self.to_voters(&state.replica, Sequencing::Chosen { ballot }, fx);
        self.record_chosen(state, fx);
    }

    /// Adds the accepted proposal to the log, because it is chosen.
    fn record_chosen<S: Service>(&self, state: &mut ManagerState<S>, fx: &mut Effects<S>) {
        let accepted = state.replica.votes().accepted.as_ref();
        if let Some(group) = accepted.and_then(|proposal| proposal.group.clone()) {
            return self.follow_chosen(state, &group, fx);
        }
        let replica_ts = state.replica.replica_ts();
        let accepted = state.replica.votes().accepted.iter().flat_map(|last| &last.records);
        let new = accepted.filter(|record| {
            let known = state.replica.known(record.update.id);
            self.rules.records_chosen(record.key().seq, replica_ts.ordered(), known)
        });
        let records: Vec<_> = new.cloned().collect();
        if let Some(last) = records.last() {
            let replica_ts = replica_ts.with(ReplicaId::SEQUENCER, last.key().seq);
            self.commit(state, Change::Log { replica_ts, records }, fx);
            self.collect_and_answer(state, fx);
            self.drop_needless_receipts(state);
        }
        self.continue_ordering(state, fx);
    }

    /// Takes the next steps that new log records permit: replies, votes and proposals.
    pub(super) fn continue_ordering<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        let mut has_progress = false;
        state.sequencer.requests.retain(|id, request| {
            if replica.causal.is_new(*id) {
                // The timestamp of a position would cover the gap, and hide the loss from the session.
                let is_orphan = replica.has_lost(&request.update.prev);
                if is_orphan && request.replies {
                    fx.refuse(*id, Refusal::Restored);
                }
                // An expired update gets no refusal, because this copy of it can have got a position.
                return !is_orphan && !self.has_expired(replica, &request.update);
            }
            let recorded = replica.timestamp_of(*id);
            let is_recorded = recorded.is_some();
            let ts = if request.replies { recorded } else { None };
            let is_early =
                |ts| !self.is_settled(replica, &state.causal.timestamp_table, &request.update, ts);
            let waits = ts.as_ref().is_some_and(is_early);
            if !waits {
                if let Some(ts) = ts {
                    fx.send_to_front_end(*id, Message::reply_to_update(replica, *id, ts));
                }
                has_progress |= is_recorded;
            }
            waits
        });
        // A new position shows that the leader is at work. A request that its client has abandoned does not.
        if has_progress && !state.sequencer.requests.is_empty() {
            fx.start_timers.push(Timer::Order);
        }
        if let Some(offered) = state.sequencer.offered.take() {
            self.on_proposal(state, offered, fx);
        }
        self.lead_if_joined(state, fx);
        self.propose_next(state, fx);
    }

    /// Returns whether [`Timer::Order`] runs: a request or a tick waits, or a vote is open.
    pub fn awaits_order<S: Service>(&self, state: &ManagerState<S>) -> bool {
        match &state.sequencer.phase {
            _ if self.is_removed(&state.replica) => false,
            Phase::Follower => {
                let ordered = state.replica.replica_ts().ordered();
                state.replica.votes().are_unfinished(ordered)
                    || !state.sequencer.requests.is_empty()
                    || self.wants_group_record(state)
                    || self.is_tick_due(state)
            }
            Phase::Candidate { .. } => true,
            Phase::Leader { proposal, barrier, .. } => proposal.is_some() || barrier.is_some(),
        }
    }

    /// Repeats messages that may be lost, or starts a view because the leader does not answer.
    pub fn on_order_timer<S: Service>(&self, state: &mut ManagerState<S>, fx: &mut Effects<S>) {
        if self.is_removed(&state.replica) {
            return;
        }
        self.drop_unusable_answers(state);
        let replica = &state.replica;
        let view = state.replica.votes().view;
        match &state.sequencer.phase {
            Phase::Follower => {
                // No leader can order an update whose dependencies are missing.
                let can_have_position =
                    |request: &OrderedRequest<S>| self.can_have_position(replica, &request.update);
                let is_open = replica.votes().are_unfinished(replica.replica_ts().ordered());
                let has_request = state.sequencer.requests.values().any(can_have_position);
                if is_open
                    || has_request
                    || self.wants_group_record(state)
                    || self.is_tick_due(state)
                {
                    return self.start_view(state, fx);
                }
                if state.sequencer.requests.is_empty() {
                    return;
                }
            }
            Phase::Candidate { joined } => {
                let silent = self.peers(replica).filter(|peer| !joined.contains_key(peer));
                for peer in silent {
                    send(peer, Sequencing::NewView { view }, fx);
                }
                self.lead_if_joined(state, fx);
            }
            Phase::Leader { proposal: Some(proposal), accepted_by, .. } => {
                let silent = self.peers(replica).filter(|peer| !accepted_by.contains(peer));
                let again = || Sequencing::Propose(Arc::clone(proposal));
                for peer in silent {
                    send(peer, again(), fx);
                }
            }
            Phase::Leader { barrier: Some(_), .. } => return self.prepare_again(state, fx),
            Phase::Leader { .. } => return,
        }
        fx.start_timers.push(Timer::Order);
    }

    /// A candidate with a majority waits only for the dependencies of a reported proposal. The voters that
    /// hold them may have failed since, so they must answer again. Any other majority is just as safe.
    fn drop_unusable_answers<S: Service>(&self, state: &mut ManagerState<S>) {
        if !self.has_majority(state) {
            return;
        }
        let Phase::Candidate { joined } = &mut state.sequencer.phase else { return };
        let replica_ts = state.replica.replica_ts();
        joined.retain(|voter, accepted| {
            let prev = accepted.as_ref().and_then(|proposal| proposal.prev());
            *voter == self.id || prev.is_none_or(|prev| replica_ts.covers(prev))
        });
    }
}

pub(super) fn send<S: Service>(to: ReplicaId, message: Sequencing<S>, fx: &mut Effects<S>) {
    fx.sends.push((Destination::Replica(to), Message::Sequencing(message)));
}
