//! Replicas and clients as stateright actors, so that you can check, explore and run your own service with
//! the deployed handlers. Ghost state, reductions and a search of its own are left to `chinwag-models`.
//!
//! [`GossipActor`] is the actor. [`Actors::of`] makes a cluster for stateright's checker and explorer, and
//! [`Actors::at`] gives the same actors addresses for `stateright::actor::spawn`. `examples/actors.rs` shows
//! all three uses.
//!
//! ```
//! # mod chinwag {
//! #     pub use chinwag_proto::*;
//! #     pub use chinwag_services::{self as services, *};
//! #     pub mod testing { pub use chinwag_proto::*; }
//! # }
//! use chinwag::testing::{Request, actor::{Actors, GossipModel, equal_timestamps_equal_answers}};
//! use chinwag::{services::Counter, testing::Membership};
//! use stateright::{Checker, Expectation, Model, actor::{ActorModel, Network}};
//!
//! // Two replicas, and a client that adds 2 and asks.
//! let clients = vec![vec![Request::Update(2), Request::Query(())]];
//! let model = ActorModel::new((), ())
//!     .actors(Actors::<Counter>::of(Membership::of(2), clients))
//!     // Messages arrive in any order, any number of times, or never.
//!     .init_network(Network::new_unordered_duplicating([]))
//!     .property(Expectation::Always, "replicas agree", |_: &GossipModel<Counter>, state| {
//!         equal_timestamps_equal_answers(&state.actor_states, &[()])
//!     })
//!     .property(Expectation::Always, "a client reads its own write", |_, state| {
//!         state.actor_states[2].answers().iter().all(|seen| seen.answer == 2)
//!     })
//!     .property(Expectation::Sometimes, "the client is answered", |_, state| {
//!         !state.actor_states[2].answers().is_empty()
//!     });
//! let checker = model.checker().spawn_bfs().join();
//! checker.assert_properties();
//! assert_eq!(checker.unique_state_count(), 463);
//! ```
//!
//! # Notes on stateright
//!
//! - On [`Network::new_unordered_duplicating`] the state space is finite. On the non-duplicating one it is
//!   not: a replica repeats its gossip until an acknowledgement arrives, and each copy counts.
//! - `max_crashes` bounds how many parties are down *at one time*, not how often they crash. Clients crash
//!   too, and such a client is gone. Keep the model finite with `within_boundary` where that is too much.
//! - Spawned actors keep their state in memory only, and send each message as one unencrypted datagram. So
//!   start and stop all of them together, and use `chinwag serve` or `Server` for real data.
//! - A run that met a bound passes `assert_properties`. It is not a proof.
//!
//! [`Network::new_unordered_duplicating`]: stateright::actor::Network::new_unordered_duplicating

