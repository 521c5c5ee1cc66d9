//! The two guarantees of the textbook, as properties of a stateright `ActorModel`.
//!
//! The actors are the [`GossipActor`]s that also run over UDP, with the settings of a server and without
//! ghost state. Stateright alone searches these models. The catalogue has the larger ones, for our own
//! engine.

use crate::Transcript;
use crate::mutants::Variant;
use chinwag_proto::{
    Destination, Effects, Input, ManagerState, Replica, ReplicaId, Request, Sender, Timer,
    actor::{self, ActorState, GossipActor, Role, Stored},
};
use stateright::{
    Checker, Expectation, HasDiscoveries, Model as _,
    actor::{Actor as _, ActorModel, ActorModelAction, ActorModelState, Id},
};
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    net::SocketAddr,
    sync::{Arc, Mutex},
};

/// The first guarantee: an answer has all updates that its client has written or read before.
pub const CONSISTENT: &str = "each client gets a consistent service";
/// One half of the second guarantee.
pub const CAUSAL_ORDER: &str = "replicas apply each update once, in causal order";
/// The other half: if gossip can run, all replicas end with the same updates, and with each one for which a
/// client has got a response.
pub const CONVERGENCE: &str = "all replicas eventually apply all updates";

/// Gossip that needs more steps does not end.
const GOSSIP_STEPS_MAX: usize = 1_000;

/// A request of a client, and its replica. For `None`, the search tries every replica.
#[derive(Clone, Copy, Debug)]
pub enum Line {
    /// Appends this number to the value. Each number occurs once in a model.
    Write(u8, Option<u16>),
    /// Reads the value.
    Read(Option<u16>),
}

/// A small cluster with the requests of its clients.
#[derive(Clone, Copy, Debug)]
pub struct Cluster {
    /// The name on the command line.
    pub name: &'static str,
    /// The requests and faults, in a few words.
    pub purpose: &'static str,
    /// The number of replicas.
    pub replicas: u16,
    /// The requests of each client.
    pub scripts: &'static [&'static [Line]],
    /// How often each client may repeat a request.
    pub retries: u8,
    /// Whether replicas crash and recover.
    pub crashes: bool,
    /// The number of states without a seeded bug.
    pub expected_states: usize,
}

/// The models that `check` gives to stateright.
pub const CLUSTERS: &[Cluster] = &[
    Cluster {
        name: "actors",
        purpose: "3 replicas; a client writes at one and reads at another",
        replicas: 3,
        scripts: &[&[Line::Write(1, Some(0)), Line::Read(Some(2))]],
        retries: 0,
        crashes: false,
        expected_states: 93_410,
    },
    Cluster {
        name: "actors-reply",
        purpose: "2 replicas; a client reads a write and replies",
        replicas: 2,
        scripts: &[
            &[Line::Write(1, Some(0))],
            &[Line::Read(None), Line::Write(2, None), Line::Read(None)],
        ],
        retries: 0,
        crashes: false,
        expected_states: 16_009,
    },
    Cluster {
        name: "actors-faults",
        purpose: "2 replicas that crash; a repeated request",
        replicas: 2,
        scripts: &[&[Line::Write(1, None), Line::Read(Some(1))]],
        retries: 1,
        crashes: true,
        expected_states: 27_030,
    },
];

/// The stateright model of a cluster.
pub type Model = ActorModel<GossipActor<Transcript>, Context>;
type State = ActorModelState<GossipActor<Transcript>>;
type Updates = BTreeSet<u8>;
/// Each replica with the timers that it has set.
type Replicas = Vec<(Arc<ActorState<Transcript>>, BTreeSet<Timer>)>;

/// What the states of one search share.
#[derive(Default)]
pub struct Context {
    /// The results of `gossip_to_the_end`.
    outcomes: Mutex<HashMap<Replicas, Option<Updates>>>,
    /// Ends the search early if it returns `true`. From then on, it always must.
    must_stop: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of different states.
    pub states: usize,
    /// Whether the search has visited all of them.
    pub is_exhaustive: bool,
    /// Each violated property, with the steps to the violation and the states after them.
    pub violations: Vec<(&'static str, Vec<String>)>,
    /// The situations that should occur and did not.
    pub unreached: Vec<&'static str>,
}

impl Line {
    /// Returns the request and its replica.
    pub fn scripted(self) -> (Request<Transcript>, Option<ReplicaId>) {
        match self {
            Self::Write(number, at) => (Request::Update(number), at.map(ReplicaId)),
            Self::Read(at) => (Request::Query(()), at.map(ReplicaId)),
        }
    }
}

impl Cluster {
    /// Returns the cluster of this name.
    pub fn find(name: &str) -> Option<&'static Self> {
        CLUSTERS.iter().find(|cluster| cluster.name == name)
    }

