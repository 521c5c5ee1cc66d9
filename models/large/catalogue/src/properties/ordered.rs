//! Properties of ordered updates, and of the consensus that gives each a *position* in one total order.
//!
//! A *forced* update is ordered only among the ordered updates, and an *immediate* one among all updates. The
//! leader also makes the *decision* for each, for example whether a withdrawal is granted.
//! `node/consensus_step.rs` defines views, ballots and barriers, and checks the single steps.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment, which is unrelated to a view of
//! consensus. `mod.rs` lists all properties.

use super::{
    reason::{Verdict, join, list},
    step_properties::holds_in_steps,
};
use crate::{
    application::{Application, Tag, Tags, Value, describe_request, name, names},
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
pub fn one_outcome(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::OUTCOME)?;

    let agree = |a: &ModelReplicaState, b: &ModelReplicaState| -> Verdict {
        for r in ordered(a) {
            for s in ordered(b).filter(|s| s.update.id == r.update.id) {
                ensure!(
                    r == s || a.has_skipped(s) || b.has_skipped(r),
                    "The request {:?} has two outcomes: {} has recorded {}, and {} has recorded {}.",
                    r.update.id,
                    view.name_of(a),
                    with_dependencies(r),
                    view.name_of(b),
                    with_dependencies(s)
                );
            }
        }
        Ok(())
    };
    view.all_pairs().try_for_each(|(a, b)| agree(a, a).and_then(|()| agree(a, b)))
}

/// An ordered update survives the loss of a replica, because its client gets a reply only once it is chosen,
/// and each acceptor holds the dependencies of the proposal that it has accepted.
/// See `docs/reference/properties.md#an-ordered-update-survives-the-loss-of-a-replica`.
pub fn survive_a_loss(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::UNCHOSEN)?;

    for (rm, node) in view.named_replicas() {
        let replica = &node.state.durable;
        let Some(accepted) = &replica.acceptor().accepted else { continue };
        let Some(first) = accepted.records.first() else { continue };
        ensure!(
            replica.replica_ts().covers(&first.update.prev),
            "{rm} has accepted {}. That update depends on {:?}, but {rm} has received only {:?}. So \
             the dependencies can be lost with the leader.",
            describe_proposal(accepted),
            first.update.prev,
            replica.replica_ts()
        );
    }
    Ok(())
}

/// At every replica, the granted withdrawals never exceed the deposits and their interest.
/// See `docs/reference/properties.md#no-balance-is-ever-negative`.
pub fn no_overdraft(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let Value::Bank(account) = &node.state.durable.value().value else { continue };
        let balance = account.answer(&());
        ensure!(
            balance >= 0,
            "{rm} has applied {}, so its balance is {balance}.",
            list(node.operations())
        );
    }
    Ok(())
}

/// The service is the bank, and a withdrawal could be granted.
pub fn a_bank_has_money(view: &View<'_>) -> bool {
    let mut values = view.replicas.iter().map(|(_, node)| &node.state.durable.value().value);
    values.any(|value| matches!(value, Value::Bank(account) if account.answer(&()) > 0))
}

/// Each position of the total order has one update, with one decision, and replicas apply them in this order.
/// See `docs/reference/properties.md#ordered-updates-run-in-the-same-order-everywhere`.
pub fn same_order(view: &View<'_>) -> Verdict {
    for ((i, a), (j, b)) in view.named_pairs() {
        for record in ordered(a) {
            let Some(other) = b.received.get(&record.key()) else { continue };
            ensure!(
                **other == *record,
                "Two replicas disagree about one position: {i} has recorded {}, but {j} has recorded {}.",
                with_dependencies(record),
                with_dependencies(other)
            );
        }

        let place = |r: &Record| a.order().iter().position(|tag| *tag == r.update.op.tag);
        ensure!(
            ordered(a).filter_map(place).is_sorted(),
            "{i} has applied {}, but the total order is {}.",
            names(a.order()),
            join(ordered(a).map(at_position))
        );
    }
    Ok(())
}

/// The same updates run before an immediate one on every replica.
/// See `docs/reference/properties.md#an-immediate-update-has-one-place-among-all-updates`.
pub fn immediate_updates_have_one_place(view: &View<'_>) -> Verdict {
    let before = |node: &ModelReplicaState, tag: Tag| {
        let place = node.order().iter().position(|other| *other == tag)?;
        Some(Tags::from_slice(&node.order()[..place]))
    };

    for ((i, a), (j, b)) in view.named_pairs().filter(|((_, a), (_, b))| !differ_by_restore(a, b)) {
        for tag in immediate(a) {
            let Some((in_a, in_b)) = before(a, tag).zip(before(b, tag)) else { continue };
            ensure!(
                in_a == in_b,
                "Before the immediate update {}, {i} has applied {in_a}, but {j} has applied {in_b}. \
                 Their orders are {} and {}.",
                name(tag),
                names(a.order()),
                names(b.order())
            );
        }
    }
    Ok(())
}

