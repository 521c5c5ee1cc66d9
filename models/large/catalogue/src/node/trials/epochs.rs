//! Trials of reconfigurations: messages from non-members and from other epochs, incomplete gossip, and
//! requests that depend on a lost update. A *trial* tries further inputs on a clone of a replica: see
//! `mod.rs`.
//!
//! Each configuration begins an *epoch*, and its *cut* is the timestamp of the records that a replica needs
//! to enter it. A *gap* is a range of sequence numbers that is skipped because their member is lost. Each
//! restore from a backup begins a new *timeline*.

use super::{
    Outcome, Trial, UNKNOWN_REPLICA, consensus_input, missing_dependency, request, restores::LATER,
    trial_update,
};
use crate::{
    application::{Application, Payload},
    node::consensus_step::open_proposal,
};
use chinwag_proto::{
    Gossip, Message, Refusal, Sender, Timer,
    causal::{ReplicaId, Timestamp, WaitingQuery},
    membership::{MemberEpoch, MemberName, Relation},
    node::{HeldReplies, Input},
    ordered::{Ballot, ConsensusMessage, OrderedRequest, Phase, Proposal, View},
};
use std::sync::Arc;

impl Trial<'_> {
    pub(super) fn try_epochs(&self) -> Outcome {
        self.try_lost_dependencies()?;
        self.check_leaving_members()?;

        if let Input::Message(Sender::Replica(from), Message::Gossip(whole)) = &self.input
            && whole.configuration.sender.timeline == self.before.durable.timeline()
            && (whole.configuration.sender.epoch > 0 || self.before.durable.epoch() > 0)
        {
            self.check_gossip(*from, whole)?;
            if self.before != self.after {
                self.try_gossip_variants(*from, whole)?;
            }
        }

        if self.entered_epoch() {
            self.try_old_knowledge()?;
            self.try_foreign_messages()?;
        }
        Ok(())
    }

    /// Gossip names each leaving member until the next reconfiguration. Such a member does not count towards
    /// the replicas that must have an update before its client gets the reply.
    fn check_leaving_members(&self) -> Outcome {
        if !self.node.reports_leaves || !self.is_member() {
            return Ok(());
        }

        let replica = &self.after.durable;
        let mut leaving = u16::from(replica.leave_request().is_some()) << self.node.id.0;
        if replica.changes() == self.before.durable.changes() {
            leaving |= self.before.leaving_peers;
        }
        if let Input::Message(Sender::Replica(from), Message::Gossip(gossip)) = &self.input
            && self.node.relation(replica, *from, gossip.configuration.sender) == Relation::Member
            && gossip.configuration.leaving.changes == replica.changes()
        {
            leaving |= gossip.configuration.leaving.members;
        }

        let is_silent = |sent: &Message<_>| match sent {
            Message::Gossip(own) => own.configuration.leaving.members != leaving,
            _ => false,
        };
        ensure!(self.entered_epoch() || !self.sent().any(is_silent), "does not pass on who leaves");

        // Every peer has the empty timestamp, so only a leaving member can cause this reply to be held.
        let id = trial_update(Payload::Noop, 0, Timestamp::zero(1)).id;
        let all = self.node.members(replica).replicas;
        let is_held =
            HeldReplies::new(self.node.id, all).hold(id, &Timestamp::zero(1), (), &self.after);
        ensure!(
            is_held == (leaving != 0),
            "{} a reply that needs copies at all {all} members, when {} is leaving",
            if is_held { "holds back" } else { "releases" },
            match leaving {
                0 => "none".to_owned(),
                _ => format!("rm{}", leaving.trailing_zeros()),
            }
        );
        Ok(())
    }

    /// Tries variations of a gossip message: as a first fragment, as the last fragment after a lost one, with
    /// a cut that includes a missing record, from other epochs, and from an unknown member. Finally it
    /// delivers the message to a replica that holds a record inside one of its gaps.
    fn try_gossip_variants(&self, from: ReplicaId, whole: &Gossip<Application>) -> Outcome {
        let first = Gossip { complete: false, table: Vec::new(), ..whole.clone() };
        let last = Gossip { ts: whole.ts.with(UNKNOWN_REPLICA, 1), ..whole.clone() };
        let mut without_cut = last.clone();
        if let Some(configuration) = &mut without_cut.configuration.record {
            Arc::make_mut(configuration).cut.set(UNKNOWN_REPLICA, 1);
        }

        let table = vec![whole.ts.clone(); self.after.causal.timestamp_table.len()];
        let mut earlier = Gossip { table, ..whole.clone() };
        let mut later = earlier.clone();
        earlier.configuration.sender.epoch = 0;
        later.configuration.sender.epoch += 1;
        let mut unknown = Gossip { asks: true, ..whole.clone() };
        unknown.configuration.sender.generation += 1;

        for variant in [first, last, without_cut, earlier, later, unknown.clone()] {
            let step = self.run(self.before.clone(), gossip_from(from, variant.clone()));
            step.check_gossip(from, &variant)?;
            step.try_lost_dependencies()?;
        }

        let before = &self.before.durable;
        if whole.configuration.sender.epoch > before.epoch() {
            let step = self.run(self.before.clone(), gossip_from(UNKNOWN_REPLICA, unknown));
            ensure!(
                step.entered_epoch() == self.entered_epoch(),
                "takes no configuration from a new member"
            );
        }

        let gaps = whole.configuration.record.iter().flat_map(|configuration| &configuration.gaps);
        for gap in gaps.filter(|gap| gap.last == before.count_of(gap.origin)) {
            let lost = trial_update(Payload::Noop, before.period(), Timestamp::zero(1));
            let step =
                self.rerun_with(|state| self.add_record(&mut state.durable, gap.origin, lost));
            let passes = step.entered_epoch() || step.after.durable.gaps().contains(gap);
            ensure!(!passes, "passes {gap:?} although it holds a record in it");
        }
        Ok(())
    }

    /// A replica updates its knowledge of its peers only from complete gossip, and only if the sender is a
    /// member that is not in a later epoch.
    fn check_gossip(&self, from: ReplicaId, gossip: &Gossip<Application>) -> Outcome {
        let replica = &self.after.durable;
        let configuration = self.node.configuration(replica);
        let MemberEpoch { epoch, generation, .. } = gossip.configuration.sender;
        let is_whole = gossip.complete && replica.replica_ts().covers(&gossip.ts);
        let is_member = configuration.name_of(from) == Some(MemberName { id: from, generation });
        ensure!(
            replica.replica_ts().covers(&configuration.cut),
            "enters {configuration} without its records"
        );

        for (name, member) in configuration.members() {
            let row = name.id.index();
            let old = self.before.causal.timestamp_table.get(row);
            let new = &self.after.causal.timestamp_table[row];
            let confirmed = self.before.epoch_by_peer.get(row).copied().unwrap_or(0);
            let learns = new.weight() > old.map_or(0, Timestamp::weight)
                || self.after.epoch_by_peer[row] > confirmed;

            // Consensus can move the replica into yet another epoch within the same step.
            let is_current = (self.before.durable.epoch()..=configuration.epoch).contains(&epoch);
            let may_learn = is_whole
                && (is_member || self.entered_epoch())
                && (is_current || name.id == from && epoch < configuration.epoch);
            ensure!(
                !learns || may_learn,
                "notes that {name} has {new:?}, because of gossip that {from:?} sent in epoch {epoch}. \
                 It must not trust that gossip in {configuration}"
            );

            let joins = self.node.joins_as(replica, gossip, member.directory).is_some();
            ensure!(
                joins == (is_whole && epoch == configuration.epoch && epoch > 0),
                "would misjudge its join after {gossip:?}"
            );
        }
        Ok(())
    }

    /// A request that depends on a lost update is refused, whether it arrives later or waits already.
    fn try_lost_dependencies(&self) -> Outcome {
        let [before, after] = [&self.before.durable, &self.after.durable];
        let gaps = after.gaps().iter().filter(|gap| !before.gaps().contains(gap));
        let mut lost: Vec<_> =
            gaps.map(|gap| Timestamp::zero(1).with(gap.origin, gap.last + 1)).collect();
        if after.timeline() != before.timeline() {
            lost.push(Timestamp::zero(1).with(UNKNOWN_REPLICA, 1));
        }

        for prev in lost {
            let update =
                trial_update(Payload::Ordered, after.period_of(self.node.id), prev.clone());
            let id = update.id;
            let query = Message::Query { id, prev: prev.clone(), query: () };
            let waiting = WaitingQuery { prev: prev.clone(), query: () };

            let mut steps = vec![
                self.rerun_with(|state| state.causal.waiting.extend([(id, waiting)])),
                self.then(Input::Message(Sender::FrontEnd(id.client), query)),
            ];
            if self.is_member() && after.leave_request().is_none() {
                let kept = OrderedRequest { update: update.clone(), replies: true };
                steps.push(self.rerun_with(|state| state.consensus.requests.extend([(id, kept)])));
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

    /// In a new epoch, a replica drops the unfinished consensus round of the old one, and all that it knew
    /// about a member that was removed or replaced.
    fn try_old_knowledge(&self) -> Outcome {
        let [old, new] =
            [&self.before, &self.after].map(|state| self.node.configuration(&state.durable));
        let sentinel = missing_dependency();
        for (id, _) in old.entries_by_id().filter(|(id, _)| old.name_of(*id) != new.name_of(*id)) {
            let Self { after, .. } = self.rerun_with(|state| {
                state.causal.timestamp_table[id.index()].merge(&sentinel);
                state.claimed.insert(id, sentinel.clone());
            });
            let is_forgotten = !after.causal.timestamp_table[id.index()].covers(&sentinel)
                && after.claimed.get(&id) != Some(&sentinel);
            ensure!(is_forgotten, "keeps its knowledge about the earlier member {id:?}");
        }

        let acceptor = self.after.durable.acceptor();
        let consensus = &self.after.consensus;
        let mut proposals = consensus.deferred_proposal.iter().chain(open_proposal(&self.after));
        let is_new = proposals.all(|proposal| proposal.ballot.view.epoch() == new.epoch)
            && (acceptor.view.has_leader() || consensus.phase == Phase::Follower)
            && (self.is_member() || consensus.requests.is_empty());
        ensure!(
            is_new,
            "continues the consensus round of epoch {} in epoch {}",
            old.epoch,
            new.epoch
        );
        Ok(())
    }

    /// A replica ignores messages from removed members and from other timelines, and consensus messages from
    /// other epochs.
    pub(super) fn try_foreign_messages(&self) -> Outcome {
        let replica = &self.after.durable;
        let configuration = self.node.configuration(replica);
        let is_removed = !self.is_member() && !self.node.is_read_replica();

        let mut inputs = Vec::new();
        for (id, member) in configuration.entries_by_id().filter(|(id, _)| *id != self.node.id) {
            let is_present = configuration.name_of(id).is_some();
            let mut source = replica.clone();
            self.add_record(
                &mut source,
                id,
                trial_update(Payload::Noop, configuration.period, Timestamp::zero(1)),
            );
            let mut gossip = Gossip::new(source.log().collect(), source.replica_ts().clone());
            let generation = member.generation + u32::from(is_present && !is_removed);
            gossip.configuration.sender = MemberEpoch { generation, ..replica.member_epoch() };

            let mut foreign = gossip.clone();
            foreign.configuration.sender = MemberEpoch {
                timeline: LATER,
                epoch: configuration.epoch + 1,
                generation: member.generation,
            };
            inputs.push(gossip_from(id, foreign));
            inputs.push(gossip_from(id, gossip));

            if !is_present {
                let pull = Message::Pull { replica_ts: Timestamp::zero(1) };
                inputs.push(Input::Message(Sender::Replica(id), pull));
                inputs.push(Input::Timer(Timer::Gossip { to: id }));
            }

            for epoch in configuration.epoch - 1..=configuration.epoch + 1 {
                if epoch != configuration.epoch || !self.is_member() {
                    let view = View { round: View::first_in_epoch(epoch).round + 1, leader: id };
                    let ballot = Ballot { view, count: 1 };
                    let proposal = Proposal {
                        ballot,
                        records: Vec::new(),
                        configuration: replica.configuration().cloned(),
                    };
                    inputs.push(consensus_input(id, ConsensusMessage::NewView { view }));
                    inputs.push(consensus_input(id, ConsensusMessage::Propose(Arc::new(proposal))));
                }
            }
        }

        for input in inputs {
            let step = self.then(input);
            let is_ignored = step.has_no_effect() && step.fx.start_timers.is_empty();
            ensure!(
                is_ignored,
                "acts on {}, which it must ignore in {configuration}",
                describe(&step.input)
            );
        }
        Ok(())
    }

    /// A leader proposes nothing new while an earlier ordered record waits for its dependencies. The trial
    /// adds such a record, as a fragment of gossip could, and reruns the step.
    pub(super) fn try_blocked_predecessor(&self) -> Outcome {
        if self.decided().is_empty() {
            return Ok(());
        }

        // The record must not take the position of one that this step logs.
        let mut logged =
            self.ghost.records().filter(|record| record.origin == ReplicaId::SEQUENCER);
        if logged.any(|record| record.key().seq > self.before.durable.replica_ts().ordered()) {
            return Ok(());
        }

        let update =
            trial_update(Payload::Ordered, self.before.durable.period(), missing_dependency());
        let step = self.rerun_with(|state| {
            self.add_record(&mut state.durable, ReplicaId::SEQUENCER, update);
        });
        ensure!(step.decided().is_empty(), "decides an update while an earlier one is blocked");
        Ok(())
    }
}

fn gossip_from(from: ReplicaId, gossip: Gossip<Application>) -> Input<Application> {
    Input::Message(Sender::Replica(from), Message::Gossip(gossip))
}

/// Describes an input that a replica must ignore.
fn describe(input: &Input<Application>) -> String {
    match input {
        Input::Message(Sender::Replica(from), Message::Gossip(gossip))
            if gossip.configuration.sender.timeline == LATER =>
        {
            format!("gossip that {from:?} has sent after another restore")
        }
        Input::Message(Sender::Replica(from), message) => {
            format!("the message {message:?} from {from:?}")
        }
        Input::Timer(timer) => format!("the timer for {timer:?}"),
        _ => format!("{input:?}"),
    }
}
