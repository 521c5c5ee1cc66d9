//! Compares every local step of a model's replicas with the proved functions.
#![expect(clippy::mutable_key_type, reason = "the cache in a table is no part of its hash")]

pub mod cases;
pub mod changes;
pub mod changing_cluster;
pub mod comparison;
pub mod guard;

use chinwag_conformance::{ClientInput, Mismatch, Oracle};
use chinwag_model_catalogue::{
    application::Application,
    model::Model,
    model_checker::{LocalTransition, Options, Report, Tables, Trigger, search},
    node::{LifeStage, MembershipEvent, ModelReplicaState, Node, NodeState},
    system::{NodeEvent, System},
};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::{
    Effects, Message, Sender, Timer,
    causal::{FrontEndState, ReplicaId},
    membership::MemberName,
    node::{DurableState, Input, ReplicaNode, ReplicaState},
    ordered::ConsensusMessage,
    service::Service,
};
use std::{collections::HashSet, sync::Arc};

/// The numbers of comparisons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compared {
    /// Different pairs of a replica's state and input.
    pub steps: usize,
    /// Those of the steps in which the replica knows of a lost member.
    pub steps_after_loss: usize,
    /// Further such pairs, which involve a feature that the proved handlers lack.
    pub unproved: usize,
    /// Transitions of the whole system that contain one of these steps.
    pub transitions: u64,
    /// Different pairs of a front end's state and a message or a timer.
    pub client_steps: usize,
}

/// The kinds of actions in which a replica takes a step.
#[rustfmt::skip]
const STEP_KINDS: [&str; 13] = [
    "update", "query", "gossip", "pull", "gossip timer", "crash",
    "forward", "new view", "joined", "propose", "accepted", "chosen", "consensus timer",
];

/// Returns the name under which a step with this input is counted.
pub fn kind_of<S: Service>(input: &Input<S>) -> &'static str {
    match input {
        Input::Message(_, message) => message.kind(),
        Input::Timer(Timer::Gossip { .. }) => "gossip timer",
        Input::Timer(Timer::Order) => "consensus timer",
        Input::Trim(_) => "trim",
        Input::Clock(_) => "clock",
        Input::Expiry(_) => "expiry",
        Input::Timer(Timer::Retry { .. }) | Input::Request(_) | Input::Cancel(_) => "for a client",
    }
}

/// Returns whether a replica knows that a member was lost, whether or not its entry is closed.
pub fn knows_of_loss<S: Service>(replica: &DurableState<S>) -> bool {
    !replica.gaps().is_empty()
        || replica.configuration().is_some_and(|known| known.membership().lost != 0)
}

/// Searches a model and compares every step that a replica took in it.
pub fn compare(
    oracle: &Oracle,
    model: &Model,
    variant: Variant,
    states_max: Option<u64>,
) -> (Report, Result<Compared, (String, Mismatch)>) {
    oracle.set_seeded_bug(variant.driver);
    let system = Arc::new(System::new(model, variant));
    let tables = Tables::new(system.clone(), system.model_options());
    let options = Options { threads: 1, keep_going: true, states_max, ..Options::default() };
    let report = search(&tables, &options, &mut |_| {});

    let kinds = report.kinds.iter().filter(|(kind, _)| STEP_KINDS.contains(kind));
    let transitions = kinds.map(|(_, count)| count).sum();
    let mut compared = Compared { transitions, ..Compared::default() };

    let mut seen = HashSet::new();
    let mut seen_by_clients = HashSet::new();
    let mut differs = None;
    tables.for_each_step(|taken| {
        if differs.is_none() {
            let result = step(oracle, &system, &taken, &mut seen, &mut compared);
            match result.and_then(|()| client_step(oracle, &system, &taken, &mut seen_by_clients)) {
                Ok(()) => {}
                Err((_, Mismatch::Unproved(_))) => compared.unproved += 1,
                Err(difference) => differs = Some(difference),
            }
        }
    });

    compared.client_steps = seen_by_clients.len();
    compared.steps = seen.len() - compared.unproved;
    (report, differs.map_or(Ok(compared), Err))
}

/// The number of a replica, its state, and its input.
type Situation = (usize, Arc<ReplicaState<Application>>, StepCause);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::large_enum_variant, reason = "nearly every step has an input")]
enum StepCause {
    Input(Input<Application>),
    /// The replica starts from its disk.
    Start(Box<DurableState<Application>>),
}

fn step(
    oracle: &Oracle,
    system: &System,
    taken: &LocalTransition<'_, System>,
    seen: &mut HashSet<Situation>,
    compared: &mut Compared,
) -> Result<(), (String, Mismatch)> {
    let (Node::Replica(actor), NodeState::Replica(before)) =
        (&system.nodes[taken.node], taken.before)
    else {
        return Ok(());
    };
    let after = match taken.after {
        Some(NodeState::Replica(after)) => after,
        _ => before,
    };
    let mut node = actor.node.clone();
    node.id = before.member_name().map_or(node.id, |name| name.id);

    // In other models, the node also installs snapshots and becomes a member, outside of its handlers.
    let has_only_handlers = actor.changes.is_none() && !actor.has_read_replica;
    let Some(cause) = step_cause(system, &node, &taken.cause, before, after) else {
        assert!(!has_only_handlers || before.state == after.state, "nothing happens to it");
        return Ok(());
    };
    if !seen.insert((taken.node, Arc::new(before.state.clone()), cause.clone())) {
        return Ok(());
    }

    let rust = match &cause {
        StepCause::Input(input) => {
            oracle.step(&node, &before.state, input).and_then(|(state, fx)| {
                check_fragments(oracle, actor.records_per_gossip_max, &fx).map(|()| state)
            })
        }
        StepCause::Start(disk) => oracle.start(&node, (**disk).clone()),
    };
    let rust = rust.map_err(|mismatch| (format!("{cause:?}\nat {:?}", before.state), mismatch))?;
    compared.steps_after_loss += usize::from(knows_of_loss(&rust.durable));
    if has_only_handlers {
        assert_eq!(rust, after.state, "the search took another step than the handler");
    }
    Ok(())
}

