//! Properties of ordered updates, and of the consensus that gives each a *position* in one total order.
//!
//! A *forced* update is ordered only among the ordered updates, and an *immediate* one among all updates. The
//! leader also makes the *decision* for each, for example whether a withdrawal is granted.
//! `node/consensus_step.rs` defines views, ballots and barriers, and checks the single steps.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment, which is unrelated to a view of
//! consensus. `mod.rs` lists all properties.

use super::step_properties::holds_in_steps;
use crate::{
    application::{Application, Tag, Tags, Value},
    node::{
        ModelReplicaState,
        consensus_step::{is_known, is_unfinished, open_proposal},
        violation,
    },
    view::{Record, View},
};
use chinwag_proto::{
    causal::{InFlight, ReplicaId},
    ordered::{Phase, Proposal},
    service::{Order, Request, Service},
};

/// Each update has one position and one decision, and every reply to its client reports them. An update can
/// get a second position only if a restore has lost its first one.
/// See `docs/reference/properties.md#an-ordered-update-has-one-outcome`.
pub fn one_outcome(view: &View<'_>) -> bool {
    let agree = |a: &ModelReplicaState, b: &ModelReplicaState| {
        let is_same = |r: &Record, s: &Record| r == s || a.has_skipped(s) || b.has_skipped(r);
        ordered(a).all(|r| ordered(b).all(|s| r.update.id != s.update.id || is_same(r, s)))
    };
    holds_in_steps(view, violation::OUTCOME)
        && view.all_pairs().all(|(a, b)| agree(a, a) && agree(a, b))
}

/// An ordered update survives the loss of a replica, because its client gets a reply only once it is chosen,
/// and each acceptor holds the dependencies of the proposal that it has accepted.
/// See `docs/reference/properties.md#an-ordered-update-survives-the-loss-of-a-replica`.
pub fn survive_a_loss(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::UNCHOSEN)
        && view.replicas.iter().all(|(_, node)| vote_without_dependencies(node).is_none())
}

/// Returns the update that a replica has accepted without holding its dependencies.
fn vote_without_dependencies(node: &ModelReplicaState) -> Option<&Record> {
    let replica = &node.state.durable;
    let first = replica.acceptor().accepted.as_ref()?.records.first()?;
    (!replica.replica_ts().covers(&first.update.prev)).then_some(first)
}

/// At every replica, the granted withdrawals never exceed the deposits and their interest.
/// See `docs/reference/properties.md#no-balance-is-ever-negative`.
pub fn no_overdraft(view: &View<'_>) -> bool {
    let mut values = view.replicas.iter().map(|(_, node)| &node.state.durable.value().value);
    !values.any(|value| matches!(value, Value::Bank(account) if account.answer(&()) < 0))
}

/// The service is the bank, and a withdrawal could be granted.
pub fn a_bank_has_money(view: &View<'_>) -> bool {
    let mut values = view.replicas.iter().map(|(_, node)| &node.state.durable.value().value);
    values.any(|value| matches!(value, Value::Bank(account) if account.answer(&()) > 0))
}

/// Each position of the total order has one update, with one decision, and replicas apply them in this order.
/// See `docs/reference/properties.md#ordered-updates-run-in-the-same-order-everywhere`.
pub fn same_order(view: &View<'_>) -> bool {
    let alike = |a: &ModelReplicaState, b: &ModelReplicaState| {
        let same = |r: &Record| b.received.get(&r.key()).is_none_or(|other| **other == *r);
        ordered(a).all(same)
    };
    let in_order = |node: &ModelReplicaState| {
        let positions =
            ordered(node).map(|r| node.order().iter().position(|tag| *tag == r.update.op.tag));
        let places: Vec<_> = positions.flatten().collect();
        places.is_sorted()
    };

    view.replica_pairs().all(|((_, a), (_, b))| alike(a, b) && in_order(a) && in_order(b))
}

/// The same updates run before an immediate one on every replica.
/// See `docs/reference/properties.md#an-immediate-update-has-one-place-among-all-updates`.
pub fn immediate_updates_have_one_place(view: &View<'_>) -> bool {
    let before = |node: &ModelReplicaState, tag: Tag| {
        let place = node.order().iter().position(|other| *other == tag)?;
        Some(Tags::from_iter(node.order()[..place].iter().copied()))
    };

    view.replica_pairs().all(|((_, a), (_, b))| {
        differ_by_restore(a, b)
            || immediate(a).all(|tag| {
                let places = before(a, tag).zip(before(b, tag));
                places.is_none_or(|(in_a, in_b)| in_a == in_b)
            })
    })
}

/// Returns whether one replica has an ordered update that the other has lost in a restore from a backup. The
/// restored cluster can give such an update a different position and decision.
pub fn differ_by_restore(a: &ModelReplicaState, b: &ModelReplicaState) -> bool {
    ordered(a).any(|r| b.has_skipped(r)) || ordered(b).any(|r| a.has_skipped(r))
}

/// Two proposals with the same ballot have the same updates, so a vote for a ballot is unambiguous.
/// See `docs/reference/properties.md#a-ballot-belongs-to-one-proposal`.
pub fn ballots_are_unique(view: &View<'_>) -> bool {
    let agree = |a, b| proposals(a).all(|p| proposals(b).all(|q| p.ballot != q.ballot || p == q));
    !view.constants.step_properties || view.all_pairs().all(|(a, b)| agree(a, b))
}

/// A leader counts only votes and answers that were given, and remembers the view of each of its proposals.
/// See `docs/reference/properties.md#a-leader-and-its-acceptors-agree-on-their-votes`.
pub fn votes_agree(view: &View<'_>) -> bool {
    !view.constants.step_properties || view.replica_pairs().all(|(a, b)| agree_on_votes(a, b))
}

