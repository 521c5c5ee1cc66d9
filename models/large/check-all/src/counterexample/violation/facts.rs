//! Describes the parts of a node's state that matter for a violation. Each *fact* continues a sentence that
//! begins with the node's name, such as "has received [1,0]". The facts judge nothing.

use chinwag_model_catalogue::{
    application::{describe_request, names},
    node::{LifeStage, ModelClientState, ModelReplicaState, NodeState, violation},
    properties::{
        ordered::{at_position, describe_proposal, ordered},
        reason::{join, list, update},
    },
};
use chinwag_proto::ordered::{Barrier, Phase};

/// The step properties for which a replica's part in consensus matters, and its log does not.
const OF_CONSENSUS: u64 = violation::OUTCOME
    | violation::UNCHOSEN
    | violation::PROMISE
    | violation::QUORUM
    | violation::PROPOSAL
    | violation::BARRIER
    | violation::PROGRESS
    | violation::CONSENSUS_TIMER;

/// The step properties for which both matter.
const OF_LOG_AND_CONSENSUS: u64 = violation::EVERYWHERE
    | violation::STATE_LOST
    | violation::REPLIED
    | violation::LIMIT
    | violation::CONFIGURATION
    | violation::STOPWATCH;

/// Returns the facts about the node with this number that matter for the step property with this bit.
pub fn for_step_property(node: usize, local: &NodeState, bit: u64) -> Vec<String> {
    match local {
        NodeState::Client(client) => requests(client),
        NodeState::Replica(replica) if bit & OF_CONSENSUS != 0 => consensus(replica),
        NodeState::Replica(replica) if bit & OF_LOG_AND_CONSENSUS != 0 => {
            [membership(replica), log(node, replica), consensus(replica)].concat()
        }
        NodeState::Replica(replica) => [membership(replica), log(node, replica)].concat(),
    }
}

/// Returns how far a replica has come, and what it knows of its peers.
pub fn progress(node: usize, local: &ModelReplicaState) -> Vec<String> {
    if local.life_stage == LifeStage::Lost {
        return membership(local);
    }
    [membership(local), log(node, local), consensus(local)].concat()
}

/// Joins facts: "x, y, and z".
pub fn sentence(facts: &[String]) -> String {
    match facts {
        [] => "has no part in consensus yet".to_owned(),
        [only] => only.clone(),
        [others @ .., last] => format!("{}, and {last}", others.join(", ")),
    }
}

fn requests(local: &ModelClientState) -> Vec<String> {
    let state = &local.state;
    let mut facts = vec![format!("has seen {:?}", state.ts)];
    for (number, sent) in &state.in_flight {
        let request = describe_request(&sent.request);
        let mut fact = format!("waits for the reply to #{number} ({request} after {:?}", sent.prev);
        if sent.acknowledged.number > 0 {
            fact += &format!(", which acknowledges the requests below {:?}", sent.acknowledged);
        } else if *number > 0 {
            fact += ", which acknowledges no request";
        }
        facts.push(fact + ")");
    }
    if !state.outbox.is_empty() {
        facts.push(format!("holds back its {}", join(state.outbox.iter().map(describe_request))));
    }
    facts
}

fn membership(local: &ModelReplicaState) -> Vec<String> {
    let replica = &local.state.durable;
    let mut facts = Vec::new();
    match local.life_stage {
        LifeStage::Up => {}
        LifeStage::Restored => facts.push("runs from an old copy of its disk".to_owned()),
        LifeStage::Lost => facts.push("has stopped for good".to_owned()),
    }

    facts.extend(replica.configuration().map(|configuration| format!("is in {configuration}")));
    if replica.leave_request().is_some() {
        facts.push("has asked to leave".to_owned());
    }
    facts
}

fn log(node: usize, local: &ModelReplicaState) -> Vec<String> {
    let replica = &local.state.durable;
    let causal = &local.state.causal;
    let mut facts = vec![
        format!("has received {:?}", replica.replica_ts()),
        format!("has applied {} at {:?}", names(local.order()), replica.value_ts()),
    ];

    let shown = replica.value().value.show();
    if !shown.is_empty() {
        facts.push(format!("shows {shown}"));
    }
    if replica.log_len() > 0 {
        let records = replica.log().map(|record| format!("{} at {:?}", update(&record), record.ts));
        facts.push(format!("has {} in its log", join(records)));
    }
    for (id, query) in &causal.waiting {
        facts.push(format!("blocks query {id:?} until {:?}", query.prev));
    }

    let own = local.changes.as_ref().map_or(node, |state| state.id.index());
    let rows = causal.timestamp_table.iter().enumerate().filter(|(peer, _)| *peer != own);
    facts.extend(rows.map(|(peer, ts)| format!("has noted {ts:?} for rm{peer}")));
    if !local.stopped_timers.is_empty() {
        facts.push(format!("has no timer for {}", list(&local.stopped_timers)));
    }
    facts
}

fn consensus(local: &ModelReplicaState) -> Vec<String> {
    let acceptor = local.state.durable.acceptor();
    let view = acceptor.view;
    let mut facts = Vec::new();

    match &local.state.consensus.phase {
        Phase::Follower if !view.has_leader() => {}
        Phase::Follower => facts.push(format!("has joined {view:?}")),
        Phase::Candidate { joined } => {
            facts.push(format!(
                "wants to lead {view:?}, which has been joined by {}",
                list(joined.keys())
            ));
        }
        Phase::Leader { proposal, accepted_by, barrier, .. } => {
            facts.push(format!("leads {view:?}"));
            if let Some(proposal) = proposal {
                let votes = list([&view.leader].into_iter().chain(accepted_by));
                facts.push(format!(
                    "has the votes of {votes} for its {}",
                    describe_proposal(proposal)
                ));
            }
            if let Some(Barrier { id, position, raised_by, .. }) = barrier {
                let peers =
                    if raised_by.is_empty() { "no peer".into() } else { list(raised_by.keys()) };
                facts.push(format!(
                    "prepares position {position} for {id:?}, with a raised barrier from {peers}"
                ));
            }
        }
    }

    if let Some(accepted) = &acceptor.accepted {
        facts.push(format!("has accepted {}", describe_proposal(accepted)));
    }
    if acceptor.barrier > 0 {
        facts.push(format!("has its barrier at position {}", acceptor.barrier));
    }
    // The ghost state also has the records that a replica has lost with its disk.
    let held = local.state.durable.replica_ts().ordered();
    let recorded: Vec<_> =
        ordered(local).filter(|r| r.key().seq <= held).map(at_position).collect();
    if !recorded.is_empty() {
        facts.push(format!("has recorded {}", join(recorded)));
    }
    for (id, request) in &local.state.consensus.requests {
        facts.push(format!("holds the request {id:?} {:?}", request.update.op));
    }
    facts
}
