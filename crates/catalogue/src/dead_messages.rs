//! Which messages can change nothing any more. The search drops them, which keeps the number of states small.

use crate::{
    application::Application,
    changes::GroupChange,
    node::{ClientNodeState, MemberState, ReplicaNode, ReplicaNodeState},
};
use chinwag_proto::{GroupAction, Message, Phase, ReplicaId, RequestId, Sequencing, Timestamp};

/// Returns whether the message can never affect this replica again.
pub(crate) fn is_dead_at_replica(
    node: &ReplicaNode,
    local: &ReplicaNodeState,
    src: usize,
    message: &Message<Application>,
) -> bool {
    let node = &*node.in_state(local);
    let replica = &local.state.replica;
    match (local.member_state, message) {
        (MemberState::Lost, _) => return true,
        // A copy can take a reader back.
        (_, Message::Gossip(_) | Message::Update(_)) if node.node.is_reader() => return false,
        (MemberState::Restored, Message::Update(_)) => return !node.handshakes,
        (_, Message::Tell { .. }) => return false,
        // The end of a period removes the knowledge that a request is finished.
        (_, Message::Update(_) | Message::Sequencing(Sequencing::Forward(_)))
            if node.changes.is_some_and(|role| role.changes.contains(GroupChange::EndPeriod)) =>
        {
            return false;
        }
        _ => {}
    }
    let mut src = src;
    if node.changes.is_some()
        && matches!(message, Message::Gossip(_) | Message::Pull { .. } | Message::Sequencing(_))
    {
        let Some(name) = node.sender_name(local, ReplicaId(src as u16), message) else {
            return false;
        };
        let group = node.node.group(replica);
        let is_member = group.name_of(name.id) == Some(name);
        src = name.id.index();
        match message {
            _ if node.node.is_reader() => return false,
            Message::Gossip(_) | Message::Sequencing(_) if node.node.is_removed(replica) => {
                return true;
            }
            Message::Gossip(gossip) if gossip.group.sender.epoch > replica.epoch() => return false,
            _ if !is_member => return group.has_had(name),
            // A copy restarts the member, and can have fewer discarded records.
            Message::Gossip(_)
                if node.changes.is_some_and(|role| role.changes.may_copy(role.place)) =>
            {
                return false;
            }
            Message::Gossip(gossip) => {
                let confirmed = if local.crashes == 0 { local.state.epoch_by_peer[src] } else { 0 };
                if gossip.group.sender.epoch > confirmed || !gossip.table.is_empty() {
                    return false;
                }
            }
            Message::Sequencing(Sequencing::Command(command)) => {
                let is_overtaken = match command.action {
                    GroupAction::Renew { epoch, .. } => epoch < group.epoch,
                    _ => false,
                };
                return command.changes < group.changes || is_overtaken;
            }
            Message::Sequencing(vote) => {
                if let Some(epoch) = vote.epoch().filter(|epoch| *epoch != replica.epoch()) {
                    return epoch < replica.epoch();
                }
            }
            _ => {}
        }
    }
    match message {
        Message::Update(update) => is_finished(node, local, update.id),
        Message::Gossip(gossip) => {
            // After a crash, the table contains only the discarded records that every member has.
            let floor = |row: usize| match local.crashes {
                0 => &local.state.causal.timestamp_table[row],
                _ => replica.everywhere(),
            };
            let beyond = |known: &Timestamp| known.covers(&gossip.ts) && *known != gossip.ts;
            let rows = gossip.table.iter().enumerate();
            gossip.log.iter().all(|r| r.key().seq <= replica.replica_ts().get(r.origin))
                && (!gossip.complete || floor(src).covers(&gossip.ts))
                && rows.into_iter().all(|(row, ts)| floor(row).covers(ts))
                && (!gossip.asks || beyond(floor(src)))
        }
        Message::Pull { .. } | Message::Query { .. } => false,
        Message::Sequencing(vote) => is_dead_vote(local, vote),
        _ => true,
    }
}

/// Returns whether the replica ignores this step of the vote forever.
fn is_dead_vote(local: &ReplicaNodeState, vote: &Sequencing<Application>) -> bool {
    let votes = local.state.replica.votes();
    let phase = &local.state.sequencer.phase;
    match vote {
        Sequencing::Forward(update) => local.state.replica.known(update.id).finished,
        Sequencing::NewView { .. } | Sequencing::Command(_) => false,
        Sequencing::Joined { view, .. } => {
            *view < votes.view || *view == votes.view && !matches!(phase, Phase::Candidate { .. })
        }
        Sequencing::Propose(_) => false,
        Sequencing::Accepted { ballot } => {
            let is_past = match phase {
                Phase::Follower => true,
                Phase::Candidate { .. } => false,
                Phase::Leader { count, proposal, .. } => {
                    ballot.count + u64::from(proposal.is_some()) <= *count
                }
            };
            ballot.view < votes.view || ballot.view == votes.view && is_past
        }
        Sequencing::Chosen { ballot } => {
            let accepted = votes.accepted.as_ref();
            let is_held = |last: u64| last <= local.state.replica.replica_ts().ordered();
            accepted.is_some_and(|accepted| {
                accepted.ballot > *ballot || accepted.ballot == *ballot && is_held(accepted.last())
            })
        }
        Sequencing::RaiseBarrier { .. } => false,
        // The replica can prepare the same position again in a later view, and then counts an old answer.
        Sequencing::BarrierRaised { position, .. } => {
            let is_open = match phase {
                Phase::Leader { barrier: Some(own), .. } => own.position == *position,
                _ => false,
            };
            !is_open && *position <= local.state.replica.replica_ts().ordered()
        }
    }
}

/// Returns whether the replica ignores the request forever.
fn is_finished(node: &ReplicaNode, local: &ReplicaNodeState, id: RequestId) -> bool {
    local.state.replica.known(id).finished && (local.late || !node.tracks_late_duplicates)
}

/// Has the request been answered?
pub(crate) fn is_answered(client: &ClientNodeState, id: &RequestId) -> bool {
    let state = &client.state;
    let number = id.serial.number;
    id.serial.incarnation < client.restarts.into()
        || number < state.next && !state.in_flight.contains_key(&number)
}

/// Returns whether the message can never affect this client again. `from` is the sender of a message between
/// clients.
pub(crate) fn is_dead_at_client(
    client: &ClientNodeState,
    from: usize,
    message: &Message<Application>,
) -> bool {
    let state = &client.state;
    let settled = |id| is_answered(client, id);
    match message {
        Message::UpdateReply { id, ts, .. } => settled(id) && state.ts.covers(ts),
        Message::QueryReply { id, .. } | Message::Refused { id, .. } => settled(id),
        Message::Tell { ts, .. } => state.ts.covers(ts) && client.heard >> from & 1 == 1,
        _ => true,
    }
}
