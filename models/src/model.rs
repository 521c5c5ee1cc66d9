//! A cluster as a stateright model.
//!
//! A [`Model`] is a state machine: `init_states` says where it starts, `actions` lists what can happen in a
//! state, and `next_state` performs one action. Stateright's [`ActorModel`] implements these for actors on a
//! network. [`ClusterModel`] wraps it, and filters the actions to keep the state space finite.
//!
//! Timers retransmit messages forever, so the search needs a bound. We bound the *timers*, and never the
//! network. A limit on the messages in flight would silently drop each step that sends too many of them. With
//! a limit of two, for example, a replica could not respond to an update and pull its missing cause while the
//! request of a second client is on its way.

use crate::{
    Checked, Transcript,
    assumptions::Assumptions,
    clients,
    clusters::{Cluster, Feature},
    fair_run::LastRun,
    folded::Doubt,
    history::{self, History},
    invariants::Invariant,
    judge::{self, BuiltIn, NoPanic},
    properties::{self, Textbook},
    seeded_bugs::Variant,
    transcript::Repeats,
    witnesses,
};
use chinwag_proto::{
    Message, Timer,
    actor::{ActorState, GossipActor, Line, Role, Sortable},
    causal::{ClientId, ReplicaId},
    node::{DurableState, ReplicaState},
    service::{Request, panic_message},
};
use stateright::{
    Model, Property,
    actor::{
        Actor, ActorModel, ActorModelAction, ActorModelState, Envelope, Id, LossyNetwork, Network,
    },
};
use std::{
    iter,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

/// The default of [`ClusterModel::steps_max`]: several times as many as the largest model needs.
const STEPS_MAX: usize = 600_000;

/// The search tests its assumptions in this many first steps, and then once in [`SAMPLE_INTERVAL`] steps.
/// That misses little, because each state of an actor occurs in very many states of the cluster.
const SAMPLED_STEPS: usize = 1_000;
const SAMPLE_INTERVAL: usize = 127;

/// How often the faster forms repeat each of their first steps, to see whether it always has the same result.
const REPETITIONS: usize = 20;

/// The states of all actors, their timers, and the messages in flight.
pub type State<S = Transcript> = ActorModelState<GossipActor<S>, History>;

/// One step: a message arrives or is lost, a timer fires, a client chooses a replica, or a replica crashes or
/// recovers.
pub type Action<S = Transcript> = ActorModelAction<Sortable<S>, Timer, (usize, Sortable<S>)>;

/// A message with its sender and its receiver.
pub type Packet<S = Transcript> = Envelope<Sortable<S>>;

/// The stateright model of a [`Cluster`] that replicates the service `S`.
#[derive(Clone)]
pub struct ClusterModel<S: Checked = Transcript> {
    /// The requests, faults and bounds.
    pub cluster: Cluster,
    /// The actors and their network, which reorders and loses messages.
    pub system: ActorModel<GossipActor<S>, (), History>,
    /// The built-in properties.
    pub built_in: &'static dyn BuiltIn<S>,
    /// The built-in properties and the witnesses, in the form that stateright checks.
    pub built_in_properties: Vec<Property<Self>>,
    /// The names of the witnesses.
    pub witnesses: Vec<&'static str>,
    /// The reader's properties, from [`Checked::properties`].
    pub own_properties: Vec<Property<Self>>,
    /// The reader's invariants, from [`Checked::invariants`].
    pub invariants: Vec<Invariant<S>>,
    /// The names of the liveness properties that are not judged, because they are known to fail.
    pub waived: Vec<&'static str>,
    /// A search gives up after trying this number of steps, because a bug can make a model infinite.
    pub steps_max: usize,
    /// The forms of the model that a search uses.
    pub form: Form,
    /// The progress of the search, which all clones of this model share.
    pub progress: Arc<Progress<S>>,
    /// The writes of the scripts that repeat an operation.
    pub repeats: Repeats,
    /// Stateright's default of `within_boundary`, to tell whether a reader has replaced it.
    pub no_boundary: fn(&(), &State<S>) -> bool,
}

/// A way to search a model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Stateright visits each state of [`ClusterModel`] itself.
    Plain,
    /// The [compact form](crate::compact), or the plain one if that does not apply.
    Compact,
    /// Only the [folded form](crate::folded), which never finds a counterexample.
    Folded,
    /// A short search of the compact form, then the folded one, and after a doubt the rest of the first.
    /// That can still find a counterexample, but only the folded form gives a pass.
    Fastest,
}

