//! A node as an actor.

use chinwag_models::{
    application::Application,
    node::{Node, NodeState, Outgoing},
};
use chinwag_proto::{
    ClientId, Destination, Input, Membership, Message, ReplicaId, Sender, Timer, actor::Sortable,
};
use stateright::actor::{Actor, Id, Out, model_timeout};
use std::borrow::Cow;

/// A message.
pub type Msg = Sortable<Application>;

/// A node as an actor.
#[derive(Clone, Debug)]
pub struct NodeActor(pub(super) Node);

/// The addresses for a request to any replica, and to any member. No actor has these addresses,
/// so stateright leaves the messages to this module.
///
/// The alternative, to choose when the request is sent, has the same behaviours and more states.
pub(super) const ANY_REPLICA: usize = 1_000;
pub(super) const ANY_MEMBER: usize = 1_001;

impl NodeActor {
    fn membership(&self) -> Membership {
        match &self.0 {
            Node::Replica(manager) => manager.node.membership,
            Node::Client(client) => client.node.membership,
        }
    }

    fn sender(&self, id: Id) -> Sender {
        let id = usize::from(id);
        match id.checked_sub(self.membership().replicas.into()) {
            None => Sender::Replica(ReplicaId(id as u16)),
            Some(client) => Sender::FrontEnd(ClientId(client as u64)),
        }
    }

    fn send(&self, sends: Vec<Outgoing>, o: &mut Out<Self>) {
        for (to, message) in sends {
            let dst = match to {
                Destination::Replica(id) => id.index(),
                Destination::FrontEnd(id) => {
                    usize::from(self.membership().replicas) + id.0 as usize
                }
                Destination::AnyReplica => ANY_REPLICA,
                Destination::AnyMember => ANY_MEMBER,
            };
            o.send(Id::from(dst), Sortable(message));
        }
    }

    /// Retry timers follow from the requests in progress, because the nodes do not expose the timers.
    /// (`chinwag::testing::actor` obeys the handlers.)
    fn reset_retry_timers(&self, before: &NodeState, after: &NodeState, o: &mut Out<Self>) {
        let (NodeState::Client(before), NodeState::Client(after)) = (before, after) else { return };
        for number in before.state.in_flight.keys() {
            o.cancel_timer(Timer::Retry { number: *number });
        }
        for number in after.state.in_flight.keys() {
            o.set_timer(Timer::Retry { number: *number }, model_timeout());
        }
    }

    fn step(&self, state: &mut Cow<'_, NodeState>, input: Input<Application>, o: &mut Out<Self>) {
        // A pull that finds nothing is used up all the same, and a timeout without an effect is a step.
        let acts = matches!(
            input,
            Input::Message(_, Message::Pull { .. } | Message::Query { .. }) | Input::Timer(_)
        );
        let (next, sends) = self.0.step(state, input);
        self.send(sends, o);
        if next != **state {
            self.reset_retry_timers(state, &next, o);
        }
        if acts || next != **state {
            *state = Cow::Owned(next);
        }
    }
}

impl Actor for NodeActor {
    type Msg = Msg;
    type Timer = Timer;
    type State = NodeState;
    type Storage = ();
    type Random = ();

    fn on_start(&self, id: Id, _: &Option<()>, o: &mut Out<Self>) -> NodeState {
        let (local, sends) = self.0.start();
        self.send(sends, o);
        match &local {
            NodeState::Replica(_) => {
                o.set_timer(Timer::Order, model_timeout());
                let peers = self.membership().members().filter(|to| to.index() != usize::from(id));
                for to in peers {
                    o.set_timer(Timer::Gossip { to }, model_timeout());
                }
            }
            NodeState::Client(client) => {
                let numbers = client.state.in_flight.keys().copied();
                for number in numbers {
                    o.set_timer(Timer::Retry { number }, model_timeout());
                }
            }
        }
        local
    }

    fn on_msg(&self, _: Id, state: &mut Cow<'_, NodeState>, src: Id, msg: Msg, o: &mut Out<Self>) {
        self.step(state, Input::Message(self.sender(src), msg.0), o);
    }

    fn on_timeout(&self, _: Id, state: &mut Cow<'_, NodeState>, timer: &Timer, o: &mut Out<Self>) {
        if let Timer::Gossip { .. } | Timer::Order = timer {
            o.set_timer(*timer, model_timeout()); // The state of the node decides whether it fires.
        }
        self.step(state, Input::Timer(*timer), o);
    }
}
