//! The decisions about consensus and ordered updates that a seeded bug can replace.
//! [`rules`](crate::rules) explains the purpose of this table.
//!
//! `paxos/mod.rs` defines positions, views, ballots, barriers and immediate updates. The parameter `ordered`
//! is a timestamp's count of ordered updates.

use crate::{
    causal::{ReplicaId, Timestamp},
    ordered::{Ballot, View},
    rules::{UpdateKnowledge, rules},
};

rules! {
    ordered: OrderedRules;

    // ---- ordered updates ----

    /// An ordered update gets no second position if its identifier is known.
    fn has_position(known: UpdateKnowledge) -> bool { known.finished || known.executed || known.waiting }

    /// A replica that waits for consensus starts its timer, unless the timer runs already.
    fn starts_order_timer(awaits_order: bool, runs: bool) -> bool { awaits_order && !runs }

    /// An ordered update depends on all updates that the leader had applied when the service decided its
    /// outcome.
    fn ordered_prev(value_ts: &Timestamp, prev: &Timestamp) -> Timestamp { value_ts.clone() }

    /// A quorum is a majority of the voters, so any two quorums have a replica in common.
    fn is_quorum(votes: usize, voters: usize) -> bool { 2 * votes > voters }

    /// The updates of a proposal enter the leader's log only after a quorum has accepted them.
    fn is_chosen(has_quorum: bool) -> bool { has_quorum }

    /// A chosen update enters the log if its position is new, even if its client has finished the request.
    fn records_chosen(position: u64, ordered: u64, known: UpdateKnowledge) -> bool { position > ordered }

    /// The service decides an update with the knowledge of all earlier ones in the same proposal.
    fn earlier_decisions(count: usize) -> usize { count }

    /// A replica starts a higher view even if it led the last one, because a restart loses its proposals.
    fn next_round(view: View, me: ReplicaId) -> u64 { view.round + 1 }

    /// A new leader completes the accepted proposal with the highest ballot, whatever its last position.
    fn is_newer(ballot: Ballot, other: Ballot) -> bool { ballot > other }

    /// A new leader must complete a proposal that its own log does not contain.
    fn is_open(last: u64, ordered: u64) -> bool { last > ordered }

    /// A replica ignores proposals of views before its own, and proposals that are not new.
    fn may_accept(ballot: Ballot, view: View, last: Option<Ballot>) -> bool {
        ballot.view >= view && last.is_none_or(|last| ballot > last)
    }

    /// Each immediate update needs a barrier at its own position.
    fn raises_barrier(position: u64, barrier: u64) -> bool { position > barrier }

    /// A leader prepares an immediate update again if another leader has used the position of its barrier.
    fn is_barrier_current(position: u64, ordered: u64) -> bool { position == ordered + 1 }

    /// A causal update runs after the ordered update for which its replica had raised the barrier.
    fn behind_barrier(ordered: u64, barrier: u64) -> u64 { ordered.max(barrier) }

    /// The leader proposes an immediate update only when all members have raised their barriers.
    fn is_barrier_complete(raised: usize, others: usize) -> bool { raised == others }

    /// Before an immediate update, the leader must have all updates that were recorded without the barrier.
    fn has_caught_up(reported: &Timestamp, replica_ts: &Timestamp) -> bool { replica_ts.covers(reported) }

    /// The client of an immediate update gets the reply when all members have the update.
    fn is_everywhere(known: &Timestamp, ts: &Timestamp) -> bool { known.covers(ts) }

    /// A replica accepts a proposal only if it holds all dependencies.
    fn may_vote(prev: &Timestamp, replica_ts: &Timestamp) -> bool { replica_ts.covers(prev) }

    /// A new timeout starts at zero, because it may have begun at the very end of the interval that has just
    /// elapsed.
    fn measured_ms(earlier_ms: Option<u64>, elapsed_ms: u64) -> u64 {
        earlier_ms.map_or(0, |ms| ms.saturating_add(elapsed_ms))
    }

    /// Clocks that agree give the time if they are most of those in contact. One clock confirms nothing.
    fn is_majority_of_clocks(agreeing: usize, clocks: usize) -> bool {
        agreeing >= 2 && 2 * agreeing > clocks
    }

    /// Without a majority, a clock gives the time only if an earlier majority has confirmed it.
    fn counts_as_good(is_good: bool) -> bool { is_good }

    /// A member whose clock no peer has confirmed removes a value only if a time that has surely passed
    /// agrees.
    fn unconfirmed_expiry_ms(own_ms: u64, certain_ms: u64) -> u64 { own_ms.min(certain_ms) }

    /// Of two clocks that count alike, expiry follows the earlier one, because a removal cannot be undone.
    fn earlier_clock_ms(one_ms: u64, other_ms: u64) -> u64 { one_ms.min(other_ms) }
}
