//! Replica managers and front ends as actors of [stateright](https://www.stateright.rs).
//!
//! [`GossipActor`] is the only actor, and runs the handlers that servers run. [`model`] gives a list of
//! actors to stateright's checker and explorer, and `stateright::actor::spawn` runs any of them over UDP.
//! `models/src/actors.rs` has the models and the properties of the program `check`.
//!
//! ```
//! # mod chinwag {
//! #     pub use chinwag_proto::*;
//! #     pub use chinwag_services::{self as services, *};
//! #     pub mod testing { pub use chinwag_proto::*; }
//! # }
//! use chinwag::services::Counter;
//! use chinwag::testing::{Request, actor::{self, GossipActor}};
//! use stateright::{Checker, Expectation, Model};
//!
//! // Two replicas, and a client that adds 2 and then reads, each time at any replica.
//! let script = vec![(Request::Update(2), None), (Request::Query(()), None)];
//! let model = actor::model(GossipActor::<Counter>::cluster(2, vec![script]), ())
//!     .property(Expectation::Always, "a client reads its own write", |_, state| {
//!         state.actor_states[2].answers().iter().all(|answer| *answer == 2)
//!     })
//!     .property(Expectation::Sometimes, "the client is answered", |_, state| {
//!         !state.actor_states[2].answers().is_empty()
//!     });
//! model.checker().spawn_bfs().join().assert_properties();
//! ```
//!
//! A spawned actor is for experiments. It sends each message as one unencrypted datagram, and stateright
//! writes its file without a sync. Use `chinwag serve` or `Server` for real data.

