//! The decisions about limits, subscriptions and audits that a seeded bug can replace.
//! [`rules`](crate::rules) explains the purpose of this table.
//!
//! `feed.rs` explains feeds and cursors, and `audit.rs` explains captured values and targets.

use crate::{
    causal::{RecordKey, ReplicaId, Timestamp},
    rules::rules,
};

rules! {
    node: NodeRules;

    // ---- limits ----

    /// One more request or record is accepted only below the limit.
    fn has_room(count: usize, max: usize) -> bool { count < max }

    // ---- an update arrives ----

    /// The dependencies of an update are impossible if they count more updates of this replica than it has
    /// made.
    /// See `docs/learn/corner-cases.md#c17-a-crash-must-not-repeat-a-number`.
    fn is_plausible(prev: &Timestamp, me: ReplicaId, replica_ts: &Timestamp) -> bool {
        prev.get(me) <= replica_ts.get(me)
    }

    // ---- subscriptions ----

    /// A replica serves a subscriber only after it has applied everything that the subscriber has seen.
    fn may_continue(cursor: &Timestamp, reached: &Timestamp) -> bool { reached.covers(cursor) }

    /// A subscriber can resume if it has seen every update that the replica has forgotten.
    fn may_resume(cursor: &Timestamp, floor: &Timestamp) -> bool { cursor.covers(floor) }

    /// A subscriber has seen an update if its cursor covers any record of that update.
    fn has_seen(cursor: &Timestamp, key: RecordKey, ts: &Timestamp, others: &[Timestamp]) -> bool {
        cursor.covers(ts) || others.iter().any(|ts| cursor.covers(ts))
    }

    /// The floor of a feed, which is the oldest cursor that can resume, covers the whole timestamps of all
    /// evicted updates and not only their sequence numbers.
    fn feed_floor(floor: &Timestamp, upto: &Timestamp, key: RecordKey) -> Timestamp { upto.clone() }

    /// A restarted replica cannot list the updates that it applied earlier, so its feed begins at its value
    /// timestamp.
    fn feed_floor_at_start(value_ts: &Timestamp) -> Timestamp { value_ts.clone() }

    // ---- audits ----

    /// A captured value can only be advanced, so the target must cover it. The target must not count a lost
    /// update either, because a read replica may have applied that update while the members skipped it.
    fn may_compare(captured: &Timestamp, target: &Timestamp, has_lost: bool) -> bool {
        target.covers(captured) && !has_lost
    }

    /// A replica has the records for a comparison when it has applied them, not when it has received them.
    fn has_reached(value_ts: &Timestamp, replica_ts: &Timestamp, target: &Timestamp) -> bool {
        value_ts.covers(target)
    }

    /// The target must cover the whole timestamp of a compared record. The record's sequence number is not
    /// enough, because a blocked record can be overtaken by later ones of its origin.
    fn is_compared(target: &Timestamp, key: RecordKey, ts: &Timestamp) -> bool { target.covers(ts) }

    /// A duplicate record is applied to a captured value as a new update if the first record was skipped for
    /// being beyond the target.
    fn is_fresh_in_capture(is_first: bool, first_is_skipped: bool) -> bool { is_first || first_is_skipped }
}
