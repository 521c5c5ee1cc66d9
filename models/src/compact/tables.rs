//! Numbers the actors' states and messages, and remembers each step that the plain form has performed with
//! them. `mod.rs` decides which steps a search takes.

use crate::{
    Checked,
    assumptions::fingerprint,
    clients,
    fair_run::{self, Ending},
    history::History,
    invariants::{Actor, Invariant},
    judge::{self, Kind},
    model::{Action, ClusterModel, State, in_flight, is_gossip},
};
use ahash::AHashMap;
use chinwag_proto::{
    Timer,
    actor::{ActorState, Sortable, Stored},
    causal::ReplicaId,
};
use smallvec::SmallVec;
use stateright::{
    Model,
    actor::{Envelope, Id, Network, Timers},
};
use std::{
    hash::{Hash, Hasher},
    ops::Index,
    sync::{Arc, atomic::Ordering::Relaxed},
};

/// Declares the type of the indexes into one list of [`Tables`].
macro_rules! index {
    ($name:ident, $list:ident: $item:ty) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) struct $name(pub u32);

        impl<S: Checked> Index<$name> for Tables<S> {
            type Output = $item;

            fn index(&self, id: $name) -> &$item {
                &self.$list[id.0 as usize]
            }
        }
    };
}

index!(LocalId, locals: Local<S>);
index!(PacketId, packets: Packet<S>);
index!(MoveId, moves: Move<S>);
index!(HistoryId, histories: History);

/// A state of the compact form.
#[derive(Clone, Debug)]
pub(crate) struct CompactState {
    /// The state of each actor.
    pub locals: SmallVec<LocalId, 8>,
    pub packets: SmallVec<PacketId, 6>,
    pub history: HistoryId,
    /// The sum of the fingerprints of the packets, the history, and the local states.
    pub fingerprint: u64,
    /// Whether the safety properties have held after each step so far.
    pub is_safe: bool,
}

/// The *local state* of one actor: all that stateright keeps for it.
pub(crate) struct Local<S: Checked> {
    actor: usize,
    pub state: Arc<ActorState<S>>,
    timers: Timers<Timer>,
    storage: Option<Stored<S>>,
    /// The actor's timeouts, and its crash.
    pub moves: Vec<MoveId>,
    fingerprint: u64,
    /// The fingerprint of all that the safety properties get to see of the actor.
    pub observed: u64,
}

/// A message in flight.
pub(crate) struct Packet<S: Checked> {
    /// The message on its way to the first of its possible receivers.
    pub envelope: Envelope<Sortable<S>>,
    /// Its delivery to each of them.
    pub deliveries: Vec<MoveId>,
    pub loss: MoveId,
    /// Whether the plain form delivers it at once.
    pub is_urgent: bool,
    fingerprint: u64,
}

/// An action of the plain form, with the choice of a replica that must precede it.
pub(crate) struct Move<S: Checked> {
    pub choice: Option<Action<S>>,
    pub action: Action<S>,
    pub actor: usize,
    /// The packet that leaves the network.
    packet: Option<PacketId>,
}

/// All that a step depends on.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Input {
    pub local: LocalId,
    pub history: HistoryId,
    pub made: MoveId,
}

/// The result of an [`Input`].
#[derive(Clone)]
pub(crate) struct Step {
    pub local: LocalId,
    pub history: HistoryId,
    pub sent: SmallVec<PacketId, 4>,
}

/// One way in which a message can leave its sender.
#[derive(Hash)]
struct Route<S: Checked> {
    choice: Option<Action<S>>,
    envelope: Envelope<Sortable<S>>,
}