/// The number of a client, its incarnation, the state of its front end, and its input.
type ClientSituation = (usize, u128, FrontEndState<Application>, Input<Application>);

/// Compares the step of a front end that gets a message or a timer. The requests that its script makes
/// afterwards are not compared.
fn client_step(
    oracle: &Oracle,
    system: &System,
    taken: &LocalTransition<'_, System>,
    seen: &mut HashSet<ClientSituation>,
) -> Result<(), (String, Mismatch)> {
    let (Node::Client(client), NodeState::Client(before)) =
        (&system.nodes[taken.node], taken.before)
    else {
        return Ok(());
    };
    let input = match &taken.cause {
        Trigger::Message(envelope) => {
            Input::Message(system.sender(envelope.src), envelope.message.clone())
        }
        Trigger::Event(NodeEvent::Timer(timer)) => Input::Timer(*timer),
        Trigger::Event(NodeEvent::Crash | NodeEvent::Membership(_)) => return Ok(()),
    };
    let mut node = client.node.clone();
    node.incarnation += u128::from(before.restarts);
    if !seen.insert((taken.node, node.incarnation, before.state.clone(), input.clone())) {
        return Ok(());
    }

    let input = ClientInput::Handle(input);
    let result = oracle.client_step(&node, &before.state, &input);
    result.map(drop).map_err(|mismatch| (format!("{input:?}\nat {:?}", before.state), mismatch))
}

/// Returns the input of the replica in this transition, if it has one.
fn step_cause(
    system: &System,
    node: &ReplicaNode,
    trigger: &Trigger<'_, System>,
    before: &ModelReplicaState,
    after: &ModelReplicaState,
) -> Option<StepCause> {
    let input = match trigger {
        Trigger::Message(envelope) => match (&envelope.message, before.life_stage) {
            (Message::Tell { .. }, _) | (_, LifeStage::Lost) => return None,
            (Message::Update(_), LifeStage::Restored) => return None,
            (message, _) => {
                let sender = match system.sender(envelope.src) {
                    Sender::Replica(index) if before.changes.is_some() => Sender::Replica(
                        sending_member(node, &before.state.durable, index, message)?,
                    ),
                    sender => sender,
                };
                Input::Message(sender, message.clone())
            }
        },
        Trigger::Event(NodeEvent::Timer(timer)) => Input::Timer(*timer),
        Trigger::Event(NodeEvent::Crash) => {
            return Some(StepCause::Start(Box::new(before.disk.clone())));
        }
        Trigger::Event(NodeEvent::Membership(MembershipEvent::Trim)) => {
            Input::Trim(before.state.durable.replica_ts().clone())
        }
        Trigger::Event(NodeEvent::Membership(
            MembershipEvent::Submit(_) | MembershipEvent::Renew,
        )) => {
            let pending = after.state.consensus.command.as_deref();
            let command = pending.or(after.state.durable.leave_request())?.clone();
            let message = Message::Consensus(ConsensusMessage::Command(command));
            Input::Message(Sender::Replica(node.id), message)
        }
        Trigger::Event(NodeEvent::Membership(_)) => return None,
    };
    Some(StepCause::Input(input))
}

/// Returns the entry of the model's node with this index, if the receiver hears its message. A founder's
/// entry is its index, and a later member has its index as the number of its directory.
fn sending_member(
    node: &ReplicaNode,
    receiver: &DurableState<Application>,
    index: ReplicaId,
    message: &Message<Application>,
) -> Option<ReplicaId> {
    let own = node.configuration(receiver);
    let gossip = if let Message::Gossip(gossip) = message { Some(gossip) } else { None };
    let name = if node.membership.has_entry(index) {
        MemberName::from(index)
    } else {
        let reported = gossip.and_then(|gossip| gossip.configuration.record.as_deref());
        reported.into_iter().chain([&*own]).find_map(|known| known.owner_of(index.0.into()))?
    };

    let is_heard = gossip.is_some() || own.name_of(name.id) == Some(name);
    (is_heard && name.id != node.id).then_some(name.id)
}

/// Checks that the messages of this step are cut into fragments as the proved function cuts them.
fn check_fragments(
    oracle: &Oracle,
    records_max: usize,
    fx: &Effects<Application>,
) -> Result<(), Mismatch> {
    for (_, message) in &fx.sends {
        if let Message::Gossip(gossip) = message
            && gossip.log.len() > records_max
        {
            oracle.check_fragments(gossip, &gossip.clone().fragments(records_max, |_| 1))?;
        }
    }
    Ok(())
}