/// Returns whether one replica has an ordered update that the other has lost in a restore from a backup. The
/// restored cluster can give such an update a different position and decision.
pub fn differ_by_restore(a: &ModelReplicaState, b: &ModelReplicaState) -> bool {
    ordered(a).any(|r| b.has_skipped(r)) || ordered(b).any(|r| a.has_skipped(r))
}

/// Two proposals with the same number in the same view have the same updates, so a vote is unambiguous.
/// See `docs/reference/properties.md#each-proposal-of-a-view-has-its-own-number`.
pub fn ballots_are_unique(view: &View<'_>) -> Verdict {
    if !view.constants.step_properties {
        return Ok(());
    }

    for (a, b) in view.all_pairs() {
        for p in proposals(a) {
            for q in proposals(b).filter(|q| q.ballot == p.ballot) {
                ensure!(
                    p == q,
                    "There are two versions of {:?}. At {} it is {}, but at {} it is {}.",
                    p.ballot,
                    view.name_of(a),
                    join(p.records.iter().map(|record| with_dependencies(record))),
                    view.name_of(b),
                    join(q.records.iter().map(|record| with_dependencies(record)))
                );
            }
        }
    }
    Ok(())
}

/// A leader counts only votes and answers that were given, and remembers the view of each of its proposals.
/// See `docs/reference/properties.md#a-leader-and-its-acceptors-agree-on-their-votes`.
pub fn votes_agree(view: &View<'_>) -> Verdict {
    if !view.constants.step_properties {
        return Ok(());
    }
    view.replica_pairs().try_for_each(|(a, b)| agree_on_votes(a, b))
}

/// Compares what replica `a` has counted as a leader or candidate with what acceptor `b` has promised.
fn agree_on_votes(
    (leader, a): (ReplicaId, &ModelReplicaState),
    (acceptor, b): (ReplicaId, &ModelReplicaState),
) -> Verdict {
    let led = a.state.durable.acceptor().view;
    let promised = b.state.durable.acceptor();
    let voted = promised.accepted.as_ref().map(|accepted| accepted.ballot);

    match &a.state.consensus.phase {
        Phase::Follower => {}
        Phase::Candidate { joined } => {
            if let Some(reported) = joined.get(&acceptor) {
                let reported = reported.as_ref().map(|proposal| proposal.ballot);
                let is_complete = voted == reported || voted.is_some_and(|v| v.view > led);
                ensure!(
                    promised.view >= led && is_complete,
                    "{leader:?} believes that {acceptor:?} has joined {led:?} and had accepted {}. But \
                     {acceptor:?} is in {:?}, and has accepted {}.",
                    list(reported),
                    promised.view,
                    list(voted)
                );
            }
        }
        Phase::Leader { proposal, accepted_by, .. } => {
            if let Some(proposal) = proposal.as_ref().filter(|_| accepted_by.contains(&acceptor)) {
                ensure!(
                    voted >= Some(proposal.ballot),
                    "{leader:?} counts the vote of {acceptor:?} for {}, but {acceptor:?} has accepted {}.",
                    describe_proposal(proposal),
                    list(voted)
                );
            }
        }
    }

    let held = proposals(a).map(|p| (leader, p)).chain(proposals(b).map(|p| (acceptor, p)));
    for (holder, proposal) in held {
        let ballot = proposal.ballot;
        let is_remembered = match a.state.consensus.phase {
            Phase::Follower => true,
            Phase::Candidate { .. } => ballot.view != led,
            Phase::Leader { count, .. } => ballot.view != led || ballot.count <= count,
        };
        ensure!(
            is_remembered,
            "{holder:?} holds {}. {leader:?} is in that view, but has forgotten this proposal, and can \
             give its number to another one.",
            describe_proposal(proposal)
        );
        ensure!(
            ballot.view.leader != leader || ballot.view <= led,
            "{holder:?} holds {}. But {leader:?} has forgotten that it led this view, and can start it \
             again with other proposals.",
            describe_proposal(proposal)
        );
    }
    Ok(())
}

