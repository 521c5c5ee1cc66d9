//! The decisions about members, snapshots and read replicas that a seeded bug can replace.
//! [`rules`](crate::rules) explains the purpose of this table.
//!
//! `configuration.rs` defines epochs, cuts, entries, gaps, periods and renewals, and `ordered/paxos/mod.rs`
//! defines views, ballots and barriers.

use crate::{
    causal::{RecordKey, ReplicaId, Timestamp},
    membership::{
        GAP_NUMBERS, MemberState, Membership, Period, Promises, ReadReplicaProgress, Relation,
        Timeline,
    },
    ordered::{Ballot, View},
    rules::rules,
};

rules! {
    membership: MembershipRules;

    // ---- gossip arrives ----

    /// Gossip of a removed member is ignored. Otherwise its records could arrive after its entry is closed.
    fn accepts_gossip(relation: Relation) -> bool { relation != Relation::Removed }

    /// A peer has confirmed its epoch only if this replica has all records that the peer had by then.
    fn confirms_epoch(complete: bool, covered: bool) -> bool { complete && covered }

    /// A forwarded timestamp table is valid only in its own epoch, because a row can belong to a different
    /// member in another epoch.
    fn takes_table(message_epoch: u64, own_epoch: u64) -> bool { message_epoch == own_epoch }

    // ---- garbage collection ----

    /// A record stays in the log until every member has it. A lost member blocks garbage collection until its
    /// entry is closed, because records from it can still arrive.
    fn blocks_discard(peer: ReplicaId, membership: Membership) -> bool {
        membership.is_member(peer) || membership.is_lost(peer)
    }

    // ---- long absences ----

    /// A replica trims its log only within the cut of its newest configuration. Each cut covers the one
    /// before, so of any two members, one holds all that the other has discarded.
    fn trimmable(cut: &Timestamp, replica_ts: &Timestamp) -> Timestamp { cut.clone() }

    /// A member needs a snapshot if a peer has trimmed records that it lacks.
    fn needs_snapshot(trimmed: &Timestamp, replica_ts: &Timestamp) -> bool { !replica_ts.covers(trimmed) }

    /// A member installs a snapshot only if that includes every record which the member has discarded.
    fn may_install(snapshot_ts: &Timestamp, discarded: &Timestamp) -> bool { snapshot_ts.covers(discarded) }

    // ---- periods ----

    /// A member accepts a new update only if the update's period is at most 1 away from its own. These three
    /// periods are its *window*. Its peers keep the request identifiers of these periods, however long the
    /// member is absent.
    fn is_in_window(period: Period, own: Period) -> bool { period.abs_diff(own) <= 1 }

    /// A renewal moves a member to the newest period only if the member has confirmed the current
    /// configuration. The cut then includes every record that it created in its previous window.
    fn advances_period(has_confirmed: bool) -> bool { has_confirmed }

    /// A replica keeps the request identifiers from the period before the newest one onwards. This includes
    /// future periods, because a record can arrive before the configuration that begins its period.
    fn is_recent(period: Period, newest: Period) -> bool { period.saturating_add(1) >= newest }

    /// A member keeps accepting updates in its previous window until it learns that a renewal has moved it.
    fn may_have_recorded(period: Period, own: Period, previous: Period) -> bool {
        period.abs_diff(own) <= 1 || period.abs_diff(previous) <= 1
    }

    /// Replicas keep the request identifiers of a lost member's windows until its entry is closed, because
    /// records from it can still arrive.
    fn keeps_window(state: MemberState) -> bool { state != MemberState::Free }

    /// An ordered update gets a position only while all replicas keep the identifiers of its period.
    fn may_order(is_live: bool) -> bool { is_live }

    // ---- read replicas ----

    /// A member has news for a read replica if it has received more, has discarded more, or has a newer
    /// configuration.
    fn has_news_for_read_replica(read_replica: &ReadReplicaProgress, member: &ReadReplicaProgress) -> bool {
        !read_replica.replica_ts.covers(&member.replica_ts)
            || !read_replica.discarded.covers(&member.discarded)
            || read_replica.epoch < member.epoch
    }

    /// A read replica needs a snapshot if its next record is not in the buffer of recent records, and the
    /// member has discarded it from the log.
    fn is_too_old(known: u64, discarded: u64) -> bool { known < discarded }

    /// A read replica garbage-collects only the records that every member is known to have.
    fn everywhere_for_read_replica(everywhere: &Timestamp, replica_ts: &Timestamp) -> Timestamp {
        everywhere.clone()
    }

    // ---- startup ----

    /// A replica serves after the grace period even if peers are silent.
    fn may_start_alone(is_grace_over: bool) -> bool { is_grace_over }

    /// A replica has lost state if it lacks any record that a peer expects here, even one of another origin.
    fn first_lost(expected: &Timestamp, replica_ts: &Timestamp) -> Option<RecordKey> {
        expected.first_beyond(replica_ts)
    }

    /// A replica has lost state if a peer has heard of a higher view, ballot or barrier than it has kept.
    fn has_forgotten(made: Promises, kept: Promises) -> bool {
        // A replica drops its accepted proposal when it enters an epoch.
        let is_current = |ballot: &Ballot| Some(ballot.view.epoch()) >= kept.view.map(View::epoch);
        made.view > kept.view || made.ballot.filter(is_current) > kept.ballot || made.barrier > kept.barrier
    }

    /// If two replicas have different records with the same sequence number, only the origin of these records
    /// has lost state and must stop.
    fn has_reused(origin: ReplicaId, me: ReplicaId) -> bool { origin == me }

    // ---- reconfiguration ----

    /// A command takes effect only if the cluster was not reconfigured since its sender looked. Otherwise a
    /// delayed join could bring back a removed replica, or a delayed leave could remove a member that accepts
    /// updates again.
    fn is_command_current(seen: u64, changes: u64) -> bool { seen == changes }

    /// A member that wants to leave records no further updates.
    fn may_record(is_leaving: bool) -> bool { !is_leaving }

    /// A leaving member hands over every record that it holds, not only its own, because it may have the only
    /// copy of another origin's record.
    fn handed_over(replica_ts: &Timestamp, me: ReplicaId) -> Timestamp { replica_ts.clone() }

    /// A member records updates again when another command has made its request to leave invalid.
    fn resumes_recording(seen: u64, changes: u64) -> bool { changes > seen }

    /// A member that has left shuts down once a quorum of the new configuration knows of its removal. Until
    /// then, the others may need its vote.
    fn has_handed_over(told: usize, members: usize) -> bool { 2 * told > members }

    /// A replica enters an epoch only if it holds the cut, so that it has all records of former members.
    fn may_enter(cut: &Timestamp, replica_ts: &Timestamp) -> bool { replica_ts.covers(cut) }

    /// A replica ignores consensus messages from other epochs.
    fn counts_in_epoch(message_epoch: u64, own_epoch: u64) -> bool { message_epoch == own_epoch }

    /// A joining read replica becomes a member only once it holds everything that some member held after the
    /// join was chosen. The members may already have garbage-collected those records and their identifiers.
    fn may_become_member(has_all: bool, message_epoch: u64, own_epoch: u64) -> bool {
        has_all && message_epoch == own_epoch
    }

    /// The causal updates of a new member run after all earlier immediate updates.
    fn first_barrier(ordered: u64) -> u64 { ordered }

    /// On entering an epoch, a member raises its barrier if a record waits for a position that is still
    /// empty. The only member with that barrier may have been removed, and then no leader would fill the
    /// position.
    fn inherits_barrier(awaited: u64, ordered: u64) -> bool { awaited > ordered }

    /// The entry of a lost member is closed only after all members have confirmed the newest configuration.
    /// Any one of them can have further records from the lost member.
    fn may_close(unconfirmed: usize, peers: usize) -> bool { unconfirmed == 0 }

    /// The next member of a closed entry skips all numbers that the lost one can have used.
    fn end_of_gap(last: u64) -> u64 { last + GAP_NUMBERS }

    /// A lost member can pass the gap that closes its own entry before it learns of its removal. It records
    /// no further updates then, because the next number belongs to its successor.
    fn is_closed(gap_end: u64, configured: u64) -> bool { gap_end > configured }

    /// The value timestamp passes a gap too, so that records which depend on a lost one are applied.
    fn value_after_gap(applied: u64, end: u64) -> u64 { end }

    /// A subscriber that has seen a lost update starts over from the whole state, because no later update
    /// undoes the lost one.
    fn must_start_over(has_seen_lost: bool) -> bool { has_seen_lost }

    /// A member of another timeline counts as removed, whatever its name and its epoch are there.
    fn shares_timeline(own: Timeline, other: Timeline) -> bool { own == other }

    /// A request to leave is valid until the next reconfiguration. Until then the peer can disappear at any
    /// moment, so it does not count towards `ack_replicas`.
    fn notes_leave(asked_at: u64, changes: u64) -> bool { asked_at == changes }

    /// A restore skips the missing sequence numbers on which blocked records depend, so that these records
    /// are applied. It ignores numbers above `highest` as implausible.
    fn skips_dependency(count: u64, highest: u64) -> bool { count <= highest }

    /// A lost member may have accepted updates without raising its barrier, so immediate updates wait until
    /// its entry is closed.
    fn barrier_awaits_lost(membership: Membership) -> bool { membership.lost != 0 }
}