use crate::{
    ClientId, Destination, Effects, Event, FrontEnd, FrontEndState, Handlers, Hashable, Input,
    ManagerState, Membership, Message, Replica, ReplicaId, ReplicaManager, Request, Routing,
    Sender, Service, Steps, Timer,
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use stateright::actor::{Actor, ActorModel, ActorModelState, Id, LossyNetwork, Network, Out};
use std::{borrow::Cow, cmp::Ordering, fmt, ops::Range, sync::Arc, time::Duration};

/// The durations of the timers of spawned actors. They vary, so that replicas do not all try to lead at once.
/// The checker ignores them, and fires a timer at any moment.
const TIMEOUT: Range<Duration> = Duration::from_millis(500)..Duration::from_millis(1000);

/// Maximum number of messages that are in flight at one time in a [`model`]. Without a limit there would be
/// no end, because a replica repeats its gossip until an acknowledgement arrives.
pub const IN_FLIGHT_MAX: usize = 2;

/// The requests of a client in order, each with its replica. For `None`, the checker tries every replica, and
/// a spawned actor picks one after a delay of up to 10 seconds.
pub type Script<S> = Vec<(Request<S>, Option<ReplicaId>)>;

/// A replica manager, or a client with its front end.
#[derive(Clone)]
pub struct GossipActor<S: Service> {
    /// The constants of the protocol.
    pub role: Role<S>,
    /// The addresses of all replicas, and then of all clients. In a model, these are 0, 1, 2 and so on.
    pub addresses: Vec<Id>,
    /// The handlers. Wrap them to print each step, or to seed a bug.
    pub steps: Arc<dyn Steps<S> + Send + Sync>,
}

/// The constants of a [`GossipActor`].
#[derive(Clone, Debug)]
pub enum Role<S: Service> {
    /// A replica manager.
    Replica(ReplicaManager),
    /// A client with its front end.
    Client {
        /// The front end.
        front_end: FrontEnd,
        /// The requests. The front end sends each one when the one before is answered.
        script: Script<S>,
        /// How often the client may repeat a request, or `None` for no limit.
        retries: Option<u8>,
    },
}

/// The variables of a [`GossipActor`].
#[derive(Clone, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
#[expect(clippy::large_enum_variant, reason = "stateright keeps each one in an `Arc`")]
pub enum ActorState<S: Service> {
    /// The state of a replica manager.
    Replica(ManagerState<S>),
    /// The state of a client.
    Client {
        /// The state of its front end.
        front_end: FrontEndState<S>,
        /// The answers to its queries, in order.
        answers: Vec<S::Answer>,
        /// The repetitions that are left.
        retries: Option<u8>,
    },
}

/// Returns a model of these actors, to which you add properties. `cfg` is for their use.
///
/// The network reorders and loses messages, and has at most [`IN_FLIGHT_MAX`] at one time. With
/// `max_crashes`, replicas crash and recover any number of times. Clients never crash.
pub fn model<S: Hashable, C>(actors: Vec<GossipActor<S>>, cfg: C) -> ActorModel<GossipActor<S>, C> {
    ActorModel::new(cfg, ())
        .actors(actors)
        .init_network(Network::new_unordered_nonduplicating([]))
        .lossy_network(LossyNetwork::Yes)
        .within_boundary(|_, state| is_within_bounds(state))
}

/// Returns whether a state is within the bounds of [`model`], for a boundary of your own.
pub fn is_within_bounds<S: Hashable>(state: &ActorModelState<GossipActor<S>>) -> bool {
    let mut actors = state.actor_states.iter().zip(&state.crashed);
    state.network.len() <= IN_FLIGHT_MAX
        && actors.all(|(actor, is_down)| actor.replica().is_some() || !is_down)
}

impl<S: Hashable> GossipActor<S> {
    /// Returns replicas with the settings of a server, and then a client for each script. The clients do not
    /// repeat requests.
    pub fn cluster(replicas: u16, scripts: Vec<Script<S>>) -> Vec<Self> {
        let members = Membership::of(replicas);
        let addresses: Vec<_> = (0..usize::from(replicas) + scripts.len()).map(Id::from).collect();
        let replicas = members.members().map(|id| Role::Replica(ReplicaManager::new(id, members)));
        let clients = (0..).zip(scripts).map(|(number, script)| {
            let front_end = FrontEnd::new(ClientId(number), 0, members, Routing::Any);
            Role::Client { front_end, script, retries: Some(0) }
        });
        let actor = |role| Self { role, addresses: addresses.clone(), steps: Arc::new(Handlers) };
        replicas.chain(clients).map(actor).collect()
    }

    /// Returns the replica or client with this address, unless it is that of a stranger.
    pub fn sender(&self, address: Id) -> Option<Sender> {
        let index = self.addresses.iter().position(|known| *known == address)?;
        Some(match index.checked_sub(self.replicas()) {
            None => Sender::Replica(ReplicaId(index as u16)),
            Some(client) => Sender::FrontEnd(ClientId(client as u64)),
        })
    }

    fn replicas(&self) -> usize {
        match &self.role {
            Role::Replica(manager) => manager.membership.replicas.into(),
            Role::Client { front_end, .. } => front_end.membership.replicas.into(),
        }
    }

    /// Runs one handler, and passes its effects to stateright.
    fn step(&self, state: &mut Cow<'_, ActorState<S>>, input: Input<S>, o: &mut Out<Self>) {
        let mut next = ActorState::clone(state);
        let fx = match (&self.role, &mut next) {
            (Role::Replica(manager), ActorState::Replica(state)) => {
                let fx = self.steps.replica(manager, state, input);
                fx.assert_no_panic();
                // This comes before the messages, so nothing is sent before it is stored.
                if !fx.journal.is_empty() {
                    o.save(Stored(Arc::new(state.replica.clone())));
                }
                fx
            }
            (
                Role::Client { front_end, .. },
                ActorState::Client { front_end: state, answers, .. },
            ) => {
                let fx = self.steps.client(front_end, state, input);
                for event in &fx.events {
                    if let Event::Answered { answer, .. } = event {
                        answers.push(answer.clone());
                    }
                }
                fx
            }
            _ => unreachable!("an actor has the state of its role"),
        };
        self.emit(fx, o);
        // Stateright recognises a step without an effect by an untouched `Cow`.
        if next != **state {
            *state = Cow::Owned(next);
        }
    }

    fn emit(&self, fx: Effects<S>, o: &mut Out<Self>) {
        for (to, message) in fx.sends {
            let index = match to {
                Destination::Replica(id) => Some(id.index()),
                Destination::FrontEnd(id) => Some(self.replicas().saturating_add(id.0 as usize)),
                Destination::AnyReplica | Destination::AnyMember => self.scripted_replica(&message),
            };
            let message = Sortable(message);
            if let Some(index) = index {
                self.send(index, message, o);
            } else {
                // The key names the message, so that open choices do not replace each other.
                let choices = (0..self.replicas()).map(|index| (index, message.clone()));
                o.choose_random(format!("{message:?}"), choices.collect());
            }
        }
        for timer in fx.start_timers {
            o.set_timer(timer, TIMEOUT);
        }
        for timer in fx.cancel_timers {
            o.cancel_timer(timer);
        }
    }

    /// Returns the replica that the script names for a request.
    fn scripted_replica(&self, message: &Message<S>) -> Option<usize> {
        let Role::Client { script, .. } = &self.role else { return None };
        let (Message::Update(crate::Update { id, .. }) | Message::Query { id, .. }) = message
        else {
            return None;
        };
        // A message to another client has no number.
        let mut numbered =
            script.iter().filter(|(request, _)| !matches!(request, Request::Tell { .. }));
        Some(numbered.nth(id.serial.number as usize)?.1?.index())
    }

    fn send(&self, index: usize, message: Sortable<S>, o: &mut Out<Self>) {
        if let Some(address) = self.addresses.get(index) {
            o.send(*address, message);
        }
    }
}

impl<S: Hashable> Actor for GossipActor<S> {
    type Msg = Sortable<S>;
    type Timer = Timer;
    type State = ActorState<S>;
    type Storage = Stored<S>;
    /// The index of a replica, and a request for it.
    type Random = (usize, Sortable<S>);

    fn on_start(&self, _: Id, stored: &Option<Stored<S>>, o: &mut Out<Self>) -> ActorState<S> {
        match &self.role {
            Role::Replica(manager) => {
                let replica = match stored {
                    Some(Stored(replica)) => Replica::clone(replica),
                    None => Replica::empty(self.replicas()),
                };
                let mut fx = Effects::default();
                let state = self.steps.start(manager, replica, &mut fx);
                self.emit(fx, o);
                ActorState::Replica(state)
            }
            Role::Client { front_end, script, retries } => {
                let front_end = front_end.start(front_end.membership.zero());
                let mut state = Cow::Owned(ActorState::Client {
                    front_end,
                    answers: Vec::new(),
                    retries: *retries,
                });
                for (request, _) in script {
                    self.step(&mut state, Input::Request(request.clone()), o);
                }
                state.into_owned()
            }
        }
    }

    fn on_msg(
        &self,
        _: Id,
        state: &mut Cow<'_, ActorState<S>>,
        src: Id,
        message: Sortable<S>,
        o: &mut Out<Self>,
    ) {
        if let Some(sender) = self.sender(src) {
            self.step(state, Input::Message(sender, message.0), o);
        }
    }

    fn on_timeout(
        &self,
        _: Id,
        state: &mut Cow<'_, ActorState<S>>,
        timer: &Timer,
        o: &mut Out<Self>,
    ) {
        if let ActorState::Client { retries: Some(0), .. } = **state {
            // Stateright leaves out a timeout that only starts its timer again.
            return o.set_timer(*timer, TIMEOUT);
        }
        if state.replica().is_none()
            && let ActorState::Client { retries: Some(retries), .. } = state.to_mut()
        {
            *retries -= 1;
        }
        self.step(state, Input::Timer(*timer), o);
    }

    fn on_random(
        &self,
        _: Id,
        _: &mut Cow<'_, ActorState<S>>,
        (index, message): &Self::Random,
        o: &mut Out<Self>,
    ) {
        self.send(*index, message.clone(), o);
    }

    fn name(&self) -> String {
        match &self.role {
            Role::Replica(manager) => format!("{:?}", manager.id),
            Role::Client { front_end, .. } => format!("{:?}", front_end.id),
        }
    }
}

impl<S: Service> ActorState<S> {
    /// Returns the durable state of a replica, or `None` for a client.
    pub fn replica(&self) -> Option<&Replica<S>> {
        match self {
            Self::Replica(state) => Some(&state.replica),
            Self::Client { .. } => None,
        }
    }

    /// Returns the answers that a client has got, in order. A replica has none.
    pub fn answers(&self) -> &[S::Answer] {
        match self {
            Self::Replica(_) => &[],
            Self::Client { answers, .. } => answers,
        }
    }
}

/// One line with the variables of the textbook. Stateright's explorer shows it.
impl<S: Service> fmt::Debug for ActorState<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(ManagerState { replica, causal, .. }) => {
                let log: Vec<_> = replica.log().map(|record| record.key()).collect();
                let executed: Vec<_> = replica.executed().map(|(id, _)| id).collect();
                write!(f, "value {:?} at {:?}, ", replica.value(), replica.value_ts())?;
                write!(f, "log {log:?} at {:?}, executed {executed:?}, ", replica.replica_ts())?;
                write!(f, "table {:?}", causal.timestamp_table)?;
                causal.waiting.keys().try_for_each(|id| write!(f, ", {id:?} waits"))
            }
            Self::Client { front_end, answers, .. } => {
                let open = front_end.in_flight.len() + front_end.outbox.len();
                write!(f, "has seen {:?}, answers {answers:?}, open requests {open}", front_end.ts)
            }
        }
    }
}

/// The state of a replica that stateright keeps over a crash.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct Stored<S: Service>(pub Arc<Replica<S>>);

impl<S: Service> fmt::Debug for Stored<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the replica at {:?}", self.0.replica_ts())
    }
}

/// A message with the total order that stateright requires. The order says nothing about causality.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct Sortable<S: Service>(pub Message<S>);

impl<S: Hashable> Ord for Sortable<S> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl<S: Hashable> PartialOrd for Sortable<S> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<S: Service> fmt::Debug for Sortable<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Without `{:#?}`, a message has one line.
        write!(f, "{:?}", self.0)
    }
}
