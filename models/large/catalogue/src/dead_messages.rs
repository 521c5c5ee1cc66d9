//! Recognises *dead* messages: those that can never affect their receiver again, such as gossip whose records
//! it already has. The model checker drops them from the network, which keeps the number of states small.
//!
//! Returning `false` is always safe. A wrong `true` can hide a bug, so a rule may rely only on knowledge that
//! the receiver cannot lose in the rest of the run.
//!
//! This file has the rules for chinwag's messages. The model checker's `check_dead` verifies them.
//! `node/consensus_step.rs` defines the terms of consensus, and `node/reconfiguration_step.rs` defines epochs
//! and periods.

use crate::{
    application::Application,
    node::{LifeStage, ModelClientState, ModelReplica, ModelReplicaState},
    reconfiguration::ConfigurationChange,
};
use chinwag_proto::{
    Message,
    causal::{ReplicaId, RequestId, Timestamp},
    membership::ConfigurationAction,
    ordered::{ConsensusMessage, Phase},
};

/// Returns whether the message can never affect this replica again.
pub(crate) fn is_dead_at_replica(
    node: &ModelReplica,
    local: &ModelReplicaState,
    src: usize,
    message: &Message<Application>,
) -> bool {
    let node = &*node.in_state(local);
    let replica = &local.state.durable;

    match (local.life_stage, message) {
        (LifeStage::Lost, _) => return true,
        // A snapshot can move a read replica back to an older state, so old messages can matter again.
        (_, Message::Gossip(_) | Message::Update(_)) if node.node.is_read_replica() => {
            return false;
        }
        (LifeStage::Restored, Message::Update(_)) => return !node.handshakes,
        (_, Message::Tell { .. }) => return false,
        // When a period expires, the replica forgets which of its requests were finished.
        (_, Message::Update(_) | Message::Consensus(ConsensusMessage::Forward(_)))
            if node
                .changes
                .is_some_and(|role| role.changes.contains(ConfigurationChange::EndPeriod)) =>
        {
            return false;
        }
        _ => {}
    }

    // With reconfiguration, the sender's timestamp entry can differ from its node number, and the message can
    // belong to another epoch.
    let mut src = src;
    if node.changes.is_some()
        && matches!(message, Message::Gossip(_) | Message::Pull { .. } | Message::Consensus(_))
    {
        let Some(name) = node.sender_name(local, ReplicaId(src as u16), message) else {
            return false;
        };
        let configuration = node.node.configuration(replica);
        let is_member = configuration.name_of(name.id) == Some(name);
        src = name.id.index();

        match message {
            _ if node.node.is_read_replica() => return false,
            Message::Gossip(_) | Message::Consensus(_) if node.node.is_removed(replica) => {
                return true;
            }
            Message::Gossip(gossip) if gossip.configuration.sender.epoch > replica.epoch() => {
                return false;
            }
            _ if !is_member => return configuration.was_ever_member(name),
            // Installing a snapshot restarts the member, and can bring back records that it had discarded.
            Message::Gossip(_)
                if node
                    .changes
                    .is_some_and(|role| role.changes.may_install_snapshot(role.node_index)) =>
            {
                return false;
            }
            Message::Gossip(gossip) => {
                let confirmed = if local.crashes == 0 { local.state.epoch_by_peer[src] } else { 0 };
                if gossip.configuration.sender.epoch > confirmed || !gossip.table.is_empty() {
                    return false;
                }
            }
            Message::Consensus(ConsensusMessage::Command(command)) => {
                let is_outdated = match command.action {
                    ConfigurationAction::Renew { epoch, .. } => epoch < configuration.epoch,
                    _ => false,
                };
                return command.changes < configuration.changes || is_outdated;
            }
            Message::Consensus(consensus) => {
                if let Some(epoch) = consensus.epoch().filter(|epoch| *epoch != replica.epoch()) {
                    return epoch < replica.epoch();
                }
            }
            _ => {}
        }
    }

    match message {
        Message::Update(update) => is_finished(node, local, update.id),
        Message::Gossip(gossip) => {
            // `crashes` counts the crashes that can still happen. A crash resets each row of the timestamp
            // table to the records that all members are known to have, so only that much is certain to last.
            let lasting_row = |row: usize| match local.crashes {
                0 => &local.state.causal.timestamp_table[row],
                _ => replica.everywhere(),
            };
            let is_ahead = |known: &Timestamp| known.covers(&gossip.ts) && *known != gossip.ts;

            let has_all_records =
                gossip.log.iter().all(|r| r.key().seq <= replica.replica_ts().get(r.origin));
            has_all_records
                && (!gossip.complete || lasting_row(src).covers(&gossip.ts))
                && gossip.table.iter().enumerate().all(|(row, ts)| lasting_row(row).covers(ts))
                && (!gossip.asks || is_ahead(lasting_row(src)))
        }
        Message::Pull { .. } | Message::Query { .. } => false,
        Message::Consensus(consensus) => is_dead_consensus_message(local, consensus),
        Message::UpdateReply { .. }
        | Message::QueryReply { .. }
        | Message::Refused { .. }
        | Message::Tell { .. } => true,
    }
}