/// The parts of all states so far, and the steps between them.
pub(crate) struct Tables<S: Checked> {
    pub model: ClusterModel<S>,
    /// A state without timers and messages, into which one actor is put for a step.
    blank: State<S>,
    locals: Vec<Local<S>>,
    packets: Vec<Packet<S>>,
    moves: Vec<Move<S>>,
    histories: Vec<History>,
    /// The index of each item in the lists above, by its fingerprint.
    indexes: AHashMap<u64, u32>,
    /// The steps so far. A timer without effect has none.
    steps: AHashMap<Input, Option<Step>>,
    /// The verdict of the safety properties, by [`Tables::observed`].
    safe: AHashMap<u64, bool>,
    /// The pairs of local states that keep a reader's invariants, as one bit each in blocks of 64.
    good_pairs: AHashMap<(u32, u32), u64>,
    /// Whether the choice of a replica has ever done something other than sending it one request.
    pub has_irregular_choice: bool,
}

impl<S: Checked> Tables<S> {
    pub fn new(model: &ClusterModel<S>) -> Self {
        let mut blank = without_messages(&model.init_states()[0]);
        blank.timers_set.fill(Timers::new());

        Self {
            model: model.clone(),
            blank,
            locals: Vec::new(),
            packets: Vec::new(),
            moves: Vec::new(),
            histories: Vec::new(),
            indexes: AHashMap::new(),
            steps: AHashMap::new(),
            safe: AHashMap::new(),
            good_pairs: AHashMap::new(),
            has_irregular_choice: false,
        }
    }

    pub fn history(&self, state: &CompactState) -> &History {
        &self[state.history]
    }

    /// Returns each history that a step has made so far.
    pub fn all_histories(&self) -> impl Iterator<Item = HistoryId> + use<S> {
        (0..self.histories.len() as u32).map(HistoryId)
    }

    // ---- moves ----

    /// Returns the moves that the cluster's bounds allow, apart from the loss of messages other than gossip.
    pub fn allowed_moves(&self, state: &CompactState) -> Vec<MoveId> {
        let mut moves = self.moves_of_actors(state);
        for &packet in &state.packets {
            moves.extend_from_slice(&self[packet].deliveries);
            if self.counts_as_gossip(state, packet) {
                moves.push(self[packet].loss);
            }
        }

        let gossip = self.gossip_in_flight(state);
        moves.retain(|&id| self.allows(state, gossip, id));
        moves
    }

    /// Returns all timeouts and crashes, whatever the bounds say.
    pub fn moves_of_actors(&self, state: &CompactState) -> Vec<MoveId> {
        let mut moves = Vec::with_capacity(32);
        for &local in &state.locals {
            moves.extend_from_slice(&self[local].moves);
        }
        moves
    }

    /// Returns whether the cluster's bounds allow a move while so much gossip is in flight. A run ends with
    /// its first violation.
    pub fn allows(&self, state: &CompactState, gossip: usize, id: MoveId) -> bool {
        state.is_safe && self.model.is_within_bounds(self.history(state), gossip, &self[id].action)
    }

    pub fn gossip_in_flight(&self, state: &CompactState) -> usize {
        state.packets.iter().filter(|&&packet| self.counts_as_gossip(state, packet)).count()
    }

    fn counts_as_gossip(&self, state: &CompactState, packet: PacketId) -> bool {
        self.history(state).counts_as_gossip(&self.model, &self[packet].envelope)
    }

    /// Finds the delivery of a response to a client that awaits nothing else.
    pub fn urgent_delivery(&self, state: &CompactState) -> Option<MoveId> {
        for &packet in &state.packets {
            let Packet { envelope, is_urgent, deliveries, .. } = &self[packet];
            if state.is_safe && *is_urgent && self.model.is_replica(envelope.src) {
                return Some(deliveries[0]);
            }
        }
        None
    }

