//! A model as a plain stateright `ActorModel`, to test the engine. It shares only the nodes, the
//! properties and the bounds of the models with the engine, and has no reductions.
//!
//! Some actions go beyond stateright's own: requests to any replica, crashes, and a network in which only
//! some messages can repeat.

mod actor;

use actor::{ANY_MEMBER, ANY_REPLICA, Msg, NodeActor};
use chinwag_models::{
    engine::System as _,
    model::{Model, NetworkModel},
    mutants::Variant,
    node::{Node, NodeState},
    properties::{Kind, PROPERTIES, Property, Scope},
    system::{NodeEvent, System},
    view::{Constants, View},
};
use chinwag_proto::{Membership, Message, Timer};
use stateright::{
    Model as _,
    actor::{ActorModel, ActorModelAction, ActorModelState, Envelope, Id, LossyNetwork, Network},
};
use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{Arc, Mutex},
};

/// A state.
pub type UnreducedState = ActorModelState<NodeActor, ()>;

/// An action.
pub type UnreducedAction = ActorModelAction<Msg, Timer, ()>;

type Events = HashMap<(usize, Arc<NodeState>), Vec<NodeEvent>, ahash::RandomState>;

type Envelopes = Network<Msg>;

/// A model, unreduced.
#[derive(Clone)]
pub struct UnreducedModel {
    inner: ActorModel<NodeActor>,
    net: NetworkModel,
    membership: Membership,
    constants: Constants,
    /// The bounds on timers and crashes.
    system: Arc<System>,
    /// The events of each node in each of its states, which are expensive to find.
    events: Arc<Mutex<Events>>,
}

impl UnreducedModel {
    /// The model with this variant of the protocol.
    pub fn new(model: &Model, variant: Variant) -> Self {
        let lossy = match model.network {
            NetworkModel::Lossy => LossyNetwork::Yes,
            // Where losing is no action of its own, a message that is never delivered is as good as lost.
            NetworkModel::Reorders
            | NetworkModel::CountsCopies
            | NetworkModel::DuplicatesToSameReplica
            | NetworkModel::DuplicatesRequests
            | NetworkModel::DuplicatesAll => LossyNetwork::No,
        };
        let network = match model.network {
            NetworkModel::DuplicatesAll => Network::new_unordered_duplicating([]),
            NetworkModel::Reorders
            | NetworkModel::CountsCopies
            | NetworkModel::Lossy
            | NetworkModel::DuplicatesToSameReplica
            | NetworkModel::DuplicatesRequests => Network::new_unordered_nonduplicating([]),
        };
        let inner = ActorModel::new((), ())
            .actors(model.nodes(variant).into_iter().map(NodeActor))
            .init_network(network)
            .lossy_network(lossy)
            .max_crashes(1); // At one time: `actions` and the replicas' budgets say how often.
        let net = model.network;
        let membership = model.membership();
        let constants = model.constants();
        Self {
            inner,
            net,
            membership,
            constants,
            system: Arc::new(System::new(model, variant)),
            events: Arc::default(),
        }
    }

