//! The small decisions on which the protocol's correctness rests, such as what counts as a quorum, as one
//! table of functions. The table covers everything that is built around [`causal`](crate::causal).
//!
//! [`STANDARD`] holds the real rules. The table exists only so that a model can replace one rule with a
//! seeded bug, and show that the model checker finds it. That is also why some rules look trivial or ignore
//! an argument: the seeded bug needs it.
//!
//! `group.rs` defines epochs, cuts, entries, gaps and periods, and `sequencer.rs` defines views and barriers.
//! `docs/corner-cases.md` describes the situations that make the rules necessary.

use super::{
    Ballot, GAP_NUMBERS, MemberState, Membership, Period, Promises, ReadReplicaProgress, RecordKey,
    Relation, ReplicaId, Timeline, Timestamp, View,
};

/// What a replica already knows about the identifier of an arriving update.
#[derive(Clone, Copy, Debug)]
pub struct UpdateKnowledge {
    /// The client has said that it will never retry the update.
    pub finished: bool,
    /// The value contains the effect of the update.
    pub executed: bool,
    /// The log has a record of the update that is blocked on missing dependencies.
    pub waiting: bool,
}

/// Defines the table, the protocol's entries, and a method to call each entry.
macro_rules! rules {
    ($($(#[$doc:meta])* fn $name:ident($($arg:ident: $type:ty),* $(,)?) $(-> $result:ty)? $body:block)*) => {
        /// The decisions around the causal protocol, in the order in which an update meets them.
        #[derive(Clone, Copy, Debug)]
        pub struct Rules {
            $($(#[$doc])* pub $name: fn($($arg: $type),*) $(-> $result)?,)*
        }

        /// The rules of the real protocol, without any seeded bug.
        pub const STANDARD: Rules = Rules {
            $($name: |$($arg),*| { $(let _ = &$arg;)* $body },)*
        };

        impl Rules {
            $($(#[$doc])* pub fn $name(&self, $($arg: $type),*) $(-> $result)? { (self.$name)($($arg),*) })*
        }
    };
}

rules! {
    // ---- limits ----

    /// One more request or record is accepted only below the limit.
    fn has_room(count: usize, max: usize) -> bool { count < max }

    // ---- an update arrives ----

    /// The dependencies of an update are impossible if they count more updates of this replica than it has
    /// made.
    /// See `docs/corner-cases.md#c17-a-crash-must-not-repeat-a-number`.
    fn is_plausible(prev: &Timestamp, me: ReplicaId, replica_ts: &Timestamp) -> bool {
        prev.get(me) <= replica_ts.get(me)
    }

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
    /// periods are its *window*. Its peers keep their request identifiers, however long it is absent.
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

    /// The target must cover the whole timestamp of a compared record. Its number is not enough, because a
    /// blocked record can be overtaken by later ones of its origin.
    fn is_compared(target: &Timestamp, key: RecordKey, ts: &Timestamp) -> bool { target.covers(ts) }

    /// A duplicate record is applied to a captured value as a new update if the first record was skipped for
    /// being beyond the target.
    fn is_fresh_in_capture(is_first: bool, first_is_skipped: bool) -> bool { is_first || first_is_skipped }

    // ---- startup ----

    /// A replica serves after the grace period even if peers are silent.
    fn may_start_alone(is_grace_over: bool) -> bool { is_grace_over }

    /// A replica has lost state if it lacks any record that a peer expects here, also one of another origin.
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
    /// snapshot of another origin's record.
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
    /// Any one of them can have further records of it.
    fn may_close(unconfirmed: usize, peers: usize) -> bool { unconfirmed == 0 }

    /// The next member of a closed entry skips all numbers that the lost one can have used.
    fn end_of_gap(last: u64) -> u64 { last + GAP_NUMBERS }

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

    // ---- ordered updates ----

    /// An ordered update gets no second position if its identifier is known.
    fn has_position(known: UpdateKnowledge) -> bool { known.finished || known.executed || known.waiting }

    /// A replica that waits for consensus starts its timer, unless the timer runs already.
    fn starts_order_timer(awaits_order: bool, runs: bool) -> bool { awaits_order && !runs }

    /// An ordered update depends on all updates in the value by which the service decided it.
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

    /// An immediate update follows when all replicas that take updates have raised their barriers.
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

    /// A member trusts its clock unless it differs from those of most peers that the member hears.
    fn trusts_own_clock(differing: usize, peers: usize) -> bool { 2 * differing <= peers }

    /// With an even number of clocks, expiry follows the earlier of the two medians, because removing a value
    /// cannot be undone.
    fn lower_median(clocks: usize) -> usize { (clocks - 1) / 2 }
}
