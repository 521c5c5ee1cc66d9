//! A straightforward stateright model, against which our own model checker is tested. It stores whole states
//! and has no reductions. The two share only the nodes, the properties and the bounds.

use chinwag_model_catalogue::{
    application::Application,
    model::{Model, NetworkModel},
    model_checker::{EvaluatedModel, Expectation, System as _, stateright_properties},
    node::{Node, NodeState, Outgoing},
    properties::{Kind, PROPERTIES, Scope},
    system::{NodeEvent, System},
    view::{Constants, View},
};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::{Destination, Message, Sender, actor::Sortable, node::Input};
use stateright::Model as _;
use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    sync::{Arc, Mutex},
};

/// A message with the number of its sender, and its destination.
type Envelope = (usize, Destination, Sortable<Application>);

/// The states of all nodes, and the network.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UnreducedState {
    locals: Vec<Arc<NodeState>>,
    /// The messages in flight, each with the number of its copies.
    network: BTreeMap<Envelope, usize>,
}

/// An action, with the number of the node that takes it.
#[derive(Clone, Debug, PartialEq)]
pub enum UnreducedAction {
    Deliver(usize, Envelope),
    Lose(Envelope),
    Fire(usize, NodeEvent),
}

type Events = HashMap<(usize, Arc<NodeState>), Vec<NodeEvent>, ahash::RandomState>;

/// A model of the catalogue as a stateright model without reductions.
#[derive(Clone)]
pub struct UnreducedModel {
    constants: Constants,
    /// The nodes, and the bounds on timers and crashes.
    system: Arc<System>,
    /// The events of each node in each of its states, which are expensive to find.
    events: Arc<Mutex<Events>>,
}

impl UnreducedModel {
    /// Creates the model for the correct protocol, or for a variant with a seeded bug.
    pub fn new(model: &Model, variant: Variant) -> Self {
        let system = Arc::new(System::new(model, variant));
        Self { constants: model.constants(), system, events: Arc::default() }
    }

    /// The state of each node.
    pub fn locals<'a>(&self, state: &'a UnreducedState) -> Vec<&'a NodeState> {
        state.locals.iter().map(|local| &**local).collect()
    }

    fn receivers(&self, to: Destination) -> Range<usize> {
        let replicas = usize::from(self.system.model.replicas);
        match to {
            Destination::Replica(id) => id.index()..id.index() + 1,
            Destination::FrontEnd(id) => replicas + id.0 as usize..replicas + id.0 as usize + 1,
            Destination::AnyReplica | Destination::AnyMember => 0..replicas,
        }
    }

    /// Adds messages to the network. Unless the model counts copies, equal messages collapse into one, as in
    /// the model checker's `Network::Once`.
    fn send(&self, state: &mut UnreducedState, from: usize, sends: Vec<Outgoing>) {
        let counts_copies = self.system.model.network == NetworkModel::CountsCopies;
        for (to, message) in sends {
            let copies = state.network.entry((from, to, Sortable(message))).or_default();
            *copies = if counts_copies { *copies + 1 } else { 1 };
        }
    }

    /// Delivers a message, unless the node ignores it. A message that the network may duplicate stays in
    /// flight.
    fn deliver(
        &self,
        last: &UnreducedState,
        node: usize,
        envelope: Envelope,
    ) -> Option<UnreducedState> {
        let (from, to, Sortable(message)) = envelope.clone();
        let input = Input::Message(self.system.sender(from), message.clone());
        let (local, sends) = self.system.nodes[node].step(&last.locals[node], input);
        // A pull or a query is consumed even if it has no effect.
        let is_consumed = matches!(message, Message::Pull { .. } | Message::Query { .. });
        if local == *last.locals[node] && sends.is_empty() && !is_consumed {
            return None;
        }

        let mut next = last.clone();
        next.locals[node] = Arc::new(local);
        remove_message(&mut next, &envelope);

        let is_client_traffic = !matches!(message, Message::Gossip(_) | Message::Pull { .. });
        let duplicate_to = match (self.system.model.network, self.system.sender(node)) {
            (NetworkModel::DuplicatesAll, _) => Some(to),
            (NetworkModel::DuplicatesRequests, _) if is_client_traffic => Some(to),
            (NetworkModel::DuplicatesToSameReplica, receiver) if is_client_traffic => {
                Some(match receiver {
                    Sender::Replica(id) => Destination::Replica(id),
                    Sender::FrontEnd(id) => Destination::FrontEnd(id),
                })
            }
            _ => None,
        };
        self.send(&mut next, from, Vec::from_iter(duplicate_to.map(|to| (to, message))));
        self.send(&mut next, node, sends);
        Some(next)
    }

    /// Returns whether no delivery changes anything, and no node has a reason to send a message.
    fn is_idle(&self, state: &UnreducedState) -> bool {
        let has_work = |node: usize| !self.system.fair(node, &state.locals[node]).is_empty();
        if (0..state.locals.len()).any(has_work) {
            return false;
        }

        let mut actions = Vec::new();
        self.actions(state, &mut actions);
        let deliveries = actions.into_iter().filter(|a| matches!(a, UnreducedAction::Deliver(..)));
        deliveries.filter_map(|a| self.next_state(state, a)).all(|next| next == *state)
    }
}