    /// Returns the delivery that a continuation takes first. If the clients reach `only` one replica, it can
    /// be a loss instead.
    pub fn first_delivery(&self, state: &CompactState, only: Option<ReplicaId>) -> Option<MoveId> {
        let packets = state.packets.iter().map(|&packet| &self[packet]);
        let first = packets.min_by_key(|packet| (!packet.is_urgent, &packet.envelope))?;
        let Some(only) = only else { return Some(first.deliveries[0]) };

        let is_open = |id: &MoveId| !fair_run::crosses_cut(&self.model, only, &self[*id].action);
        Some(first.deliveries.iter().copied().find(is_open).unwrap_or(first.loss))
    }

    // ---- steps ----

    /// Makes one move, and returns whether it has had an effect.
    pub fn perform(&mut self, state: &mut CompactState, id: MoveId) -> bool {
        let Move { actor, packet, ref action, .. } = self[id];
        if let Some(packet) = packet {
            self.remove(state, packet);
        }
        if let Action::Drop(lost) = action {
            let mut history = self.history(state).clone();
            history.note_loss(&self.model, lost);
            if history != *self.history(state) {
                let history = self.add_history(&history);
                self.set_history(state, history);
            }
            return true;
        }

        let input = self.input(state, id);
        let Some(Step { local, history, sent }) = self.step(input) else { return false };
        self.set_local(state, actor, local);
        self.set_history(state, history);
        for packet in sent {
            self.send(state, packet);
        }

        if history != input.history || self[local].observed != self[input.local].observed {
            state.is_safe = state.is_safe && self.is_safe(state);
        }
        true
    }

    /// Makes only that part of a replica's step which concerns the clients: its request leaves the network,
    /// and its responses enter it.
    pub fn perform_outside(
        &self,
        state: &mut CompactState,
        made: Option<MoveId>,
        history: HistoryId,
        responses: &[PacketId],
    ) {
        if let Some(request) = made.and_then(|id| self[id].packet) {
            self.remove(state, request);
        }
        for &response in responses {
            self.send(state, response);
        }
        self.set_history(state, history);
    }

    /// Returns a state with the replicas in other local states.
    pub fn with_replicas(&self, state: &CompactState, replicas: &[LocalId]) -> CompactState {
        let mut state = state.clone();
        for (replica, &local) in replicas.iter().enumerate() {
            self.set_local(&mut state, replica, local);
        }
        state
    }

    fn input(&self, state: &CompactState, made: MoveId) -> Input {
        Input { local: state.locals[self[made].actor], history: state.history, made }
    }

    /// Returns the result of an input, or `None` if it has no effect.
    pub fn step(&mut self, input: Input) -> Option<Step> {
        if let Some(known) = self.steps.get(&input) {
            return known.clone();
        }

        let step = self.run_handler(input);
        self.steps.insert(input, step.clone());
        step
    }

    /// Lets the plain form make a move, in a state that has only this actor and this message.
    fn run_handler(&mut self, input: Input) -> Option<Step> {
        let Move { actor, ref action, .. } = self[input.made];
        let mut state = State { history: self[input.history].clone(), ..self.blank.clone() };
        self[input.local].put(&mut state, actor);
        if let Action::Deliver { src, dst, msg } = action.clone() {
            state.network = Network::new_unordered_nonduplicating([Envelope { src, dst, msg }]);
        }

        let mut next = self.model.next_state(&state, action.clone())?;
        if let Action::Crash(id) = action {
            next = self.model.next_state(&next, Action::Recover(*id))?;
        }

        // Most steps deliver stale gossip and change nothing, so they need no hashing.
        let is_same = self[input.local].is_in(&next, actor);
        let local = if is_same { input.local } else { self.add_local(&next, actor) };
        let is_same = next.history == state.history;
        let history = if is_same { input.history } else { self.add_history(&next.history) };
        Some(Step { local, history, sent: self.add_packets(&next).into() })
    }

    fn set_local(&self, state: &mut CompactState, actor: usize, local: LocalId) {
        state.replace_part(self[state.locals[actor]].fingerprint, self[local].fingerprint);
        state.locals[actor] = local;
    }

