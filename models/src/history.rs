//! The bookkeeping that the model keeps beside its actors, and how each step changes it. `model.rs` performs
//! the steps.

use crate::{
    Checked, Transcript,
    causality::Updates,
    clients,
    clusters::{Cluster, Feature},
    model::{Action, ClusterModel, Packet, State, in_flight, is_gossip, replica_state},
};
use chinwag_proto::{
    Message, Refusal, Timer,
    actor::{ActorState, Role},
    causal::{ClientId, ReplicaId, RequestId},
    service::Service,
};
use stateright::actor::Id;

/// Bookkeeping that is part of each state, but that no actor can see.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct History {
    /// How often the clients may still time out.
    pub retries_left: u8,
    /// Whether a replica may still crash.
    pub may_crash: bool,
    /// Whether a client has timed out, or has reason to: the network has lost one of its messages, a crash
    /// has lost its waiting query, or a read-only replica has refused an update that it has not sent on.
    pub has_client_fault: bool,
    /// The waiting queries that a crash has lost, in a cluster without retries. Each may be retried once.
    pub lost_queries: Vec<RequestId>,
    /// The request that the last step should have completed or held back, but has not. This never happens in
    /// the correct protocol.
    pub unanswered: Option<Unanswered>,
    /// Whether the last step has reacted to a message in a way that could repeat forever, for example by
    /// sending a refused request again. This never happens in the correct protocol.
    pub may_bounce: bool,
    /// Whether a replica's timer has sent something other than gossip, such as a pull. This never happens in
    /// the correct protocol.
    pub timers_send_more: bool,
    /// The panic message, if a handler has panicked. Such a state has no successors.
    pub panic: Option<String>,
}

/// A request that a step has left open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Unanswered {
    /// A replica has refused or ignored the request `id`, which writes the number `update`.
    Update { replica: ReplicaId, id: RequestId, update: u8 },
    /// A replica has refused or ignored the query `id`.
    Query { replica: ReplicaId, id: RequestId },
    /// A front end has got a reply to the update `id`, and still waits for it.
    Reply { id: RequestId },
    /// A front end has got an answer with these updates to the query `id`, and still waits for it.
    Answer { id: RequestId, updates: Updates },
    /// A front end has no open request any more, but does not send its next one.
    Queue { client: ClientId },
}

impl History {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            retries_left: cluster.retries,
            may_crash: true,
            has_client_fault: false,
            lost_queries: Vec::new(),
            unanswered: None,
            may_bounce: false,
            timers_send_more: false,
            panic: None,
        }
    }

    /// Returns whether the clients retry their requests once the faults have stopped. They do so only if
    /// their messages can be lost, because otherwise a retry would hide a bug.
    pub(crate) fn clients_retry(&self, cluster: &Cluster) -> bool {
        cluster.retries > 0 || self.has_client_fault
    }

    /// Returns whether the bounds let a client time out on the request with this number.
    pub(crate) fn may_retry(&self, client: ClientId, number: u64) -> bool {
        self.retries_left > 0
            || self.lost_queries.iter().any(|lost| is_request(*lost, client, number))
    }

    /// Returns whether a message counts towards the bound on gossip in flight. Without such a bound on all
    /// that the timers send, a model would be infinite.
    pub(crate) fn counts_as_gossip<S: Checked>(
        &self,
        model: &ClusterModel<S>,
        packet: &Packet<S>,
    ) -> bool {
        is_gossip(packet) || (self.timers_send_more && model.is_replica(packet.src))
    }

    /// Notes that the network loses a message.
    pub(crate) fn note_loss<S: Checked>(&mut self, model: &ClusterModel<S>, lost: &Packet<S>) {
        self.forget_last_step();
        self.has_client_fault |= !model.is_replica(lost.src) || !model.is_replica(lost.dst);
    }

    fn forget_last_step(&mut self) {
        self.unanswered = None;
        self.may_bounce = false;
    }
}

/// Updates the history of the state `after`, to which an action has led from the state `before`.
pub(crate) fn note_step<S: Checked>(
    model: &ClusterModel<S>,
    before: &State<S>,
    action: Action<S>,
    after: &mut State<S>,
) {
    after.history.forget_last_step();

    match action {
        Action::Timeout(client, Timer::Retry { number }) => {
            let client = model.client_id(client);
            after.history.lost_queries.retain(|lost| !is_request(*lost, client, number));
            after.history.retries_left = after.history.retries_left.saturating_sub(1);
            after.history.has_client_fault = true;
        }
        Action::Crash(id) => {
            let waiting = &replica_state(before, id.into()).causal.waiting;
            after.history.may_crash = model.cluster.has(Feature::RepeatedCrashes);
            after.history.has_client_fault |= !waiting.is_empty();
            if model.cluster.retries == 0 {
                let lost = &mut after.history.lost_queries;
                lost.extend(waiting.keys());
                lost.sort();
                lost.dedup();
            }
        }
        Action::Drop(lost) => after.history.note_loss(model, &lost),
        Action::Deliver { src, dst, msg } => {
            let delivery = Delivery { model, packet: Packet { src, dst, msg }, before, after };
            let (unanswered, may_bounce) =
                (model.built_in.unanswered(&delivery), delivery.may_bounce());
            let needs_timer = delivery.leaves_refused_update();

            after.history.has_client_fault |= needs_timer;
            after.history.unanswered = unanswered;
            after.history.may_bounce = may_bounce;
        }
        Action::Timeout(..) => {
            let others = |state| in_flight(state).filter(|sent| !is_gossip(sent)).count();
            after.history.timers_send_more |= others(after) > others(before);
        }
        Action::Recover(_) | Action::SelectRandom { .. } => {}
    }
}