/// Returns whether the replica will ignore this consensus message forever.
fn is_dead_consensus_message(
    local: &ModelReplicaState,
    consensus: &ConsensusMessage<Application>,
) -> bool {
    let acceptor = local.state.durable.acceptor();
    let phase = &local.state.consensus.phase;

    match consensus {
        ConsensusMessage::Forward(update) => local.state.durable.known(update.id).finished,
        ConsensusMessage::NewView { .. } | ConsensusMessage::Command(_) => false,
        ConsensusMessage::Joined { view, .. } => {
            *view < acceptor.view
                || *view == acceptor.view && !matches!(phase, Phase::Candidate { .. })
        }
        ConsensusMessage::Propose(_) => false,
        ConsensusMessage::Accepted { ballot } => {
            let is_past = match phase {
                Phase::Follower => true,
                Phase::Candidate { .. } => false,
                Phase::Leader { count, proposal, .. } => {
                    ballot.count + u64::from(proposal.is_some()) <= *count
                }
            };
            ballot.view < acceptor.view || ballot.view == acceptor.view && is_past
        }
        ConsensusMessage::Chosen { ballot } => {
            let accepted = acceptor.accepted.as_ref();
            let is_held = |last: u64| last <= local.state.durable.replica_ts().ordered();
            accepted.is_some_and(|accepted| {
                accepted.ballot > *ballot
                    || accepted.ballot == *ballot && is_held(accepted.last_position())
            })
        }
        ConsensusMessage::RaiseBarrier { .. } => false,
        // The replica can prepare the same position again in a later view, and then counts an old answer.
        ConsensusMessage::BarrierRaised { position, .. } => {
            let is_open = match phase {
                Phase::Leader { barrier: Some(own), .. } => own.position == *position,
                _ => false,
            };
            !is_open && *position <= local.state.durable.replica_ts().ordered()
        }
    }
}

/// Returns whether the replica ignores the request forever.
fn is_finished(node: &ModelReplica, local: &ModelReplicaState, id: RequestId) -> bool {
    local.state.durable.known(id).finished
        && (local.saw_late_duplicate || !node.tracks_late_duplicates)
}

/// Returns whether the client no longer waits for this request, because it has a reply or has restarted.
pub(crate) fn is_answered(client: &ModelClientState, id: &RequestId) -> bool {
    let state = &client.state;
    let number = id.serial.number;
    id.serial.incarnation < client.restarts.into()
        || number < state.next && !state.in_flight.contains_key(&number)
}

/// Returns whether the message can never affect this client again. `from` is the sender of a message between
/// clients.
pub(crate) fn is_dead_at_client(
    client: &ModelClientState,
    from: usize,
    message: &Message<Application>,
) -> bool {
    let state = &client.state;
    let has_reply = |id| is_answered(client, id);

    match message {
        Message::UpdateReply { id, ts, .. } => has_reply(id) && state.ts.covers(ts),
        Message::QueryReply { id, .. } | Message::Refused { id, .. } => has_reply(id),
        Message::Tell { ts, .. } => state.ts.covers(ts) && client.heard >> from & 1 == 1,
        Message::Update(_)
        | Message::Query { .. }
        | Message::Gossip(_)
        | Message::Pull { .. }
        | Message::Consensus(_) => true,
    }
}
