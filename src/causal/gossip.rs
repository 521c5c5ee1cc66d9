//! Agreement: how replica managers update each other.
//!
//! A replica manager sends gossip when a periodic timer fires, when a batch of updates is full, and when a
//! peer *pulls* a missing update. It stops once it knows that its *partners*, the peers to which it gossips
//! unasked, have all of its records.
//!
//! The *origin* of a record is the replica manager that accepted the update from a front end.
//!
//! The *timestamp table* has one row for each replica manager, which counts the records that it is known to
//! have. `pacing.rs` limits the size of a message, and `node/gossip.rs` wraps these handlers for a cluster
//! whose members change.

use super::{Replica, ReplicaManager, VolatileState};
use crate::{
    Destination, Effects, Gossip, Message, Timer,
    causal::{LogRecord, RecordKey, ReplicaId, Timestamp},
    service::Service,
};
use std::sync::Arc;

impl ReplicaManager<'_> {
    /// Handles a gossip message. The textbook lists four tasks:
    ///
    /// 1. merge the arriving log into the local log (`merge_log`);
    /// 2. apply the updates that have become stable, in causal order (`Replica::append`);
    /// 3. discard the records and identifiers that nobody needs any more (`collect`);
    /// 4. merge the replica timestamp with that of the message (`merge_log`, one record at a time).
    pub fn on_gossip<S: Service>(
        &self,
        replica: &mut Replica<S>,
        state: &mut VolatileState<S>,
        from: ReplicaId,
        gossip: &Gossip<S>,
        fx: &mut Effects<S>,
    ) {
        // ANCHOR: on_gossip
        Self::merge_log(replica, gossip, fx);
        Self::update_timestamp_table(replica, state, from, gossip);
        self.collect(replica, state, fx);
        Self::answer_waiting(replica, state, fx);
        // ANCHOR_END: on_gossip
    }

    /// Adds the records that this replica manager does not have yet, and counts them in its replica
    /// timestamp.
    ///
    /// Differs from the textbook, which omits the records with `ts <= replica_ts`, and then merges
    /// `gossip.ts`. A long log travels in fragments, which can be lost. So only the next record of each
    /// origin is taken, and the replica timestamp never counts a record that has not arrived. If nothing was
    /// lost, the result is the same (`docs/learn/corner-cases.md#c8-fragments-overtake-each-other`).
    pub fn merge_log<S: Service>(
        replica: &mut Replica<S>,
        gossip: &Gossip<S>,
        fx: &mut Effects<S>,
    ) {
        let mut replica_ts = replica.replica_ts.clone();
        let mut records = Vec::new();
        for record in &gossip.log {
            let RecordKey { origin, seq } = record.key();
            if seq == replica_ts.get(origin) + 1 && seq <= gossip.ts.get(origin) {
                replica_ts.set(origin, seq);
                records.push(Arc::clone(record));
            }
        }

        if !records.is_empty() {
            Self::append(replica, replica_ts, records, fx);
        }
    }

    /// Notes which records the sender has, and whether it waits for an acknowledgement.
    fn update_timestamp_table<S: Service>(
        replica: &Replica<S>,
        state: &mut VolatileState<S>,
        from: ReplicaId,
        gossip: &Gossip<S>,
    ) {
        if gossip.asks {
            // An old message needs no acknowledgement, because a newer one of its sender has arrived.
            let is_stale = gossip.ts < state.timestamp_table[from.index()];
            state.pending_acks[from.index()] |= !is_stale;
        }

        // Only the last fragment (`complete`) carries the sender's replica timestamp. The sender's row
        // advances only if we have every record that this timestamp counts. Otherwise, garbage collection
        // could forget an identifier while a duplicate of its update is still on its way
        // (`docs/learn/corner-cases.md#c6-a-gap-in-the-records`).
        if gossip.complete && gossip.ts <= replica.replica_ts {
            state.timestamp_table[from.index()].merge(&gossip.ts);
            for (row, relayed) in state.timestamp_table.iter_mut().zip(&gossip.table) {
                row.merge(relayed);
            }
        }
    }

    /// Handles the timer for gossip to a peer. Records are retransmitted until the peer confirms them. An
    /// acknowledgement is sent only once, unless the peer asks for it again.
    pub fn on_gossip_timer<S: Service>(
        &self,
        replica: &mut Replica<S>,
        state: &mut VolatileState<S>,
        to: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        fx.start_timers.push(Timer::Gossip { to });

        // Garbage collection does limited work in each step, so an earlier step may have left some.
        self.collect(replica, state, fx);

        if state.pending_acks[to.index()] || self.has_news(replica, state, to) {
            self.gossip(replica, state, to, fx);
        }
    }

    /// Returns whether a partner has not confirmed all records yet.
    pub fn has_news<S: Service>(
        &self,
        replica: &Replica<S>,
        state: &VolatileState<S>,
        to: ReplicaId,
    ) -> bool {
        self.partners.contains(&to) && !self.is_confirmed(replica, state, to)
    }

    /// Returns whether a peer is known to have all of our records. If timestamp tables are relayed, this must
    /// hold for every peer: on a ring, we hear of distant peers only by continuing to ask our neighbours.
    fn is_confirmed<S: Service>(
        &self,
        replica: &Replica<S>,
        state: &VolatileState<S>,
        to: ReplicaId,
    ) -> bool {
        let has_all = |peer: &ReplicaId| replica.replica_ts <= state.timestamp_table[peer.index()];
        has_all(&to) && (!self.relays || self.peers.iter().all(has_all))
    }

    /// Counts an accepted update, and sends gossip to all partners once the batch is full.
    ///
    /// Updates from gossip do not count, because passing them on immediately would multiply the messages.
    pub(super) fn count_for_batch<S: Service>(
        &self,
        replica: &Replica<S>,
        state: &mut VolatileState<S>,
        fx: &mut Effects<S>,
    ) {
        if self.batch == 0 {
            return;
        }

        state.unsent += 1;
        if state.unsent >= self.batch {
            state.unsent = 0;
            for &to in &self.partners {
                if !self.pacing.is_far_behind(replica, &state.timestamp_table[to.index()]) {
                    self.gossip(replica, state, to, fx);
                }
            }
        }
    }

    /// Asks for gossip if a request depends on an update that has not arrived. The replica manager that
    /// accepted the update is asked. If it is unreachable, the gossip of others brings the update later.
    pub fn pull_missing<S: Service>(
        &self,
        replica: &Replica<S>,
        prev: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        if self.pulls
            && let Some(missing) = prev.first_beyond(&replica.replica_ts)
        {
            let pull = Message::Pull { replica_ts: replica.replica_ts.clone() };
            fx.sends.push((Destination::Replica(missing.origin), pull));
        }
    }

    /// Handles the request of a peer for the records beyond its replica timestamp.
    ///
    /// `peer_ts` is not merged into the timestamp table. A row may count only records that we have too, and a
    /// pull carries none.
    pub fn on_pull<S: Service>(
        &self,
        replica: &Replica<S>,
        state: &VolatileState<S>,
        from: ReplicaId,
        peer_ts: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        let has_all = replica.replica_ts <= *peer_ts;
        if !has_all {
            let log = self.pacing.pulled_records_beyond(peer_ts, replica);
            self.send(replica, state, from, log, fx);
        }
    }

    /// Sends the records that a peer may lack. Its row of the timestamp table is the estimate of what it has.
    ///
    /// The row stays as it is, because the message can be lost
    /// (`docs/learn/corner-cases.md#c7-sent-is-not-received`).
    fn gossip<S: Service>(
        &self,
        replica: &Replica<S>,
        state: &mut VolatileState<S>,
        to: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        let log = self.pacing.records_beyond(&state.timestamp_table[to.index()], replica, to);
        self.send(replica, state, to, log, fx);
        state.pending_acks[to.index()] = false;
    }

    /// Sends a gossip message: records of the log, and the replica timestamp.
    ///
    /// Differs from the textbook: the message can ask for gossip in return. Otherwise the last sender would
    /// never learn that it may discard its records (`docs/learn/corner-cases.md#c14-logs-must-become-empty`).
    fn send<S: Service>(
        &self,
        replica: &Replica<S>,
        state: &VolatileState<S>,
        to: ReplicaId,
        log: Vec<Arc<LogRecord<S>>>,
        fx: &mut Effects<S>,
    ) {
        let mut gossip = Gossip::new(log, replica.replica_ts.clone());
        gossip.asks = !self.is_confirmed(replica, state, to);
        if self.relays {
            gossip.table = state.timestamp_table.clone();
        }

        fx.sends.push((Destination::Replica(to), Message::Gossip(gossip)));
    }
}
