//! Properties of forced and immediate updates.

use super::step_properties::holds_in_steps;
use crate::{
    application::{Application, Tag, Tags, Value},
    node::{
        ReplicaNodeState, violation,
        vote_step::{is_known, is_unfinished, open},
    },
    view::{Record, View},
};
use chinwag_proto::{InFlight, Order, Phase, Proposal, ReplicaId, Request, Service};

/// Each update has one position and one decision, and every reply to its client reports them. An update can
/// get a second position only if a restore has lost its first one.
/// See `docs/properties.md#an-ordered-update-has-one-outcome`.
pub fn one_outcome(view: &View<'_>) -> bool {
    let agree = |a: &ReplicaNodeState, b: &ReplicaNodeState| {
        let is_same = |r: &Record, s: &Record| r == s || a.has_skipped(s) || b.has_skipped(r);
        ordered(a).all(|r| ordered(b).all(|s| r.update.id != s.update.id || is_same(r, s)))
    };
    holds_in_steps(view, violation::OUTCOME)
        && view.all_pairs().all(|(a, b)| agree(a, a) && agree(a, b))
}

/// A client hears only of chosen updates, and each voter holds the dependencies of its vote.
/// See `docs/properties.md#an-ordered-update-survives-the-loss-of-a-replica`.
pub fn survive_a_loss(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::UNCHOSEN)
        && view.replicas.iter().all(|(_, m)| vote_without_dependencies(m).is_none())
}

/// Returns the update that a replica has accepted without holding its dependencies.
fn vote_without_dependencies(manager: &ReplicaNodeState) -> Option<&Record> {
    let replica = &manager.state.replica;
    let first = replica.votes().accepted.as_ref()?.records.first()?;
    (!replica.replica_ts().covers(&first.update.prev)).then_some(first)
}

/// At every replica, the granted withdrawals never exceed the deposits and their interest.
/// See `docs/properties.md#no-balance-is-ever-negative`.
pub fn no_overdraft(view: &View<'_>) -> bool {
    let mut values = view.replicas.iter().map(|(_, m)| &m.state.replica.value().value);
    !values.any(|value| matches!(value, Value::Bank(account) if account.answer(&()) < 0))
}

/// The service is the bank, and a withdrawal could be granted.
pub fn a_bank_has_money(view: &View<'_>) -> bool {
    let mut values = view.replicas.iter().map(|(_, m)| &m.state.replica.value().value);
    values.any(|value| matches!(value, Value::Bank(account) if account.answer(&()) > 0))
}

/// Each position of the total order has one update, with one decision, and replicas apply them in this order.
/// See `docs/properties.md#ordered-updates-run-in-the-same-order-everywhere`.
pub fn same_order(view: &View<'_>) -> bool {
    let alike = |a: &ReplicaNodeState, b: &ReplicaNodeState| {
        let same = |r: &Record| b.received.get(&r.key()).is_none_or(|other| **other == *r);
        ordered(a).all(same)
    };
    let in_order = |m: &ReplicaNodeState| {
        let positions =
            ordered(m).map(|r| m.order().iter().position(|tag| *tag == r.update.op.tag));
        let places: Vec<_> = positions.flatten().collect();
        places.is_sorted()
    };
    view.replica_pairs().all(|((_, a), (_, b))| alike(a, b) && in_order(a) && in_order(b))
}

/// The same updates run before an immediate one on every replica.
/// See `docs/properties.md#an-immediate-update-has-one-place-among-all-updates`.
pub fn immediate_updates_have_one_place(view: &View<'_>) -> bool {
    let before = |m: &ReplicaNodeState, tag: Tag| {
        let place = m.order().iter().position(|other| *other == tag)?;
        Some(Tags::from_iter(m.order()[..place].iter().copied()))
    };
    view.replica_pairs().all(|((_, a), (_, b))| {
        differ_by_restore(a, b)
            || immediate(a).all(|tag| {
                let places = before(a, tag).zip(before(b, tag));
                places.is_none_or(|(in_a, in_b)| in_a == in_b)
            })
    })
}

/// Returns whether one of two replicas has an ordered update that the restore of the other one has lost. The
/// survivors can give such an update another place and another decision.
pub fn differ_by_restore(a: &ReplicaNodeState, b: &ReplicaNodeState) -> bool {
    ordered(a).any(|r| b.has_skipped(r)) || ordered(b).any(|r| a.has_skipped(r))
}

/// Two proposals with the same ballot have the same updates, so a vote for a ballot is unambiguous.
/// See `docs/properties.md#a-ballot-belongs-to-one-proposal`.
pub fn ballots_are_unique(view: &View<'_>) -> bool {
    let agree = |a, b| proposals(a).all(|p| proposals(b).all(|q| p.ballot != q.ballot || p == q));
    !view.constants.step_properties || view.all_pairs().all(|(a, b)| agree(a, b))
}