    /// The state of each node.
    pub fn locals<'a>(&self, state: &'a UnreducedState) -> Vec<&'a NodeState> {
        state.actor_states.iter().map(|local| &**local).collect()
    }

    fn replicas(&self) -> usize {
        self.membership.replicas.into()
    }

    /// Removes two details from the state. The first is the last delivered message, which the duplicating
    /// network remembers although no behaviour depends on it. The second is the number of equal messages in
    /// the other network, unless the model counts copies: one copy stays, as if the others were lost. This is
    /// the engine's `Network::Once`. `NetworkModel::DuplicatesAll` covers repeated deliveries.
    fn normalise(&self, network: &mut Envelopes) {
        match network {
            Network::UnorderedDuplicating(_, last) => *last = None,
            Network::UnorderedNonDuplicating(_) if self.net == NetworkModel::CountsCopies => {}
            Network::UnorderedNonDuplicating(copies) => {
                for n in copies.values_mut() {
                    *n = 1;
                }
            }
            Network::Ordered(_) => unreachable!("no model's network keeps an order"),
        }
    }

    /// The replicas that an envelope may go to, if it is not addressed to one node.
    fn possible_receivers(&self, dst: Id) -> Option<std::ops::Range<usize>> {
        match usize::from(dst) {
            ANY_REPLICA => Some(0..self.replicas()),
            ANY_MEMBER => Some(0..self.membership.replicas.into()),
            _ => None,
        }
    }

    /// Removes the timers and crashes that are beyond the bounds of the model.
    fn retain_enabled(&self, state: &UnreducedState, actions: &mut Vec<UnreducedAction>) {
        let mut known = self.events.lock().expect("no other thread panicked");
        let enabled = state.actor_states.iter().enumerate().map(|(id, local)| {
            let events = known.entry((id, Arc::clone(local)));
            events.or_insert_with(|| self.system.events(id, local)).clone()
        });
        let enabled: Vec<_> = enabled.collect();
        actions.retain(|action| {
            let (id, event) = match action {
                ActorModelAction::Timeout(id, timer) => {
                    (usize::from(*id), NodeEvent::Timer(*timer))
                }
                ActorModelAction::Crash(id) => (usize::from(*id), NodeEvent::Crash),
                _ => return true,
            };
            enabled[id].contains(&event)
        });
    }

    /// Delivers a message. One that was addressed to any replica is first addressed to this one. One that
    /// repeats is put back.
    fn deliver(&self, last: &UnreducedState, src: Id, dst: Id, msg: Msg) -> Option<UnreducedState> {
        let direct = Envelope { src, dst, msg };
        let anywhere =
            [ANY_REPLICA, ANY_MEMBER].map(|any| Envelope { dst: any.into(), ..direct.clone() });
        let posted = anywhere.into_iter().find(|envelope| is_in(&last.network, envelope));
        let mut before = Cow::Borrowed(last);
        if let Some(posted) = &posted {
            take(&mut before.to_mut().network, posted);
            put(&mut before.to_mut().network, direct.clone());
        }
        let action = ActorModelAction::Deliver { src, dst, msg: direct.msg.clone() };
        let mut next = self.inner.next_state(&before, action)?;
        let repeats = match (self.net, &direct.msg.0) {
            (NetworkModel::Reorders | NetworkModel::CountsCopies | NetworkModel::Lossy, _) => false,
            (
                NetworkModel::DuplicatesRequests | NetworkModel::DuplicatesToSameReplica,
                Message::Gossip(_) | Message::Pull { .. },
            ) => false,
            (
                NetworkModel::DuplicatesRequests
                | NetworkModel::DuplicatesToSameReplica
                | NetworkModel::DuplicatesAll,
                _,
            ) => true,
        };
        if repeats {
            take(&mut next.network, &direct);
            let sticks = self.net == NetworkModel::DuplicatesToSameReplica;
            put(&mut next.network, if sticks { direct } else { posted.unwrap_or(direct) });
        }
        Some(next)
    }

    /// A crash and the start after it at one moment: how long a replica is down does not matter, since
    /// messages wait or never come. Hides that stateright lets a crashed actor keep its volatile state until
    /// it recovers, which would multiply states without adding behaviour.
    fn crash(&self, last: &UnreducedState, id: Id) -> UnreducedState {
        let mut next = last.clone();
        match (&self.inner.actors[usize::from(id)].0, &*last.actor_states[usize::from(id)]) {
            (Node::Replica(node), NodeState::Replica(local)) => {
                next.actor_states[usize::from(id)] =
                    Arc::new(NodeState::Replica(node.crash(local)));
            }
            _ => unreachable!("only replicas crash"),
        }
        next
    }

    /// Returns whether the system is idle: no delivery changes anything, and no node has a reason to send a
    /// message.
    pub fn is_idle(&self, state: &UnreducedState) -> bool {
        let speaks = |node: usize| !self.system.fair(node, &state.actor_states[node]).is_empty();
        if (0..state.actor_states.len()).any(speaks) {
            return false;
        }
        let mut actions = Vec::new();
        self.actions(state, &mut actions);
        let deliveries =
            actions.into_iter().filter(|a| matches!(a, UnreducedAction::Deliver { .. }));
        let nexts = deliveries.filter_map(|a| self.next_state(state, a));
        nexts.into_iter().all(|next| next == *state)
    }

    /// Returns whether the property holds in this state, or the witness occurs in it.
    pub fn check(&self, property: &Property, state: &UnreducedState) -> bool {
        let all = || state.actor_states.iter().map(|local| &**local).enumerate();
        let holds = || (property.holds)(&View::of(&self.constants, all()));
        match (property.scope, property.kind) {
            (Scope::Node | Scope::Pair, _) => holds(),
            (Scope::Idle, kind) if !self.constants.connected => kind == Kind::Always,
            (Scope::Idle, Kind::Always) => holds() || !self.is_idle(state),
            (Scope::Idle, Kind::Sometimes) => holds() && self.is_idle(state),
            (Scope::End, _) => unreachable!("no continuation is followed here"),
        }
    }
}

