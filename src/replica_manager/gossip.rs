//! Gossip between replicas: when to send it, its content, and its effect on the receiver.

use super::{ManagerState, Relation, ReplicaManager};
use crate::{
    Change, Destination, Effects, Gossip, LogRecord, Message, RecordKey, Replica, ReplicaId,
    Service, Timer, Timestamp,
};
use std::sync::Arc;

/// The part of a long log that the runtime can send to a peer now. A handler reads no other records from
/// disk, because the runtime would drop them. For the peer, they are in fragments that were lost.
#[derive(Clone, Debug)]
pub struct GossipWindow {
    /// The records that the peer has, or that are on their way.
    pub sent: Timestamp,
    /// The origins whose records the peer wants from this replica.
    pub origins: Vec<ReplicaId>,
    /// Maximum number of further records.
    pub records: usize,
    /// Maximum size of their operations in bytes. The last record can exceed it.
    pub bytes: usize,
}

impl ReplicaManager {
    /// Handles gossip from a peer.
    pub fn on_gossip<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        gossip: Gossip<S>,
        fx: &mut Effects<S>,
    ) {
        let relation = |replica: &Replica<S>| self.relation(replica, from, gossip.group.sender);
        if !self.rules.hears(relation(&state.replica)) || self.is_removed(&state.replica) {
            return;
        }
        if gossip.ts.get(self.id) > state.replica.count_of(self.id) {
            return self.report_loss(state, gossip.ts.get(self.id), fx);
        }

        // First add the new records to the log and apply the updates that become ready. If the replica
        // timestamp were merged first, every record would look like a known one.
        self.merge(state, &gossip, fx);
        if let Some(group) = &gossip.group.record {
            while self.pass_gaps(state, group, fx) {
                self.merge(state, &gossip, fx);
            }
            self.enter(state, group, fx);
        }
        let needs_copy = self.needs_copy(&state.replica, &gossip.group);

        // Then learn which records the peer has. The row of any other sender belongs to another member.
        if relation(&state.replica) == Relation::Member {
            self.learn(state, from, gossip);
        }

        self.collect(state, fx);
        self.answer_waiting(state, fx);
        self.drop_needless_receipts(state);
        self.continue_ordering(state, fx);
        if needs_copy {
            // An open vote pulls its missing records. The answer would lack the trimmed ones again, and cause
            // the next pull without a pause.
            let is_pull = |message: &Message<S>| matches!(message, Message::Pull { .. });
            fx.sends.retain(|(to, sent)| *to != Destination::Replica(from) || !is_pull(sent));
        }
    }

    /// Updates the timestamp table with the gossip of a member, whose records this replica has just taken.
    fn learn<S: Service>(&self, state: &mut ManagerState<S>, from: ReplicaId, gossip: Gossip<S>) {
        let known = &state.known_by_peer[from.index()];
        let overtaken = known.covers(&gossip.ts) && *known != gossip.ts;
        state.pending_acks[from.index()] |= self.rules.owes(gossip.asks, overtaken);

        let epoch = gossip.group.sender.epoch;
        let covered =
            state.replica.replica_ts().covers(&gossip.ts) && epoch <= state.replica.epoch();
        let learn = |known: &mut Timestamp, ts: &Timestamp| {
            *known = self.rules.learn(known, ts, gossip.complete, covered);
        };
        learn(&mut state.known_by_peer[from.index()], &gossip.ts);
        if self.rules.confirms_epoch(gossip.complete, covered) {
            let confirmed = &mut state.epoch_by_peer[from.index()];
            *confirmed = epoch.max(*confirmed);
        }
        if self.rules.takes_table(epoch, state.replica.epoch()) {
            for (known, relayed) in state.known_by_peer.iter_mut().zip(&gossip.table) {
                learn(known, relayed);
            }
        }

        // A log that is too long for one message is sent from the first record on that the peer is not known
        // to hold. After a long partition each side lacks records of the other, so neither learns anything,
        // and both would send the same part forever. So the next message starts after the records that the
        // peer reports.
        if gossip.complete && !covered && self.is_long(&state.replica, self.limits.gossip_records) {
            state.claimed.insert(from, gossip.ts);
        } else if covered {
            state.claimed.remove(&from);
        }
    }

    /// A separate acknowledgement is unnecessary if there is news for the peer anyway, because that gossip is
    /// repeated until it has arrived.
    pub(crate) fn drop_needless_receipts<S: Service>(&self, state: &mut ManagerState<S>) {
        for to in self.peers(&state.replica) {
            if state.pending_acks[to.index()] && self.has_own_reason(state, to) {
                state.pending_acks[to.index()] = false;
            }
        }
    }

    fn merge<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        gossip: &Gossip<S>,
        fx: &mut Effects<S>,
    ) {
        let before = state.replica.replica_ts();
        let mut replica_ts = before.clone();
        let mut records = Vec::new();
        for record in &gossip.log {
            let RecordKey { origin, seq } = record.key();
            let next = replica_ts.get(origin) + 1;
            if !self.rules.takes(record.key(), next, &gossip.ts, &record.ts, before) {
                continue;
            }
            replica_ts.set(origin, seq.max(replica_ts.get(origin)));
            if self.rules.keeps(state.replica.has_executed(record.update.id)) {
                records.push(Arc::clone(record));
            }
        }
        for (origin, claimed) in gossip.ts.entries() {
            replica_ts.set(origin, self.rules.new_prefix(replica_ts.get(origin), claimed));
        }
        if replica_ts != *before || !records.is_empty() {
            self.commit(state, Change::Log { replica_ts, records }, fx);
        }
    }

    /// Handles a request for missing records.
    ///
    /// The timestamp in the request does not change the timestamp table. It arrives without the peer's
    /// records, and the table must never be ahead of this replica's log: see `Rules::learn`.
    pub fn on_pull<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        replica_ts: Timestamp,
        fx: &mut Effects<S>,
    ) {
        let is_member = self.members(&state.replica).is_member(from);
        if is_member && !replica_ts.covers(state.replica.replica_ts()) {
            self.send_gossip(state, from, &replica_ts, self.limits.answer_records, fx);
        }
    }

    /// Sends gossip to a peer if there is a reason.
    pub fn on_gossip_timer<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        to: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        if !self.members(&state.replica).is_member(to) {
            return;
        }
        fx.start_timers.push(Timer::Gossip { to });
        // No message need follow a step that has discarded only a part, or a recovery in which a corrected
        // service has applied failed records.
        self.collect(state, fx);
        if self.has_reason(state, to) {
            self.gossip(state, to, fx);
        }
    }

    /// Returns whether there is a reason to send gossip to a peer: news, or a requested acknowledgement.
    ///
    /// News is everything that the peer has not confirmed. Gossip with news is repeated until the peer
    /// confirms it. An acknowledgement is sent once for each request. When all replicas know that all have
    /// everything, no reason is left, and gossip ends.
    pub fn has_reason<S: Service>(&self, state: &ManagerState<S>, to: ReplicaId) -> bool {
        state.pending_acks[to.index()] || self.has_own_reason(state, to)
    }

    fn has_own_reason<S: Service>(&self, state: &ManagerState<S>, to: ReplicaId) -> bool {
        let known = self.known_through(state, to);
        let replica = &state.replica;
        let has_news = self.rules.has_news(&known, replica.replica_ts(), replica.log_len())
            || state.epoch_by_peer[to.index()] < replica.epoch();
        has_news && self.partners_of(replica).any(|partner| partner == to)
    }

    fn partners_of<S: Service>(
        &self,
        replica: &Replica<S>,
    ) -> impl Iterator<Item = ReplicaId> + use<'_, S> {
        let is_founding = replica.epoch() == 0;
        let founding = self.partners.iter().copied().filter(move |_| is_founding);
        founding.chain(self.peers(replica).filter(move |_| !is_founding && !self.is_reader()))
    }

    /// Returns the records that need no further gossip to this peer.
    ///
    /// Normally, these are the records that the peer has. A relaying replica continues until every replica
    /// has its updates, because on a ring only its neighbours report this.
    fn known_through<S: Service>(&self, state: &ManagerState<S>, to: ReplicaId) -> Timestamp {
        let mut known = state.known_by_peer[to.index()].clone();
        if self.relays {
            for peer in self.peers(&state.replica) {
                known.meet(&state.known_by_peer[peer.index()]);
            }
        }
        known
    }

    /// Sends gossip to all partners when a batch is full.
    ///
    /// The batch counts updates that were accepted here. Counting forwarded ones as well would multiply the
    /// messages.
    pub(super) fn send_full_batch<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) {
        if self.batch > 0 && state.unsent >= self.batch {
            state.unsent = 0;
            for to in self.partners_of(&state.replica) {
                let lag = state.replica.count_beyond(&state.known_by_peer[to.index()]);
                if lag <= self.limits.batch_lag {
                    self.gossip(state, to, fx);
                }
            }
        }
    }

    fn gossip<S: Service>(&self, state: &mut ManagerState<S>, to: ReplicaId, fx: &mut Effects<S>) {
        let known = state.known_by_peer[to.index()].clone();
        let mut peer_ts = known.clone();
        if let Some(claimed) = state.claimed.get(&to) {
            peer_ts.merge(claimed);
        }
        self.send_gossip(state, to, &peer_ts, self.limits.gossip_records, fx);
        state.pending_acks[to.index()] = false;
        let replica_ts = state.replica.replica_ts();
        state.known_by_peer[to.index()] = self.rules.known_after_send(&known, replica_ts);
    }

    /// Sends the records that the peer lacks, and the replica timestamp of the same moment.
    ///
    /// If they exceed a limit, the message contains the first ones of each origin. For the receiver, this is
    /// a message of which some fragments were lost.
    fn send_gossip<S: Service>(
        &self,
        state: &ManagerState<S>,
        to: ReplicaId,
        known: &Timestamp,
        records_max: usize,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        let log = self.select(replica, known, records_max);
        let ts = replica.replica_ts().clone();
        let group = Self::group_report(replica, state.epoch_by_peer[to.index()]);
        let asks = !self.known_through(state, to).covers(&ts) || group.record.is_some();
        let table = if self.relays { state.known_by_peer.clone() } else { Vec::new() };
        let gossip = Gossip { log, ts, complete: true, asks, table, group };
        fx.sends.push((Destination::Replica(to), Message::Gossip(gossip)));
    }

    /// Returns the records for a message, ordered by their keys.
    ///
    /// If they do not all fit, the origins take turns, and a record comes after its dependencies. Otherwise,
    /// the whole backlog of one origin could stay blocked in the receiver's memory.
    fn select<S: Service>(
        &self,
        replica: &Replica<S>,
        known: &Timestamp,
        records_max: usize,
    ) -> Vec<Arc<LogRecord<S>>> {
        let replica_ts = replica.replica_ts();
        let is_long = self.is_long(replica, records_max);
        let window = if is_long { self.window.as_ref() } else { None };
        let is_wanted = |origin| window.is_none_or(|window| window.origins.contains(&origin));
        let mut sent = known.clone();
        if let Some(window) = window {
            sent.merge(&window.sent);
        }
        let origins = replica_ts.entries().map(|(origin, count)| (origin, count, sent.get(origin)));
        let origins = origins.filter(|(origin, count, after)| count > after && is_wanted(*origin));
        let queues = origins.map(|(origin, _, after)| {
            let records = replica.records_after(origin, after);
            records.filter(|r| self.rules.lacks(known, r.key(), &r.ts, self.id))
        });
        if !is_long {
            return queues.flatten().collect();
        }
        let queues: Vec<_> = queues.collect();
        sent.merge(replica.discarded());
        // Another peer sends the other origins at the same time, and may be one message behind.
        for (origin, _) in replica_ts.entries().filter(|(origin, _)| !is_wanted(*origin)) {
            sent.set(origin, sent.get(origin).saturating_add(records_max as u64));
        }
        let records_max = window.map_or(records_max, |window| window.records.min(records_max));
        let room = window.map_or(usize::MAX, |window| window.bytes).min(self.limits.gossip_bytes);
        take_in_turns(queues, sent, replica_ts, records_max, room, window.is_some())
    }

    /// Returns whether the log does not fit into a message with this number of records.
    fn is_long<S: Service>(&self, replica: &Replica<S>, records_max: usize) -> bool {
        replica.log_len() > records_max || replica.log_bytes() > self.limits.gossip_bytes
    }
}

