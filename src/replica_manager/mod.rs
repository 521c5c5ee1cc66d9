//! The replica: one handler for each input.
//!
//! A handler gets the constants (`self`), the variables (`state`), an input, and a place for its effects. It
//! is one atomic step. It does not depend on time, randomness or hash order, and it cannot fail: invalid
//! input was rejected before, or is answered with a refusal.

mod absences;
mod changes;
mod gossip;
mod positions;
mod sequencer;
mod ticks;

pub use changes::Relation;
pub use gossip::GossipWindow;
pub(super) use gossip::take_in_turns;
pub use ticks::{TICK_INTERVAL_MS, TICK_MS_MAX};

use super::{
    Change, Destination, Effects, Event, Limits, LogRecord, Membership, Message, Order, Refusal,
    Replica, ReplicaId, RequestId, Rules, Sequencer, Service, ServicePanic, Timer, Timestamp,
    Update,
    rules::{self, Repeat},
    validate,
};
use crate::Hashable;
use derive_where::derive_where;
use std::{collections::BTreeMap, sync::Arc};

/// The size of the answers to blocked queries in one step, in bytes. Further answers count as lost, and their
/// clients ask again. Otherwise, one update could make the replica copy a large value thousands of times.
const RELEASED_BYTES_MAX: usize = 32 << 20;

/// The identity and the settings of a replica. No handler changes them.
#[derive(Clone, Debug)]
pub struct ReplicaManager {
    /// The number of this replica in the group.
    pub id: ReplicaId,
    /// The founding members. They count only until the first group record: see [`ReplicaManager::members`].
    pub membership: Membership,
    /// The addresses of the founding members, for the first group record. Empty in models.
    pub addresses: Vec<String>,
    /// Founding members to which the replica sends gossip without being asked. After a change, it sends to
    /// all.
    pub partners: Vec<ReplicaId>,
    /// Number of accepted updates after which gossip is sent at once. With zero, only the timer sends gossip.
    pub batch: u32,
    /// Whether it requests missing records that a client's request depends on.
    pub pulls: bool,
    /// Whether it forwards its timestamp table. This is necessary if not every replica sends gossip to every
    /// other.
    pub relays: bool,
    /// Limits for blocked requests and for messages.
    pub limits: Limits,
    /// Further limits for the gossip of the next step, which the runtime sets from the state of its link.
    pub window: Option<GossipWindow>,
    /// The members that lead the vote in the place of this one. Empty, unless the runtime has found that they
    /// agree on another value.
    pub deputies: Vec<ReplicaId>,
    rules: &'static Rules,
}

/// The variables of a replica. Only `replica` survives a crash.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct ManagerState<S: Service> {
    /// The durable state.
    pub replica: Replica<S>,
    /// Timestamp table: the records that each replica is known to have.
    ///
    /// Each row is a lower bound of the replica's timestamp, now and later, because the replica sent it
    /// itself and does not lose data.
    pub known_by_peer: Vec<Timestamp>,
    /// The epoch that each replica has confirmed. This replica has all records that the peer had by then.
    pub epoch_by_peer: Vec<u64>,
    /// Queries that are blocked on missing dependencies.
    pub waiting: BTreeMap<RequestId, WaitingQuery<S>>,
    /// Peers that have asked for an acknowledgement since the last gossip to them.
    pub pending_acks: Vec<bool>,
    /// Updates that were accepted here since the last full batch.
    pub unsent: u32,
    /// The vote on ordered updates.
    pub sequencer: Sequencer<S>,
    /// The latest timestamps that peers reported but that did not change the table. Only while the log is too
    /// long for one message: see [`ReplicaManager::on_gossip`].
    pub claimed: BTreeMap<ReplicaId, Timestamp>,
}

impl<S: Service> ManagerState<S> {
    /// Drops a blocked query or a kept ordered update, as if the request had been lost. Returns whether the
    /// replica had it. A client that still waits repeats its request.
    pub fn give_up(&mut self, id: RequestId) -> bool {
        let is_query = self.waiting.remove(&id).is_some();
        self.sequencer.requests.remove(&id).is_some() || is_query
    }
}

/// A blocked query.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct WaitingQuery<S: Service> {
    /// The dependencies, which the answer must reflect.
    pub prev: Timestamp,
    /// The content of the query.
    pub query: S::Query,
}

/// How an update relates to a replica, apart from its operation and from all limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateClass {
    /// The replica can record the update under its entry `origin`.
    New {
        /// The entry of this replica in timestamps.
        origin: ReplicaId,
    },
    /// The replica knows the update already.
    Duplicate,
    /// The replica records no updates.
    ReadOnly,
    /// The period of the update is too far from that of the replica.
    OutsideWindow,
    /// The update depends on more records with the replica's entry `origin` than the replica has made.
    Implausible {
        /// The entry of this replica in timestamps.
        origin: ReplicaId,
    },
}

