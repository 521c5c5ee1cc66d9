//! *Witnesses*: situations that a model must reach, because its invariants would otherwise hold vacuously.
//! Each predicate's comment describes its situation.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use super::{
    ordered::{immediate, ordered, proposals},
    subscriptions::settled,
};
use crate::{
    application::Tags,
    node::{Dependencies, ModelClientState, ModelReplicaState, tag},
    view::{Record, View},
};
use chinwag_proto::{node::HeldReplies, service::Request};

/// A replica has applied an update.
pub fn an_update_is_applied(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| !node.order().is_empty())
}

/// Two replicas have applied the same update.
pub fn an_update_is_applied_at_two(view: &View<'_>) -> bool {
    let both = |a: Tags, b: Tags| a.0 & b.0 != 0;
    view.replica_pairs().any(|((_, a), (_, b))| both(a.applied(), b.applied()))
}

/// A replica knows that a peer has an update.
pub fn a_peer_is_known_to_hold(view: &View<'_>) -> bool {
    let zero = view.constants.membership.zero();
    view.replica_pairs().any(|((_, a), (j, _))| {
        a.state.causal.timestamp_table.get(j.index()).is_some_and(|known| *known != zero)
    })
}

/// An answer showed a client its own update.
pub fn reads_own_write(view: &View<'_>) -> bool {
    view.clients.iter().any(|c| c.own.0 & c.read.0 != 0)
}

/// A client that has seen something waits for another answer.
pub fn reads_again(view: &View<'_>) -> bool {
    let shown = |cause: &Dependencies| cause.read != Tags::default();
    view.clients.iter().any(|c| sent_query(c).is_some_and(shown))
}

/// A client waits for an answer that must contain an update which another client mentioned.
pub fn reads_after_a_client_message(view: &View<'_>) -> bool {
    let told = |cause: &Dependencies| cause.told != Tags::default();
    view.clients.iter().any(|c| sent_query(c).is_some_and(told))
}

/// A client has sent an update after another of its own.
pub fn writes_twice(view: &View<'_>) -> bool {
    view.clients.iter().any(|c| sent_updates(c).any(|cause| !cause.own.is_empty()))
}

/// A client has sent an update after it had read another.
pub fn writes_after_a_read(view: &View<'_>) -> bool {
    view.clients.iter().any(|c| sent_updates(c).any(|cause| !cause.read.is_empty()))
}

/// Returns the dependencies of the updates that a client has sent. A script queues its next updates at once,
/// so the ghost state also has those that still wait for an earlier reply.
fn sent_updates(client: &ModelClientState) -> impl Iterator<Item = &Dependencies> {
    let queued: Tags = client.state.outbox.iter().filter_map(tag).collect();
    client.dependencies.iter().filter(move |cause| !queued.contains(cause.tag))
}

/// Returns the dependencies of the query that a client has sent, and whose answer it waits for.
fn sent_query(client: &ModelClientState) -> Option<&Dependencies> {
    let is_queued = client.state.outbox.contains(&Request::Query(()));
    client.required.as_ref().filter(|_| !is_queued)
}

/// An answer contained an update.
pub fn an_answer_shows_an_update(view: &View<'_>) -> bool {
    view.clients
        .iter()
        .any(|c| c.last_answer.as_ref().is_some_and(|seen| !seen.answer.order.is_empty()))
}

/// An update is in a log, but still waits for its dependencies.
pub fn an_update_waits(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| node.state.durable.pending_count() > 0)
}

/// A query is blocked.
pub fn a_query_waits(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| !node.state.causal.waiting.is_empty())
}

/// Two replicas have applied the same updates in different orders.
pub fn orders_differ(view: &View<'_>) -> bool {
    view.replica_pairs()
        .any(|((_, a), (_, b))| a.applied() == b.applied() && a.order() != b.order())
}

