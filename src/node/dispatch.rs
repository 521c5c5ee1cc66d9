//! A complete replica, with one handler for each input. It wraps the textbook protocol in [`causal`], and
//! adds reconfiguration (`membership/configuration.rs`), consensus (`ordered/paxos/mod.rs`) and resource
//! limits.
//!
//! A handler gets the constants (`self`), the variables (`state`), an input, and a place for its effects. It
//! is one atomic step. It does not depend on time, randomness or hash order, and it cannot fail: invalid
//! input was rejected before, or is answered with a refusal.
//!
//! The *runtime*, or *host*, is the code that calls the handlers. `mod.rs` routes each input to its handler,
//! `gossip.rs` handles gossip, and `limits.rs` has the limits.

use crate::{
    Destination, Effects, Event, Message, Refusal, Rules, Timer,
    causal::{self, GossipWindow, Pacing, ReplicaId, RequestId, Timestamp, Update, WaitingQuery},
    membership::{Leaving, Membership, Settings},
    node::{Change, DurableState, Limits},
    ordered::ConsensusState,
    rules,
    service::{Hashable, Order, Service, validate},
};
use derive_where::derive_where;
use std::collections::BTreeMap;

/// The identity and the settings of a replica. No handler changes them.
#[derive(Clone, Debug)]
pub struct ReplicaNode {
    /// The identifier of this replica, which is also its entry in timestamps.
    pub id: ReplicaId,
    /// The founding members. They count only until the first configuration: see [`ReplicaNode::members`].
    pub membership: Membership,
    /// The addresses of the founding members, for the first configuration. Empty in models.
    pub addresses: Vec<String>,
    /// The shared settings that apply until a configuration is stored. In a restore, they override the
    /// backup's.
    pub settings: Settings,
    /// The founding members to which the replica gossips without being asked. After epoch 0, it gossips to
    /// all.
    pub partners: Vec<ReplicaId>,
    /// Number of accepted updates after which gossip is sent immediately. With zero, only the timer sends
    /// gossip.
    pub batch: u32,
    /// Whether it requests missing records that a client's request depends on.
    pub pulls: bool,
    /// Whether gossip includes the timestamp table, which matters if two replicas can reach each other only
    /// through a third. The host omits the table while the cluster is healthy.
    pub relays: bool,
    /// Whether it is one of the textbook's *read-only replicas*, which refuse updates and get them only by
    /// gossip. Unlike a [read replica](ReplicaNode::is_read_replica), it is a member, so its peers keep each
    /// record until it has that.
    pub is_read_only: bool,
    /// Whether its gossip names the members that leave. Only [`HeldReplies`](crate::node::HeldReplies) needs
    /// that.
    pub reports_leaves: bool,
    /// Limits for blocked requests and for messages.
    pub limits: Limits,
    /// Further limits for the gossip of the next step, which the runtime sets from the state of its
    /// connection to the peer.
    pub window: Option<GossipWindow>,
    pub(crate) rules: &'static Rules,
}

/// The variables of a replica. Only `durable` survives a crash.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct ReplicaState<S: Service> {
    /// The durable state.
    pub durable: DurableState<S>,
    /// The timestamp table, the waiting queries, and the other variables of the causal protocol.
    pub causal: causal::VolatileState<S>,
    /// The epoch that each replica has confirmed. This replica has all records that the peer had by then.
    pub epoch_by_peer: Vec<u64>,
    /// The peers that have asked to leave since the last reconfiguration, one bit each.
    pub leaving_peers: u16,
    /// The volatile state of consensus.
    pub consensus: ConsensusState<S>,
    /// The replica timestamps that peers have reported, but that could not enter the timestamp table yet.
    /// They are kept only while the log is too long for one message: see [`ReplicaNode::on_gossip`].
    pub claimed: BTreeMap<ReplicaId, Timestamp>,
}

