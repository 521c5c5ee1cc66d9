//! The replica: one handler for each input. Updates, queries and gossip pass the checks of the group, the
//! vote and the limits here, and then go to the handlers of [`causal`].
//!
//! A handler gets the constants (`self`), the variables (`state`), an input, and a place for its effects. It
//! is one atomic step. It does not depend on time, randomness or hash order, and it cannot fail: invalid
//! input was rejected before, or is answered with a refusal.

mod absences;
mod changes;
mod expiry;
mod gossip;
mod positions;
mod sequencer;
mod ticks;
mod timelines;

pub use changes::Relation;
pub use expiry::{CLOCK_TOLERANCE_MS, TrustedTime};

use crate::{
    Change, Destination, Effects, Event, GossipWindow, Hashable, Leaving, Limits, Membership,
    Message, Order, Pacing, Refusal, Replica, ReplicaId, RequestId, Rules, Sequencer, Service,
    Settings, Timer, Timestamp, Update, WaitingQuery, causal, rules, validate,
};
use derive_where::derive_where;
use std::collections::BTreeMap;

/// The identity and the settings of a replica. No handler changes them.
#[derive(Clone, Debug)]
pub struct ReplicaManager {
    /// The number of this replica in the group.
    pub id: ReplicaId,
    /// The founding members. They count only until the first group record: see [`ReplicaManager::members`].
    pub membership: Membership,
    /// The addresses of the founding members, for the first group record. Empty in models.
    pub addresses: Vec<String>,
    /// The shared settings until the first group record, and those that a restore changes.
    pub settings: Settings,
    /// Founding members to which the replica sends gossip without being asked. After a change, it sends to
    /// all.
    pub partners: Vec<ReplicaId>,
    /// Number of accepted updates after which gossip is sent at once. With zero, only the timer sends gossip.
    pub batch: u32,
    /// Whether it requests missing records that a client's request depends on.
    pub pulls: bool,
    /// Whether it forwards its timestamp table, because two replicas may reach each other only through a
    /// third. A host omits the table while all is well.
    pub relays: bool,
    /// Whether its gossip names the members that leave. Only [`HeldReplies`](crate::HeldReplies) needs that.
    pub reports_leaves: bool,
    /// Limits for blocked requests and for messages.
    pub limits: Limits,
    /// Further limits for the gossip of the next step, which the runtime sets from the state of its link.
    pub window: Option<GossipWindow>,
    rules: &'static Rules,
}

/// The variables of a replica. Only `replica` survives a crash.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct ManagerState<S: Service> {
    /// The durable state.
    pub replica: Replica<S>,
    /// The timestamp table, the waiting queries, and the other variables of the causal protocol.
    pub causal: causal::VolatileState<S>,
    /// The epoch that each replica has confirmed. This replica has all records that the peer had by then.
    pub epoch_by_peer: Vec<u64>,
    /// The peers that have asked to leave since the last change of the members, one bit each.
    pub leaving_peers: u16,
    /// The vote on ordered updates.
    pub sequencer: Sequencer<S>,
    /// The latest timestamps that peers reported but that did not change the table. Only while the log is too
    /// long for one message: see [`ReplicaManager::on_gossip`].
    pub claimed: BTreeMap<ReplicaId, Timestamp>,
}

impl<S: Service> ManagerState<S> {
    /// Returns the members that are known to leave. `me` is the entry of this replica.
    pub fn leaving(&self, me: ReplicaId) -> Leaving {
        let own = if self.replica.leave().is_some() { 1 << me.0 } else { 0 };
        match self.leaving_peers | own {
            0 => Leaving::default(),
            members => Leaving { changes: self.replica.changes(), members },
        }
    }

    /// Drops a blocked query or a kept ordered update, as if the request had been lost. Returns whether the
    /// replica had it. A client that still waits repeats its request.
    pub fn give_up(&mut self, id: RequestId) -> bool {
        let is_query = self.causal.waiting.remove(&id).is_some();
        self.sequencer.requests.remove(&id).is_some() || is_query
    }
}

/// How an update relates to a replica, apart from its operation and from all limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateClass {
    /// The replica can record the update.
    New,
    /// The replica knows the update already.
    Duplicate,
    /// The replica records no updates.
    ReadOnly,
    /// The period of the update is too far from that of the replica.
    OutsideWindow,
    /// The update depends on more records of this replica than the replica has made.
    Implausible,
}