/// What a search has done and learnt so far. Another thread can watch its counters.
#[derive(Default)]
pub struct Progress<S: Checked> {
    /// The number of different states that the search has reached.
    pub states: AtomicUsize,
    /// The number of calls of [`Model::next_state`]. It stands still if a handler never returns.
    pub calls: AtomicUsize,
    /// The total length of the random runs that have ended without a violation.
    pub random_steps: AtomicUsize,
    /// The reason why the search has turned from the compact form to the plain one, if it has.
    pub plain_form_reason: OnceLock<&'static str>,
    /// Whether [`Self::states`] counts states of the folded form, each of which stands for very many.
    pub is_folded: AtomicBool,
    /// The reason why the folded form has given no verdict, if the search has tried it in vain.
    pub doubt: OnceLock<Doubt>,
    /// Whether a reader has added a property, in whichever way.
    pub(crate) has_added_properties: AtomicBool,
    /// Whether the search also tries the runs in which a response arrives late. See `is_urgent`.
    pub delays_responses: AtomicBool,
    /// Whether an update has reached a read-only replica. Otherwise the search says nothing about those.
    pub has_tried_read_only: AtomicBool,
    /// Whether the search for the witnesses has met its limit, so that an absent one may still occur.
    pub has_given_up_on_witnesses: AtomicBool,
    /// The edits of the protocol that would mislead the search.
    pub assumptions: Assumptions<S>,
    pub(crate) last_run: LastRun<S>,
}

impl ClusterModel {
    /// Creates the model of a cluster that runs this variant of the protocol, with the textbook's guarantees.
    pub fn new(cluster: Cluster, variant: Variant) -> Self {
        let mut model = Self::of_service(cluster);

        let witness = cluster.witness;
        let mut all = properties::for_stateright();
        all.push(Property::sometimes(witness.name, witness.occurs));
        model.built_in = &Textbook;
        model.built_in_properties = all;
        model.witnesses = vec![witness.name];

        // With equal writes, a value lists other numbers than the records have, which would mislead a
        // reader's property.
        model.repeats = cluster.repeats();
        if model.repeats != Repeats::default() {
            model.own_properties.clear();
            model.invariants.clear();
        }

        for actor in &mut model.system.actors {
            actor.steps = Arc::new(variant.driver);
            if let Role::Replica { node, initial } = &mut actor.role {
                *node = node.clone().with_rules(variant.rules);
                Arc::make_mut(initial).causal.value.data.1 = model.repeats;
            }
        }
        model
    }
}

impl<S: Checked> ClusterModel<S> {
    /// Creates the model of a cluster with the properties of its service, and the witnesses of any service.
    pub fn of_service(cluster: Cluster) -> Self {
        let empty = ActorModel::new((), History::new(&cluster));
        let no_boundary = empty.within_boundary;
        // ANCHOR: actor_model
        let system = empty
            .actors(cluster.actors())
            .init_network(Network::new_unordered_nonduplicating([]))
            .lossy_network(LossyNetwork::Yes)
            .max_crashes(cluster.has_crashes().into());
        // ANCHOR_END: actor_model

        let witnesses = witnesses::of_service();
        let mut built_in_properties = vec![NoPanic::for_stateright()];
        built_in_properties.extend(witnesses.map(|one| Property::sometimes(one.name, one.occurs)));

        Self {
            cluster,
            system,
            built_in: &NoPanic,
            built_in_properties,
            witnesses: witnesses.map(|one| one.name).into(),
            own_properties: S::properties(),
            invariants: S::invariants(),
            waived: Vec::new(),
            steps_max: STEPS_MAX,
            form: Form::Plain,
            progress: Arc::default(),
            repeats: Repeats::default(),
            no_boundary,
        }
    }