/// Takes records from the queue of each origin in turn, each after its dependencies, and sorts them by key.
///
/// The receiver has the records in `sent`, and the sender those in `replica_ts`. With `may_stop`, the
/// result ends before a record whose dependencies are in no queue.
pub(crate) fn take_in_turns<S: Service>(
    queues: impl IntoIterator<Item = impl Iterator<Item = Arc<LogRecord<S>>>>,
    mut sent: Timestamp,
    replica_ts: &Timestamp,
    records_max: usize,
    mut room: usize,
    may_stop: bool,
) -> Vec<Arc<LogRecord<S>>> {
    let mut queues: Vec<_> = queues.into_iter().map(Iterator::peekable).collect();
    let mut log = Vec::new();
    while log.len() < records_max {
        let is_ready = |record: &Arc<LogRecord<S>>| {
            let mut others = record.ts.entries().filter(|(origin, _)| *origin != record.origin);
            others.all(|(origin, count)| count.min(replica_ts.get(origin)) <= sent.get(origin))
        };
        queues.retain_mut(|queue| queue.peek().is_some());
        // False dependencies can form a cycle, in which no record is ready. So each message has at least
        // one record, also if the others wait for another peer.
        let turn = queues.iter_mut().position(|queue| queue.peek().is_some_and(is_ready));
        let Some(turn) = turn.or((!may_stop || log.is_empty()).then_some(0)) else {
            break;
        };
        let next = queues.get_mut(turn).and_then(Iterator::next);
        let Some(record) = next.filter(|record| record.takes_room(&mut room)) else { break };
        sent.set(record.origin, record.key().seq);
        log.push(record);
        queues[turn..].rotate_left(1);
    }
    log.sort_unstable_by_key(|record| record.key());
    log
}