impl stateright::Model for UnreducedModel {
    type State = UnreducedState;
    type Action = UnreducedAction;

    fn init_states(&self) -> Vec<UnreducedState> {
        let mut states = self.inner.init_states();
        for state in states.iter_mut() {
            self.normalise(&mut state.network);
        }
        states
    }

    fn actions(&self, state: &UnreducedState, actions: &mut Vec<UnreducedAction>) {
        self.inner.actions(state, actions);
        self.retain_enabled(state, actions);
        let mut anywhere = Vec::new();
        for envelope in state.network.iter_deliverable() {
            for taker in self.possible_receivers(envelope.dst).into_iter().flatten() {
                anywhere.push((envelope.src, Id::from(taker), envelope.msg.clone()));
            }
        }
        // Stateright finds its paths again by the places of actions, and hash maps have no order to rely on.
        anywhere.sort();
        let deliver = |(src, dst, msg)| ActorModelAction::Deliver { src, dst, msg };
        actions.extend(anywhere.into_iter().map(deliver));
    }

    fn next_state(&self, last: &UnreducedState, action: UnreducedAction) -> Option<UnreducedState> {
        let mut next = match action {
            ActorModelAction::Deliver { src, dst, msg } => self.deliver(last, src, dst, msg)?,
            ActorModelAction::Crash(id) => self.crash(last, id),
            other => self.inner.next_state(last, other)?,
        };
        self.normalise(&mut next.network);
        Some(next)
    }

    /// Returns all properties except those about fair continuations.
    fn properties(&self) -> Vec<stateright::Property<Self>> {
        let judged = PROPERTIES.iter().zip(CONDITIONS).filter(|(p, _)| p.scope != Scope::End);
        let property = |(p, condition): (&Property, Condition)| match p.kind {
            Kind::Always => stateright::Property::always(p.name, condition),
            Kind::Sometimes => stateright::Property::sometimes(p.name, condition),
        };
        judged.map(property).collect()
    }
}

fn is_in(network: &Envelopes, envelope: &Envelope<Msg>) -> bool {
    match network {
        Network::UnorderedDuplicating(set, _) => set.contains(envelope),
        Network::UnorderedNonDuplicating(copies) => copies.contains_key(envelope),
        Network::Ordered(_) => unreachable!("no model's network keeps an order"),
    }
}

/// Adds a copy.
fn put(network: &mut Envelopes, envelope: Envelope<Msg>) {
    match network {
        Network::UnorderedDuplicating(set, _) => drop(set.insert(envelope)),
        Network::UnorderedNonDuplicating(copies) => *copies.entry(envelope).or_insert(0) += 1,
        Network::Ordered(_) => unreachable!("no model's network keeps an order"),
    }
}

/// Removes a copy.
fn take(network: &mut Envelopes, envelope: &Envelope<Msg>) {
    match network {
        Network::UnorderedDuplicating(set, _) => drop(set.remove(envelope)),
        Network::UnorderedNonDuplicating(copies) => match copies.get_mut(envelope) {
            Some(n) if *n > 1 => *n -= 1,
            _ => drop(copies.remove(envelope)),
        },
        Network::Ordered(_) => unreachable!("no model's network keeps an order"),
    }
}

type Condition = fn(&UnreducedModel, &UnreducedState) -> bool;

/// Stateright's conditions capture nothing: the place of the property has to be part of the function.
fn condition<const N: usize>(model: &UnreducedModel, state: &UnreducedState) -> bool {
    model.check(&PROPERTIES[N], state)
}

macro_rules! conditions { ($($n:literal)*) => { [$(condition::<$n>),*] }; }

/// One for each property and some to spare.
const CONDITIONS: [Condition; 140] = conditions!(
    0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32 33 34
    35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63 64 65 66 67
    68 69 70 71 72 73 74 75 76 77 78 79 80 81 82 83 84 85 86 87 88 89 90 91 92 93 94 95 96 97 98 99
    100 101 102 103 104 105 106 107 108 109 110 111 112 113 114 115 116 117 118 119 120 121 122 123 124
    125 126 127 128 129 130 131 132 133 134 135 136 137 138 139);

const _: () = assert!(PROPERTIES.len() <= CONDITIONS.len());
