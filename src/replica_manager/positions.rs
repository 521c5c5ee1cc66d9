//! How the leader of the vote gives positions to ordered updates: forced ones in batches, and immediate ones
//! after every replica has raised its barrier. `sequencer.rs` explains the vote.

use super::{ManagerState, ReplicaManager, sequencer::send};
use crate::{
    Ballot, Barrier, Change, ClientId, Effects, Event, LogRecord, Message, Order, OrderedRequest,
    Phase, Proposal, Replica, ReplicaId, RequestId, Sequencing, Serial, Service, ServicePanic,
    Timer, Timestamp, Update, encoding,
};
use std::{collections::BTreeMap, iter, ops::Bound, sync::Arc};

/// Maximum size of an operation that [`Service::decide`] makes, in bytes. A proposal that fits no message
/// would block all ordered updates.
const DECIDED_BYTES_MAX: usize = 16 << 20;

impl ReplicaManager {
    /// Proposes a group record or the next updates, if this replica leads and the last proposal is chosen.
    pub(super) fn propose_next<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) {
        let is_idle = matches!(state.sequencer.phase, Phase::Leader { proposal: None, .. });
        if is_idle && self.propose_group(state, fx) {
            return;
        }
        let replica = &state.replica;
        let Phase::Leader { proposal: None, barrier, .. } = &mut state.sequencer.phase else {
            return;
        };
        // The service decides by the value, which must reflect all earlier ordered updates.
        let ordered = replica.replica_ts().ordered();
        if !replica.has_applied_ordered() {
            return;
        }
        // The preparation ends if another leader has used the position, or if the client has given up.
        let requests = &state.sequencer.requests;
        let is_wanted =
            |id| requests.contains_key(&id) && !self.rules.has_position(replica.known(id));
        barrier.take_if(|old| {
            !self.rules.is_barrier_current(old.position, ordered) || !is_wanted(old.id)
        });
        if barrier.is_some() {
            return self.propose_prepared(state, fx);
        }
        let next = self.next_requests(state);
        if let Some(tick) = self.take_tick(state, !next.is_empty(), fx) {
            return self.propose_own(state, tick, fx);
        }
        match next.first() {
            Some(first) if S::order(&first.op) == Order::Immediate => {
                let id = first.id;
                self.prepare(state, id, ordered + 1, fx);
            }
            Some(_) => self.propose_updates(state, next, |_| None, fx),
            // An earlier leader has prepared an immediate update, and causal updates wait for its position.
            None if state.replica.votes().is_barrier_open(ordered) => {
                if let Some(fence) = S::fence() {
                    self.propose_own(state, fence, fx);
                }
            }
            None => {}
        }
    }

    /// Proposes a tick or a fence. It is made for the next position only, and no replica forwards it.
    fn propose_own<S: Service>(&self, state: &mut ManagerState<S>, op: S::Op, fx: &mut Effects<S>) {
        let serial = Serial { incarnation: 0, number: state.replica.replica_ts().ordered() + 1 };
        let update = Update {
            id: RequestId { client: ClientId::LEADER, serial },
            period: state.replica.period(),
            acknowledged: serial,
            prev: self.membership.zero(),
            op,
            time_ms: 0,
        };
        self.propose_updates(state, vec![update], |op| Some(op.clone()), fx);
    }

    /// Proposes the immediate update of the leader's barrier if all barriers are raised, or declines it after
    /// the last try.
    fn propose_prepared<S: Service>(&self, state: &mut ManagerState<S>, fx: &mut Effects<S>) {
        let Phase::Leader { barrier: Some(barrier), .. } = &state.sequencer.phase else { return };
        let update = &state.sequencer.requests[&barrier.id].update;
        if self.is_prepared(state, barrier) {
            self.propose_updates(state, vec![update.clone()], |_| None, fx);
        } else if barrier.tries >= self.limits.barrier_tries && S::declined(&update.op).is_some() {
            let updates = self.declined_with(state, update);
            self.propose_updates(state, updates, S::declined, fx);
        }
    }

    /// Returns an immediate update that is declined, and the further ones that are declined in the same
    /// proposal. Otherwise each of them would wait for the absent replica in turn, and delay forced updates.
    fn declined_with<S: Service>(
        &self,
        state: &ManagerState<S>,
        first: &Update<S>,
    ) -> Vec<Update<S>> {
        let later = state.sequencer.requests.range((Bound::Excluded(first.id), Bound::Unbounded));
        // The next proposal begins after the last of these updates, so no forced update is passed over.
        let others = later
            .map(|(_, request)| &request.update)
            .filter(|update| self.can_have_position(&state.replica, update))
            .take_while(|update| {
                S::order(&update.op) == Order::Immediate && S::declined(&update.op).is_some()
            });
        iter::once(first).chain(others).take(self.limits.ordered_batch).cloned().collect()
    }

    /// Returns the updates for the next proposal: an immediate one alone, or several forced ones.
    ///
    /// They begin after the last update that was proposed, so that every client has its turn.
    fn next_requests<S: Service>(&self, state: &ManagerState<S>) -> Vec<Update<S>> {
        let replica = &state.replica;
        let requests = &state.sequencer.requests;
        let accepted = replica.votes().accepted.as_ref();
        let last = accepted.and_then(|proposal| Some(proposal.records.last()?.update.id));
        let first = last.map_or(Bound::Unbounded, Bound::Excluded);
        let later = requests.range((first, Bound::Unbounded));
        let earlier = last.into_iter().flat_map(|last| requests.range(..=last));
        let updates = later.chain(earlier).map(|(_, request)| &request.update);
        let mut ready = updates.filter(|update| self.can_have_position(replica, update));
        let Some(first) = ready.next() else { return Vec::new() };
        let is_forced = |update: &&Update<S>| S::order(&update.op) != Order::Immediate;
        let others = ready.take_while(|update| is_forced(&first) && is_forced(update));
        iter::once(first).chain(others).take(self.limits.ordered_batch).cloned().collect()
    }

    /// Proposes the first update, and as many further ones as fit. The service decides those for which
    /// `decided` returns no operation.
    fn propose_updates<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        updates: Vec<Update<S>>,
        decided: fn(&S::Op) -> Option<S::Op>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        let mut records = Vec::new();
        let mut so_far = Vec::new();
        let mut bytes = 0;
        let mut decider = replica.value().decider();
        for (position, update) in (replica.replica_ts().ordered() + 1..).zip(updates) {
            let earlier = &so_far[..self.rules.earlier_decisions(so_far.len())];
            let decide = || decide_storable::<S>(&mut decider, earlier, &update.op);
            let decision = decided(&update.op).map_or_else(decide, Ok);
            // The update still gets its position. A refusal would not be final, because another leader can
            // have a copy of the request.
            let is_void = decision.is_err();
            let op = match decision {
                Ok(op) => {
                    so_far.push(op.clone());
                    op
                }
                Err(panic) => {
                    fx.events.push(Event::Panicked(panic));
                    update.op.clone()
                }
            };
            let prev = self.rules.ordered_prev(replica.value_ts(), &update.prev);
            let prev = prev.with(ReplicaId::SEQUENCER, position - 1);
            let ts = prev.with(ReplicaId::SEQUENCER, position);
            let update = Update { prev, op, ..update };
            // Within a proposal, a record is at most two bytes longer than its update.
            bytes += update.bytes() + 2;
            if bytes > self.limits.ordered_batch_bytes && !records.is_empty() {
                break;
            }
            records.push(Arc::new(LogRecord { origin: ReplicaId::SEQUENCER, ts, update, is_void }));
        }
        drop(decider);
        let view = replica.votes().view;
        let Phase::Leader { count, barrier, .. } = &mut state.sequencer.phase else { return };
        *count += 1;
        *barrier = None;
        let ballot = Ballot { view, count: *count };
        self.propose(state, Arc::new(Proposal { ballot, records, group: None }), fx);
    }

    /// Asks all replicas that take updates to raise their barriers.
    pub(super) fn prepare<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        id: RequestId,
        position: u64,
        fx: &mut Effects<S>,
    ) {
        self.raise_barrier(state, position, fx);
        let Phase::Leader { barrier, .. } = &mut state.sequencer.phase else { return };
        *barrier = Some(Barrier { id, position, raised_by: BTreeMap::new(), tries: 1 });
        self.to_voters(&state.replica, Sequencing::RaiseBarrier { position }, fx);
        fx.start_timers.push(Timer::Order);
        self.propose_prepared(state, fx);
    }

    fn raise_barrier<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        position: u64,
        fx: &mut Effects<S>,
    ) {
        if self.rules.raises_barrier(position, state.replica.votes().barrier) {
            self.commit(state, Change::RaiseBarrier { position }, fx);
        }
    }

    pub(super) fn on_raise_barrier<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        position: u64,
        fx: &mut Effects<S>,
    ) {
        self.raise_barrier(state, position, fx);
        // If the leader fails now, another replica must take the position.
        fx.start_timers.push(Timer::Order);
        let replica_ts = state.replica.replica_ts().clone();
        let epoch = state.replica.epoch();
        send(from, Sequencing::BarrierRaised { position, replica_ts, epoch }, fx);
    }

    pub(super) fn on_barrier_raised<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        position: u64,
        replica_ts: Timestamp,
        fx: &mut Effects<S>,
    ) {
        let Phase::Leader { barrier: Some(barrier), .. } = &mut state.sequencer.phase else {
            return;
        };
        if barrier.position == position {
            let is_behind = !self.rules.has_caught_up(&replica_ts, state.replica.replica_ts());
            barrier.raised_by.insert(from, replica_ts);
            if is_behind {
                self.pull_from(state, from, fx);
            }
            self.propose_next(state, fx);
        }
    }

    /// Whether all barriers are raised, and this replica has all updates that were recorded before.
    pub(super) fn is_prepared<S: Service>(
        &self,
        state: &ManagerState<S>,
        barrier: &Barrier,
    ) -> bool {
        let replica_ts = state.replica.replica_ts();
        // Other replicas may have applied a failed record, so it would have no common place in the order.
        state.replica.failed_records().next().is_none()
            && !self.rules.barrier_awaits_lost(self.members(&state.replica))
            && self
                .rules
                .is_barrier_complete(barrier.raised_by.len(), self.peers(&state.replica).count())
            && barrier
                .raised_by
                .values()
                .all(|reported| self.rules.has_caught_up(reported, replica_ts))
    }

    /// Asks all replicas again, and for updates that have not arrived.
    ///
    /// A replica that has answered must also hear that the leader is at work, or it would replace the leader.
    pub(super) fn prepare_again<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) {
        let Phase::Leader { barrier: Some(barrier), .. } = &mut state.sequencer.phase else {
            return;
        };
        barrier.tries = barrier.tries.saturating_add(1).min(self.limits.barrier_tries);
        let position = barrier.position;
        let raised_by = barrier.raised_by.clone();
        self.to_voters(&state.replica, Sequencing::RaiseBarrier { position }, fx);
        for (peer, reported) in raised_by {
            if !state.replica.replica_ts().covers(&reported) {
                self.pull_from(state, peer, fx);
            }
        }
        fx.start_timers.push(Timer::Order);
        self.propose_next(state, fx);
    }

    /// Whether the client can get the reply to a recorded update. After an immediate update, no member
    /// may answer a query without it. Readers do not count, so that their absence blocks no client.
    pub(super) fn is_settled<S: Service>(
        &self,
        replica: &Replica<S>,
        timestamp_table: &[Timestamp],
        update: &Update<S>,
        ts: &Timestamp,
    ) -> bool {
        S::order(&update.op) != Order::Immediate
            || replica.is_void(update.id)
            || S::declined(&update.op).is_some_and(|op| replica.decided(update.id) == Some(op))
            || self
                .peers(replica)
                .all(|peer| self.rules.is_everywhere(&timestamp_table[peer.index()], ts))
    }

    /// Handles a repeated ordered update. It gets a reply, because the first one can have been lost. If the
    /// reply must wait, the update is kept.
    pub(super) fn on_ordered_duplicate<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        update: Update<S>,
        fx: &mut Effects<S>,
    ) {
        let id = update.id;
        let replica = &state.replica;
        if replica.known(id).finished {
            return;
        }
        let Some(ts) = replica.timestamp_of(id) else { return };
        let requests = &mut state.sequencer.requests;
        if self.is_settled(replica, &state.causal.timestamp_table, &update, &ts) {
            fx.send_to_front_end(id, Message::reply_to_update(replica, id, ts));
        } else if self.rules.has_room(requests.len(), self.limits.pending_updates) {
            requests.insert(id, OrderedRequest { update, replies: true });
        }
    }
}

/// Calls [`Service::decide`]. A decision that the journal and the peers could not read counts as a panic of
/// that method.
fn decide_storable<S: Service>(
    decider: impl FnOnce(&[S::Op], &S::Op) -> S::Op,
    so_far: &[S::Op],
    op: &S::Op,
) -> Result<S::Op, ServicePanic> {
    ServicePanic::catch("decide", op, || {
        let decided = decider(so_far, op);
        if decided != *op {
            assert_storable::<S>(&decided);
        }
        decided
    })
}

/// Panics if the journal and the peers could not read an operation that the service has made.
pub(super) fn assert_storable<S: Service>(op: &S::Op) {
    match encoding::check_request::<S, _>(op).and_then(|()| encoding::size::<S, _>(op)) {
        Ok(bytes) => assert!(
            bytes <= DECIDED_BYTES_MAX,
            "the decided operation has {bytes} bytes, and {DECIDED_BYTES_MAX} are allowed"
        ),
        Err(reason) => panic!("the decided operation cannot be stored and read again: {reason}"),
    }
}