/// Compares what replica `a` has counted as a leader or candidate with what acceptor `b` has promised.
fn agree_on_votes(
    (leader, a): (ReplicaId, &ModelReplicaState),
    (acceptor, b): (ReplicaId, &ModelReplicaState),
) -> bool {
    let led = a.state.durable.acceptor().view;
    let promised = b.state.durable.acceptor();
    let voted = promised.accepted.as_ref().map(|accepted| accepted.ballot);
    let ballots = || proposals(a).chain(proposals(b)).map(|proposal| proposal.ballot);

    let counts_correctly = match &a.state.consensus.phase {
        Phase::Follower => true,
        Phase::Candidate { joined } => {
            let was_given = joined.get(&acceptor).is_none_or(|reported| {
                let reported = reported.as_ref().map(|proposal| proposal.ballot);
                let is_complete = voted == reported || voted.is_some_and(|v| v.view > led);
                promised.view >= led && is_complete
            });
            was_given && ballots().all(|ballot| ballot.view != led)
        }
        Phase::Leader { count, proposal, accepted_by, .. } => {
            let counted = if accepted_by.contains(&acceptor) { proposal.as_ref() } else { None };
            counted.is_none_or(|proposal| voted >= Some(proposal.ballot))
                && ballots().all(|ballot| ballot.view != led || ballot.count <= *count)
        }
    };

    counts_correctly && ballots().all(|ballot| ballot.view.leader != leader || ballot.view <= led)
}

/// A proposal with a higher ballot than a chosen one has the same updates, or begins at a later position. It
/// contains no request that already has an earlier position, and a replica recognises a duplicate of each
/// ordered update that it holds.
/// See `docs/reference/properties.md#higher-ballots-keep-a-chosen-proposal`.
pub fn chosen_proposals_are_kept(view: &View<'_>) -> bool {
    let keeps = |id: ReplicaId, a: &ModelReplicaState, later: &Proposal<Application>| {
        // A leader accepts its own proposal only when it is chosen.
        let accepted = a.state.durable.acceptor().accepted.as_ref();
        let chosen =
            accepted.filter(|own| own.ballot.view.leader == id && own.ballot <= later.ballot);

        let first = later.records.first().map_or(0, |record| record.key().seq);
        let is_new = |old: &Record| {
            old.key().seq >= first || later.records.iter().all(|r| r.update.id != old.update.id)
        };
        chosen
            .is_none_or(|chosen| chosen.records == later.records || chosen.last_position() < first)
            && ordered(a).all(is_new)
    };
    let knows =
        |node: &ModelReplicaState| ordered(node).all(|r| is_known(&node.state, r.update.id));

    !view.constants.step_properties
        || view.replica_pairs().all(|((id, a), (_, b))| {
            knows(a) && proposals(a).chain(proposals(b)).all(|later| keeps(id, a, later))
        })
}

/// Returns the proposals that a replica has accepted, or for which it collects votes.
pub fn proposals(node: &ModelReplicaState) -> impl Iterator<Item = &Proposal<Application>> {
    let accepted = node.state.durable.acceptor().accepted.iter();
    accepted.chain(open_proposal(&node.state)).map(|proposal| &**proposal)
}

/// While a minority is down, the running replicas finish every consensus round, converge, and reach every
/// position that a client has seen. They answer each request whose dependencies they have. Only the reply to
/// a recorded immediate update may wait, because it needs all members.
/// See `docs/reference/properties.md#a-quorum-makes-progress-while-a-minority-stays-down`.
pub fn quorum_makes_progress(view: &View<'_>) -> bool {
    if !view.constants.outage {
        return true;
    }

    let membership = view.constants.membership;
    let acceptors = || view.replicas.iter().filter(|(id, _)| membership.has_entry(*id));
    acceptors().all(|(_, node)| {
        let replica = &node.state.durable;
        let may_wait = |sent: &InFlight<Application>| {
            let is_recorded = match &sent.request {
                Request::Update(op) | Request::Independent(op) => {
                    immediate(node).any(|t| t == op.tag)
                }
                Request::Query(()) | Request::Tell { .. } => false,
            };
            is_recorded || !replica.value_ts().covers(&sent.prev)
        };

        let ordered = replica.value_ts().ordered();
        !is_unfinished(&node.state)
            && acceptors().all(|(_, other)| other.applied() == node.applied())
            && view.clients.iter().all(|c| c.state.in_flight.values().all(may_wait))
            && view
                .clients
                .iter()
                .all(|c| c.state.ts.ordered() <= ordered || has_lost_barrier(view))
    })
}

/// Returns whether a stopped replica had raised its barrier. Its reply to a causal update may then have told
/// a client of a position that the running replicas have never heard of.
fn has_lost_barrier(view: &View<'_>) -> bool {
    view.lost.iter().any(|(_, node)| node.state.durable.acceptor().barrier > 0)
}

/// Returns the immediate updates that a replica has received.
pub fn immediate(node: &ModelReplicaState) -> impl Iterator<Item = Tag> {
    let is_immediate = |r: &&Record| Application::order(&r.update.op) == Order::Immediate;
    ordered(node).filter(is_immediate).map(|r| r.update.op.tag)
}

/// Returns the ordered updates that a replica has received, sorted by position.
pub fn ordered(node: &ModelReplicaState) -> impl Iterator<Item = &Record> {
    node.records().filter(|record| record.origin == ReplicaId::SEQUENCER)
}