    /// Returns the model, with this variant of the protocol.
    pub fn model(&self, variant: Variant) -> Model {
        let script = |lines: &&[Line]| lines.iter().map(|line| line.scripted()).collect();
        let mut actors =
            GossipActor::cluster(self.replicas, self.scripts.iter().map(script).collect());
        for actor in &mut actors {
            actor.steps = Arc::new(variant.driver);
            match &mut actor.role {
                Role::Replica(manager) => *manager = manager.clone().with_rules(variant.rules),
                Role::Client { retries, .. } => *retries = Some(self.retries),
            }
        }
        let model = actor::model(actors, Context::default())
            .within_boundary(|context, state| {
                actor::is_within_bounds(state)
                    && !context.must_stop.as_ref().is_some_and(|stop| stop())
            })
            .max_crashes(self.crashes.into())
            .property(Expectation::Always, CONSISTENT, is_consistent)
            .property(Expectation::Always, CAUSAL_ORDER, is_in_causal_order)
            .property(Expectation::Always, CONVERGENCE, converges)
            .property(Expectation::Sometimes, "a query waits for gossip", has_waiting_query);
        if self.scripts.len() == 1 {
            return model;
        }
        model.property(Expectation::Sometimes, "a client reads stale data", has_stale_answer)
    }

    /// Lets stateright search all states, or those up to the first violation, or until `must_stop` says so.
    pub fn check(
        &self,
        variant: Variant,
        threads: usize,
        must_stop: Arc<dyn Fn() -> bool + Send + Sync>,
    ) -> Report {
        let search = |threads, depth_max| {
            let mut model = self.model(variant);
            model.cfg.must_stop = Some(Arc::clone(&must_stop));
            model
                .checker()
                .threads(threads)
                .target_max_depth(depth_max)
                .finish_when(HasDiscoveries::AnyFailures)
                .spawn_bfs()
                .join()
        };
        // A depth of zero sets no limit.
        let checker = search(threads, 0);
        let mut violations = Vec::new();
        let mut unreached = Vec::new();
        for property in checker.model().properties() {
            match (property.expectation, checker.discovery(property.name)) {
                (Expectation::Sometimes, None) => unreached.push(property.name),
                (Expectation::Always, Some(path)) => {
                    // Stateright keeps the last path that it has found, and not the shortest one.
                    let mut path = path.into_vec();
                    while let Some(shorter) = search(1, path.len()).discovery(property.name) {
                        path = shorter.into_vec();
                    }
                    violations.push((property.name, describe(checker.model(), path)));
                }
                _ => {}
            }
        }
        let is_exhaustive = violations.is_empty() && !must_stop();
        Report { states: checker.unique_state_count(), is_exhaustive, violations, unreached }
    }

    /// Serves stateright's explorer until the process ends.
    pub fn explore(&self, variant: Variant, address: SocketAddr) {
        self.model(variant).checker().serve(address);
    }
}

// ---- the properties ----

/// A request of a client, as far as the run has come.
struct Made<'a> {
    request: &'a Request<Transcript>,
    /// The updates that the client had written or read before.
    seen: Updates,
    answer: Option<&'a [u8]>,
    has_response: bool,
}

/// Returns the requests of all clients.
fn requests<'a>(model: &'a Model, state: &'a State) -> Vec<Made<'a>> {
    let mut all = Vec::new();
    for (actor, local) in model.actors.iter().zip(&state.actor_states) {
        let (Role::Client { script, .. }, ActorState::Client { front_end, answers, .. }) =
            (&actor.role, &**local)
        else {
            continue;
        };
        let mut seen = Updates::new();
        let mut answers = answers.iter().map(Vec::as_slice);
        for (number, (request, _)) in (0..).zip(script) {
            let has_response =
                number < front_end.next && !front_end.in_flight.contains_key(&number);
            let answer = if let Request::Query(()) = request { answers.next() } else { None };
            all.push(Made { request, seen: seen.clone(), answer, has_response });
            seen.extend(answer.unwrap_or_default());
            if let Request::Update(update) = request {
                seen.insert(*update);
            }
        }
    }
    all
}

fn is_consistent(model: &Model, state: &State) -> bool {
    requests(model, state).iter().all(|query| {
        query.answer.is_none_or(|answer| query.seen.iter().all(|update| answer.contains(update)))
    })
}

fn is_in_causal_order(model: &Model, state: &State) -> bool {
    let requests = requests(model, state);
    let mut values =
        state.actor_states.iter().filter_map(|local| Some(&local.replica()?.value().0));
    values.all(|value| {
        value.iter().enumerate().all(|(place, update)| {
            let earlier = &value[..place];
            let made = requests.iter().find(|made| *made.request == Request::Update(*update));
            !earlier.contains(update)
                && made.is_some_and(|made| made.seen.iter().all(|cause| earlier.contains(cause)))
        })
    })
}