use crate::{
    ClientId, Destination, Effects, Event, FrontEnd, FrontEndState, Hashable, Input, ManagerState,
    Membership, Message, Replica, ReplicaId, ReplicaManager, Request, RequestId, Routing, Sender,
    Service, Timer, Timestamp,
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use stateright::actor::{Actor, ActorModel, Id, Out};
use std::{
    borrow::Cow,
    cmp::Ordering,
    net::SocketAddrV4,
    ops::Range,
    sync::{Arc, mpsc},
    time::Duration,
};

/// The durations of the timers of spawned actors. They vary, so that replicas do not all try to lead at once.
/// The checker ignores them, and fires a timer at any moment.
const TIMEOUT: Range<Duration> = Duration::from_millis(100)..Duration::from_millis(300);

/// A stateright model whose actors are replicas and clients.
pub type GossipModel<S> = ActorModel<GossipActor<S>, (), ()>;

/// Actors with their addresses, as `stateright::actor::spawn` takes them.
pub type Addressed<S> = Vec<(Id, GossipActor<S>)>;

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

impl<S: Service> std::fmt::Debug for Sortable<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// A replica or a client as an actor.
///
/// In a model, the actor with [`Id`] n is replica n, and the clients follow in the order of their numbers.
#[derive(Clone, Debug)]
pub struct GossipActor<S: Service> {
    /// The settings of the replica or the client.
    pub role: Role<S>,
    /// Only for an actor of [`Actors::at`].
    deployment: Option<Deployment<S>>,
}

/// The surroundings of a spawned actor.
#[derive(Clone, Debug)]
struct Deployment<S: Service> {
    /// The addresses of all actors, in the order of a model.
    addresses: Arc<[Id]>,
    answers: mpsc::Sender<Answered<S>>,
}

/// The settings of a [`GossipActor`].
#[derive(Clone, Debug)]
pub enum Role<S: Service> {
    /// A replica.
    Manager(ReplicaManager),
    /// A client with its front end.
    Client {
        /// The protocol settings of the client.
        front_end: FrontEnd,
        /// The requests to send. The client queues all of them at once, and sends them in this order.
        requests: Vec<Request<S>>,
        /// How often the client may time out and send a request to another replica.
        retries: u8,
    },
}

/// Makes the actors of a cluster.
#[derive(Debug)]
pub struct Actors<S>(std::marker::PhantomData<S>);

impl<S: Hashable> Actors<S> {
    /// Returns the replicas of a group, then a client for each list of requests. The clients can use any
    /// replica and never time out. Change the result if you need other settings.
    pub fn of(membership: Membership, clients: Vec<Vec<Request<S>>>) -> Vec<GossipActor<S>> {
        let managers =
            membership.members().map(|id| Role::Manager(ReplicaManager::new(id, membership)));
        let clients = clients.into_iter().enumerate().map(|(n, requests)| {
            let front_end = FrontEnd::new(ClientId(n as u64), 0, membership, Routing::Any);
            Role::Client { front_end, requests, retries: 0 }
        });
        managers.chain(clients).map(|role| GossipActor { role, deployment: None }).collect()
    }

    /// Gives each party of [`Actors::of`] the address at the same index, for `stateright::actor::spawn`.
    /// Also returns a channel with the answers that the clients get.
    ///
    /// The clients then repeat each request until it is answered. A client that can use any replica begins
    /// with the first one, because stateright would delay a random choice by up to 10 seconds.
    ///
    /// # Panics
    ///
    /// If the numbers of parties and addresses differ.
    pub fn at(
        addresses: &[SocketAddrV4],
        parties: Vec<GossipActor<S>>,
    ) -> (Addressed<S>, mpsc::Receiver<Answered<S>>) {
        assert_eq!(addresses.len(), parties.len(), "each party needs one address");
        let addresses: Arc<[Id]> = addresses.iter().copied().map(Id::from).collect();
        let (answers, receiver) = mpsc::channel();
        let deployment = Deployment { addresses: Arc::clone(&addresses), answers };
        let deployed = parties.into_iter().map(|GossipActor { mut role, .. }| {
            if let Role::Client { front_end, .. } = &mut role
                && front_end.routing == Routing::Any
            {
                front_end.routing = Routing::Home(ReplicaId(0));
            }
            GossipActor { role, deployment: Some(deployment.clone()) }
        });
        (addresses.iter().copied().zip(deployed).collect(), receiver)
    }
}

/// The variables of a node, and the events of its client.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
#[expect(clippy::large_enum_variant, reason = "there are few, each in an `Arc` of stateright's")]
pub enum PartyState<S: Service> {
    /// The state of a replica.
    Manager {
        /// The variables of the protocol.
        state: ManagerState<S>,
        /// The replica on disk, recovered from the journal. A crash loses all changes that a handler did
        /// not write to the journal, as on a real disk.
        disk: Replica<S>,
    },
    /// The state of a client.
    Client {
        /// The variables of the protocol.
        state: FrontEndState<S>,
        /// The events of the client, in order.
        answers: Vec<Answered<S>>,
        /// Retries left.
        retries: u8,
    },
}

/// An answer as its client saw it.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct Answered<S: Service> {
    /// The query.
    pub id: RequestId,
    /// The answer.
    pub answer: S::Answer,
    /// The timestamp of the answer.
    pub ts: Timestamp,
}

/// The state that survives a crash.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
#[expect(clippy::large_enum_variant, reason = "as `PartyState`")]
pub enum Saved<S: Service> {
    /// The durable state of a replica.
    Replica(Replica<S>),
    /// Marks that a client had started. It does not restart, because it would reuse its request numbers.
    Started,
}

