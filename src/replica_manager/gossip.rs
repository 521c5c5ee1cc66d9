//! What the group adds to gossip: who is heard, the group record that travels with it, and long logs.
//! `causal/gossip.rs` has the exchange of records.

use super::{ManagerState, Relation, ReplicaManager};
use crate::{
    Destination, Effects, Gossip, Message, Replica, ReplicaId, Service, Timestamp, causal,
};

impl ReplicaManager {
    /// Handles gossip from a peer.
    pub fn on_gossip<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        mut gossip: Gossip<S>,
        fx: &mut Effects<S>,
    ) {
        let sender = gossip.group.sender;
        let relation = |replica: &Replica<S>| self.relation(replica, from, sender);
        if !self.rules.hears(relation(&state.replica)) || self.is_removed(&state.replica) {
            return;
        }
        if gossip.ts.get(self.id) > state.replica.count_of(self.id) {
            return self.report_loss(state, gossip.ts.get(self.id), fx);
        }
        // The replica can enter a newer group only with the records of its cut.
        if let Some(group) = &gossip.group.record {
            loop {
                causal::ReplicaManager::merge_log(&mut state.replica.causal, &gossip, fx);
                if !self.pass_gaps(state, group, fx) {
                    break;
                }
            }
            self.enter(state, group, fx);
        }

        // The row of any other sender belongs to another member, and a later epoch can have other members.
        let is_member = relation(&state.replica) == Relation::Member;
        let is_understood = is_member && sender.epoch <= state.replica.epoch();
        let is_complete = gossip.complete;
        let leaving = gossip.group.leaving;
        if is_member && self.rules.notes_leave(leaving.changes, state.replica.changes()) {
            state.leaving_peers |= leaving.members;
        }
        gossip.asks &= is_member;
        gossip.complete &= is_understood;
        if !self.rules.takes_table(sender.epoch, state.replica.epoch()) {
            gossip.table.clear();
        }
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.on_gossip(replica, state, from, &gossip, fx);
        });
        let needs_copy = self.needs_copy(&state.replica, &gossip.group);

        let covered = is_understood && state.replica.replica_ts().covers(&gossip.ts);
        if is_member && self.rules.confirms_epoch(is_complete, covered) {
            let confirmed = &mut state.epoch_by_peer[from.index()];
            *confirmed = sender.epoch.max(*confirmed);
        }
        // A log that is too long for one message is sent from the first record on that the peer is not known
        // to hold. After a long partition each side lacks records of the other, so neither learns anything,
        // and both would send the same part forever. So the next message starts after the records that the
        // peer reports.
        let pacing = self.pacing(&state.claimed);
        let is_long = pacing.is_long(&state.replica.causal, self.limits.gossip_records);
        if covered {
            state.claimed.remove(&from);
        } else if is_member && is_complete && is_long {
            state.claimed.insert(from, gossip.ts);
        }

        self.drop_needless_receipts(state);
        self.continue_ordering(state, fx);
        if needs_copy {
            // An open vote pulls its missing records. The answer would lack the trimmed ones again, and cause
            // the next pull without a pause.
            let is_pull = |message: &Message<S>| matches!(message, Message::Pull { .. });
            fx.sends.retain(|(to, sent)| *to != Destination::Replica(from) || !is_pull(sent));
        }
    }

    /// Handles a request for missing records.
    pub fn on_pull<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        replica_ts: Timestamp,
        fx: &mut Effects<S>,
    ) {
        if self.members(&state.replica).is_member(from) {
            self.causal_step(state, fx, |causal, replica, state, fx| {
                causal.on_pull(replica, state, from, &replica_ts, fx);
            });
        }
    }

    /// Sends gossip to a peer if there is a reason.
    pub fn on_gossip_timer<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        to: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        if self.members(&state.replica).is_member(to) {
            state.causal.pending_acks[to.index()] |= self.lacks_group(state, to);
            self.causal_step(state, fx, |causal, replica, state, fx| {
                causal.on_gossip_timer(replica, state, to, fx);
            });
        }
    }

    /// Returns whether there is a reason to send gossip to a peer: records or a group that it has not
    /// confirmed, or a requested acknowledgement.
    pub fn has_reason<S: Service>(&self, state: &ManagerState<S>, to: ReplicaId) -> bool {
        state.causal.pending_acks[to.index()] || self.has_news(state, to)
    }

    /// A separate acknowledgement is unnecessary if there is news for the peer anyway, because that gossip is
    /// repeated until it has arrived.
    pub(crate) fn drop_needless_receipts<S: Service>(&self, state: &mut ManagerState<S>) {
        for to in self.peers(&state.replica) {
            if state.causal.pending_acks[to.index()] && self.has_news(state, to) {
                state.causal.pending_acks[to.index()] = false;
            }
        }
    }

    fn has_news<S: Service>(&self, state: &ManagerState<S>, to: ReplicaId) -> bool {
        let causal = self.causal(&state.replica, &state.claimed);
        causal.has_news(&state.replica.causal, &state.causal, to) || self.lacks_group(state, to)
    }

    /// Returns whether a partner has not confirmed the newest group record.
    fn lacks_group<S: Service>(&self, state: &ManagerState<S>, to: ReplicaId) -> bool {
        state.epoch_by_peer[to.index()] < state.replica.epoch()
            && self.partners_of(&state.replica).contains(&to)
    }

    /// Returns the members to which the replica sends gossip without being asked.
    pub(super) fn partners_of<S: Service>(&self, replica: &Replica<S>) -> causal::Peers {
        if replica.epoch() == 0 {
            causal::Peers::from_slice(&self.partners)
        } else if self.is_reader() {
            causal::Peers::new()
        } else {
            self.peers(replica).collect()
        }
    }
}