    fn set_history(&self, state: &mut CompactState, history: HistoryId) {
        if history != state.history {
            state.replace_part(fingerprint(self.history(state)), fingerprint(&self[history]));
            state.history = history;
        }
    }

    fn send(&self, state: &mut CompactState, packet: PacketId) {
        state.packets.push(packet);
        state.replace_part(0, self[packet].fingerprint);
    }

    pub fn remove(&self, state: &mut CompactState, packet: PacketId) {
        let position = state.packets.iter().position(|other| *other == packet);
        state.packets.remove(position.expect("the packet is in flight"));
        state.replace_part(self[packet].fingerprint, 0);
    }

    // ---- properties ----

    /// Returns a fingerprint of all that the safety properties get to see of a state.
    pub fn observed(&self, state: &CompactState) -> u64 {
        let actors = state.locals.iter().map(|&local| self[local].observed);
        fingerprint(&(actors.fold(0, u64::wrapping_add), state.history))
    }

    pub fn is_safe(&mut self, state: &CompactState) -> bool {
        let observed = self.observed(state);
        if let Some(&verdict) = self.safe.get(&observed) {
            return verdict;
        }

        let verdict = judge::keeps(&self.model, &self.unpack(state), Kind::Safety);
        self.safe.insert(observed, verdict);
        verdict
    }

    /// Judges a reader's invariants on two actors, in both orders. Fails with the name of a broken one.
    pub fn judge_pair(&mut self, a: LocalId, b: LocalId) -> Result<(), &'static str> {
        let (LocalId(low), LocalId(high)) = (a.min(b), a.max(b));
        let (block, bit) = ((high, low / 64), 1 << (low % 64));
        if self.good_pairs.get(&block).is_some_and(|bits| bits & bit != 0) {
            return Ok(());
        }

