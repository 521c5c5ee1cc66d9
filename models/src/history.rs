//! The bookkeeping that the model keeps beside its actors, and how each step changes it. `model.rs` performs
//! the steps.

use crate::{
    Transcript,
    clusters::{Cluster, Feature},
    model::{Action, ClusterModel, Packet, State, in_flight, is_gossip, replica_state},
};
use chinwag_proto::{
    Message, Timer,
    actor::{ActorState, Role},
    causal::{ReplicaId, RequestId},
};
use stateright::actor::Id;

/// Bookkeeping that is part of each state, but that no actor can see.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct History {
    /// How often the clients may still time out.
    pub retries_left: u8,
    /// Whether a replica may still crash.
    pub may_crash: bool,
    /// Whether a client has timed out, or has reason to: the network has lost one of its messages, or a crash
    /// has lost its waiting query.
    pub has_client_fault: bool,
    /// The request that a replica has received in the last step, and has neither answered nor held back. This
    /// never happens in the correct protocol.
    pub unanswered: Option<Unanswered>,
    /// Whether the last step has reacted to a message in a way that could repeat forever, for example by
    /// sending a refused request again. This never happens in the correct protocol.
    pub may_bounce: bool,
    /// The panic message, if a handler has panicked. Such a state has no successors.
    pub panic: Option<String>,
}

/// A request that a replica has refused or ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Unanswered {
    /// The replica that has received the request.
    pub replica: ReplicaId,
    /// The identifier of the request.
    pub id: RequestId,
    /// The number that the request writes, or `None` for a query.
    pub update: Option<u8>,
}

impl History {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            retries_left: cluster.retries,
            may_crash: true,
            has_client_fault: false,
            unanswered: None,
            may_bounce: false,
            panic: None,
        }
    }

    /// Returns whether the clients retry their requests once the faults have stopped. They do so only if
    /// their messages can be lost, because otherwise a retry would hide a bug.
    pub(crate) fn clients_retry(&self, cluster: &Cluster) -> bool {
        cluster.retries > 0 || self.has_client_fault
    }

    /// Notes that the network loses a message.
    pub(crate) fn note_loss(&mut self, model: &ClusterModel, lost: &Packet) {
        self.forget_last_step();
        self.has_client_fault |= !model.is_replica(lost.src) || !model.is_replica(lost.dst);
    }

    fn forget_last_step(&mut self) {
        self.unanswered = None;
        self.may_bounce = false;
    }
}

/// Updates the history of the state `after`, to which an action has led from the state `before`.
pub(crate) fn note_step(model: &ClusterModel, before: &State, action: Action, after: &mut State) {
    after.history.forget_last_step();

    match action {
        Action::Timeout(_, Timer::Retry { .. }) => {
            after.history.retries_left = after.history.retries_left.saturating_sub(1);
            after.history.has_client_fault = true;
        }
        Action::Crash(id) => {
            let loses_query = !replica_state(before, id.into()).causal.waiting.is_empty();
            after.history.may_crash = model.cluster.has(Feature::RepeatedCrashes);
            after.history.has_client_fault |= loses_query;
        }
        Action::Drop(lost) => after.history.note_loss(model, &lost),
        Action::Deliver { src, dst, msg } => {
            let delivery = Delivery { model, packet: Packet { src, dst, msg }, before, after };
            let (unanswered, may_bounce) = (delivery.unanswered(), delivery.may_bounce());
            after.history.unanswered = unanswered;
            after.history.may_bounce = may_bounce;
        }
        Action::Timeout(..) | Action::Recover(_) | Action::SelectRandom { .. } => {}
    }
}

/// A step in which a message arrives.
struct Delivery<'a> {
    model: &'a ClusterModel,
    packet: Packet,
    before: &'a State,
    after: &'a State,
}

impl Delivery<'_> {
    fn unanswered(&self) -> Option<Unanswered> {
        let at = usize::from(self.packet.dst);
        let ActorState::Replica(replica) = &*self.after.actor_states[at] else { return None };

        let (id, update) = match &self.packet.msg.0 {
            // The client has declared that it no longer waits for a finished request.
            Message::Update(update) if !replica.durable.known(update.id).finished => {
                (update.id, Some(update.op))
            }
            Message::Query { id, .. } if !replica.causal.waiting.contains_key(id) => (*id, None),
            _ => return None,
        };

        if self.has_sent(|sent| responds_to(&sent.msg.0) == Some(id)) {
            return None;
        }
        Some(Unanswered { replica: ReplicaId(at as u16), id, update })
    }

    /// Returns `false` if the step brings every exchange of messages closer to its end. That is so if a
    /// client sends only the next requests of its script, and if each message that a replica sends comes
    /// later in this order than the one that it has received: requests, pulls, gossip, responses.
    fn may_bounce(&self) -> bool {
        let Self { model, packet, before, after } = self;
        let at = usize::from(packet.dst);
        let has_chosen = after.random_choices[at] != before.random_choices[at];

        if !model.is_replica(packet.dst) {
            let unsent_before = unsent_lines(model, before, packet.dst);
            let unsent_after = unsent_lines(model, after, packet.dst);
            if unsent_after != unsent_before {
                return unsent_after > unsent_before;
            }
            return has_chosen || self.has_sent(|_| true);
        }
        if !model.is_replica(packet.src) {
            return false;
        }

        let is_step_back =
            |sent: &Packet| model.is_replica(sent.dst) && (is_gossip(packet) || !is_gossip(sent));
        has_chosen || self.has_sent(is_step_back)
    }

    /// Returns whether the step has sent a message of this kind. An equal one can be in flight already, so
    /// this counts them.
    fn has_sent(&self, is_wanted: impl Fn(&Packet) -> bool) -> bool {
        let count = |state| in_flight(state).filter(|packet| is_wanted(packet)).count();
        let delivered = usize::from(is_wanted(&self.packet));
        count(self.after) + delivered > count(self.before)
    }
}

/// Returns the request that a message completes.
pub(crate) fn responds_to(message: &Message<Transcript>) -> Option<RequestId> {
    match message {
        Message::UpdateReply { id, .. } | Message::QueryReply { id, .. } => Some(*id),
        _ => None,
    }
}

/// Returns the number of lines of a client's script that have not left its front end.
fn unsent_lines(model: &ClusterModel, state: &State, client: Id) -> usize {
    let index = usize::from(client);
    match (&model.system.actors[index].role, &*state.actor_states[index]) {
        (Role::Client { script, .. }, ActorState::Client(client)) => {
            script.len() - client.next_line + client.front_end.outbox.len()
        }
        _ => unreachable!("the clients come after the replicas"),
    }
}
