//! The decisions of the modules that wrap [`causal`](crate::causal), in one table: limits, the group, long
//! absences, readers, subscriptions and the vote.
//!
//! [`STANDARD`] is the protocol. A seeded bug replaces an entry of the table, outside this crate. This is the
//! only purpose of the table. Entries see identifiers, timestamps and booleans, never a service.
//!
//! `docs/corner-cases.md` describes the situations for which the entries exist.

use super::{
    Ballot, GAP_NUMBERS, MemberState, Membership, Period, Promises, ReaderProgress, RecordKey,
    Relation, ReplicaId, Timeline, Timestamp, View,
};

/// Knowledge of a replica about the identifier of an arriving update.
#[derive(Clone, Copy, Debug)]
pub struct Known {
    /// The client has said that it will never repeat the update.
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

        /// The protocol.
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
    fn hears(relation: Relation) -> bool { relation != Relation::Removed }

    /// A peer has confirmed its epoch only if this replica has all records that the peer had by then.
    fn confirms_epoch(complete: bool, covered: bool) -> bool { complete && covered }

    /// A forwarded timestamp table counts only in its own epoch, because entries get other members.
    fn takes_table(message_epoch: u64, own_epoch: u64) -> bool { message_epoch == own_epoch }

    // ---- collection ----

    /// A record stays in the log until every member has it. Until its entry is closed, a lost member counts
    /// as a silent one, because further records of it can arrive.
    fn blocks_discard(peer: ReplicaId, membership: Membership) -> bool {
        membership.is_member(peer) || membership.is_lost(peer)
    }

    // ---- long absences ----

    /// A replica trims its log only within the cut of its newest group record. Each cut covers the one
    /// before, so of any two members, one holds all that the other has discarded.
    fn trimmable(cut: &Timestamp, replica_ts: &Timestamp) -> Timestamp { cut.clone() }

    /// A member needs a copy if a peer has trimmed records that it lacks.
    fn needs_copy(trimmed: &Timestamp, replica_ts: &Timestamp) -> bool { !replica_ts.covers(trimmed) }

    /// A member installs a copy only if the copy holds every record that has left its own log.
    fn may_install(copied: &Timestamp, discarded: &Timestamp) -> bool { copied.covers(discarded) }

    // ---- periods ----

    /// A member records a new update only within one period of its own. The others keep the identifiers of
    /// these periods for it, however long it is absent.
    fn is_in_window(period: Period, own: Period) -> bool { period.abs_diff(own) <= 1 }

    /// A renewal moves a member to the newest period only if it has confirmed the present group. The cut then
    /// has all records that the member made in the window that it gives up.
    fn moves(has_confirmed: bool) -> bool { has_confirmed }

    /// The identifiers of the newest window stay, and those of later periods. Their records can arrive before
    /// their group record.
    fn is_recent(period: Period, newest: Period) -> bool { period.saturating_add(1) >= newest }

    /// A member that has not learnt of its last move still records in its previous window.
    fn may_have_recorded(period: Period, own: Period, previous: Period) -> bool {
        period.abs_diff(own) <= 1 || period.abs_diff(previous) <= 1
    }

    /// The windows of a lost member count until its entry is closed, because further records of it can
    /// arrive.
    fn keeps_window(state: MemberState) -> bool { state != MemberState::Free }

    /// An ordered update gets a position only while all replicas keep the identifiers of its period.
    fn may_order(is_live: bool) -> bool { is_live }

    // ---- subscriptions ----

    /// A replica serves a subscriber only after it has applied everything that the subscriber has seen.
    fn may_continue(position: &Timestamp, reached: &Timestamp) -> bool { reached.covers(position) }

    /// A subscriber can resume if it has seen every update that the replica has forgotten.
    fn may_resume(position: &Timestamp, floor: &Timestamp) -> bool { position.covers(floor) }

    /// A subscriber has seen an update if its position covers any record of it.
    fn has_seen(position: &Timestamp, key: RecordKey, ts: &Timestamp, others: &[Timestamp]) -> bool {
        position.covers(ts) || others.iter().any(|ts| position.covers(ts))
    }

    /// The floor covers the complete timestamps of all forgotten updates, not only their numbers.
    fn feed_floor(floor: &Timestamp, upto: &Timestamp, key: RecordKey) -> Timestamp { upto.clone() }

    /// After a start, the updates in the value are not known one by one.
    fn feed_floor_at_start(value_ts: &Timestamp) -> Timestamp { value_ts.clone() }

    // ---- readers ----

    /// A member has news for a reader if it holds or has discarded further records, or has a newer group.
    fn has_news_for_reader(reader: &ReaderProgress, member: &ReaderProgress) -> bool {
        !reader.replica_ts.covers(&member.replica_ts)
            || !reader.discarded.covers(&member.discarded)
            || reader.epoch < member.epoch
    }

    /// A reader needs a copy if its next record of an origin has left the log, and is not a recent one.
    fn is_too_old(known: u64, discarded: u64) -> bool { known < discarded }

    /// A reader forgets identifiers only with the records that its member knows every member to have.
    fn everywhere_for_reader(everywhere: &Timestamp, replica_ts: &Timestamp) -> Timestamp {
        everywhere.clone()
    }

    // ---- comparison of values ----

    /// A captured value cannot go back in time. A target with a lost update is unusable too, because a reader
    /// can have applied that update, and the members pass its number without it.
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