        let [a, b] = [a, b].map(|id| Actor::new(&self.model, self[id].actor, &self[id].state));
        for &Invariant { name, holds } in &self.model.invariants {
            if !holds(a, b) || !holds(b, a) {
                return Err(name);
            }
        }
        *self.good_pairs.entry(block).or_default() |= bit;
        Ok(())
    }

    /// Judges a reader's invariants on one actor, paired with each of these.
    pub fn judge_beside(&mut self, one: LocalId, others: &[LocalId]) -> Result<(), &'static str> {
        if self.model.invariants.is_empty() {
            return Ok(());
        }
        others.iter().try_for_each(|&other| self.judge_pair(one, other))
    }

    /// Judges a reader's invariants on each two of these actors, and on each with itself.
    pub fn judge_pairs(&mut self, locals: &[LocalId]) -> Result<(), &'static str> {
        (0..locals.len()).try_for_each(|index| self.judge_beside(locals[index], &locals[index..]))
    }

    /// Returns whether a client has an open request, although no fault has hit a client. Only then does
    /// [`Self::is_available`] have anything to judge.
    pub fn has_waiting_client(&self, state: &CompactState) -> bool {
        !self.history(state).has_client_fault && self.has_open_request(state)
    }

    pub fn has_open_request(&self, state: &CompactState) -> bool {
        state.locals.iter().any(|&local| match &*self[local].state {
            ActorState::Client(client) => !client.front_end.in_flight.is_empty(),
            ActorState::Replica(_) => false,
        })
    }

    /// Checks that no client waits without need in a quiet state.
    pub fn is_available(&self, state: &CompactState) -> bool {
        !self.has_waiting_client(state)
            || judge::keeps(&self.model, &self.unpack(state), Kind::Quiet)
    }

    /// Checks the liveness properties in a quiet state.
    pub fn is_live(&self, state: &CompactState) -> bool {
        judge::is_live(&self.model, &self.unpack(state))
    }

    /// Checks the liveness properties in the state in which a continuation ends.
    pub fn is_good_end(&self, state: &CompactState, is_endless: bool) -> bool {
        let ending = Ending { state: self.unpack(state), is_endless, last_question: None };
        judge::is_good_end(&self.model, &ending)
    }

    pub fn all_clients_are_done(&self, state: &CompactState) -> bool {
        clients::all_are_done(&self.model, &self.unpack(state))
    }

    // ---- translation ----

    /// Translates a state of the plain form in which all replicas are up.
    pub fn pack(&mut self, plain: &State<S>) -> CompactState {
        let actors = 0..plain.actor_states.len();
        let locals: SmallVec<_, _> = actors.map(|actor| self.add_local(plain, actor)).collect();
        let parts = locals.iter().map(|&local: &LocalId| self[local].fingerprint);

        let mut state = CompactState {
            fingerprint: parts.fold(fingerprint(&plain.history), u64::wrapping_add),
            locals,
            packets: SmallVec::new(),
            history: self.add_history(&plain.history),
            is_safe: judge::keeps(&self.model, plain, Kind::Safety),
        };
        for packet in self.add_packets(plain) {
            self.send(&mut state, packet);
        }
        state
    }

    /// Returns the state of the plain form, without the messages in flight.
    fn unpack(&self, state: &CompactState) -> State<S> {
        let mut plain = State { history: self.history(state).clone(), ..self.blank.clone() };
        for (actor, &local) in state.locals.iter().enumerate() {
            self[local].put(&mut plain, actor);
        }
        plain
    }

    fn add_local(&mut self, plain: &State<S>, actor: usize) -> LocalId {
        let state = &plain.actor_states[actor];
        let timers = &plain.timers_set[actor];
        let storage = &plain.actor_storages[actor];
        let whole = fingerprint(&("local", actor, state, timers, storage));
        if let Some(&index) = self.indexes.get(&whole) {
            let known = &self[LocalId(index)];
            if (&known.state, &known.timers, &known.storage) != (state, timers, storage) {
                self.note_incomplete_hash();
            }
            return LocalId(index);
        }

        let id = Id::from(actor);
        let mut sorted: Vec<_> = timers.iter().collect();
        sorted.sort();
        let timeouts = sorted.iter().map(|timer| Action::Timeout(id, **timer));
        let actions = timeouts.chain(self.model.cluster.has_crashes().then_some(Action::Crash(id)));
        let moves = actions
            .map(|action| self.add_move(Move { choice: None, action, actor, packet: None }))
            .collect();

        let observed = match &**state {
            ActorState::Replica(replica) => {
                fingerprint(&(actor, self.model.built_in.observe(actor, replica)))
            }
            ActorState::Client(client) => fingerprint(&(actor, &client.answers, client.next_line)),
        };
        self.locals.push(Local {
            actor,
            state: Arc::clone(state),
            timers: timers.clone(),
            storage: storage.clone(),
            moves,
            fingerprint: whole,
            observed,
        });
        LocalId(*self.indexes.entry(whole).or_insert(self.locals.len() as u32 - 1))
    }

    /// Adds the messages in flight, and those that wait for the choice of a replica.
    fn add_packets(&mut self, plain: &State<S>) -> Vec<PacketId> {
        let mut packets = Vec::new();
        for envelope in in_flight(plain) {
            packets.push(self.add_packet(&[Route { choice: None, envelope: envelope.clone() }]));
        }

        for (actor, choices) in plain.random_choices.iter().enumerate() {
            for (key, options) in &choices.map {
                let routes = options.iter().cloned().map(|random| {
                    let actor = Id::from(actor);
                    self.route_of(plain, Action::SelectRandom { actor, key: key.clone(), random })
                });
                match routes.collect::<Option<Vec<_>>>() {
                    Some(routes) => packets.push(self.add_packet(&routes)),
                    None => self.has_irregular_choice = true,
                }
            }
        }

        packets.sort_by_key(|&packet| self[packet].fingerprint);
        packets
    }

    /// Makes the choice of a replica. Returns `None` unless its only effect is one request to a replica.
    fn route_of(&self, plain: &State<S>, choice: Action<S>) -> Option<Route<S>> {
        let mut expected = without_messages(plain);
        let next = self.model.next_state(&expected, choice.clone())?;
        let envelope = in_flight(&next).next()?.clone();
        expected.network = Network::new_unordered_nonduplicating([envelope.clone()]);

        let is_request = self.model.is_replica(envelope.dst) && !is_gossip(&envelope);
        (is_request && next == expected).then_some(Route { choice: Some(choice), envelope })
    }

    fn add_packet(&mut self, routes: &[Route<S>]) -> PacketId {
        let fingerprint = fingerprint(&("packet", routes));
        if let Some(&index) = self.indexes.get(&fingerprint) {
            if self[PacketId(index)].envelope != routes[0].envelope {
                self.note_incomplete_hash();
            }
            return PacketId(index);
        }

        let id = PacketId(self.packets.len() as u32);
        let mut add_move = |Route { choice, envelope }: &Route<S>, action| {
            let actor = envelope.dst.into();
            self.add_move(Move { choice: choice.clone(), action, actor, packet: Some(id) })
        };
        let mut deliveries = Vec::new();
        for route in routes {
            let Envelope { src, dst, msg } = route.envelope.clone();
            deliveries.push(add_move(route, Action::Deliver { src, dst, msg }));
        }
        let envelope = routes[0].envelope.clone();
        let loss = add_move(&routes[0], Action::Drop(envelope.clone()));

        let is_urgent = self.model.is_urgent(&self[deliveries[0]].action);
        self.packets.push(Packet { envelope, deliveries, loss, is_urgent, fingerprint });
        self.indexes.insert(fingerprint, id.0);
        id
    }

    fn note_incomplete_hash(&self) {
        self.model.progress.assumptions.has_incomplete_hash.store(true, Relaxed);
    }

    fn add_move(&mut self, new: Move<S>) -> MoveId {
        let entry = self.indexes.entry(fingerprint(&("move", &new.action, new.packet)));
        MoveId(*entry.or_insert_with(|| {
            self.moves.push(new);
            self.moves.len() as u32 - 1
        }))
    }

    fn add_history(&mut self, history: &History) -> HistoryId {
        let entry = self.indexes.entry(fingerprint(&("history", history)));
        HistoryId(*entry.or_insert_with(|| {
            self.histories.push(history.clone());
            self.histories.len() as u32 - 1
        }))
    }
}