impl<S: Service> ReplicaState<S> {
    /// Returns the members that are known to be leaving. `me` is the entry of this replica.
    pub fn leaving(&self, me: ReplicaId) -> Leaving {
        let own = if self.durable.leave_request().is_some() { 1 << me.0 } else { 0 };
        match self.leaving_peers | own {
            0 => Leaving::default(),
            members => Leaving { changes: self.durable.changes(), members },
        }
    }

    /// Drops a blocked query or a pending ordered update, as if the network had lost the request. Returns
    /// whether the replica had it. A client that is still waiting will retry.
    pub fn give_up(&mut self, id: RequestId) -> bool {
        let is_query = self.causal.waiting.remove(&id).is_some();
        self.consensus.requests.remove(&id).is_some() || is_query
    }
}

/// Whether a replica can record an update, before its operation and the resource limits are checked.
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

impl ReplicaNode {
    /// Creates a replica with the settings of a server: it sends gossip to all others when a timer fires,
    /// with its timestamp table, and it pulls missing records.
    ///
    /// A read replica sends no gossip, because it has no updates of its own.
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
            is_read_only: false,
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
    /// A crash loses the timestamp table, so each member's row restarts at the records that all members were
    /// known to have. Underestimating a peer is safe, and only causes retransmissions.
    pub fn start<S: Service>(
        &self,
        saved: DurableState<S>,
        fx: &mut Effects<S>,
    ) -> ReplicaState<S> {
        fx.start_timers.extend(self.peers(&saved).map(|to| Timer::Gossip { to }));

        let membership = self.members(&saved);
        let members = usize::from(membership.replicas);
        let known = |peer| {
            if membership.is_member(peer) { saved.everywhere().clone() } else { membership.zero() }
        };
        let state = ReplicaState {
            causal: causal::VolatileState {
                timestamp_table: membership.entries().map(known).collect(),
                waiting: BTreeMap::new(),
                pending_acks: vec![false; members],
                unsent: 0,
            },
            epoch_by_peer: vec![0; members],
            leaving_peers: 0,
            consensus: ConsensusState::default(),
            claimed: BTreeMap::new(),
            durable: saved,
        };

        if self.awaits_order(&state) {
            fx.start_timers.push(Timer::Order);
        }
        state
    }