/// A choice of the replica that gets a request. The checker tries all choices.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, PartialOrd, Ord, Hash; S: Hashable)]
pub struct Choice<S: Service> {
    /// The chosen replica.
    pub to: ReplicaId,
    /// The request.
    pub message: Sortable<S>,
}

impl<S: Service> PartyState<S> {
    /// Returns the durable state, or `None` for a client.
    pub fn replica(&self) -> Option<&Replica<S>> {
        match self {
            PartyState::Manager { state, .. } => Some(&state.replica),
            PartyState::Client { .. } => None,
        }
    }

    /// The events of the client, in order. A replica has none.
    pub fn answers(&self) -> &[Answered<S>] {
        match self {
            PartyState::Manager { .. } => &[],
            PartyState::Client { answers, .. } => answers,
        }
    }
}

/// Returns whether replicas with the same updates give the same answers to these queries, as the law of
/// [`Service`] requires.
pub fn equal_timestamps_equal_answers<S: Hashable>(
    states: &[Arc<PartyState<S>>],
    queries: &[S::Query],
) -> bool {
    let replicas = || states.iter().filter_map(|state| state.replica());
    let alike = |a: &Replica<S>, b: &Replica<S>| {
        queries.iter().all(|query| a.value().answer(query) == b.value().answer(query))
    };
    replicas().all(|a| replicas().all(|b| a.value_ts() != b.value_ts() || alike(a, b)))
}

impl<S: Hashable> GossipActor<S> {
    fn membership(&self) -> Membership {
        match &self.role {
            Role::Manager(manager) => manager.membership,
            Role::Client { front_end, .. } => front_end.membership,
        }
    }

    /// Returns the party with this identifier, unless it is a stranger's address.
    fn sender(&self, id: Id) -> Option<Sender> {
        let index = match &self.deployment {
            Some(deployment) => deployment.addresses.iter().position(|known| *known == id)?,
            None => usize::from(id),
        };
        Some(match index.checked_sub(self.membership().replicas.into()) {
            None => Sender::Replica(ReplicaId(index as u16)),
            Some(client) => Sender::FrontEnd(ClientId(client as u64)),
        })
    }

    /// Sends a message to the party with this index in a model, if there is one.
    fn send(&self, index: usize, message: Sortable<S>, o: &mut Out<Self>) {
        let to = match &self.deployment {
            Some(deployment) => deployment.addresses.get(index).copied(),
            None => Some(Id::from(index)),
        };
        if let Some(to) = to {
            o.send(to, message);
        }
    }

    /// Saves the state for a crash in a model. A spawned actor saves nothing, because stateright writes its
    /// files without a sync, and not atomically.
    fn save(&self, saved: impl FnOnce() -> Saved<S>, o: &mut Out<Self>) {
        if self.deployment.is_none() {
            o.save(saved());
        }
    }

    /// Runs one handler and applies its effects to the disk and the client, as one atomic step.
    ///
    /// A crash can be between two steps only, but that loses nothing: within a step everything in the journal
    /// is durable before anything is sent (the driver's law), so a crash in between is a crash after it, in
    /// which the messages are lost.
    fn step(&self, state: &mut Cow<'_, PartyState<S>>, input: Input<S>, o: &mut Out<Self>) {
        let mut next = state.clone().into_owned();
        let mut fx = Effects::default();
        match (&self.role, &mut next) {
            (Role::Manager(manager), PartyState::Manager { state, disk }) => {
                manager.handle(state, input, &mut fx);
                fx.assert_no_panic();
                for change in &fx.journal {
                    disk.commit(manager.rules(), change);
                }
                if !fx.journal.is_empty() {
                    self.save(|| Saved::Replica(disk.clone()), o);
                }
            }
            (Role::Client { front_end, .. }, PartyState::Client { state, answers, .. }) => {
                front_end.handle(state, input, &mut fx);
                answers.extend(fx.events.drain(..).filter_map(|event| match event {
                    Event::Answered { id, answer, ts } => Some(Answered { id, answer, ts }),
                    Event::Acknowledged { .. }
                    | Event::Told { .. }
                    | Event::StateLost { .. }
                    | Event::Panicked(_) => None,
                }));
            }
            _ => unreachable!("a party's state has the party's kind"),
        }
        if let Some(deployment) = &self.deployment {
            for answer in &next.answers()[state.answers().len()..] {
                // The program need not listen.
                let _ = deployment.answers.send(answer.clone());
            }
        }
        self.emit(fx, o);
        // Stateright detects a no-op by an untouched `Cow`, not by comparing values.
        if next != **state {
            *state = Cow::Owned(next);
        }
    }