    /// Returns the same model for a new search, which does not judge these liveness properties.
    pub fn without(&self, waived: &[&'static str]) -> Self {
        Self { waived: waived.to_vec(), progress: Arc::default(), ..self.clone() }
    }

    /// Makes a search test its assumptions no more often in its first steps than in the later ones.
    pub(crate) fn skip_first_samples(&self) {
        self.progress.calls.fetch_add(SAMPLED_STEPS, Relaxed);
    }

    /// Returns the name of an actor, such as `rm0` or `fe1`.
    pub fn name(&self, id: Id) -> String {
        self.system.actors[usize::from(id)].name()
    }

    pub(crate) fn is_replica(&self, id: Id) -> bool {
        usize::from(id) < self.cluster.replicas.into()
    }

    pub(crate) fn is_read_only(&self, id: Id) -> bool {
        self.is_replica(id) && usize::from(id) >= self.cluster.writable().len()
    }

    /// Returns the client that an actor is.
    pub(crate) fn client_id(&self, id: Id) -> ClientId {
        ClientId(usize::from(id).saturating_sub(self.cluster.replicas.into()) as u64)
    }

    /// Formats a message, and marks a fragment of gossip. The last fragment differs from the others only in
    /// that no more follows, so it looks like a whole message.
    fn format_message(&self, Sortable(message): &Sortable<S>) -> String {
        if let Message::Gossip(gossip) = message
            && self.cluster.has(Feature::Fragments)
            && !gossip.log.is_empty()
        {
            return format!("a fragment of {message:?}");
        }
        format!("{message:?}")
    }

    /// Returns whether the cluster's bounds on timers and faults allow an action.
    pub(crate) fn is_within_bounds(
        &self,
        history: &History,
        gossip_in_flight: usize,
        action: &Action<S>,
    ) -> bool {
        match action {
            Action::Timeout(id, Timer::Retry { number }) => {
                history.may_retry(self.client_id(*id), *number)
            }
            Action::Timeout(from, Timer::Gossip { to })
                if self.cluster.has(Feature::OneWayLinks) && to.index() < usize::from(*from) =>
            {
                false
            }
            Action::Timeout(..) => gossip_in_flight < self.cluster.gossip_in_flight,
            // For a client that never retries, a lost message is the same as one that has not arrived yet.
            Action::Drop(lost) => match (self.is_replica(lost.src), self.is_replica(lost.dst)) {
                (true, true) => true,
                (true, false) | (false, true) => self.cluster.retries > 0,
                (false, false) => false,
            },
            Action::Crash(id) => self.is_replica(*id) && history.may_crash,
            Action::Deliver { .. } | Action::Recover(_) | Action::SelectRandom { .. } => true,
        }
    }

    /// Returns whether an action is all that its actor can do next. Postponing such an action only delays
    /// messages, which the network does anyway, so the search takes it immediately (partial-order reduction).
    ///
    /// This skips the states in which other actors move while a response is on its way. The built-in
    /// properties cannot tell, but a reader's own one can, so the search then delays responses too.
    pub(crate) fn is_urgent(&self, action: &Action<S>) -> bool {
        match action {
            Action::Recover(_) | Action::SelectRandom { .. } => true,
            Action::Deliver { dst, .. } => self.awaits_single_responses(*dst),
            Action::Drop(_) | Action::Timeout(..) | Action::Crash(_) => false,
        }
    }

    /// Returns whether an actor is a client that only ever waits for one response, and does nothing
    /// meanwhile.
    fn awaits_single_responses(&self, id: Id) -> bool {
        let Role::Client { front_end, script, .. } = &self.system.actors[usize::from(id)].role
        else {
            return false;
        };

        let is_sequential = |line: &Line<S>| match line {
            Line::Send { request, .. } => matches!(request, Request::Update(_) | Request::Query(_)),
            Line::Restart => true,
            Line::Listen => false,
        };

        // A refusal by a read-only replica is a further message.
        !self.progress.delays_responses.load(Relaxed)
            && !self.cluster.has(Feature::ReadOnly)
            && self.cluster.retries == 0
            && front_end.copies == 1
            && script.iter().all(is_sequential)
    }

    /// Lets the actors perform an action. Returns `None` if it has no effect.
    fn perform(&self, state: &State<S>, action: &Action<S>) -> Option<State<S>> {
        let next = self.system.next_state(state, action.clone());
        let Action::Deliver { src, dst, msg } = action else { return next };
        let packet = || Packet { src: *src, dst: *dst, msg: msg.clone() };

        if matches!(msg.0, Message::Update(_)) && self.is_read_only(*dst) {
            self.progress.has_tried_read_only.store(true, Relaxed);
        }

        let next = next.unwrap_or_else(|| self.consume_ignored(state, packet()));
        if self.is_urgent(action)
            && let Some(before) = clients::at(self, state, *dst)
            && let Some(after) = clients::at(self, &next, *dst)
        {
            self.progress.assumptions.check_response(&before, &msg.0, &after);
        }
        Some(next)
    }

    /// Completes the delivery of a message that its receiver ignores. Stateright would leave it in the
    /// network, and would not record it in the history.
    fn consume_ignored(&self, state: &State<S>, packet: Packet<S>) -> State<S> {
        let Packet { src, dst, msg } = &packet;
        let arrival = Envelope { src: *src, dst: *dst, msg };
        let history = (self.system.record_msg_in)(&(), &state.history, arrival);

        let mut next =
            self.system.next_state(state, Action::Drop(packet)).expect("a loss has an effect");
        if let Some(history) = history {
            next.history = history;
        }
        next
    }

    /// Looks for edits that would mislead the search, in a step that has had this result.
    fn sample(&self, state: &State<S>, action: &Action<S>, next: Option<&State<S>>) {
        let assumptions = &self.progress.assumptions;
        if let Some(next) = next {
            assumptions.compare_hashes(next);
        }

        // The plain form makes each step of an actor many times anyway, but the others only once.
        let is_early = self.progress.calls.load(Relaxed) < SAMPLED_STEPS;
        let repetitions = if self.form != Form::Plain && is_early { REPETITIONS } else { 1 };
        if (0..repetitions).any(|_| self.perform(state, action).as_ref() != next) {
            assumptions.is_nondeterministic.store(true, Relaxed);
        }
    }
}

impl<S: Checked> Model for ClusterModel<S> {
    type State = State<S>;
    type Action = Action<S>;