/// Stateright's `Expectation::Eventually` knows no fairness, so a network that loses every message would
/// refute it. Instead, this property must hold in every state: *from here*, gossip without faults ends well.
fn converges(model: &Model, state: &State) -> bool {
    let mut replicas = Vec::new();
    for (index, (actor, local)) in model.actors.iter().zip(&state.actor_states).enumerate() {
        let Role::Replica(manager) = &actor.role else { continue };
        if state.crashed[index] {
            let saved = match &state.actor_storages[index] {
                Some(Stored(replica)) => Replica::clone(replica),
                None => Replica::empty(manager.membership.replicas.into()),
            };
            let mut fx = Effects::default();
            let recovered = ActorState::Replica(actor.steps.start(manager, saved, &mut fx));
            replicas.push((Arc::new(recovered), fx.start_timers.into_iter().collect()));
        } else {
            replicas.push((Arc::clone(local), state.timers_set[index].iter().copied().collect()));
        }
    }
    let mut outcomes = model.cfg.outcomes.lock().expect("no other thread has panicked");
    let outcome = outcomes.entry(replicas).or_insert_with_key(|all| gossip_to_the_end(model, all));
    let Some(applied) = outcome else { return false };
    requests(model, state).iter().all(|made| match made.request {
        Request::Update(update) if made.has_response => applied.contains(update),
        _ => true,
    })
}

/// Loses the messages in flight, and then fires the timers that are set and delivers all messages, until no
/// replica sends any. Returns the applied updates, unless the replicas differ, a record is left in a log, or
/// gossip does not end.
fn gossip_to_the_end(model: &Model, replicas: &Replicas) -> Option<Updates> {
    let mut states: Vec<ManagerState<Transcript>> = Vec::new();
    let mut timers = Vec::new();
    for (local, set) in replicas {
        let ActorState::Replica(state) = &**local else { unreachable!("these are the replicas") };
        states.push(state.clone());
        timers.push(set.clone());
    }
    let mut inputs = VecDeque::new();
    let mut has_sent = true;
    for _ in 0..GOSSIP_STEPS_MAX {
        if inputs.is_empty() && std::mem::take(&mut has_sent) {
            for (at, set) in (0..).map(ReplicaId).zip(&mut timers) {
                inputs
                    .extend(std::mem::take(set).into_iter().map(|timer| (at, Input::Timer(timer))));
            }
        }
        let Some((at, input)) = inputs.pop_front() else {
            let applied = |state: &ManagerState<Transcript>| {
                Updates::from_iter(state.replica.value().0.clone())
            };
            let first = applied(&states[0]);
            let is_done = |state| applied(state) == first && state.replica.log_len() == 0;
            return states.iter().all(is_done).then_some(first);
        };
        let actor = &model.actors[at.index()];
        let Role::Replica(manager) = &actor.role else { unreachable!("replicas come first") };
        let fx = actor.steps.replica(manager, &mut states[at.index()], input);
        timers[at.index()].extend(fx.start_timers);
        timers[at.index()].retain(|timer| !fx.cancel_timers.contains(timer));
        for (to, message) in fx.sends {
            if let Destination::Replica(to) = to {
                inputs.push_back((to, Input::Message(Sender::Replica(at), message)));
                has_sent = true;
            }
        }
    }
    None
}

fn has_waiting_query(_: &Model, state: &State) -> bool {
    state.actor_states.iter().any(|local| match &**local {
        ActorState::Replica(replica) => !replica.causal.waiting.is_empty(),
        ActorState::Client { .. } => false,
    })
}

/// Returns whether an answer lacks an update that another client has completed.
fn has_stale_answer(model: &Model, state: &State) -> bool {
    let requests = requests(model, state);
    requests.iter().any(|made| match made.request {
        Request::Update(update) if made.has_response => {
            requests.iter().any(|query| query.answer.is_some_and(|answer| !answer.contains(update)))
        }
        _ => false,
    })
}

// ---- counterexamples ----

/// Returns a line for each step of a path, and then one for the last state of each actor.
fn describe(
    model: &Model,
    path: Vec<(State, Option<<Model as stateright::Model>::Action>)>,
) -> Vec<String> {
    let name = |id: Id| model.actors[usize::from(id)].name();
    let mut lines = Vec::new();
    for (number, (state, action)) in (1..).zip(path) {
        let words = match action {
            Some(ActorModelAction::Deliver { src, dst, msg }) => {
                format!("{} gets from {}: {msg:?}", name(dst), name(src))
            }
            Some(ActorModelAction::Drop(lost)) => format!("the network loses: {:?}", lost.msg),
            Some(ActorModelAction::Timeout(id, timer)) => format!("{}: timer {timer:?}", name(id)),
            Some(ActorModelAction::Crash(id)) => format!("{} crashes", name(id)),
            Some(ActorModelAction::Recover(id)) => format!("{} recovers", name(id)),
            Some(ActorModelAction::SelectRandom { actor, random: (index, _), .. }) => {
                format!("{} chooses rm{index}", name(actor))
            }
            None => {
                let actors = model.actors.iter().zip(&state.actor_states);
                lines.extend(actors.map(|(actor, local)| format!("{}: {local:?}", actor.name())));
                break;
            }
        };
        lines.push(format!("{number:>2}. {words}"));
    }
    lines
}