    fn emit(&self, fx: Effects<S>, o: &mut Out<Self>) {
        let replicas = self.membership().replicas;
        for (copy, (to, message)) in fx.sends.into_iter().enumerate() {
            let message = Sortable(message);
            match to {
                Destination::Replica(id) => self.send(id.index(), message, o),
                Destination::FrontEnd(id) => {
                    self.send(usize::from(replicas) + id.0 as usize, message, o);
                }
                Destination::AnyReplica | Destination::AnyMember => {
                    choose(copy, replicas, message, o)
                }
            }
        }
        for timer in fx.start_timers {
            o.set_timer(timer, TIMEOUT);
        }
        for timer in fx.cancel_timers {
            o.cancel_timer(timer);
        }
    }
}

/// Lets the checker send a message to any of the first replicas.
///
/// The key names the message, so that choices that are open at the same time do not replace each other. A
/// repetition of a request that was not even sent yet does replace it: as if the first one had been lost.
fn choose<S: Hashable>(copy: usize, among: u16, message: Sortable<S>, o: &mut Out<GossipActor<S>>) {
    let key = format!("{message:?} {copy}");
    let choice = |to| Choice { to: ReplicaId(to), message: message.clone() };
    o.choose_random(key, (0..among).map(choice).collect());
}

impl<S: Hashable> Actor for GossipActor<S> {
    type Msg = Sortable<S>;
    type Timer = Timer;
    type State = PartyState<S>;
    type Storage = Saved<S>;
    type Random = Choice<S>;

    fn on_start(&self, _: Id, saved: &Option<Saved<S>>, o: &mut Out<Self>) -> PartyState<S> {
        let mut fx = Effects::default();
        let state = match &self.role {
            Role::Manager(manager) => {
                let disk = match saved {
                    Some(Saved::Replica(replica)) => replica.clone(),
                    _ => Replica::empty(manager.membership.replicas.into()),
                };
                PartyState::Manager { state: manager.start(disk.clone(), &mut fx), disk }
            }
            Role::Client { front_end, requests, retries } => {
                let mut state = front_end.start(front_end.membership.zero());
                if saved.is_none() {
                    self.save(|| Saved::Started, o);
                    for request in requests {
                        front_end.on_request(&mut state, request.clone(), &mut fx);
                    }
                }
                PartyState::Client { state, answers: Vec::new(), retries: *retries }
            }
        };
        self.emit(fx, o);
        state
    }

    fn on_msg(
        &self,
        _: Id,
        state: &mut Cow<'_, PartyState<S>>,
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
        state: &mut Cow<'_, PartyState<S>>,
        timer: &Timer,
        o: &mut Out<Self>,
    ) {
        if let (PartyState::Client { retries, .. }, None) = (&**state, &self.deployment) {
            if *retries == 0 {
                return o.set_timer(*timer, TIMEOUT); // Out of patience: nothing happened.
            }
            let PartyState::Client { retries, .. } = state.to_mut() else { unreachable!() };
            *retries -= 1;
        }
        self.step(state, Input::Timer(*timer), o);
    }

    fn on_random(
        &self,
        _: Id,
        _: &mut Cow<'_, PartyState<S>>,
        choice: &Choice<S>,
        o: &mut Out<Self>,
    ) {
        self.send(choice.to.index(), choice.message.clone(), o);
    }

    fn name(&self) -> String {
        match &self.role {
            Role::Manager(manager) => format!("{:?}", manager.id),
            Role::Client { front_end, .. } => format!("{:?}", front_end.id),
        }
    }
}
