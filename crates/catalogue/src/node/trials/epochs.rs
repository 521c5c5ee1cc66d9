//! Trials of changes of the members: messages of other members and epochs, parts of gossip, and requests that
//! depend on a lost update.

use super::{Outcome, STRANGER, Trial, missing_dependency, request, restores::LATER, visit, vote};
use crate::{
    application::{Application, Payload},
    node::vote_step::open,
};
use chinwag_proto::{
    Ballot, Gossip, HeldReplies, Input, MemberEpoch, MemberName, Message, OrderedRequest, Phase,
    Proposal, Refusal, Relation, ReplicaId, Sender, Sequencing, Timer, Timestamp, View,
    WaitingQuery,
};
use std::sync::Arc;

impl Trial<'_> {
    pub(super) fn try_epochs(&self) -> Outcome {
        self.try_lost_dependencies()?;
        self.check_copies_of_leaving()?;
        if let Input::Message(Sender::Replica(from), Message::Gossip(whole)) = &self.input
            && whole.group.sender.timeline == self.before.replica.timeline()
            && (whole.group.sender.epoch > 0 || self.before.replica.epoch() > 0)
        {
            self.check_gossip(*from, whole)?;
            if self.before != self.after {
                self.try_parts(*from, whole)?;
            }
        }
        if self.has_entered() {
            self.try_old_knowledge()?;
            self.try_strangers()?;
        }
        Ok(())
    }

    /// Gossip names each leaving member, whose copy then releases no reply, until the next change.
    fn check_copies_of_leaving(&self) -> Outcome {
        if !self.node.reports_leaves || !self.is_member() {
            return Ok(());
        }
        let replica = &self.after.replica;
        let mut leaving = u16::from(replica.leave().is_some()) << self.node.id.0;
        if replica.changes() == self.before.replica.changes() {
            leaving |= self.before.leaving_peers;
        }
        if let Input::Message(Sender::Replica(from), Message::Gossip(gossip)) = &self.input
            && self.node.relation(replica, *from, gossip.group.sender) == Relation::Member
            && gossip.group.leaving.changes == replica.changes()
        {
            leaving |= gossip.group.leaving.members;
        }
        let is_silent = |sent: &Message<_>| match sent {
            Message::Gossip(own) => own.group.leaving.members != leaving,
            _ => false,
        };
        ensure!(self.has_entered() || !self.sent().any(is_silent), "does not pass on who leaves");

        // Every row covers the empty timestamp, so only a leave can hold this reply.
        let id = visit(Payload::Noop, 0, Timestamp::zero(1)).id;
        let all = self.node.members(replica).replicas;
        let is_held =
            HeldReplies::new(self.node.id, all).hold(id, &Timestamp::zero(1), (), &self.after);
        ensure!(is_held == (leaving != 0), "miscounts the copies while a member leaves");
        Ok(())
    }

    /// Tries gossip as a first fragment, after a lost one, and with a cut that has a missing record. Then
    /// tries it from other epochs, from an unknown member, and at a replica that holds a lost record.
    fn try_parts(&self, from: ReplicaId, whole: &Gossip<Application>) -> Outcome {
        let first = Gossip { complete: false, table: Vec::new(), ..whole.clone() };
        let last = Gossip { ts: whole.ts.with(STRANGER, 1), ..whole.clone() };
        let mut without_cut = last.clone();
        if let Some(group) = &mut without_cut.group.record {
            Arc::make_mut(group).cut.set(STRANGER, 1);
        }
        let table = vec![whole.ts.clone(); self.after.causal.timestamp_table.len()];
        let mut earlier = Gossip { table, ..whole.clone() };
        let mut later = earlier.clone();
        earlier.group.sender.epoch = 0;
        later.group.sender.epoch += 1;
        let mut unknown = Gossip { asks: true, ..whole.clone() };
        unknown.group.sender.generation += 1;
        for part in [first, last, without_cut, earlier, later, unknown.clone()] {
            let step = self.run(self.before.clone(), gossip_of(from, part.clone()));
            step.check_gossip(from, &part)?;
            step.try_lost_dependencies()?;
        }
        let before = &self.before.replica;
        if whole.group.sender.epoch > before.epoch() {
            let step = self.run(self.before.clone(), gossip_of(STRANGER, unknown));
            ensure!(step.has_entered() == self.has_entered(), "takes no group from a new member");
        }
        let gaps = whole.group.record.iter().flat_map(|group| &group.gaps);
        for gap in gaps.filter(|gap| gap.last == before.count_of(gap.origin)) {
            let lost = visit(Payload::Noop, before.period(), Timestamp::zero(1));
            let step = self.again(|state| self.add_record(&mut state.replica, gap.origin, lost));
            let passes = step.has_entered() || step.after.replica.gaps().contains(gap);
            ensure!(!passes, "passes {gap:?} although it holds a record in it");
        }
        Ok(())
    }

    /// A replica learns about its peers only from a whole message of a member, and of no later epoch.
    fn check_gossip(&self, from: ReplicaId, gossip: &Gossip<Application>) -> Outcome {
        let replica = &self.after.replica;
        let group = self.node.group(replica);
        let MemberEpoch { epoch, generation, .. } = gossip.group.sender;
        let is_whole = gossip.complete && replica.replica_ts().covers(&gossip.ts);
        let is_member = group.name_of(from) == Some(MemberName { id: from, generation });
        ensure!(replica.replica_ts().covers(&group.cut), "enters {group} without its records");
        for (name, member) in group.members() {
            let row = name.id.index();
            let old = self.before.causal.timestamp_table.get(row);
            let new = &self.after.causal.timestamp_table[row];
            let confirmed = self.before.epoch_by_peer.get(row).copied().unwrap_or(0);
            let learns = new.weight() > old.map_or(0, Timestamp::weight)
                || self.after.epoch_by_peer[row] > confirmed;
            // The vote can enter a further epoch in the same step.
            let is_current = (self.before.replica.epoch()..=group.epoch).contains(&epoch);
            let may_learn = is_whole
                && (is_member || self.has_entered())
                && (is_current || name.id == from && epoch < group.epoch);
            ensure!(!learns || may_learn, "believes {gossip:?} of epoch {epoch} about {name}");
            let joins = self.node.joins_as(replica, gossip, member.directory).is_some();
            ensure!(
                joins == (is_whole && epoch == group.epoch && epoch > 0),
                "would misjudge its join after {gossip:?}"
            );
        }
        Ok(())
    }

    /// A request that depends on a lost update is refused, whether it arrives later or waits already.
    fn try_lost_dependencies(&self) -> Outcome {
        let [before, after] = [&self.before.replica, &self.after.replica];
        let gaps = after.gaps().iter().filter(|gap| !before.gaps().contains(gap));
        let mut lost: Vec<_> =
            gaps.map(|gap| Timestamp::zero(1).with(gap.origin, gap.last + 1)).collect();
        if after.timeline() != before.timeline() {
            lost.push(Timestamp::zero(1).with(STRANGER, 1));
        }
        for prev in lost {
            let update = visit(Payload::Ordered, after.period_of(self.node.id), prev.clone());
            let id = update.id;
            let query = Message::Query { id, prev: prev.clone(), query: () };
            let waiting = WaitingQuery { prev: prev.clone(), query: () };
            let mut steps = vec![
                self.again(|state| state.causal.waiting.extend([(id, waiting)])),
                self.then(Input::Message(Sender::FrontEnd(id.client), query)),
            ];
            if self.is_member() && after.leave().is_none() {
                let kept = OrderedRequest { update: update.clone(), replies: true };
                steps.push(self.again(|state| state.sequencer.requests.extend([(id, kept)])));
                steps.push(self.then(request(update)));
            }
            let refusal = Message::Refused { id, reason: Refusal::Restored };
            let refuses = |step: &Self| {
                step.sent().any(|sent| *sent == refusal)
                    && !step.after.clone().give_up(id)
                    && step.decided().iter().all(|record| record.update.id != id)
            };
            ensure!(steps.iter().all(refuses), "does not refuse a request after the lost {prev:?}");
        }
        Ok(())
    }

    /// A new epoch keeps nothing of the old vote, and nothing about an entry whose member has changed.
    fn try_old_knowledge(&self) -> Outcome {
        let [old, new] = [&self.before, &self.after].map(|state| self.node.group(&state.replica));
        let mark = missing_dependency();
        for (id, _) in old.places().filter(|(id, _)| old.name_of(*id) != new.name_of(*id)) {
            let Self { after, .. } = self.again(|state| {
                state.causal.timestamp_table[id.index()].merge(&mark);
                state.claimed.insert(id, mark.clone());
            });
            let is_forgotten = !after.causal.timestamp_table[id.index()].covers(&mark)
                && after.claimed.get(&id) != Some(&mark);
            ensure!(is_forgotten, "keeps its knowledge about the earlier member {id:?}");
        }
        let votes = self.after.replica.votes();
        let sequencer = &self.after.sequencer;
        let mut proposals = sequencer.offered.iter().chain(open(&self.after));
        let is_new = proposals.all(|proposal| proposal.ballot.view.epoch() == new.epoch)
            && (votes.view.has_leader() || sequencer.phase == Phase::Follower)
            && (self.is_member() || sequencer.requests.is_empty());
        ensure!(is_new, "continues the vote of epoch {} in epoch {}", old.epoch, new.epoch);
        Ok(())
    }

    /// Messages of removed members and of other timelines, and votes of other epochs, have no effect.
    pub(super) fn try_strangers(&self) -> Outcome {
        let replica = &self.after.replica;
        let group = self.node.group(replica);
        let is_removed = !self.is_member() && !self.node.is_reader();
        let mut inputs = Vec::new();
        for (id, member) in group.places().filter(|(id, _)| *id != self.node.id) {
            let is_present = group.name_of(id).is_some();
            let mut source = replica.clone();
            self.add_record(
                &mut source,
                id,
                visit(Payload::Noop, group.period, Timestamp::zero(1)),
            );
            let mut gossip = Gossip::new(source.log().collect(), source.replica_ts().clone());
            let generation = member.generation + u32::from(is_present && !is_removed);
            gossip.group.sender = MemberEpoch { generation, ..replica.member_epoch() };
            let mut foreign = gossip.clone();
            foreign.group.sender = MemberEpoch {
                timeline: LATER,
                epoch: group.epoch + 1,
                generation: member.generation,
            };
            inputs.push(gossip_of(id, foreign));
            inputs.push(gossip_of(id, gossip));
            if !is_present {
                let pull = Message::Pull { replica_ts: Timestamp::zero(1) };
                inputs.push(Input::Message(Sender::Replica(id), pull));
                inputs.push(Input::Timer(Timer::Gossip { to: id }));
            }
            for epoch in group.epoch - 1..=group.epoch + 1 {
                if epoch != group.epoch || !self.is_member() {
                    let view = View { round: View::first_of(epoch).round + 1, leader: id };
                    let ballot = Ballot { view, count: 1 };
                    let proposal =
                        Proposal { ballot, records: Vec::new(), group: replica.group().cloned() };
                    inputs.push(vote(id, Sequencing::NewView { view }));
                    inputs.push(vote(id, Sequencing::Propose(Arc::new(proposal))));
                }
            }
        }
        for input in inputs {
            let step = self.then(input);
            let is_ignored = step.has_no_effect() && step.fx.start_timers.is_empty();
            ensure!(is_ignored, "follows {:?} in {group}", step.input);
        }
        Ok(())
    }

    /// Tries a step of the vote after a fragment has brought a further ordered record, which is blocked.
    pub(super) fn try_further_position(&self) -> Outcome {
        if self.decided().is_empty() {
            return Ok(());
        }
        // The record must not take the position of one that this step logs.
        let mut logged =
            self.ghost.records().filter(|record| record.origin == ReplicaId::SEQUENCER);
        if logged.any(|record| record.key().seq > self.before.replica.replica_ts().ordered()) {
            return Ok(());
        }
        let update = visit(Payload::Ordered, self.before.replica.period(), missing_dependency());
        let step = self.again(|state| {
            self.add_record(&mut state.replica, ReplicaId::SEQUENCER, update);
        });
        ensure!(step.decided().is_empty(), "decides an update while an earlier one is blocked");
        Ok(())
    }
}

fn gossip_of(from: ReplicaId, gossip: Gossip<Application>) -> Input<Application> {
    Input::Message(Sender::Replica(from), Message::Gossip(gossip))
}
