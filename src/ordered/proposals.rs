//! How the leader decides what to propose next. It batches forced updates, and proposes an immediate update
//! alone, after every member has raised its barrier. `paxos/mod.rs` defines these terms.
//!
//! If a member does not raise its barrier in time, the leader *declines* the immediate update: it fills the
//! position with an operation that has no effect. The limits for batches and tries are in `paxos/mod.rs`.

use crate::{
    Effects, Event, Message, Timer,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    node::{Change, DurableState, ReplicaNode, ReplicaState},
    ordered::{Ballot, Barrier, ConsensusMessage, OrderedRequest, Phase, Proposal, send},
    service::{Order, Service, ServicePanic},
    storage::encoding,
};
use std::{collections::BTreeMap, iter, ops::Bound, sync::Arc};

/// Maximum size of an operation that [`Service::decide`] makes, in bytes. A proposal that fits no message
/// would block all ordered updates.
const DECIDED_BYTES_MAX: usize = 16 << 20;

/// Within a proposal, an encoded record is at most this much longer than its update.
const RECORD_OVERHEAD_BYTES: usize = 2;

impl ReplicaNode {
    /// Proposes a configuration or the next updates, if this replica leads and the last proposal is chosen.
    pub(crate) fn propose_next<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        fx: &mut Effects<S>,
    ) {
        let is_idle = matches!(state.consensus.phase, Phase::Leader { proposal: None, .. });
        if is_idle && self.propose_configuration(state, fx) {
            return;
        }

        let replica = &state.durable;
        let Phase::Leader { proposal: None, barrier, .. } = &mut state.consensus.phase else {
            return;
        };

        // The service decides an update's outcome from the value, so all earlier ordered updates must be
        // applied.
        let ordered = replica.replica_ts().ordered();
        if !replica.has_applied_ordered() {
            return;
        }

        // Abandon an immediate update if another leader has used its position, or if its client has given up.
        let requests = &state.consensus.requests;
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
                self.prepare_immediate(state, id, ordered + 1, fx);
            }
            Some(_) => self.propose_updates(state, next, |_| None, fx),
            // Causal updates wait behind the barrier of an abandoned immediate update. Release them by
            // filling its position with a *fence*, an update without effect.
            None if state.durable.acceptor().is_barrier_open(ordered) => {
                if let Some(fence) = S::fence() {
                    self.propose_own(state, fence, fx);
                }
            }
            None => {}
        }
    }

    /// Proposes an update that the leader has created itself: a tick (see `ticks.rs`) or a fence. Such an
    /// update is valid only for the next position, and is never forwarded.
    fn propose_own<S: Service>(&self, state: &mut ReplicaState<S>, op: S::Op, fx: &mut Effects<S>) {
        let serial = Serial { incarnation: 0, number: state.durable.replica_ts().ordered() + 1 };
        let update = Update {
            id: RequestId { client: ClientId::LEADER, serial },
            period: state.durable.period(),
            acknowledged: serial,
            prev: self.membership.zero(),
            op,
            time_ms: 0,
        };

        self.propose_updates(state, vec![update], |op| Some(op.clone()), fx);
    }

    /// Proposes the immediate update that the leader is preparing if all barriers are raised, or declines it
    /// after the last try.
    fn propose_prepared<S: Service>(&self, state: &mut ReplicaState<S>, fx: &mut Effects<S>) {
        let Phase::Leader { barrier: Some(barrier), .. } = &state.consensus.phase else { return };
        let update = &state.consensus.requests[&barrier.id].update;
        if self.is_prepared(state, barrier) {
            self.propose_updates(state, vec![update.clone()], |_| None, fx);
        } else if barrier.tries >= self.limits.barrier_tries && S::declined(&update.op).is_some() {
            let updates = self.declined_with(state, update);
            self.propose_updates(state, updates, S::declined, fx);
        }
    }

    /// Returns `first` and the immediate updates queued directly behind it, to be declined in one proposal.
    /// Otherwise each would wait for the absent member in turn, and delay forced updates.
    fn declined_with<S: Service>(
        &self,
        state: &ReplicaState<S>,
        first: &Update<S>,
    ) -> Vec<Update<S>> {
        let later = state.consensus.requests.range((Bound::Excluded(first.id), Bound::Unbounded));
        // The next proposal begins after the last of these updates, so no forced update is passed over.
        let others = later
            .map(|(_, request)| &request.update)
            .filter(|update| self.can_be_ordered(&state.durable, update))
            .take_while(|update| {
                S::order(&update.op) == Order::Immediate && S::declined(&update.op).is_some()
            });
        iter::once(first).chain(others).take(self.limits.ordered_batch).cloned().collect()
    }

    /// Returns the updates for the next proposal: an immediate one alone, or several forced ones.
    ///
    /// The search is round-robin, starting after the last proposed update, so that no client starves.
    fn next_requests<S: Service>(&self, state: &ReplicaState<S>) -> Vec<Update<S>> {
        let replica = &state.durable;
        let requests = &state.consensus.requests;
        let accepted = replica.acceptor().accepted.as_ref();
        let last = accepted.and_then(|proposal| Some(proposal.records.last()?.update.id));
        let first = last.map_or(Bound::Unbounded, Bound::Excluded);
        let later = requests.range((first, Bound::Unbounded));
        let earlier = last.into_iter().flat_map(|last| requests.range(..=last));
        let updates = later.chain(earlier).map(|(_, request)| &request.update);

        let mut eligible = updates.filter(|update| self.can_be_ordered(replica, update));
        let Some(first) = eligible.next() else { return Vec::new() };
        let is_forced = |update: &&Update<S>| S::order(&update.op) != Order::Immediate;
        let others = eligible.take_while(|update| is_forced(&first) && is_forced(update));
        iter::once(first).chain(others).take(self.limits.ordered_batch).cloned().collect()
    }

    /// Proposes the first update, and as many more as fit. If `decided` returns an operation, that is the
    /// update's outcome. Otherwise [`Service::decide`] determines it.
    fn propose_updates<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        updates: Vec<Update<S>>,
        decided: fn(&S::Op) -> Option<S::Op>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.durable;
        let mut records = Vec::new();
        let mut so_far = Vec::new();
        let mut bytes = 0;
        let mut decider = replica.value().decider();

        for (position, update) in (replica.replica_ts().ordered() + 1..).zip(updates) {
            let earlier = &so_far[..self.rules.earlier_decisions(so_far.len())];
            if earlier.iter().any(|earlier| (S::STORE_HOOKS.must_follow)(&update.op, earlier)) {
                break;
            }

            let decision = match decided(&update.op) {
                Some(op) => Ok(op),
                None => decide_storable::<S>(&mut decider, earlier, &update.op),
            };

            // If the service panics, the update still gets a position, but has no effect. A refusal would not
            // be final, because another leader may have a copy of the request.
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

            bytes += update.bytes() + RECORD_OVERHEAD_BYTES;
            if bytes > self.limits.ordered_batch_bytes && !records.is_empty() {
                break;
            }
            records.push(Arc::new(LogRecord { origin: ReplicaId::SEQUENCER, ts, update, is_void }));
        }
        drop(decider);

        let view = replica.acceptor().view;
        let Phase::Leader { count, barrier, .. } = &mut state.consensus.phase else { return };
        *count += 1;
        *barrier = None;
        let ballot = Ballot { view, count: *count };
        self.propose(state, Arc::new(Proposal { ballot, records, configuration: None }), fx);
    }

    /// Prepares the immediate update `id` by asking all members to raise their barriers to `position`.
    pub(crate) fn prepare_immediate<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        id: RequestId,
        position: u64,
        fx: &mut Effects<S>,
    ) {
        self.raise_barrier(state, position, fx);
        let Phase::Leader { barrier, .. } = &mut state.consensus.phase else { return };
        *barrier = Some(Barrier { id, position, raised_by: BTreeMap::new(), tries: 1 });

        self.broadcast(&state.durable, ConsensusMessage::RaiseBarrier { position }, fx);
        fx.start_timers.push(Timer::Order);
        self.propose_prepared(state, fx);
    }

    fn raise_barrier<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        position: u64,
        fx: &mut Effects<S>,
    ) {
        if self.rules.raises_barrier(position, state.durable.acceptor().barrier) {
            self.commit(state, Change::RaiseBarrier { position }, fx);
        }
    }

    pub(crate) fn on_raise_barrier<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        from: ReplicaId,
        position: u64,
        fx: &mut Effects<S>,
    ) {
        self.raise_barrier(state, position, fx);
        // If the leader fails now, another replica must take the position.
        fx.start_timers.push(Timer::Order);

        let replica_ts = state.durable.replica_ts().clone();
        let epoch = state.durable.epoch();
        send(from, ConsensusMessage::BarrierRaised { position, replica_ts, epoch }, fx);
    }

    pub(crate) fn on_barrier_raised<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        from: ReplicaId,
        position: u64,
        replica_ts: Timestamp,
        fx: &mut Effects<S>,
    ) {
        let Phase::Leader { barrier: Some(barrier), .. } = &mut state.consensus.phase else {
            return;
        };

        if barrier.position == position {
            let is_behind = !self.rules.has_caught_up(&replica_ts, state.durable.replica_ts());
            barrier.raised_by.insert(from, replica_ts);
            if is_behind {
                self.pull_from(state, from, fx);
            }
            self.propose_next(state, fx);
        }
    }

    /// Returns whether all barriers are raised, and this replica has every update accepted before that.
    pub(crate) fn is_prepared<S: Service>(
        &self,
        state: &ReplicaState<S>,
        barrier: &Barrier,
    ) -> bool {
        let replica_ts = state.durable.replica_ts();
        // If the service has panicked on a record here, peers may still have applied it, so replicas would
        // disagree on whether it precedes the immediate update.
        state.durable.failed_records().next().is_none()
            && !self.rules.barrier_awaits_lost(self.members(&state.durable))
            && self
                .rules
                .is_barrier_complete(barrier.raised_by.len(), self.peers(&state.durable).count())
            && barrier
                .raised_by
                .values()
                .all(|reported| self.rules.has_caught_up(reported, replica_ts))
    }

    /// Retries the request to raise the barriers, and pulls reported updates that have not arrived.
    ///
    /// Members that have already answered get the request too, as a heartbeat. Otherwise they would replace
    /// the leader.
    pub(crate) fn retry_barrier<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        fx: &mut Effects<S>,
    ) {
        let Phase::Leader { barrier: Some(barrier), .. } = &mut state.consensus.phase else {
            return;
        };
        barrier.tries = barrier.tries.saturating_add(1).min(self.limits.barrier_tries);
        let position = barrier.position;
        let raised_by = barrier.raised_by.clone();

        self.broadcast(&state.durable, ConsensusMessage::RaiseBarrier { position }, fx);
        for (peer, reported) in raised_by {
            if !state.durable.replica_ts().covers(&reported) {
                self.pull_from(state, peer, fx);
            }
        }

        fx.start_timers.push(Timer::Order);
        self.propose_next(state, fx);
    }

    /// Returns whether the client may get the reply to a recorded update.
    ///
    /// The reply to an immediate update waits until all members have it, so that no later query at a member
    /// can miss it. Read replicas do not count, so that their absence blocks no client.
    pub(crate) fn may_reply<S: Service>(
        &self,
        replica: &DurableState<S>,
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

    /// Handles the retry of an ordered update that already has a position. It replies again, because the
    /// first reply may have been lost, or keeps the request if the reply must still wait.
    pub(crate) fn on_ordered_duplicate<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        update: Update<S>,
        fx: &mut Effects<S>,
    ) {
        let id = update.id;
        let replica = &state.durable;
        if replica.known(id).finished {
            return;
        }
        let Some(ts) = replica.timestamp_of(id) else { return };

        let requests = &mut state.consensus.requests;
        if self.may_reply(replica, &state.causal.timestamp_table, &update, &ts) {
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
pub(crate) fn assert_storable<S: Service>(op: &S::Op) {
    match encoding::check_request::<S, _>(op).and_then(|()| encoding::size::<S, _>(op)) {
        Ok(bytes) => assert!(
            bytes <= DECIDED_BYTES_MAX,
            "the decided operation has {bytes} bytes, and {DECIDED_BYTES_MAX} are allowed"
        ),
        Err(reason) => panic!("the decided operation cannot be stored and read again: {reason}"),
    }
}
