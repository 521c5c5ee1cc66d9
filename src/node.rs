//! Replicas and clients behind one interface, for the model checker, the simulator and the runtime.

use super::{
    Cancel, Effects, FrontEnd, FrontEndState, ManagerState, Message, Replica, ReplicaManager,
    Request, Sender, Service, Timer, Timestamp, WaitingQuery,
};
use crate::Hashable;
use derive_where::derive_where;

/// A replica or a client.
#[derive(Clone, Debug)]
pub enum Node {
    /// A replica.
    Manager(ReplicaManager),
    /// A client.
    FrontEnd(FrontEnd),
}

/// The variables of a node.
#[expect(clippy::large_enum_variant, reason = "one value a node: a box would only add a step")]
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub enum NodeState<S: Service> {
    /// The state of a replica.
    Manager(ManagerState<S>),
    /// The state of a client.
    FrontEnd(FrontEndState<S>),
}

/// An input of a node.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub enum Input<S: Service> {
    /// A message arrives.
    Message(Sender, Message<S>),
    /// A timer fires.
    Timer(Timer),
    /// The program that uses a client makes a request.
    Request(Request<S>),
    /// The program that uses a client gives up a request.
    Cancel(Cancel),
    /// The runtime finds the log of a replica too long, and wants these records removed.
    Trim(Timestamp),
    /// This many milliseconds have passed on the monotonic clock of a replica since its last such input.
    Clock(u64),
    /// The runtime has got this operation from [`ReplicaManager::next_expiry`].
    Expiry(S::Op),
}

/// The steps of replicas and clients, for a driver whose user can wrap them.
pub trait Steps<S: Service> {
    /// Does [`ReplicaManager::start`].
    fn start(
        &self,
        manager: &ReplicaManager,
        saved: Replica<S>,
        fx: &mut Effects<S>,
    ) -> ManagerState<S> {
        manager.start(saved, fx)
    }

    /// Does [`ReplicaManager::handle`], and returns the effects.
    fn replica(
        &self,
        manager: &ReplicaManager,
        state: &mut ManagerState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        let mut fx = Effects::default();
        manager.handle(state, input, &mut fx);
        fx
    }

    /// Does [`FrontEnd::handle`], and returns the effects.
    fn client(
        &self,
        front_end: &FrontEnd,
        state: &mut FrontEndState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        let mut fx = Effects::default();
        front_end.handle(state, input, &mut fx);
        fx
    }
}

/// The handlers of the protocol, with nothing around them.
#[derive(Clone, Copy, Debug)]
pub struct Handlers;

impl<S: Service> Steps<S> for Handlers {}

impl Node {
    /// Returns the first state, or the state after a crash. A client starts without its old state.
    pub fn start<S: Service>(
        &self,
        saved: Option<Replica<S>>,
        fx: &mut Effects<S>,
    ) -> NodeState<S> {
        match self {
            Node::Manager(manager) => {
                let entries = usize::from(manager.membership.replicas);
                let replica = saved.unwrap_or_else(|| Replica::empty(entries));
                NodeState::Manager(manager.start(replica, fx))
            }
            Node::FrontEnd(front_end) => {
                let nothing = Timestamp::zero(front_end.membership.replicas.into());
                NodeState::FrontEnd(front_end.start(nothing))
            }
        }
    }

    /// Handles one input in one atomic step. Unsuitable inputs are ignored, because anybody can send them.
    pub fn handle<S: Service>(
        &self,
        state: &mut NodeState<S>,
        input: Input<S>,
        fx: &mut Effects<S>,
    ) {
        match (self, state) {
            (Node::Manager(manager), NodeState::Manager(state)) => {
                manager.handle(state, input, fx);
            }
            (Node::FrontEnd(front_end), NodeState::FrontEnd(state)) => {
                front_end.handle(state, input, fx);
            }
            _ => unreachable!("the state belongs to this node"),
        }
    }
}

impl ReplicaManager {
    /// Handles one input of a replica in one atomic step.
    pub fn handle<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        input: Input<S>,
        fx: &mut Effects<S>,
    ) {
        let timer_runs = self.awaits_order(state) && !matches!(input, Input::Timer(Timer::Order));
        match input {
            Input::Message(Sender::FrontEnd(_), Message::Update(update)) => {
                self.on_update(state, update, fx);
            }
            Input::Message(Sender::FrontEnd(_), Message::Query { id, prev, query }) => {
                self.on_query(state, id, WaitingQuery { prev, query }, fx);
            }
            Input::Message(Sender::Replica(from), Message::Gossip(gossip)) => {
                self.on_gossip(state, from, gossip, fx);
            }
            Input::Message(Sender::Replica(from), Message::Pull { replica_ts }) => {
                self.on_pull(state, from, replica_ts, fx);
            }
            Input::Message(Sender::Replica(from), Message::Sequencing(message)) => {
                self.on_sequencing(state, from, message, fx);
            }
            Input::Timer(Timer::Gossip { to }) => self.on_gossip_timer(state, to, fx),
            Input::Timer(Timer::Order) => self.on_order_timer(state, fx),
            Input::Trim(wanted) => self.on_trim(state, &wanted, fx),
            Input::Clock(elapsed_ms) => self.on_clock(state, elapsed_ms, fx),
            Input::Expiry(op) => self.on_expiry(state, op, fx),
            Input::Message(..)
            | Input::Timer(Timer::Retry { .. })
            | Input::Request(_)
            | Input::Cancel(_) => {}
        }
        // Without its timer, a replica would wait forever for a leader that has failed. The handlers only
        // restart the timer, so none of them can forget to start it.
        let timer_runs = timer_runs || fx.start_timers.contains(&Timer::Order);
        if self.rules().starts_order_timer(self.awaits_order(state), timer_runs) {
            fx.start_timers.push(Timer::Order);
        }
    }
}

impl FrontEnd {
    /// Handles one input of a client in one atomic step.
    pub fn handle<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        input: Input<S>,
        fx: &mut Effects<S>,
    ) {
        match input {
            Input::Request(request) => self.on_request(state, request, fx),
            Input::Cancel(cancel) => self.on_cancel(state, cancel, fx),
            Input::Timer(Timer::Retry { number }) => self.on_retry_timer(state, number, fx),
            Input::Message(Sender::Replica(_), Message::UpdateReply { id, ts, decided }) => {
                self.on_update_reply(state, id, ts, decided, fx);
            }
            Input::Message(Sender::Replica(_), Message::QueryReply { id, ts, answer }) => {
                self.on_query_reply(state, id, ts, answer, fx);
            }
            Input::Message(Sender::Replica(_), Message::Refused { id, reason }) => {
                self.on_refused(state, id, reason, fx);
            }
            Input::Message(Sender::FrontEnd(_), Message::Tell { ts, body }) => {
                self.on_tell(state, ts, body, fx);
            }
            Input::Message(..)
            | Input::Timer(Timer::Gossip { .. } | Timer::Order)
            | Input::Trim(_)
            | Input::Clock(_)
            | Input::Expiry(_) => {}
        }
    }
}
