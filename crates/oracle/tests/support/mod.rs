//! Compares every local step of a model's replicas with the proved functions.
#![expect(clippy::mutable_key_type, reason = "the cache in a table is no part of its hash")]

pub mod alterations;
pub mod cases;
pub mod changes;
pub mod comparison;
pub mod guard;

use chinwag_catalogue::{
    application::Application,
    engine::{LocalTransition, Options, Report, Tables, Trigger, search},
    model::Model,
    node::{MemberState, Node, NodeState, ReplicaNode, ReplicaNodeState},
    system::{NodeEvent, System},
};
use chinwag_models::mutants::Variant;
use chinwag_oracle::{Mismatch, Oracle};
use chinwag_proto::{Effects, Input, ManagerState, Message, Replica, ReplicaManager};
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
const MANAGERS: [&str; 6] = ["update", "query", "gossip", "pull", "gossip timer", "crash"];

/// The kinds of such actions in the models with ordered updates.
const VOTING: [&str; 7] =
    ["forward", "new view", "joined", "propose", "accepted", "chosen", "vote timer"];

/// Searches a model and compares every step that a replica took in it.
pub fn compare(
    oracle: &Oracle,
    model: &Model,
    variant: Variant,
    states_max: Option<u64>,
) -> (Report, Result<Compared, (String, Mismatch)>) {
    oracle.seed(variant.driver);
    let system = Arc::new(System::new(model, variant));
    let tables = Tables::new(system.clone(), system.rules());
    let options = Options { threads: 1, keep_going: true, states_max, ..Options::default() };
    let report = search(&tables, &options, &mut |_| {});
    let of_managers = |kind: &&str| MANAGERS.contains(kind) || VOTING.contains(kind);
    let kinds = report.kinds.iter().filter(|(kind, _)| of_managers(kind));
    let mut compared = Compared { steps: 0, transitions: kinds.map(|(_, count)| count).sum() };
    let mut seen = HashSet::new();
    let mut differs = None;
    tables.each_step(|taken| {
        if differs.is_none() {
            differs = step(oracle, &system, &taken, &mut seen).err();
        }
    });
    compared.steps = seen.len();
    (report, differs.map_or(Ok(compared), Err))
}

/// The number of a replica, its state, and its input.
type Situation = (usize, Arc<ManagerState<Application>>, What);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::large_enum_variant, reason = "nearly every step has an input")]
enum What {
    Input(Input<Application>),
    /// The replica starts from its disk.
    Start(Box<Replica<Application>>),
}

fn step(
    oracle: &Oracle,
    system: &System,
    taken: &LocalTransition<'_, System>,
    seen: &mut HashSet<Situation>,
) -> Result<(), (String, Mismatch)> {
    let (Node::Replica(party), NodeState::Replica(before)) =
        (&system.nodes[taken.node], taken.before)
    else {
        return Ok(());
    };
    let after = match taken.after {
        Some(NodeState::Replica(after)) => after,
        _ => before,
    };
    let Some(what) = what(system, taken, before) else {
        assert_eq!(before.state, after.state, "nothing happens to it");
        return Ok(());
    };
    let situation = (taken.node, Arc::new(before.state.clone()), what.clone());
    if !seen.insert(situation) {
        return Ok(());
    }
    let orders = system.model.service.has_order();
    let rust = match (&what, orders) {
        (What::Input(input), true) => {
            oracle.step_ordered(&party.node, &before.state, input).map(|(state, _)| state)
        }
        (What::Start(disk), true) => oracle.start_ordered(&party.node, (**disk).clone()),
        _ => compared(oracle, party, before, &what),
    };
    let rust = rust.map_err(|mismatch| (format!("{what:?}\nat {:?}", before.state), mismatch))?;
    assert_eq!(rust, after.state, "the search took another step than the handler");
    Ok(())
}

/// Returns the input of the replica in this transition, if it has one.
fn what(
    system: &System,
    taken: &LocalTransition<'_, System>,
    before: &ReplicaNodeState,
) -> Option<What> {
    match &taken.cause {
        Trigger::Message(envelope) => {
            let sender = system.sender(envelope.src);
            match (&envelope.message, before.member_state) {
                (Message::Tell { .. }, _) | (_, MemberState::Lost) => None,
                (Message::Update(_), MemberState::Restored) => None,
                (message, _) => Some(What::Input(Input::Message(sender, message.clone()))),
            }
        }
        Trigger::Event(NodeEvent::Timer(timer)) => Some(What::Input(Input::Timer(*timer))),
        Trigger::Event(NodeEvent::Crash) => Some(What::Start(Box::new(before.disk.clone()))),
        Trigger::Event(NodeEvent::Membership(_)) => None,
    }
}

fn compared(
    oracle: &Oracle,
    party: &ReplicaNode,
    before: &ReplicaNodeState,
    what: &What,
) -> Result<ManagerState<Application>, Mismatch> {
    match what {
        What::Input(input) => {
            let node = &party.node;
            let (state, fx) = oracle.step(node, &before.state, input)?;
            check_fragments(oracle, party, node, &fx)?;
            Ok(state)
        }
        What::Start(disk) => oracle.start(&party.node, (**disk).clone()),
    }
}

/// Checks that the messages of this step are cut into fragments as the proved function cuts them.
fn check_fragments(
    oracle: &Oracle,
    party: &ReplicaNode,
    node: &ReplicaManager,
    fx: &Effects<Application>,
) -> Result<(), Mismatch> {
    let max = party.records_per_gossip_max;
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