impl ReplicaManager {
    /// Creates a replica that sends gossip to all others, one message for each peer and interval.
    ///
    /// A reader sends no gossip, because it has no updates of its own.
    pub fn new(id: ReplicaId, membership: Membership) -> Self {
        let partners = if membership.has_entry(id) {
            membership.members().filter(|peer| *peer != id).collect()
        } else {
            Vec::new()
        };
        let limits = Limits::STANDARD;
        let rules = &rules::STANDARD;
        Self {
            id,
            membership,
            addresses: Vec::new(),
            partners,
            batch: 0,
            pulls: true,
            relays: false,
            limits,
            window: None,
            deputies: Vec::new(),
            rules,
        }
    }

    /// Returns the same replica with other rules, to seed a bug.
    pub fn with_rules(self, rules: &'static Rules) -> Self {
        Self { rules, ..self }
    }

    /// Returns the rules of the protocol that this replica follows.
    pub fn rules(&self) -> &'static Rules {
        self.rules
    }

    /// Starts for the first time, with an empty `saved` state, or after a crash.
    ///
    /// The knowledge about peers is lost in a crash. The replica remembers only the discarded records that
    /// every member has. A lower start value is safe and only costs repeated gossip.
    pub fn start<S: Service>(&self, saved: Replica<S>, fx: &mut Effects<S>) -> ManagerState<S> {
        fx.start_timers.extend(self.peers(&saved).map(|to| Timer::Gossip { to }));
        let membership = self.members(&saved);
        let members = usize::from(membership.replicas);
        let known = |peer| {
            if membership.is_member(peer) {
                self.rules.knows_at_start(saved.everywhere(), saved.discarded(), saved.replica_ts())
            } else {
                membership.zero()
            }
        };
        let state = ManagerState {
            known_by_peer: membership.places().map(known).collect(),
            epoch_by_peer: vec![0; members],
            waiting: BTreeMap::new(),
            pending_acks: vec![false; members],
            unsent: 0,
            sequencer: Sequencer::default(),
            claimed: BTreeMap::new(),
            replica: saved,
        };
        if self.awaits_order(&state) {
            fx.start_timers.push(Timer::Order);
        }
        state
    }

    /// Handles an update from a client.
    pub fn on_update<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        update: Update<S>,
        fx: &mut Effects<S>,
    ) {
        let id = update.id;
        let origin = match self.classify(&state.replica, &update) {
            UpdateClass::New { origin } => origin,
            UpdateClass::Duplicate => return self.on_duplicate(state, update, fx),
            UpdateClass::ReadOnly => return fx.refuse(id, Refusal::ReadOnly),
            UpdateClass::OutsideWindow => {
                let period = state.replica.period_of(self.id);
                return fx.refuse(id, Refusal::OutsideWindow { period });
            }
            UpdateClass::Implausible { origin } => {
                self.report_loss(state, update.prev.get(origin), fx);
                return fx.refuse(id, Refusal::MissingDependency);
            }
        };
        if self.depends_on_lost(&state.replica, &update.prev) {
            return fx.refuse(id, Refusal::Restored);
        }
        if validate::<S>(&update.op).is_err() {
            return fx.refuse(id, Refusal::Invalid);
        }
        if self.is_held_back(&state.replica, origin, &update) {
            return fx.refuse(id, Refusal::DependencyFailed);
        }
        if S::order(&update.op) != Order::Causal {
            return self.on_ordered_update(state, update, true, fx);
        }
        let waits = !state.replica.value_ts().covers(&update.prev);
        let pending = state.replica.pending_count();
        if waits && !self.rules.has_room(pending, self.limits.pending_updates) {
            return fx.refuse(id, Refusal::Overloaded);
        }

        let ts = self.record(state, origin, update, fx);
        // The reply does not wait until the update is applied, because the log has it.
        self.reply(&state.replica, id, Some(ts), fx);
        self.collect(state, fx);
        self.answer_waiting(state, fx);
        self.send_full_batch(state, fx);
        self.drop_needless_receipts(state);
    }

    /// Decides whether an update could get a record here. The host asks before it applies its own limits.
    pub fn classify<S: Service>(&self, replica: &Replica<S>, update: &Update<S>) -> UpdateClass {
        // A reader cannot tell how many members have an update, so it does not confirm a known one either.
        if self.rules.is_duplicate(replica.known(update.id)) && !self.is_reader() {
            return UpdateClass::Duplicate;
        }
        let may_record =
            self.rules.may_record(replica.leave().is_some()) && !self.is_removed(replica);
        let entry = self.rules.own_entry(self.id, self.members(replica).replicas);
        let Some(origin) = entry else { return UpdateClass::ReadOnly };
        if !may_record {
            return UpdateClass::ReadOnly;
        }
        if !self.rules.is_plausible(&update.prev, origin, replica.replica_ts()) {
            return UpdateClass::Implausible { origin };
        }
        if !self.rules.is_in_window(update.period, replica.period_of(self.id)) {
            return UpdateClass::OutsideWindow;
        }
        UpdateClass::New { origin }
    }

    /// A duplicate is not recorded again, but it gets a reply, because the first reply can have been lost.
    fn on_duplicate<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        update: Update<S>,
        fx: &mut Effects<S>,
    ) {
        let id = update.id;
        let ts = match self.rules.repeat(state.replica.known(id)) {
            Repeat::Recorded => state.replica.timestamp_of(id),
            Repeat::Value => Some(state.replica.value_ts().clone()),
            Repeat::Silence => None,
        };
        if let Some(ts) = &ts
            && !self.is_settled(&state.replica, &state.known_by_peer, &update, ts)
        {
            return self.reply_later(state, update);
        }
        self.reply(&state.replica, id, ts, fx);
    }

    /// Adds an update to the log with a new timestamp, and applies it if its dependencies are met.
    fn record<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        origin: ReplicaId,
        update: Update<S>,
        fx: &mut Effects<S>,
    ) -> Timestamp {
        let ts = self.next_timestamp(&state.replica, origin, &update.prev);
        let replica_ts = self.rules.count(state.replica.replica_ts(), origin, &ts);
        let prev = update.prev.clone();
        let record = Arc::new(LogRecord::new(origin, ts.clone(), update));
        self.commit(state, Change::Log { replica_ts, records: vec![record] }, fx);
        state.unsent += u32::from(self.batch > 0);
        self.pull_for(state, &prev, fx);
        ts
    }

    /// Returns the timestamp that a causal update with these dependencies would get now.
    fn next_timestamp<S: Service>(
        &self,
        replica: &Replica<S>,
        origin: ReplicaId,
        prev: &Timestamp,
    ) -> Timestamp {
        let replica_ts = replica.replica_ts();
        let mut ts = self.rules.stamp(prev, origin, replica_ts.get(origin) + 1, replica_ts);
        let barrier = self.rules.behind_barrier(ts.ordered(), replica.votes().barrier);
        ts.set(ReplicaId::SEQUENCER, barrier);
        ts
    }

    /// Returns whether a failed record would keep a new update from being applied here.
    fn is_held_back<S: Service>(
        &self,
        replica: &Replica<S>,
        origin: ReplicaId,
        update: &Update<S>,
    ) -> bool {
        if replica.failures().is_empty() {
            return false;
        }
        let ts = match S::order(&update.op) {
            Order::Causal => self.next_timestamp(replica, origin, &update.prev),
            Order::Forced | Order::Immediate => {
                update.prev.with(ReplicaId::SEQUENCER, replica.replica_ts().ordered() + 1)
            }
        };
        replica.is_held_back(self.rules, &ts)
    }

    pub(super) fn reply<S: Service>(
        &self,
        replica: &Replica<S>,
        id: RequestId,
        ts: Option<Timestamp>,
        fx: &mut Effects<S>,
    ) {
        if let Some(ts) = ts {
            fx.send_to_front_end(id, Message::reply_to_update(replica, id, ts));
        }
    }

    /// Handles a query from a client. It is blocked if the value lacks any of its dependencies.
    pub fn on_query<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        id: RequestId,
        query: WaitingQuery<S>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        if self.depends_on_lost(replica, &query.prev) {
            return fx.refuse(id, Refusal::Restored);
        }
        if self.rules.may_answer(&query.prev, replica.value_ts(), replica.replica_ts()) {
            return answer(replica, id, &query.query, fx);
        }
        if replica.is_held_back(self.rules, &query.prev) {
            state.waiting.remove(&id);
            return fx.refuse(id, Refusal::DependencyFailed);
        }
        let has_room = self.rules.has_room(state.waiting.len(), self.limits.waiting_queries);
        if !has_room && !state.waiting.contains_key(&id) {
            return fx.refuse(id, Refusal::Overloaded);
        }
        self.pull_for(state, &query.prev, fx);
        if self.rules.holds_back() {
            state.waiting.insert(id, query);
        }
    }

    fn depends_on_lost<S: Service>(&self, replica: &Replica<S>, prev: &Timestamp) -> bool {
        self.rules.refuses_lost() && replica.has_lost_with_member(prev)
    }

    /// Requests the first missing record of a request from the replica that made it, or from the leader of
    /// ordered updates. If that replica is unreachable, gossip from others brings the record later. A reader
    /// polls instead.
    pub fn pull_for<S: Service>(
        &self,
        state: &ManagerState<S>,
        prev: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        let replica_ts = state.replica.replica_ts();
        let Some(missing) = rules::first_beyond(prev, replica_ts) else { return };
        let from = match (missing.origin, state.replica.votes().view) {
            (ReplicaId::SEQUENCER, view) if !view.has_leader() => return,
            (ReplicaId::SEQUENCER, view) => view.leader,
            (origin, _) => origin,
        };
        let is_member = self.members(&state.replica).is_member(from);
        if self.pulls && from != self.id && is_member && !self.is_reader() {
            let pull = Message::Pull { replica_ts: replica_ts.clone() };
            fx.sends.push((Destination::Replica(from), pull));
        }
    }

    /// Discards records that every member has and that are applied here.
    pub(super) fn collect<S: Service>(&self, state: &mut ManagerState<S>, fx: &mut Effects<S>) {
        let replica = &state.replica;
        let upto = self.discardable(state);
        let upto =
            replica.limit_discard(&upto, self.limits.discard_records, self.limits.discard_bytes);
        if self.rules.collects(!replica.everywhere().covers(&upto), replica.has_applied_late()) {
            self.commit(state, Change::Discard { upto }, fx);
        }
    }

    /// Returns whether a limit has kept an earlier step from discarding all that it could. The timer for
    /// gossip continues the work.
    pub fn has_records_to_discard<S: Service>(&self, state: &ManagerState<S>) -> bool {
        !state.replica.everywhere().covers(&self.discardable(state))
    }

    fn discardable<S: Service>(&self, state: &ManagerState<S>) -> Timestamp {
        let known: Vec<_> = self.needed(state).collect();
        self.rules.discardable(&known, state.replica.replica_ts(), state.replica.first_pending())
    }

    /// Returns the table rows of the members for which this replica keeps records.
    fn needed<'a, S: Service>(
        &'a self,
        state: &'a ManagerState<S>,
    ) -> impl Iterator<Item = &'a Timestamp> {
        let membership = self.members(&state.replica);
        let needy = membership
            .places()
            .filter(move |peer| *peer != self.id && self.rules.blocks_discard(*peer, membership));
        needy.map(|peer| &state.known_by_peer[peer.index()])
    }

    pub(super) fn answer_waiting<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        let mut measured = fx.sends.len();
        let mut bytes = 0;
        state.waiting.retain(|id, waiting| {
            let ready =
                self.rules.may_answer(&waiting.prev, replica.value_ts(), replica.replica_ts());
            if ready && self.depends_on_lost(replica, &waiting.prev) {
                fx.refuse(*id, Refusal::Restored);
            } else if ready {
                bytes +=
                    fx.sends[measured..].iter().map(|(_, sent)| answer_bytes(sent)).sum::<usize>();
                measured = fx.sends.len();
                if bytes < RELEASED_BYTES_MAX {
                    answer(replica, *id, &waiting.query, fx);
                }
            }
            !ready
        });
    }

    fn report_loss<S: Service>(&self, state: &ManagerState<S>, known: u64, fx: &mut Effects<S>) {
        let remembered = state.replica.count_of(self.id);
        fx.events.push(Event::StateLost { known, remembered });
    }

    /// Changes the durable state and the journal together. There is no other way to change the durable state.
    pub(super) fn commit<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        change: Change<S>,
        fx: &mut Effects<S>,
    ) {
        state.replica.commit_noting(self.rules, &change, &mut fx.processed);
        fx.journal.push(change);
    }

    pub(super) fn peers<S: Service>(
        &self,
        replica: &Replica<S>,
    ) -> impl Iterator<Item = ReplicaId> + use<S> {
        let me = self.id;
        self.members(replica).members().filter(move |peer| *peer != me)
    }
}

fn answer_bytes<S: Service>(message: &Message<S>) -> usize {
    let Message::QueryReply { answer, .. } = message else { return 0 };
    // An answer that cannot be encoded is not sent.
    crate::encoding::size::<S, _>(answer).unwrap_or(0)
}

fn answer<S: Service>(replica: &Replica<S>, id: RequestId, query: &S::Query, fx: &mut Effects<S>) {
    match ServicePanic::catch("answer", query, || replica.value().answer(query)) {
        Ok(answer) => {
            let ts = replica.value_ts().clone();
            fx.send_to_front_end(id, Message::QueryReply { id, ts, answer });
        }
        Err(panic) => {
            fx.events.push(Event::Panicked(panic));
            fx.refuse(id, Refusal::ServiceFailed);
        }
    }
}
