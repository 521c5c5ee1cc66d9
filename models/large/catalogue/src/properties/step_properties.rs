//! Properties of a single step. Each is checked where the step is taken, for example in
//! `node/client_step.rs`, `node/replica_step.rs` or `node/consensus_step.rs`, which also define the terms.
//! The node remembers a violation as a bit, and the predicates here only read these bits.
//!
//! A step property restates a part of a handler, so add one only for a mistake that no other property finds.
//! Most such mistakes cost time or memory, but the replicas still converge: for example, a missing pull.

use super::reason::{Reason, Verdict};
use crate::{node::violation, view::View};

macro_rules! holds_in_steps {
    ($($(#[$doc:meta])* $name:ident => $bit:ident;)*) => {
        $($(#[$doc])* pub fn $name(view: &View<'_>) -> Verdict { holds_for_all(view, violation::$bit) })*
    };
}

holds_in_steps! {
    /// A client acknowledges all requests before its oldest open one, and no others.
    /// See `docs/reference/properties.md#an-update-acknowledges-exactly-the-finished-requests`.
    acknowledges_exactly => ACKNOWLEDGED;
    /// A request keeps its number, its dependencies and its content until it is answered.
    /// See `docs/reference/properties.md#a-request-stays-the-same-until-it-is-answered`.
    requests_stay_the_same => SAME_REQUEST;
    /// A request goes to as many replicas as it should, and to the next ones if no reply comes.
    /// See `docs/reference/properties.md#an-open-request-goes-to-the-next-replica`.
    requests_reach_the_right_replicas => RETRIED;
    /// Each reply reaches the client once.
    /// See `docs/reference/properties.md#a-client-gets-each-reply-once`.
    replies_are_reported_once => REPORTED;
    /// No request waits that could be sent, and none overtakes one that it builds on.
    /// See `docs/reference/properties.md#a-request-waits-only-for-the-replies-that-it-depends-on`.
    requests_wait_for_replies_only => NEEDLESS_WAIT;
    /// The timestamp of a session contains exactly the timestamps of its replies.
    /// See `docs/reference/properties.md#a-sessions-timestamp-covers-exactly-its-replies`.
    sessions_cover_their_replies => SESSION_TS;
    /// A request is answered immediately, waits, or is refused with the correct reason.
    /// See `docs/reference/properties.md#each-request-gets-the-correct-reply`.
    replies_are_correct => REPLIED;
    /// Client requests never exceed a limit.
    /// See `docs/reference/properties.md#client-requests-never-exceed-a-limit`.
    limits_are_kept => LIMIT;
    /// A timer runs for each peer and each open request, and for nothing else.
    /// See `docs/reference/properties.md#a-timer-runs-for-each-peer-and-each-open-request`.
    timers_run => TIMERS;
    /// A replica that waits for consensus has started the timer that ends this wait.
    /// See `docs/reference/properties.md#a-timer-runs-while-a-replica-waits-for-consensus`.
    consensus_timer_runs => CONSENSUS_TIMER;
    /// Gossip carries the records that its receiver may lack, and no others.
    /// See `docs/reference/properties.md#gossip-carries-exactly-the-records-that-a-peer-may-lack`.
    gossip_is_exact => GOSSIP;
    /// Gossip that is too long for one message loses nothing when it is split into fragments.
    /// See `docs/reference/properties.md#fragments-have-the-same-content-as-their-message`.
    fragments_match_their_message => FRAGMENTS;
    /// A replica accepts gossip up to the first missing record of each origin.
    /// See `docs/reference/properties.md#a-replica-accepts-gossip-up-to-the-first-gap`.
    gossip_is_accepted => GOSSIP_ACCEPTED;
    /// A replica reports lost state if a peer or client knows more of its updates than it has.
    /// See `docs/reference/properties.md#a-replica-that-lost-updates-reports-it`.
    loss_is_reported => LOSS;
    /// A replica asks a peer for a missing dependency immediately, and the peer sends it.
    /// See `docs/reference/properties.md#a-replica-requests-missing-updates-at-once`.
    missing_updates_are_fetched => PULL;
    /// A full batch does not wait for a timer.
    /// See `docs/reference/properties.md#a-full-batch-goes-to-every-partner-at-once`.
    batches_are_sent => BATCH;
    /// A record is discarded once it is applied and every member is known to hold it.
    /// See `docs/reference/properties.md#a-log-record-is-discarded-once-every-replica-is-known-to-have-it`.
    logs_are_collected => COLLECTED;
    /// An acceptor never returns to an earlier view, proposal or barrier, and reports only durable promises.
    /// See `docs/reference/properties.md#an-acceptor-keeps-its-promises`.
    promises_are_kept => PROMISE;
    /// A leader counts exactly the votes for its proposal, and only chosen proposals enter a log.
    /// See `docs/reference/properties.md#a-quorum-has-accepted-each-recorded-position`.
    quorum_has_accepted => QUORUM;
    /// A replica leads after a quorum has joined its view, and proposes their newest proposal first.
    /// See `docs/reference/properties.md#a-new-leader-completes-the-newest-proposal-of-a-quorum`.
    leaders_propose_correctly => PROPOSAL;
    /// A leader proposes an immediate update alone, once all members have raised their barriers. It declines
    /// the update if its last attempt to raise them fails.
    /// See `docs/reference/properties.md#an-immediate-update-is-proposed-after-all-barriers-are-raised`.
    barriers_are_awaited => BARRIER;
    /// The client of an immediate update gets the reply when all members are known to have it.
    /// See `docs/reference/properties.md#the-reply-to-an-immediate-update-waits-for-all-members`.
    immediate_replies_wait => EVERYWHERE;
    /// A replica sends, answers and retransmits each consensus message that is due, and never waits
    /// needlessly.
    /// See `docs/reference/properties.md#consensus-takes-each-step-that-is-due`.
    consensus_makes_progress => PROGRESS;
    /// With `ack_replicas`, a reply leaves only when that many replicas are known to have the update.
    /// See `docs/reference/properties.md#a-reply-waits-until-enough-replicas-have-the-update`.
    replies_wait_for_replicas => REPLICATED;
    /// A restarted replica accepts updates, takes part in consensus and gossips only once its peers have
    /// answered its handshake or the grace period has ended.
    /// See `docs/reference/properties.md#a-starting-replica-waits-for-the-answers-of-its-peers`.
    starts_wait_for_answers => STARTING;
    /// The handshake stops a replica if and only if a peer knows of a record or promise that the replica
    /// lacks.
    /// See `docs/reference/properties.md#a-replica-stops-if-a-peer-knows-that-it-has-lost-state`.
    lost_state_stops_replicas => STATE_LOST;
    /// No input makes a replica or a client panic.
    /// See `docs/reference/properties.md#no-handler-panics`.
    nothing_panics => PANIC;
    /// A configuration differs from the one before by one change, and skips all numbers of lost members.
    /// See `docs/reference/properties.md#a-reconfiguration-makes-one-change`.
    configurations_make_one_change => CONFIGURATION;
    /// A stale or impossible command leaves the replica as it is, and so does one that must wait.
    /// See `docs/reference/properties.md#an-invalid-command-has-no-effect`.
    invalid_commands_are_ignored => COMMAND;
    /// A member caches its latest records within a limit, and makes a read replica fetch a snapshot only if
    /// records are not enough.
    /// See `docs/reference/properties.md#a-read-replica-takes-a-snapshot-only-if-records-are-gone`.
    read_replicas_get_records => READ_REPLICA;
    /// The store behaves like `ReferenceStore`, a reference implementation that keeps a list of writes.
    /// See `docs/reference/properties.md#the-store-acts-as-a-plain-sequential-store`.
    store_is_plain => STORE;
    /// A leader ends each lease that has run out, alternating between that and the updates of clients.
    /// See `docs/reference/properties.md#a-leader-ends-each-lease-that-is-due`.
    due_leases_end => STOPWATCH;
    /// A replica trusts only complete gossip from members, and refuses requests that depend on a lost update.
    /// See `docs/reference/properties.md#removed-members-and-lost-updates-have-no-effect`.
    removed_members_have_no_effect => EPOCH;
    /// A member refuses updates that are too old or too new to deduplicate, and keeps an identifier as long
    /// as a duplicate could still be applied.
    /// See `docs/reference/properties.md#an-identifier-stays-while-a-record-of-it-can-be-applied`.
    identifiers_stay => PERIOD;
    /// A restore applies each update of its backup once, and the cluster then refuses sessions that have seen
    /// updates beyond the backup.
    /// See `docs/reference/properties.md#a-restore-keeps-its-backup-and-reuses-no-number`.
    restores_are_safe => RESTORE;
}

/// Checks that no node has violated this step property, including replicas that have lost their state since.
fn holds_for_all(view: &View<'_>, invariant: u64) -> Verdict {
    holds_in_steps(view, invariant)?;
    lacks_bit(view.lost.iter().map(|(_, node)| node.violations), invariant)
}

/// Checks that no client or serving replica has violated this step property.
pub(super) fn holds_in_steps(view: &View<'_>, invariant: u64) -> Verdict {
    let replicas = view.replicas.iter().map(|(_, node)| node.violations);
    lacks_bit(replicas.chain(view.clients.iter().map(|c| c.violations)), invariant)
}

fn lacks_bit(mut violations: impl Iterator<Item = u64>, bit: u64) -> Verdict {
    if violations.any(|broken| broken & bit != 0) { Err(Reason::Step(bit)) } else { Ok(()) }
}