    fn init_states(&self) -> Vec<State<S>> {
        self.system.init_states()
    }

    fn actions(&self, state: &State<S>, actions: &mut Vec<Action<S>>) {
        if state.history.panic.is_some() {
            return;
        }

        self.system.actions(state, actions);
        if actions.iter().any(|action| self.is_urgent(action)) {
            actions.retain(|action| self.is_urgent(action));
        } else {
            let history = &state.history;
            let gossip =
                in_flight(state).filter(|sent| history.counts_as_gossip(self, sent)).count();
            actions.retain(|action| self.is_within_bounds(history, gossip, action));
        }
    }

    fn next_state(&self, state: &State<S>, action: Action<S>) -> Option<State<S>> {
        let calls = self.progress.calls.fetch_add(1, Relaxed);

        // Turn a handler's panic into a state, so that the checker can show the run that leads to it.
        let step = AssertUnwindSafe(|| {
            let next = self.perform(state, &action);
            if calls < SAMPLED_STEPS || calls.is_multiple_of(SAMPLE_INTERVAL) {
                self.sample(state, &action, next.as_ref());
            }
            if let Some(next) = &next {
                self.progress.assumptions.check_encoding(Some(state), next);
            }
            next
        });
        let mut next = match panic::catch_unwind(step) {
            Ok(next) => next?,
            Err(panic) => {
                let mut last = state.clone();
                last.history.panic = Some(panic_message(&*panic).to_owned());
                return Some(last);
            }
        };

        history::note_step(self, state, action, &mut next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        [self.built_in_properties.clone(), judge::own_for_stateright(self)].concat()
    }

    fn format_action(&self, action: &Action<S>) -> String {
        match action {
            Action::Deliver { src, dst, msg } => {
                let message = self.format_message(msg);
                format!("{} receives from {}: {message}", self.name(*dst), self.name(*src))
            }
            Action::Drop(Envelope { dst, msg, .. }) => {
                let message = self.format_message(msg);
                format!("the network loses a message to {}: {message}", self.name(*dst))
            }
            Action::Timeout(id, timer) => format!("a timer of {} fires: {timer:?}", self.name(*id)),
            Action::Crash(id) => format!("{} crashes", self.name(*id)),
            Action::Recover(id) => format!("{} recovers", self.name(*id)),
            Action::SelectRandom { actor, random: (index, _), .. } => {
                format!("{} chooses rm{index}", self.name(*actor))
            }
        }
    }
}

/// Returns the state of the replica with this index. Panics if the model has no such replica.
#[track_caller]
pub fn replica_state<S: Checked>(state: &State<S>, index: usize) -> &ReplicaState<S> {
    match state.actor_states.get(index).map(|actor| &**actor) {
        Some(ActorState::Replica(replica)) => replica,
        Some(ActorState::Client(_)) | None => panic!("this model has no replica rm{index}"),
    }
}

/// Returns the durable state of each replica.
pub fn replicas<S: Checked>(
    state: &State<S>,
) -> impl Iterator<Item = (ReplicaId, &DurableState<S>)> {
    (0..).map(ReplicaId).zip(state.actor_states.iter().filter_map(|actor| actor.replica()))
}

/// Returns each copy of each message in the network.
pub fn in_flight<S: Checked>(state: &State<S>) -> impl Iterator<Item = &Packet<S>> {
    let Network::UnorderedNonDuplicating(messages) = &state.network else {
        unreachable!("`validation::validate` demands this network")
    };
    messages.iter().flat_map(|(envelope, &copies)| iter::repeat_n(envelope, copies))
}

pub(crate) fn is_gossip<S: Checked>(packet: &Packet<S>) -> bool {
    matches!(packet.msg.0, Message::Gossip(_))
}