/// A step in which a message arrives.
pub struct Delivery<'a, S: Checked = Transcript> {
    pub(crate) model: &'a ClusterModel<S>,
    pub(crate) packet: Packet<S>,
    before: &'a State<S>,
    pub(crate) after: &'a State<S>,
}

impl<S: Checked> Delivery<'_, S> {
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
            return (has_chosen || self.has_sent(|_| true)) && !self.moves_on_after_refusal();
        }
        if !model.is_replica(packet.src) {
            return false;
        }

        let is_step_back = |sent: &Packet<S>| {
            model.is_replica(sent.dst) && (is_gossip(packet) || !is_gossip(sent))
        };
        has_chosen || self.has_sent(is_step_back)
    }

    /// Returns the update that a read-only replica refuses with this message, if that is so.
    fn refused_update(&self) -> Option<RequestId> {
        match self.packet.msg.0 {
            Message::Refused { id, reason: Refusal::ReadOnly }
                if self.model.is_read_only(self.packet.src) =>
            {
                Some(id)
            }
            _ => None,
        }
    }

    /// Returns whether a client leaves it to its timer to retry an update that a read-only replica has
    /// refused. That is slower than our front end, but no mistake.
    fn leaves_refused_update(&self) -> bool {
        let Some(id) = self.refused_update() else { return false };
        let is_open = clients::at(self.model, self.after, self.packet.dst)
            .is_some_and(|client| client.awaits(id));

        let at = usize::from(self.packet.dst);
        let has_chosen = self.after.random_choices[at] != self.before.random_choices[at];
        is_open && !has_chosen && !self.has_sent(|_| true)
    }

    /// Returns whether a read-only replica has refused an update, and its client has only sent that on: to a
    /// replica that takes updates, or else to the next one in turn, which leads to such a replica too.
    fn moves_on_after_refusal(&self) -> bool {
        let Self { model, packet, before, after } = self;
        if self.refused_update().is_none() {
            return false;
        }

        let at = usize::from(packet.dst);
        let contact = |state: &State<S>| match &*state.actor_states[at] {
            ActorState::Client(client) => client.front_end.contact.index(),
            ActorState::Replica(_) => unreachable!("a client has got the refusal"),
        };
        let next = (contact(before) + 1) % usize::from(model.cluster.replicas);
        let is_dead_end = |to: Id| {
            let is_in_turn = contact(after) == next && usize::from(to) == next;
            !model.is_replica(to) || (model.is_read_only(to) && !is_in_turn)
        };

        let mut choices = after.random_choices[at].map.values().flatten();
        let may_choose_read_only = choices.any(|(index, message)| {
            matches!(message.0, Message::Update(_)) && model.is_read_only(Id::from(*index))
        });
        let sent = (after.network.len() + 1).saturating_sub(before.network.len());
        sent <= 1 && !may_choose_read_only && !self.has_sent(|sent| is_dead_end(sent.dst))
    }

    /// Returns whether the step has sent a message of this kind. An equal one can be in flight already, so
    /// this counts them.
    pub(crate) fn has_sent(&self, is_wanted: impl Fn(&Packet<S>) -> bool) -> bool {
        let count = |state| in_flight(state).filter(|packet| is_wanted(packet)).count();
        let delivered = usize::from(is_wanted(&self.packet));
        count(self.after) + delivered > count(self.before)
    }
}

/// Returns whether a lost query is the request for which a client's timer runs. The incarnation does not
/// matter, because a client restarts only after all responses.
fn is_request(lost: RequestId, client: ClientId, number: u64) -> bool {
    lost.client == client && lost.serial.number == number
}

/// Returns the request that a message completes.
pub(crate) fn responds_to<S: Service>(message: &Message<S>) -> Option<RequestId> {
    match message {
        Message::UpdateReply { id, .. } | Message::QueryReply { id, .. } => Some(*id),
        _ => None,
    }
}

/// Returns the number of lines of a client's script that have not left its front end.
fn unsent_lines<S: Checked>(model: &ClusterModel<S>, state: &State<S>, client: Id) -> usize {
    let index = usize::from(client);
    match (&model.system.actors[index].role, &*state.actor_states[index]) {
        (Role::Client { script, .. }, ActorState::Client(client)) => {
            script.len() - client.next_line + client.front_end.outbox.len()
        }
        _ => unreachable!("the clients come after the replicas"),
    }
}