impl ReplicaManager {
    /// Creates a replica with the settings of a server: it sends gossip to all others when a timer fires,
    /// with its timestamp table, and it pulls missing records.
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
            settings: Settings::default(),
            partners,
            batch: 0,
            pulls: true,
            relays: true,
            reports_leaves: true,
            limits,
            window: None,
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
            if membership.is_member(peer) { saved.everywhere().clone() } else { membership.zero() }
        };
        let state = ManagerState {
            causal: causal::VolatileState {
                timestamp_table: membership.places().map(known).collect(),
                waiting: BTreeMap::new(),
                pending_acks: vec![false; members],
                unsent: 0,
            },
            epoch_by_peer: vec![0; members],
            leaving_peers: 0,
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
        let is_causal = || S::order(&update.op) == Order::Causal;
        let class = self.classify(&state.replica, &update);
        match class {
            UpdateClass::New => {
                if let Some(reason) = self.refusal(&state.replica, &update) {
                    return fx.refuse(id, reason);
                }
                if !is_causal() {
                    return self.on_ordered_update(state, update, true, fx);
                }
            }
            UpdateClass::Duplicate if is_causal() && !state.replica.is_ordered(id) => {}
            UpdateClass::Duplicate => return self.on_ordered_duplicate(state, update, fx),
            UpdateClass::ReadOnly => return fx.refuse(id, Refusal::ReadOnly),
            UpdateClass::OutsideWindow => {
                let period = state.replica.period_of(self.id);
                return fx.refuse(id, Refusal::OutsideWindow { period });
            }
            UpdateClass::Implausible => {
                self.report_loss(state, update.prev.get(self.id), fx);
                return fx.refuse(id, Refusal::MissingDependency);
            }
        }
        let floor = self.floor(&state.replica, &update.prev);
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.on_update(replica, state, update, &floor, fx);
        });
        if class == UpdateClass::New {
            self.drop_needless_receipts(state);
        }
    }

    /// Decides whether an update could get a record here. The host asks before it applies its own limits.
    pub fn classify<S: Service>(&self, replica: &Replica<S>, update: &Update<S>) -> UpdateClass {
        // A reader cannot tell how many members have an update, so it does not confirm a known one either.
        if !replica.causal.is_new(update.id) && !self.is_reader() {
            return UpdateClass::Duplicate;
        }
        // See `docs/corner-cases.md#c23-readers`.
        if !self.is_voter(replica) || !self.rules.may_record(replica.leave().is_some()) {
            return UpdateClass::ReadOnly;
        }
        if !self.rules.is_plausible(&update.prev, self.id, replica.replica_ts()) {
            return UpdateClass::Implausible;
        }
        if !self.rules.is_in_window(update.period, replica.period_of(self.id)) {
            return UpdateClass::OutsideWindow;
        }
        UpdateClass::New
    }

    /// Returns the reason to refuse a new update, if there is one.
    fn refusal<S: Service>(&self, replica: &Replica<S>, update: &Update<S>) -> Option<Refusal> {
        if replica.has_lost(&update.prev) {
            return Some(Refusal::Restored);
        }
        if validate::<S>(&update.op).is_err() {
            return Some(Refusal::Invalid);
        }
        if self.is_held_back(replica, update) {
            return Some(Refusal::DependencyFailed);
        }
        let is_full = !self.rules.has_room(replica.pending_count(), self.limits.pending_updates);
        if is_full
            && S::order(&update.op) == Order::Causal
            && !replica.value_ts().covers(&update.prev)
        {
            return Some(Refusal::Overloaded);
        }
        None
    }

    /// Returns the lowest timestamp for a causal update, which must run after the ordered update for which
    /// this replica has raised its barrier.
    pub fn floor<S: Service>(&self, replica: &Replica<S>, prev: &Timestamp) -> Timestamp {
        let mut floor = Timestamp::zero(prev.len());
        let ordered = self.rules.behind_barrier(prev.ordered(), replica.votes().barrier);
        floor.set(ReplicaId::SEQUENCER, ordered);
        floor
    }

    /// Returns whether a failed record would keep a new update from being applied here.
    fn is_held_back<S: Service>(&self, replica: &Replica<S>, update: &Update<S>) -> bool {
        if replica.failures().is_empty() {
            return false;
        }
        let is_causal = S::order(&update.op) == Order::Causal;
        let origin = if is_causal { self.id } else { ReplicaId::SEQUENCER };
        let mut ts = update.prev.with(origin, replica.count_of(origin) + 1);
        if is_causal {
            ts.merge(&self.floor(replica, &update.prev));
        }
        replica.is_held_back(&ts)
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
        let waiting = &mut state.causal.waiting;
        if replica.has_lost(&query.prev) {
            return fx.refuse(id, Refusal::Restored);
        }
        if !replica.value_ts().covers(&query.prev) {
            if replica.is_held_back(&query.prev) {
                waiting.remove(&id);
                return fx.refuse(id, Refusal::DependencyFailed);
            }
            // See `docs/corner-cases.md#c24-blocked-queries`.
            let has_room = self.rules.has_room(waiting.len(), self.limits.waiting_queries);
            if !has_room && !waiting.contains_key(&id) {
                return fx.refuse(id, Refusal::Overloaded);
            }
        }
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.on_query(replica, state, id, query, fx);
        });
    }

    /// Requests the first missing record of a request from the replica that made it, or from the leader of
    /// ordered updates. A reader polls instead.
    pub fn pull_for<S: Service>(
        &self,
        state: &ManagerState<S>,
        prev: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        let first = fx.sends.len();
        self.causal(&state.replica, &state.claimed).pull_missing(&state.replica.causal, prev, fx);
        self.complete_sends(state, first, fx);
    }

    /// Discards records and answers waiting queries, after the vote or the group has changed the log.
    pub(super) fn collect_and_answer<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) {
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.collect(replica, state, fx);
            causal::ReplicaManager::answer_waiting(replica, state, fx);
        });
    }

    /// Returns whether a limit has kept an earlier step from discarding all that it could. The timer for
    /// gossip continues the work.
    pub fn has_records_to_discard<S: Service>(&self, state: &ManagerState<S>) -> bool {
        let causal = self.causal(&state.replica, &state.claimed);
        let known = causal.known_everywhere(&state.replica.causal, &state.causal);
        !state.replica.everywhere().covers(&known)
    }

    /// Runs a handler of the causal protocol with the present members, and completes its messages.
    pub fn causal_step<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
        handler: impl FnOnce(
            &causal::ReplicaManager<'_>,
            &mut causal::Replica<S>,
            &mut causal::VolatileState<S>,
            &mut Effects<S>,
        ),
    ) {
        let first = fx.sends.len();
        let causal = self.causal(&state.replica, &state.claimed);
        handler(&causal, &mut state.replica.causal, &mut state.causal, fx);
        state.replica.widen_to(state.replica.replica_ts().len());
        self.complete_sends(state, first, fx);
    }

    /// Returns the constants of the causal protocol for the present members.
    fn causal<'a, S: Service>(
        &'a self,
        replica: &Replica<S>,
        claimed: &'a BTreeMap<ReplicaId, Timestamp>,
    ) -> causal::ReplicaManager<'a> {
        let membership = self.members(replica);
        let others = || membership.places().filter(|peer| *peer != self.id);
        causal::ReplicaManager {
            id: self.id,
            peers: others().filter(|peer| membership.is_member(*peer)).collect(),
            partners: self.partners_of(replica),
            keeps_records_for: others()
                .filter(|peer| self.rules.blocks_discard(*peer, membership))
                .collect(),
            // A held reply waits for reports from peers, so they get the update at once.
            batch: if self.settings(replica).ack_replicas() > 1 { 1 } else { self.batch },
            pulls: self.pulls && !self.is_reader(),
            relays: self.relays,
            pacing: self.pacing(claimed),
        }
    }

    fn pacing<'a>(&'a self, claimed: &'a BTreeMap<ReplicaId, Timestamp>) -> Pacing<'a> {
        Pacing { limits: &self.limits, window: self.window.as_ref(), claimed }
    }

    /// Completes the messages of the causal protocol, from the index `first` on. Gossip gets the report of
    /// the group. A pull goes to the leader if it is for an ordered update, and is dropped if no peer can
    /// answer.
    fn complete_sends<S: Service>(
        &self,
        state: &ManagerState<S>,
        first: usize,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        let view = replica.votes().view;
        let is_useless = |(to, message): &mut (Destination, Message<S>)| {
            let Destination::Replica(to) = to else { return false };
            if let Message::Gossip(gossip) = message {
                gossip.group = Self::group_report(replica, state.epoch_by_peer[to.index()]);
                if self.reports_leaves {
                    gossip.group.leaving = state.leaving(self.id);
                }
                gossip.asks |= gossip.group.record.is_some();
                return false;
            }
            if *to == ReplicaId::SEQUENCER && view.has_leader() {
                *to = view.leader;
            }
            *to == self.id || !self.members(replica).is_member(*to)
        };
        fx.sends.extract_if(first.., is_useless).for_each(drop);
    }

    fn report_loss<S: Service>(&self, state: &ManagerState<S>, known: u64, fx: &mut Effects<S>) {
        let remembered = state.replica.count_of(self.id);
        fx.events.push(Event::StateLost { known, remembered });
    }

    /// Changes the durable state and the journal together.
    pub fn commit<S: Service>(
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
