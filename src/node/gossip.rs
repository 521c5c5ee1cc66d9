//! Gossip in a cluster whose members can change. These handlers ignore removed senders, spread the newest
//! configuration (`membership/configuration.rs`), and keep track of logs that need several messages.
//! `causal/gossip.rs` exchanges the records themselves.
//!
//! `membership/configuration.rs` also defines epochs, cuts and gaps. A *partner* is a peer that gets gossip
//! without asking, and a *pull* is a request for missing records.

use crate::{
    Destination, Effects, Gossip, Message,
    causal::{self, ReplicaId, Timestamp},
    membership::Relation,
    node::{DurableState, ReplicaNode, ReplicaState},
    service::Service,
};

impl ReplicaNode {
    /// Handles gossip from a peer.
    pub fn on_gossip<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        from: ReplicaId,
        mut gossip: Gossip<S>,
        fx: &mut Effects<S>,
    ) {
        let sender = gossip.configuration.sender;
        let relation = |replica: &DurableState<S>| self.relation(replica, from, sender);
        if !self.rules.accepts_gossip(relation(&state.durable)) || self.is_removed(&state.durable) {
            return;
        }
        if gossip.ts.get(self.id) > state.durable.count_of(self.id) {
            return self.report_loss(state, gossip.ts.get(self.id), fx);
        }

        // Entering a newer configuration needs the records of its cut, so merge those first. Each gap that is
        // passed can make more of the records acceptable.
        if let Some(configuration) = &gossip.configuration.record {
            loop {
                causal::ReplicaManager::merge_log(&mut state.durable.causal, &gossip, fx);
                if !self.pass_gaps(state, configuration, fx) {
                    break;
                }
            }
            self.enter_epoch(state, configuration, fx);
        }

        // Update the timestamp table only for a member whose epoch this replica has reached. Otherwise the
        // sender's row may belong to someone else, or the sender may know members that we do not.
        let is_member = relation(&state.durable) == Relation::Member;
        let is_understood = is_member && sender.epoch <= state.durable.epoch();
        let is_complete = gossip.complete;
        let leaving = gossip.configuration.leaving;
        if is_member && self.rules.notes_leave(leaving.changes, state.durable.changes()) {
            state.leaving_peers |= leaving.members;
        }

        gossip.asks &= is_member;
        gossip.complete &= is_understood;
        if !self.rules.takes_table(sender.epoch, state.durable.epoch()) {
            gossip.table.clear();
        }
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.on_gossip(replica, state, from, &gossip, fx);
        });
        let needs_snapshot = self.needs_snapshot(&state.durable, &gossip.configuration);

        let covered = is_understood && state.durable.replica_ts().covers(&gossip.ts);
        if is_member && self.rules.confirms_epoch(is_complete, covered) {
            let confirmed = &mut state.epoch_by_peer[from.index()];
            *confirmed = sender.epoch.max(*confirmed);
        }

        // A log that is too long for one message is sent starting at the first record that the timestamp
        // table does not list for the peer. After a long partition, each side lacks records of the other, so
        // neither updates its table, and both would retransmit the same part forever. Remember what the peer
        // claims to have, so that the next message starts after it.
        let pacing = self.pacing(&state.claimed);
        let is_long = pacing.is_long(&state.durable.causal, self.limits.gossip_records);
        if covered {
            state.claimed.remove(&from);
        } else if is_member && is_complete && is_long {
            state.claimed.insert(from, gossip.ts);
        }

        self.drop_redundant_acks(state);
        self.continue_ordering(state, fx);
        if needs_snapshot {
            // An unfinished consensus round pulls the records that it lacks. This peer has trimmed them, so
            // each answer would only trigger the next pull, in a busy loop.
            let is_pull = |message: &Message<S>| matches!(message, Message::Pull { .. });
            fx.sends.retain(|(to, sent)| *to != Destination::Replica(from) || !is_pull(sent));
        }
    }

    /// Handles a request for missing records.
    pub fn on_pull<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        from: ReplicaId,
        replica_ts: Timestamp,
        fx: &mut Effects<S>,
    ) {
        if self.members(&state.durable).is_member(from) {
            self.causal_step(state, fx, |causal, replica, state, fx| {
                causal.on_pull(replica, state, from, &replica_ts, fx);
            });
        }
    }

    /// Sends gossip to a peer if there is anything to tell it.
    pub fn on_gossip_timer<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        to: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        if self.members(&state.durable).is_member(to) {
            state.causal.pending_acks[to.index()] |= self.lacks_configuration(state, to);
            self.causal_step(state, fx, |causal, replica, state, fx| {
                causal.on_gossip_timer(replica, state, to, fx);
            });
        }
    }

    /// Returns whether a peer needs gossip, because it has not confirmed some records or the configuration,
    /// or because it has asked for an acknowledgement.
    pub fn should_gossip<S: Service>(&self, state: &ReplicaState<S>, to: ReplicaId) -> bool {
        state.causal.pending_acks[to.index()] || self.has_news(state, to)
    }

    /// Cancels the pending acknowledgement to each peer that will get gossip anyway. That gossip serves as
    /// the acknowledgement, and is retransmitted until it arrives.
    pub(crate) fn drop_redundant_acks<S: Service>(&self, state: &mut ReplicaState<S>) {
        for to in self.peers(&state.durable) {
            if state.causal.pending_acks[to.index()] && self.has_news(state, to) {
                state.causal.pending_acks[to.index()] = false;
            }
        }
    }

    fn has_news<S: Service>(&self, state: &ReplicaState<S>, to: ReplicaId) -> bool {
        let causal = self.causal(&state.durable, &state.claimed);
        causal.has_news(&state.durable.causal, &state.causal, to)
            || self.lacks_configuration(state, to)
    }

    /// Returns whether a partner has not confirmed the newest configuration.
    fn lacks_configuration<S: Service>(&self, state: &ReplicaState<S>, to: ReplicaId) -> bool {
        state.epoch_by_peer[to.index()] < state.durable.epoch()
            && self.partners_of(&state.durable).contains(&to)
    }

    /// Returns the members to which the replica sends gossip without being asked.
    pub(crate) fn partners_of<S: Service>(&self, replica: &DurableState<S>) -> causal::Peers {
        if replica.epoch() == 0 {
            causal::Peers::from(self.partners.as_slice())
        } else if self.is_read_replica() {
            causal::Peers::new()
        } else {
            self.peers(replica).collect()
        }
    }
}
