//! Every decision of the protocol, in one table.
//!
//! [`STANDARD`] is the protocol. A seeded bug replaces an entry of the table, outside this crate. This is the
//! only purpose of the table. Entries see identifiers, timestamps and booleans, never a service.
//!
//! `docs/protocol.md` compares the entries with the published description, and `docs/corner-cases.md`
//! describes the situations for which they exist.

use super::{
    Ballot, GAP_NUMBERS, MemberState, Membership, Period, Promises, RECOVERY_EPOCHS,
    ReaderProgress, RecordKey, Relation, ReplicaId, Serial, TICK_MS_MAX, Timestamp, View,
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

/// Facts that decide whether an identifier can leave the deduplication table.
#[derive(Clone, Copy, Debug)]
pub struct Forgetting {
    /// The identifier.
    pub candidate: Serial,
    /// The identifier of the record that causes this check, from the same client.
    pub record: Serial,
    /// All requests of the client before this one are finished, according to that record.
    pub acknowledged: Serial,
    /// Every replica has that record, because it is being discarded. Otherwise it has just arrived.
    pub everywhere: bool,
    /// Another record of the candidate is still blocked here.
    pub waiting: bool,
}

/// The reply to a repeated update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    /// The merged timestamps of all records of the update that this replica has received.
    Recorded,
    /// The value timestamp.
    Value,
    /// No reply.
    Silence,
}

