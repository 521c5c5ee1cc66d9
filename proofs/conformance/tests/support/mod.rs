//! Compares every local step of a model's replicas with the proved functions.
#![expect(clippy::mutable_key_type, reason = "the cache in a table is no part of its hash")]

pub mod cases;
pub mod changes;
pub mod comparison;
pub mod guard;

use chinwag_conformance::{Mismatch, Oracle};
use chinwag_model_catalogue::{
    application::Application,
    model::Model,
    model_checker::{LocalTransition, Options, Report, Tables, Trigger, search},
    node::{LifeStage, ModelReplica, ModelReplicaState, Node, NodeState},
    system::{NodeEvent, System},
};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::{
    Effects, Message,
    node::{DurableState, Input, ReplicaNode, ReplicaState},
};
use std::{collections::HashSet, sync::Arc};

/// The numbers of comparisons.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compared {
    /// Different pairs of a replica's state and input.
    pub steps: usize,
    /// Transitions of the whole system that contain one of these steps.
    pub transitions: u64,
}

/// The kinds of actions in which a replica takes a step.
const CAUSAL_STEP_KINDS: [&str; 6] = ["update", "query", "gossip", "pull", "gossip timer", "crash"];

/// The further kinds of replica steps in models with ordered updates.
const CONSENSUS_STEP_KINDS: [&str; 7] =
    ["forward", "new view", "joined", "propose", "accepted", "chosen", "consensus timer"];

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

    let is_replica_step =
        |kind: &&str| CAUSAL_STEP_KINDS.contains(kind) || CONSENSUS_STEP_KINDS.contains(kind);
    let kinds = report.kinds.iter().filter(|(kind, _)| is_replica_step(kind));
    let mut compared = Compared { steps: 0, transitions: kinds.map(|(_, count)| count).sum() };

    let mut seen = HashSet::new();
    let mut differs = None;
    tables.for_each_step(|taken| {
        if differs.is_none() {
            differs = step(oracle, &system, &taken, &mut seen).err();
        }
    });

    compared.steps = seen.len();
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
    let Some(cause) = step_cause(system, taken, before) else {
        assert_eq!(before.state, after.state, "nothing happens to it");
        return Ok(());
    };

    let situation = (taken.node, Arc::new(before.state.clone()), cause.clone());
    if !seen.insert(situation) {
        return Ok(());
    }

    let orders = system.model.service.has_ordered_updates();
    let rust = match (&cause, orders) {
        (StepCause::Input(input), true) => {
            oracle.step_ordered(&actor.node, &before.state, input).map(|(state, _)| state)
        }
        (StepCause::Start(disk), true) => oracle.start_ordered(&actor.node, (**disk).clone()),
        _ => compare_causal_step(oracle, actor, before, &cause),
    };
    let rust = rust.map_err(|mismatch| (format!("{cause:?}\nat {:?}", before.state), mismatch))?;
    assert_eq!(rust, after.state, "the search took another step than the handler");
    Ok(())
}

/// Returns the input of the replica in this transition, if it has one.
fn step_cause(
    system: &System,
    taken: &LocalTransition<'_, System>,
    before: &ModelReplicaState,
) -> Option<StepCause> {
    match &taken.cause {
        Trigger::Message(envelope) => {
            let sender = system.sender(envelope.src);
            match (&envelope.message, before.life_stage) {
                (Message::Tell { .. }, _) | (_, LifeStage::Lost) => None,
                (Message::Update(_), LifeStage::Restored) => None,
                (message, _) => Some(StepCause::Input(Input::Message(sender, message.clone()))),
            }
        }
        Trigger::Event(NodeEvent::Timer(timer)) => Some(StepCause::Input(Input::Timer(*timer))),
        Trigger::Event(NodeEvent::Crash) => Some(StepCause::Start(Box::new(before.disk.clone()))),
        Trigger::Event(NodeEvent::Membership(_)) => None,
    }
}

fn compare_causal_step(
    oracle: &Oracle,
    actor: &ModelReplica,
    before: &ModelReplicaState,
    cause: &StepCause,
) -> Result<ReplicaState<Application>, Mismatch> {
    match cause {
        StepCause::Input(input) => {
            let node = &actor.node;
            let (state, fx) = oracle.step(node, &before.state, input)?;
            check_fragments(oracle, actor, node, &fx)?;
            Ok(state)
        }
        StepCause::Start(disk) => oracle.start(&actor.node, (**disk).clone()),
    }
}

/// Checks that the messages of this step are cut into fragments as the proved function cuts them.
fn check_fragments(
    oracle: &Oracle,
    actor: &ModelReplica,
    node: &ReplicaNode,
    fx: &Effects<Application>,
) -> Result<(), Mismatch> {
    let max = actor.records_per_gossip_max;
    for (_, message) in &fx.sends {
        if let Message::Gossip(gossip) = message
            && gossip.log.len() > max
        {
            let pieces = gossip.clone().fragments(max, |_| 1);
            oracle.check_fragments(node.membership, gossip, &pieces)?;
        }
    }
    Ok(())
}