impl stateright::Model for UnreducedModel {
    type State = UnreducedState;
    type Action = UnreducedAction;

    fn init_states(&self) -> Vec<UnreducedState> {
        let mut state = UnreducedState { locals: Vec::new(), network: BTreeMap::new() };
        for (number, node) in self.system.nodes.iter().enumerate() {
            let (local, sends) = node.start();
            state.locals.push(Arc::new(local));
            self.send(&mut state, number, sends);
        }
        vec![state]
    }

    fn actions(&self, state: &UnreducedState, actions: &mut Vec<UnreducedAction>) {
        for envelope in state.network.keys() {
            let deliver = |node| UnreducedAction::Deliver(node, envelope.clone());
            actions.extend(self.receivers(envelope.1).map(deliver));
            // The other networks need no such step, because never delivering a message is the same as losing
            // it.
            if self.system.model.network == NetworkModel::Lossy {
                actions.push(UnreducedAction::Lose(envelope.clone()));
            }
        }

        let mut known = self.events.lock().expect("no other thread panicked");
        for (node, local) in state.locals.iter().enumerate() {
            let events = known.entry((node, Arc::clone(local)));
            let events = events.or_insert_with(|| self.system.events(node, local));
            actions.extend(events.iter().map(|event| UnreducedAction::Fire(node, *event)));
        }
    }

    fn next_state(&self, last: &UnreducedState, action: UnreducedAction) -> Option<UnreducedState> {
        let mut next = last.clone();
        match action {
            UnreducedAction::Deliver(node, envelope) => return self.deliver(last, node, envelope),
            UnreducedAction::Lose(envelope) => remove_message(&mut next, &envelope),
            UnreducedAction::Fire(node, event) => {
                let (local, sends) = match (event, &self.system.nodes[node], &*last.locals[node]) {
                    (NodeEvent::Timer(timer), actor, local) => {
                        actor.step(local, Input::Timer(timer))
                    }
                    (NodeEvent::Crash, Node::Replica(actor), NodeState::Replica(local)) => {
                        (NodeState::Replica(actor.crash(local)), Vec::new())
                    }
                    _ => unreachable!("the small models have no other events"),
                };
                next.locals[node] = Arc::new(local);
                self.send(&mut next, node, sends);
            }
        }
        Some(next)
    }

    /// Returns all properties except those about fair continuations.
    fn properties(&self) -> Vec<stateright::Property<Self>> {
        let properties = self.system.properties().iter().copied();
        stateright_properties(
            properties.filter(|property| property.expectation != Expectation::Finally),
        )
    }
}

impl EvaluatedModel for UnreducedModel {
    fn is_found(&self, state: &UnreducedState, is_witness: bool, bit: u32) -> bool {
        let mut all = PROPERTIES.iter().zip(self.system.properties());
        let found =
            all.find(|(p, info)| info.bit == bit && (p.kind == Kind::Sometimes) == is_witness);
        let (property, _) = found.expect("a property has this bit");

        let view = View::new(&self.constants, self.locals(state).into_iter().enumerate());
        let is_checked =
            || property.scope != Scope::Idle || self.constants.connected && self.is_idle(state);
        (property.holds)(&view) == is_witness && is_checked()
    }
}

/// Removes a copy of a message.
fn remove_message(state: &mut UnreducedState, envelope: &Envelope) {
    match state.network.get_mut(envelope) {
        Some(copies) if *copies > 1 => *copies -= 1,
        _ => drop(state.network.remove(envelope)),
    }
}