/// Defines the table, the protocol's entries, and a method to call each entry.
macro_rules! rules {
    ($($(#[$doc:meta])* fn $name:ident($($arg:ident: $type:ty),* $(,)?) $(-> $result:ty)? $body:block)*) => {
        /// The decisions of the protocol, in the order in which an update meets them.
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
    // ---- the client ----

    /// A request waits until every earlier update of its session has a timestamp.
    ///
    /// Otherwise the client could miss its own update, even at the same replica.
    /// See `docs/corner-cases.md#c20-what-a-client-has-seen`.
    fn waits_for_timestamps() -> bool { true }

    /// After a reply to an update, the client has also seen the timestamp of the reply.
    fn observe(ts: &mut Timestamp, reply: &Timestamp) { ts.merge(reply) }

    /// After an answer to a query, the client has also seen the timestamp of the answer.
    fn observe_answer(ts: &mut Timestamp, reply: &Timestamp) { ts.merge(reply) }

    /// After a message from another client, the client has also seen everything that the other one had seen.
    fn hear(ts: &mut Timestamp, told: &Timestamp) { ts.merge(told) }

    /// All requests before the oldest unanswered one are finished.
    fn acknowledge(oldest: Serial, next: Serial) -> Serial { oldest }

    /// A repeated request keeps its number, because replicas recognise it by this number.
    /// See `docs/corner-cases.md#c21-repeating-a-request`.
    fn repeat_as(number: u64, next: u64) -> u64 { number }

    /// A repeated request keeps its period, because replicas can have forgotten its identifier.
    fn repeat_in(first: Period, latest: Period) -> Period { first }

    // ---- limits ----

    /// One more request or record is accepted only below the limit.
    fn has_room(count: usize, max: usize) -> bool { count < max }

    // ---- an update arrives ----

    /// An update needs no new record if its identifier is known.
    fn is_duplicate(known: Known) -> bool { known.finished || known.executed || known.waiting }

    /// A repeated update gets a reply, because the first reply can have been lost.
    /// See `docs/corner-cases.md#c12-duplicates-get-a-reply`.
    fn repeat(known: Known) -> Repeat {
        if known.finished { Repeat::Silence } else { Repeat::Recorded }
    }

    /// The dependencies of an update are impossible if they count more updates of this replica than it has
    /// made.
    /// See `docs/corner-cases.md#c17-a-crash-must-not-repeat-a-number`.
    fn is_plausible(prev: &Timestamp, me: ReplicaId, replica_ts: &Timestamp) -> bool {
        prev.get(me) <= replica_ts.get(me)
    }

    /// A replica records updates under its own entry. A reader has none and records no updates.
    /// See `docs/corner-cases.md#c23-readers`.
    fn own_entry(me: ReplicaId, entries: u16) -> Option<ReplicaId> { (me.0 < entries).then_some(me) }

    /// The timestamp of a record is its dependencies, with the replica's own count in the replica's entry.
    fn stamp(prev: &Timestamp, me: ReplicaId, seq: u64, replica_ts: &Timestamp) -> Timestamp {
        prev.with(me, seq)
    }

    /// Recording an update raises only the replica's own entry of its replica timestamp.
    ///
    /// The dependencies can name records that have not arrived here.
    /// See `docs/corner-cases.md#c9-accepting-an-update-raises-one-entry`.
    fn count(replica_ts: &Timestamp, me: ReplicaId, ts: &Timestamp) -> Timestamp {
        replica_ts.with(me, ts.get(me))
    }

    // ---- execution ----

    /// The first record that must be applied before this update. Without one, the update is ready.
    /// See `docs/corner-cases.md#c4-received-is-not-applied`.
    fn awaits(prev: &Timestamp, value_ts: &Timestamp, replica_ts: &Timestamp) -> Option<RecordKey> {
        first_beyond(prev, value_ts)
    }

    /// Updates that are ready at the same time are applied in ascending rank.
    ///
    /// The rank must respect causality, because one of them can depend on another.
    fn rank(prev: &Timestamp, key: RecordKey) -> u128 { prev.weight() }

    /// Updates that become ready during a pass are applied in the same pass.
    /// See `docs/corner-cases.md#c3-applying-one-update-makes-others-ready`.
    fn runs_to_fixpoint() -> bool { true }

    /// An update is new if its identifier is not in the deduplication table.
    ///
    /// The value timestamp cannot tell: it can cover an update that was never applied here, and an update can
    /// have a second record with another timestamp.
    /// See `docs/corner-cases.md#c2-a-timestamp-cannot-replace-the-deduplication-table`.
    fn is_fresh(executed: bool, ts: &Timestamp, value_ts: &Timestamp) -> bool { !executed }

    /// The value timestamp covers every processed record, also a second record of an applied update.
    /// See `docs/corner-cases.md#c10-one-update-two-records`.
    fn reflect(value_ts: &mut Timestamp, ts: &Timestamp, fresh: bool, replica_ts: &Timestamp) {
        value_ts.merge(ts)
    }

    /// A record is held back if the value timestamp would cover a failed record afterwards, because queries
    /// would then take the failed record for applied.
    fn passes_failed(value_ts: &Timestamp, ts: &Timestamp, failed: &Timestamp) -> bool {
        let mut after = value_ts.clone();
        after.merge(ts);
        after.covers(failed)
    }

    // ---- queries ----

    /// A query is answered only if the value reflects all of its dependencies.
    fn may_answer(prev: &Timestamp, value_ts: &Timestamp, replica_ts: &Timestamp) -> bool {
        value_ts.covers(prev)
    }

    /// A query that cannot be answered yet is kept until it can.
    /// See `docs/corner-cases.md#c24-blocked-queries`.
    fn holds_back() -> bool { true }

    // ---- gossip is sent ----

    /// A peer may lack each record that it is not known to have.
    fn lacks(known: &Timestamp, key: RecordKey, ts: &Timestamp, me: ReplicaId) -> bool {
        known.get(key.origin) < key.seq
    }

    /// There is news for a peer if it is not known to have everything that this replica has.
    ///
    /// A timestamp without records can be news, because it confirms that its sender has the records.
    /// See `docs/corner-cases.md#c14-logs-must-become-empty`.
    fn has_news(known: &Timestamp, replica_ts: &Timestamp, records: usize) -> bool {
        !known.covers(replica_ts)
    }

    /// Sending a message teaches nothing about the peer, because the message can be lost.
    /// See `docs/corner-cases.md#c7-sent-is-not-received`.
    fn known_after_send(known: &Timestamp, sent: &Timestamp) -> Timestamp { known.clone() }

    /// Gossip that asks for an acknowledgement gets one, unless its sender has sent newer gossip since.
    fn owes(asks: bool, overtaken: bool) -> bool { asks && !overtaken }

    // ---- gossip arrives ----

    /// Gossip of a removed member is ignored. Otherwise its records could arrive after its entry is closed.
    fn hears(relation: Relation) -> bool { relation != Relation::Removed }

    /// The log accepts the next expected record of each origin, as far as the message claims to reach.
    /// See `docs/corner-cases.md#c5-filter-before-merging`.
    fn takes(key: RecordKey, next: u64, claimed: &Timestamp, ts: &Timestamp, replica_ts: &Timestamp) -> bool {
        key.seq == next && next <= claimed.get(key.origin)
    }

    /// A second record of an applied update is kept, because others depend on its timestamp.
    fn keeps(executed: bool) -> bool { true }

    /// The replica timestamp counts the records that have arrived, not those that a message claims.
    /// See `docs/corner-cases.md#c8-fragments-overtake-each-other`.
    fn new_prefix(contiguous: u64, claimed: u64) -> u64 { contiguous }

    /// Only a complete message without gaps teaches which records its sender has.
    ///
    /// Otherwise it would be unsafe to forget identifiers: see `Replica::forget`.
    /// See `docs/corner-cases.md#c6-a-gap-in-the-records`.
    fn learn(known: &Timestamp, ts: &Timestamp, complete: bool, covered: bool) -> Timestamp {
        let mut known = known.clone();
        if complete && covered {
            known.merge(ts);
        }
        known
    }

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

    /// At the start, a member is known to have the records that were discarded because every member had them.
    fn knows_at_start(everywhere: &Timestamp, discarded: &Timestamp, replica_ts: &Timestamp) -> Timestamp {
        everywhere.clone()
    }

    /// Collection passes all records that every member has. It does not stop at a blocked record, because
    /// that record can stay blocked forever.
    fn discardable(known: &[&Timestamp], replica_ts: &Timestamp, blocked: Option<RecordKey>) -> Timestamp {
        let mut floor = replica_ts.clone();
        for peer in known {
            floor.meet(peer);
        }
        floor
    }

    /// A record that every member has leaves the log only after this replica has applied it.
    ///
    /// A replica can know that all peers have a record that is still blocked here.
    /// See `docs/corner-cases.md#c13-a-log-record-is-discarded-last`.
    fn leaves_log(is_blocked: bool) -> bool { !is_blocked }

    /// A replica discards when collection can pass further records, or a passed record has been applied.
    fn collects(advances: bool, applied_late: bool) -> bool { advances || applied_late }

    /// The replica looks for identifiers to forget when it discards a record, not already when the record
    /// arrives.
    fn collects_on_arrival(everywhere: bool) -> bool { everywhere }

    /// An identifier can be forgotten when every replica is known to refuse further copies of its update.
    /// See `docs/corner-cases.md#c11-a-late-duplicate-after-everything-was-collected`.
    fn forgets(f: Forgetting) -> bool { f.everywhere && f.candidate < f.acknowledged && !f.waiting }

    /// The service learns that an update is settled when it has left the log and this replica has applied it.
    ///
    /// `discarded` can cover the timestamp of a blocked record, but the value timestamp cannot.
    fn settled(discarded: &Timestamp, value_ts: &Timestamp) -> Timestamp {
        let mut settled = discarded.clone();
        settled.meet(value_ts);
        settled
    }

    // ---- long absences ----

    /// A replica trims its log only within the cut of its newest group record. Each cut covers the one
    /// before, so of any two members, one holds all that the other has discarded.
    fn trimmable(cut: &Timestamp, replica_ts: &Timestamp) -> Timestamp { cut.clone() }

    /// Only a record that every member has lets a replica forget identifiers. A member that lacks a trimmed
    /// record can still record the requests that this record acknowledges.
    fn is_common(key: RecordKey, everywhere: &Timestamp) -> bool { key.seq <= everywhere.get(key.origin) }

    /// A member needs a copy if a peer has trimmed records that it lacks.
    fn needs_copy(trimmed: &Timestamp, replica_ts: &Timestamp) -> bool { !replica_ts.covers(trimmed) }

    /// A member installs a copy only if the copy holds every record that has left its own log.
    fn may_install(copied: &Timestamp, discarded: &Timestamp) -> bool { copied.covers(discarded) }

    /// A member adds the records of its own log to a copy. It can have acknowledged them.
    fn replays_log() -> bool { true }

    /// A member keeps its own promises in the vote, and never takes over those in a copy.
    fn keeps_own_votes() -> bool { true }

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

    /// The identifier of a blocked record outlasts its period, because the record can be a second one.
    fn keeps_blocked_identifiers() -> bool { true }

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

    /// A reader that holds a lost record needs a copy. Otherwise it would differ from the members forever.
    fn reader_drops_lost() -> bool { true }

    /// A reader drops the votes in a copy. Otherwise it would try to complete an open proposal.
    fn reader_keeps_votes() -> bool { false }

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

    /// A replica with data serves after the grace period even if peers are silent. An empty one does not.
    fn may_start_alone(was_empty: bool) -> bool { !was_empty }

    /// A replica has lost state if it lacks any record that a peer expects here, also one of another origin.
    fn first_lost(expected: &Timestamp, replica_ts: &Timestamp) -> Option<RecordKey> {
        first_beyond(expected, replica_ts)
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

    /// Each epoch has a vote of its own, because a majority of the old members is none of the new ones.
    fn votes_anew() -> bool { true }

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

    /// A request that depends on a lost update is refused.
    fn refuses_lost() -> bool { true }

    /// A subscriber that has waited for a lost update gets the whole state, because no update undoes it.
    fn must_start_over(has_seen_lost: bool) -> bool { has_seen_lost }

    /// In a recovery, all survivors together take the place of a majority. So two recoveries with a survivor
    /// in common cannot both succeed.
    fn is_unanimous(silent_survivors: usize) -> bool { silent_survivors == 0 }

    /// Survivors without a majority choose nothing but a recovery. The lost members can have chosen another
    /// proposal in the place of one that a survivor has accepted.
    fn survivors_may_choose(is_recovery: bool) -> bool { is_recovery }

    /// A survivor votes only for a recovery that keeps all of its ordered updates.
    fn may_vote_for_gaps(holds_lost: bool) -> bool { !holds_lost }

    /// A member that an audit has outvoted does not lead, because its wrong value would decide for all.
    fn hands_over_lead() -> bool { true }

    /// A recovery skips many epochs. Otherwise the survivors would follow a newer group of the lost members.
    fn epochs_of_recovery() -> u64 { RECOVERY_EPOCHS }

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

    /// A replica drops its measured time after an ordered update of another leader, which may be a tick.
    fn is_stopwatch_current(position: u64, ordered: u64) -> bool { position == ordered }

    /// An interval of the clock does not count if it began before the last tick.
    fn measured_ms(elapsed_ms: u64, is_running: bool) -> u64 { if is_running { elapsed_ms } else { 0 } }

    /// The time in one tick is limited, so that holders can renew their leases after an outage.
    fn tick_ms(measured_ms: u64) -> u64 { measured_ms.min(TICK_MS_MAX) }

    /// A tick uses up the measured time.
    fn left_after_tick(elapsed_ms: u64) -> u64 { 0 }

    /// The first proposal of a view can be that of an earlier leader.
    fn is_own_proposal(count: u64) -> bool { count > 1 }
}

/// The first record that `prev` counts and `ts` does not.
pub fn first_beyond(prev: &Timestamp, ts: &Timestamp) -> Option<RecordKey> {
    prev.entries()
        .find(|(origin, seq)| *seq > ts.get(*origin))
        .map(|(origin, seq)| RecordKey { origin, seq })
}