    /// A second record of an update is applied to a captured value if the first one is beyond the target.
    fn is_fresh_in_capture(is_first: bool, first_is_skipped: bool) -> bool { is_first || first_is_skipped }

    // ---- the start ----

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

    /// If two replicas have different records of one origin, only this origin stops.
    fn has_reused(origin: ReplicaId, me: ReplicaId) -> bool { origin == me }

    // ---- changes of the members ----

    /// A command takes effect only in the group that its sender saw. Otherwise a late copy of a join could
    /// add a removed replica again, and a member could be removed after it has resumed recording.
    fn is_command_current(seen: u64, changes: u64) -> bool { seen == changes }

    /// A member that wants to leave records no further updates.
    fn may_record(is_leaving: bool) -> bool { !is_leaving }

    /// The cut of a leave covers all records of the member. It can have the only copy of a record of another
    /// origin.
    fn handed_over(replica_ts: &Timestamp, me: ReplicaId) -> Timestamp { replica_ts.clone() }

    /// A member records updates again when another command has made its request to leave invalid.
    fn resumes_recording(seen: u64, changes: u64) -> bool { changes > seen }

    /// A member that has left ends when a majority of the new group has its removal. The others may need its
    /// vote until then.
    fn has_handed_over(told: usize, members: usize) -> bool { 2 * told > members }

    /// A replica enters an epoch only if it holds the cut, so that it has all records of former members.
    fn may_enter(cut: &Timestamp, replica_ts: &Timestamp) -> bool { replica_ts.covers(cut) }

    /// A replica ignores the votes of other epochs.
    fn counts_in_epoch(message_epoch: u64, own_epoch: u64) -> bool { message_epoch == own_epoch }

    /// A reader becomes a member only when it holds everything that a member held after the join. Members can
    /// have discarded those records, and forgotten identifiers with them.
    fn may_become_member(has_all: bool, message_epoch: u64, own_epoch: u64) -> bool {
        has_all && message_epoch == own_epoch
    }

    /// The causal updates of a new member run after all earlier immediate updates.
    fn first_barrier(ordered: u64) -> u64 { ordered }

    /// A member that enters an epoch raises its barrier if a record waits for a position. The only member
    /// with that barrier can be gone, and no leader would fill the position then.
    fn inherits_barrier(awaited: u64, ordered: u64) -> bool { awaited > ordered }

    /// The entry of a lost member is closed only after all members have confirmed the newest group. Any one
    /// of them can have further records of it.
    fn may_close(unconfirmed: usize, peers: usize) -> bool { unconfirmed == 0 }

    /// The next member of a closed entry skips all numbers that the lost one can have used.
    fn end_of_gap(last: u64) -> u64 { last + GAP_NUMBERS }

    /// The value timestamp passes a gap too, so that records which depend on a lost one are applied.
    fn value_after_gap(applied: u64, end: u64) -> u64 { end }

    /// A subscriber that has waited for a lost update gets the whole state, because no update undoes it.
    fn must_start_over(has_seen_lost: bool) -> bool { has_seen_lost }

    /// A member of another timeline counts as removed, whatever its name and its epoch are there.
    fn shares_timeline(own: Timeline, other: Timeline) -> bool { own == other }

    /// A peer that asks to leave can be gone at any moment until the next change, so its copies do not count.
    fn notes_leave(asked_at: u64, changes: u64) -> bool { asked_at == changes }

    /// A new timeline skips the numbers on which blocked records depend, so that these take effect.
    fn skips_dependency(count: u64, highest: u64) -> bool { count <= highest }

    /// A lost member can have recorded updates without a barrier, so no immediate update is placed until its
    /// entry is closed.
    fn barrier_awaits_lost(membership: Membership) -> bool { membership.lost != 0 }

    // ---- ordered updates ----

    /// An ordered update gets no second position if its identifier is known.
    fn has_position(known: Known) -> bool { known.finished || known.executed || known.waiting }

    /// A replica that waits for the vote starts its timer, unless the timer runs already.
    fn starts_order_timer(awaits_order: bool, runs: bool) -> bool { awaits_order && !runs }

    /// An ordered update depends on all updates in the value by which the service decided it.
    fn ordered_prev(value_ts: &Timestamp, prev: &Timestamp) -> Timestamp { value_ts.clone() }

    /// Any two majorities have a replica in common.
    fn is_majority(votes: usize, voters: usize) -> bool { 2 * votes > voters }

    /// The updates of a proposal enter the leader's log only after a majority has accepted them.
    fn is_chosen(has_majority: bool) -> bool { has_majority }

    /// A chosen update enters the log if its position is new, even if its identifier is finished.
    fn records_chosen(position: u64, ordered: u64, known: Known) -> bool { position > ordered }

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

    /// The first interval of the clock does not count for a timeout, which can have begun at its very end.
    fn measured_ms(earlier_ms: Option<u64>, elapsed_ms: u64) -> u64 {
        earlier_ms.map_or(0, |ms| ms.saturating_add(elapsed_ms))
    }

    /// A member trusts its clock unless it differs from those of most peers that the member hears.
    fn trusts_own_clock(differing: usize, peers: usize) -> bool { 2 * differing <= peers }

    /// Of two clocks in the middle, the earlier one decides on a removal, which cannot be undone.
    fn lower_median(clocks: usize) -> usize { (clocks - 1) / 2 }
}