    /// Handles an update from a client.
    pub fn on_update<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        update: Update<S>,
        fx: &mut Effects<S>,
    ) {
        let id = update.id;
        let is_causal = || S::order(&update.op) == Order::Causal;
        let class = self.classify(&state.durable, &update);

        match class {
            UpdateClass::New => {
                if let Some(reason) = self.refusal(&state.durable, &update) {
                    return fx.refuse(id, reason);
                }
                if !is_causal() {
                    return self.on_ordered_update(state, update, /* replies */ true, fx);
                }
            }
            UpdateClass::Duplicate if is_causal() && !state.durable.is_ordered(id) => {}
            UpdateClass::Duplicate => return self.on_ordered_duplicate(state, update, fx),
            UpdateClass::ReadOnly => return fx.refuse(id, Refusal::ReadOnly),
            UpdateClass::OutsideWindow => {
                let period = state.durable.period_of(self.id);
                return fx.refuse(id, Refusal::OutsideWindow { period });
            }
            UpdateClass::Implausible => {
                self.report_loss(state, update.prev.get(self.id), fx);
                return fx.refuse(id, Refusal::MissingDependency);
            }
        }

        let floor = self.barrier_floor(&state.durable, &update.prev);
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.on_update(replica, state, update, &floor, fx);
        });
        if class == UpdateClass::New {
            self.drop_redundant_acks(state);
        }
    }

    /// Decides whether an update could get a record here. The host calls this before it applies its own
    /// limits.
    pub fn classify<S: Service>(
        &self,
        replica: &DurableState<S>,
        update: &Update<S>,
    ) -> UpdateClass {
        // A read replica cannot tell how many members have an update, so it does not confirm a known one
        // either.
        if !replica.causal.is_new(update.id) && !self.is_read_replica() {
            return UpdateClass::Duplicate;
        }

        // Read-only replicas, read replicas, removed members and leaving members accept no updates. See
        // `docs/learn/corner-cases.md#c23-read-replicas`.
        if self.is_read_only
            || !self.is_voter(replica)
            || !self.rules.may_record(replica.leave_request().is_some())
            || replica.is_closed(self.rules, self.id)
        {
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
    fn refusal<S: Service>(
        &self,
        replica: &DurableState<S>,
        update: &Update<S>,
    ) -> Option<Refusal> {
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
        let cannot_wait = is_full && !replica.value_ts().covers(&update.prev);
        if (cannot_wait || replica.is_log_full()) && S::order(&update.op) == Order::Causal {
            return Some(Refusal::Overloaded);
        }
        None
    }

    /// Returns the lowest timestamp for a causal update, which must run after the ordered update for which
    /// this replica has raised its barrier.
    pub fn barrier_floor<S: Service>(
        &self,
        replica: &DurableState<S>,
        prev: &Timestamp,
    ) -> Timestamp {
        let mut floor = Timestamp::zero(prev.len());
        let ordered = self.rules.behind_barrier(prev.ordered(), replica.acceptor().barrier);
        floor.set(ReplicaId::SEQUENCER, ordered);
        floor
    }

    /// Returns whether a new update could never be applied here, because the service has panicked on an
    /// earlier record.
    pub(crate) fn is_held_back<S: Service>(
        &self,
        replica: &DurableState<S>,
        update: &Update<S>,
    ) -> bool {
        if replica.failures().is_empty() {
            return false;
        }

        let is_causal = S::order(&update.op) == Order::Causal;
        let origin = if is_causal { self.id } else { ReplicaId::SEQUENCER };
        let mut ts = update.prev.with(origin, replica.count_of(origin) + 1);
        if is_causal {
            ts.merge(&self.barrier_floor(replica, &update.prev));
        }
        replica.is_held_back(&ts)
    }

    /// Handles a query from a client. It is blocked if the value lacks any of its dependencies.
    pub fn on_query<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        id: RequestId,
        query: WaitingQuery<S>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.durable;
        let waiting = &mut state.causal.waiting;
        if replica.has_lost(&query.prev) {
            return fx.refuse(id, Refusal::Restored);
        }

        if !replica.value_ts().covers(&query.prev) {
            if replica.is_held_back(&query.prev) {
                waiting.remove(&id);
                return fx.refuse(id, Refusal::DependencyFailed);
            }
            // A retry of a query that already waits needs no additional room. See
            // `docs/learn/corner-cases.md#c24-blocked-queries`.
            let has_room = self.rules.has_room(waiting.len(), self.limits.waiting_queries);
            if !has_room && !waiting.contains_key(&id) {
                return fx.refuse(id, Refusal::Overloaded);
            }
        }

        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.on_query(replica, state, id, query, fx);
        });
    }

    /// Pulls the first record that `prev` counts and this replica lacks. The pull goes to the replica that
    /// accepted that record, or to the consensus leader for an ordered update. A read replica polls instead.
    pub fn pull_for<S: Service>(
        &self,
        state: &ReplicaState<S>,
        prev: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        let first = fx.sends.len();
        self.causal(&state.durable, &state.claimed).pull_missing(&state.durable.causal, prev, fx);
        self.complete_sends(state, first, fx);
    }

    /// Garbage-collects the log and answers waiting queries, after consensus has chosen updates or a
    /// configuration.
    pub(crate) fn discard_and_answer<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        fx: &mut Effects<S>,
    ) {
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.collect(replica, state, fx);
            causal::ReplicaManager::answer_waiting(replica, state, fx);
        });
    }

    /// Returns whether a limit has kept an earlier step from discarding all that it could. The timer for
    /// gossip continues the work.
    pub fn has_records_to_discard<S: Service>(&self, state: &ReplicaState<S>) -> bool {
        let causal = self.causal(&state.durable, &state.claimed);
        let known = causal.known_everywhere(&state.durable.causal, &state.causal);
        !state.durable.everywhere().covers(&known)
    }

    /// Runs a handler of the causal protocol with the current members, and then adds the membership
    /// information to its messages.
    pub fn causal_step<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        fx: &mut Effects<S>,
        handler: impl FnOnce(
            &causal::ReplicaManager<'_>,
            &mut causal::Replica<S>,
            &mut causal::VolatileState<S>,
            &mut Effects<S>,
        ),
    ) {
        let first = fx.sends.len();
        let causal = self.causal(&state.durable, &state.claimed);
        handler(&causal, &mut state.durable.causal, &mut state.causal, fx);
        state.durable.widen_to(state.durable.replica_ts().len());
        self.complete_sends(state, first, fx);
    }

    /// Returns the constants of the causal protocol for the current members.
    pub(crate) fn causal<'a, S: Service>(
        &'a self,
        replica: &DurableState<S>,
        claimed: &'a BTreeMap<ReplicaId, Timestamp>,
    ) -> causal::ReplicaManager<'a> {
        let membership = self.members(replica);
        // After a removal, the entry of this replica can belong to its successor.
        let is_other = |entry: &ReplicaId| *entry != self.id || self.is_removed(replica);

        causal::ReplicaManager {
            id: self.id,
            peers: self.peers(replica).collect(),
            partners: self.partners_of(replica),
            keeps_records_for: membership
                .entries()
                .filter(|peer| self.rules.blocks_discard(*peer, membership) && is_other(peer))
                .collect(),
            // With `ack_replicas` above 1, the client waits until peers have the update, so send it
            // immediately.
            batch: if self.settings(replica).ack_replicas() > 1 { 1 } else { self.batch },
            pulls: self.pulls && !self.is_read_replica(),
            relays: self.relays,
            pacing: self.pacing(claimed),
        }
    }

    pub(crate) fn pacing<'a>(&'a self, claimed: &'a BTreeMap<ReplicaId, Timestamp>) -> Pacing<'a> {
        Pacing { limits: &self.limits, window: self.window.as_ref(), claimed }
    }

    /// Adds what the causal protocol does not know to its messages in `fx.sends[first..]`. Gossip gets the
    /// configuration report. A pull for an ordered update is redirected to the leader, and a pull that no
    /// peer can answer is dropped.
    fn complete_sends<S: Service>(
        &self,
        state: &ReplicaState<S>,
        first: usize,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.durable;
        let view = replica.acceptor().view;

        let undeliverable = fx.sends.extract_if(first.., |(to, message)| {
            let Destination::Replica(to) = to else { return false };
            if let Message::Gossip(gossip) = message {
                gossip.configuration =
                    Self::configuration_report(replica, state.epoch_by_peer[to.index()]);
                if self.reports_leaves {
                    gossip.configuration.leaving = state.leaving(self.id);
                }
                gossip.asks |= gossip.configuration.record.is_some();
                return false;
            }

            if *to == ReplicaId::SEQUENCER && view.has_leader() {
                *to = view.leader;
            }
            *to == self.id || !self.members(replica).is_member(*to)
        });
        undeliverable.for_each(drop);
    }

    /// Reports that someone has seen `known` records from this replica, which is more than it remembers.
    pub(crate) fn report_loss<S: Service>(
        &self,
        state: &ReplicaState<S>,
        known: u64,
        fx: &mut Effects<S>,
    ) {
        let remembered = state.durable.count_of(self.id);
        fx.events.push(Event::StateLost { known, remembered });
    }

    /// Changes the durable state and the journal together.
    pub fn commit<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        change: Change<S>,
        fx: &mut Effects<S>,
    ) {
        state.durable.commit_collecting(self.rules, &change, &mut fx.processed);
        fx.journal.push(change);
    }

    pub(crate) fn peers<S: Service>(
        &self,
        replica: &DurableState<S>,
    ) -> impl Iterator<Item = ReplicaId> + use<S> {
        let me = self.id;
        self.members(replica).members().filter(move |peer| *peer != me)
    }
}