impl<S: Checked> Local<S> {
    /// Returns whether a state of the plain form has this very local state, and not just an equal copy.
    fn is_in(&self, plain: &State<S>, actor: usize) -> bool {
        Arc::ptr_eq(&self.state, &plain.actor_states[actor])
            && self.timers == plain.timers_set[actor]
            && self.storage == plain.actor_storages[actor]
    }

    fn put(&self, plain: &mut State<S>, actor: usize) {
        plain.actor_states[actor] = Arc::clone(&self.state);
        plain.timers_set[actor].clone_from(&self.timers);
        plain.actor_storages[actor].clone_from(&self.storage);
    }
}

impl CompactState {
    fn replace_part(&mut self, old: u64, new: u64) {
        self.fingerprint = self.fingerprint.wrapping_sub(old).wrapping_add(new);
    }

    /// Returns all that tells this state from others. A violation can lie between two stored states, and then
    /// leaves no other trace than `is_safe`.
    fn identity(&self) -> (u64, bool) {
        (self.fingerprint, self.is_safe)
    }
}

impl PartialEq for CompactState {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

impl Hash for CompactState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.identity().hash(hasher);
    }
}

fn without_messages<S: Checked>(plain: &State<S>) -> State<S> {
    let mut state = State { network: Network::new_unordered_nonduplicating([]), ..plain.clone() };
    state.random_choices.fill(Default::default());
    state
}