/// A leader counts only votes and answers that were given, and remembers the view of each of its proposals.
/// See `docs/properties.md#a-leader-and-its-voters-agree-on-their-votes`.
pub fn votes_agree(view: &View<'_>) -> bool {
    let agree = |(leader, a): (ReplicaId, &ReplicaNodeState),
                 (voter, b): (_, &ReplicaNodeState)| {
        let led = a.state.replica.votes().view;
        let votes = b.state.replica.votes();
        let voted = votes.accepted.as_ref().map(|accepted| accepted.ballot);
        let ballots = || proposals(a).chain(proposals(b)).map(|proposal| proposal.ballot);
        let leads_well = match &a.state.sequencer.phase {
            Phase::Follower => true,
            Phase::Candidate { joined } => {
                let was_given = joined.get(&voter).is_none_or(|reported| {
                    let reported = reported.as_ref().map(|proposal| proposal.ballot);
                    let is_complete = voted == reported || voted.is_some_and(|v| v.view > led);
                    votes.view >= led && is_complete
                });
                was_given && ballots().all(|ballot| ballot.view != led)
            }
            Phase::Leader { count, proposal, accepted_by, .. } => {
                let counted = if accepted_by.contains(&voter) { proposal.as_ref() } else { None };
                counted.is_none_or(|proposal| voted >= Some(proposal.ballot))
                    && ballots().all(|ballot| ballot.view != led || ballot.count <= *count)
            }
        };
        leads_well && ballots().all(|ballot| ballot.view.leader != leader || ballot.view <= led)
    };
    !view.constants.step_properties || view.replica_pairs().all(|(a, b)| agree(a, b))
}

/// Each proposal with a higher ballot than a chosen one has the same updates, or begins after them. It has no
/// request that has another position, and a replica knows the request of each position that it holds.
/// See `docs/properties.md#higher-ballots-keep-a-chosen-proposal`.
pub fn chosen_proposals_are_kept(view: &View<'_>) -> bool {
    let keeps = |id: ReplicaId, a: &ReplicaNodeState, later: &Proposal<Application>| {
        // A leader accepts its own proposal only when it is chosen.
        let accepted = a.state.replica.votes().accepted.as_ref();
        let chosen =
            accepted.filter(|own| own.ballot.view.leader == id && own.ballot <= later.ballot);
        let first = later.records.first().map_or(0, |record| record.key().seq);
        let is_new = |old: &Record| {
            old.key().seq >= first || later.records.iter().all(|r| r.update.id != old.update.id)
        };
        chosen.is_none_or(|chosen| chosen.records == later.records || chosen.last() < first)
            && ordered(a).all(is_new)
    };
    let knows = |m: &ReplicaNodeState| ordered(m).all(|r| is_known(&m.state, r.update.id));
    !view.constants.step_properties
        || view.replica_pairs().all(|((id, a), (_, b))| {
            knows(a) && proposals(a).chain(proposals(b)).all(|later| keeps(id, a, later))
        })
}

/// Returns the proposals that a replica has accepted, or for which it collects votes.
pub fn proposals(manager: &ReplicaNodeState) -> impl Iterator<Item = &Proposal<Application>> {
    let accepted = manager.state.replica.votes().accepted.iter();
    accepted.chain(open(&manager.state)).map(|proposal| &**proposal)
}

/// The running replicas finish every vote, become equal, and have every position that a client knows. They
/// answer each request whose dependencies they have, but the reply to a recorded immediate update waits.
/// See `docs/properties.md#a-majority-makes-progress-while-a-minority-stays-down`.
pub fn majority_makes_progress(view: &View<'_>) -> bool {
    if !view.constants.outage {
        return true;
    }
    let membership = view.constants.membership;
    let voters = || view.replicas.iter().filter(|(id, _)| membership.has_entry(*id));
    voters().all(|(_, m)| {
        let replica = &m.state.replica;
        let may_wait = |sent: &InFlight<Application>| {
            let is_recorded = match &sent.request {
                Request::Update(op) | Request::Independent(op) => immediate(m).any(|t| t == op.tag),
                Request::Query(()) | Request::Tell { .. } => false,
            };
            is_recorded || !replica.value_ts().covers(&sent.prev)
        };
        let ordered = replica.value_ts().ordered();
        !is_unfinished(&m.state)
            && voters().all(|(_, other)| other.applied() == m.applied())
            && view.clients.iter().all(|c| c.state.in_flight.values().all(may_wait))
            && view.clients.iter().all(|c| c.state.ts.ordered() <= ordered || is_barred(view))
    })
}

/// Returns whether a stopped replica has raised its barrier. A client can then know a position that the
/// others have never heard of, together with a causal update that is lost.
fn is_barred(view: &View<'_>) -> bool {
    view.lost.iter().any(|(_, m)| m.state.replica.votes().barrier > 0)
}

/// The immediate updates that a replica has received.
pub fn immediate(manager: &ReplicaNodeState) -> impl Iterator<Item = Tag> {
    let is_immediate = |r: &&Record| Application::order(&r.update.op) == Order::Immediate;
    ordered(manager).filter(is_immediate).map(|r| r.update.op.tag)
}

/// The ordered updates that a replica has received, by position.
pub fn ordered(manager: &ReplicaNodeState) -> impl Iterator<Item = &Record> {
    manager.records().filter(|record| record.origin == ReplicaId::SEQUENCER)
}