/// Two replicas have applied the same ordered update.
pub fn an_ordered_update_is_applied_at_two(view: &View<'_>) -> bool {
    view.replica_pairs().any(|((_, a), (_, b))| {
        let has_run =
            |node: &ModelReplicaState, r: &Record| node.applied().contains(r.update.op.tag);
        ordered(a).any(|r| has_run(a, r) && has_run(b, r))
    })
}

/// Two replicas have applied an immediate update.
pub fn an_immediate_update_is_applied_at_two(view: &View<'_>) -> bool {
    view.replica_pairs().any(|((_, a), (_, b))| {
        immediate(a).any(|tag| a.applied().contains(tag) && b.applied().contains(tag))
    })
}

/// Two replicas have each made a record of one update.
pub fn recorded_twice(view: &View<'_>) -> bool {
    view.replica_pairs().any(|((_, a), (_, b))| {
        let twin =
            |r: &Record| b.records().any(|s| s.update.id == r.update.id && s.key() != r.key());
        a.records().any(twin)
    })
}

/// Garbage collection has discarded a record.
pub fn a_record_is_discarded(view: &View<'_>) -> bool {
    view.replicas
        .iter()
        .any(|(_, node)| *node.state.durable.discarded() != view.constants.membership.zero())
}

/// An identifier has left an executed operation table.
pub fn an_identifier_is_dropped(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| !node.forgotten.is_empty())
}

/// A duplicate of an update has arrived after the replica had forgotten its identifier.
pub fn a_late_duplicate(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| node.saw_late_duplicate)
}

/// A client was told about an update that it has not read.
pub fn client_message_before_read(view: &View<'_>) -> bool {
    view.clients.iter().any(|c| !c.told.is_subset(c.read.union(c.own)))
}

/// A value timestamp counts `n` updates of a replica, although one of the first `n` is not applied yet.
pub fn covered_out_of_order(view: &View<'_>) -> bool {
    view.replica_pairs().any(|((_, a), (_, b))| {
        let value_ts = a.state.durable.value_ts();
        let applied = a.applied();
        b.records()
            .any(|r| r.key().seq <= value_ts.get(r.origin) && !applied.contains(r.update.op.tag))
    })
}

/// All replicas hold the same two updates or more, and there is nothing left to do.
pub fn two_updates_are_everywhere(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| node.order().len() >= 2)
}

/// Two replicas hold proposals with different updates for the same position.
pub fn proposals_compete(view: &View<'_>) -> bool {
    let records = |node| proposals(node).flat_map(|proposal| &proposal.records);
    view.replica_pairs().any(|((_, a), (_, b))| {
        records(a).any(|r| records(b).any(|s| r.key() == s.key() && r.update.id != s.update.id))
    })
}

/// Two leaders have proposed the same records.
pub fn a_proposal_is_inherited(view: &View<'_>) -> bool {
    view.replica_pairs().any(|((_, a), (_, b))| {
        proposals(a).any(|p| {
            proposals(b)
                .any(|q| p.ballot.view.leader != q.ballot.view.leader && p.records == q.records)
        })
    })
}

/// A replica with a feed has applied the updates of another one, and more.
pub fn a_subscriber_can_change(view: &View<'_>) -> bool {
    view.replica_pairs().any(|((_, a), (_, b))| {
        let is_ahead = b.applied().is_subset(a.applied()) && b.applied() != a.applied();
        a.feed.is_some() && !b.order().is_empty() && is_ahead
    })
}

/// A service has learnt that an update is settled.
pub fn an_update_is_settled(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| settled(node).next().is_some())
}

/// A replica holds a reply, because too few replicas have the update.
pub fn a_reply_is_held(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(id, node)| {
        node.held_replies
            .as_ref()
            .is_some_and(|held| *held != HeldReplies::new(*id, held.ack_replicas()))
    })
}

/// A read replica has installed a snapshot, because a member had discarded records that it needed.
pub fn a_read_replica_installs_a_snapshot(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| node.has_fetched_snapshot)
}