/// A later proposal than a chosen one has the same updates, or begins at a later position. It contains no
/// request that already has an earlier position, and a replica recognises a duplicate of each ordered update
/// that it holds.
/// See `docs/reference/properties.md#later-proposals-keep-what-was-chosen`.
pub fn chosen_proposals_are_kept(view: &View<'_>) -> Verdict {
    if !view.constants.step_properties {
        return Ok(());
    }

    for ((id, a), (other, b)) in view.replica_pairs() {
        for record in ordered(a) {
            ensure!(
                is_known(&a.state, record.update.id),
                "{id:?} has recorded {}, but would not recognise a retry of the request {:?}.",
                at_position(record),
                record.update.id
            );
        }

        let held = proposals(a).map(|p| (id, p)).chain(proposals(b).map(|p| (other, p)));
        for (holder, later) in held {
            keeps_positions((id, a), holder, later)?;
        }
    }
    Ok(())
}

/// Checks the proposal `later`, which `holder` has, against what replica `a` has chosen and recorded.
fn keeps_positions(
    (id, a): (ReplicaId, &ModelReplicaState),
    holder: ReplicaId,
    later: &Proposal<Application>,
) -> Verdict {
    let first = later.records.first().map_or(0, |record| record.key().seq);
    let held = || {
        let verb = if later.ballot.view.leader == holder { "has made" } else { "has accepted" };
        format!("{holder:?} {verb} {}", describe_proposal(later))
    };

    // A leader accepts its own proposal only when it is chosen.
    let accepted = a.state.durable.acceptor().accepted.as_ref();
    let chosen = accepted.filter(|own| own.ballot.view.leader == id && own.ballot <= later.ballot);
    if let Some(chosen) = chosen {
        ensure!(
            chosen.records == later.records || chosen.last_position() < first,
            "A quorum has chosen {}. But {}, which would replace that choice.",
            describe_proposal(chosen),
            held()
        );
    }

    for old in ordered(a).filter(|old| old.key().seq < first) {
        ensure!(
            later.records.iter().all(|r| r.update.id != old.update.id),
            "{id:?} has recorded {}. But {}, which would give that request a second position.",
            at_position(old),
            held()
        );
    }
    Ok(())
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
pub fn quorum_makes_progress(view: &View<'_>) -> Verdict {
    if !view.constants.outage {
        return Ok(());
    }

    let membership = view.constants.membership;
    let acceptors = || view.replicas.iter().filter(|(id, _)| membership.has_entry(*id));
    for (id, node) in acceptors() {
        let replica = &node.state.durable;
        let acceptor = replica.acceptor();
        let ordered = replica.value_ts().ordered();
        ensure!(
            !is_unfinished(&node.state),
            "{id:?} has accepted {}, and has its barrier at {}. But consensus never finishes: the log \
             of {id:?} stays at {:?}.",
            join(acceptor.accepted.iter().map(|proposal| describe_proposal(proposal))),
            acceptor.barrier,
            replica.replica_ts()
        );
        for (peer, other) in acceptors() {
            ensure!(
                other.applied() == node.applied(),
                "{id:?} ends with {} applied, but {peer:?} with {}.",
                names(node.order()),
                names(other.order())
            );
        }

        let may_wait = |sent: &InFlight<Application>| {
            let is_recorded = match &sent.request {
                Request::Update(op) | Request::Independent(op) => {
                    immediate(node).any(|t| t == op.tag)
                }
                Request::Query(()) | Request::Tell { .. } => false,
            };
            is_recorded || !replica.value_ts().covers(&sent.prev)
        };
        for client in &view.clients {
            let fe = view.name_of_client(client);
            for (number, sent) in &client.state.in_flight {
                ensure!(
                    may_wait(sent),
                    "{fe} never gets the reply to its {} ({fe}#{number}), although the quorum {} runs, \
                     and {id:?} has the dependencies {:?}. {id:?} ends in {:?}.",
                    describe_request(&sent.request),
                    list(acceptors().map(|(id, _)| id)),
                    sent.prev,
                    acceptor.view
                );
            }
            ensure!(
                client.state.ts.ordered() <= ordered || has_lost_barrier(view),
                "{fe} has seen position {}, but {id:?} never gets beyond position {ordered}.",
                client.state.ts.ordered()
            );
        }
    }
    Ok(())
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

/// Describes a proposal: `proposal 1 in view 1 of rm0, with a(Withdraw(10)) at position 1`.
pub fn describe_proposal(proposal: &Proposal<Application>) -> String {
    let records = proposal.records.iter().map(|record| at_position(record));
    let configuration = proposal.configuration.iter().map(|new| new.to_string());
    format!("{:?}, with {}", proposal.ballot, join(records.chain(configuration)))
}

/// Describes an ordered record: `a(Withdraw(10)) at position 1`.
pub fn at_position(record: &Record) -> String {
    format!("{:?} at position {}", record.update.op, record.key().seq)
}

/// Describes an ordered record with its dependencies, because two records can differ in nothing else.
fn with_dependencies(record: &Record) -> String {
    format!("{} after {:?}", at_position(record), record.update.prev)
}
