//! The table of all seeded bugs: plausible mistakes, and the check that finds each of them.
//!
//! A property that has never failed may be unable to fail. So we put deliberate bugs into the system, and
//! require that a check finds each one.
//!
//! The protocol's code contains none of them. A bug either replaces some of the [`Rules`], tampers with the
//! input or the result of a step, breaks a part of a simulated host, or turns on a switch in the runtime.
//!
//! | File | Content |
//! |---|---|
//! | `driver.rs` | the wrapper that runs each step, with or without a bug |
//! | `client.rs`, `replica.rs` | bugs in the handlers of clients and replicas |
//! | `commit.rs` | bugs in applying and discarding records |
//! | `store.rs`, `runtime.rs` | bugs of the key-value store, and those that the simulator injects |
//! | `causal.rs` | which model of the program `check` finds each bug of the causal protocol |
//!
//! The models and properties that [`BUGS`] names are in `models/large/catalogue`.
//! `docs/reference/glossary.md` defines the terms in the names of the bugs.

pub mod causal;
mod client;
mod commit;
mod driver;
mod replica;
pub mod runtime;
mod store;

pub use client::ClientBug;
pub use commit::CommitBug;
pub use driver::{DriverBug, EffectKind, SnapshotBug};
pub use replica::ReplicaBug;
pub use store::StoreBug;

use DriverBug::{Client, Commit, Drops, Replica, Snapshot, Store};
use chinwag_proto::{
    Rules,
    causal::{ReplicaId, Timestamp},
    membership::MemberState,
    rules::STANDARD,
};
use runtime::{DiskBug, HostBug, RuntimeBug, SessionBug, SimulatedBug, StorageBug, WireBug};
use std::sync::LazyLock;

/// The protocol, correct or with a seeded bug.
#[derive(Clone, Copy, Debug)]
pub struct Variant {
    /// The rules of the modules around the causal protocol.
    pub rules: &'static Rules,
    /// The bug that tampers with the input or the result of each step, if any.
    pub driver: DriverBug,
}

impl Variant {
    /// The protocol without a bug.
    pub const CORRECT: Self = Self { rules: &STANDARD, driver: DriverBug::None };

    /// Returns the protocol with the seeded bug of this name. Panics if there is no such bug.
    pub fn with_bug(name: &str) -> Self {
        let exact = variants().find(|(known, _)| *known == name).map(|(_, variant)| variant);
        let variant = exact.or_else(|| Some(find(name)?.variant));
        variant.unwrap_or_else(|| panic!("there is no seeded bug {name:?}"))
    }
}

/// A seeded bug.
#[derive(Clone, Copy, Debug)]
pub struct SeededBug {
    /// The name of the bug, which describes the wrong behaviour.
    pub name: &'static str,
    /// The wrong assumption behind the bug.
    pub assumption: &'static str,
    /// The protocol with the bug.
    pub variant: Variant,
    /// The expected result.
    pub expected: Expected,
}

/// The expected result of a search for the bug.
#[derive(Clone, Copy, Debug)]
pub enum Expected {
    /// This property finds the bug, in this model.
    Killed {
        /// The model's name.
        model: &'static str,
        /// The property's name.
        by: &'static str,
    },
    /// The supposed bug has no observable effect, for this reason.
    Equivalent(&'static str),
}

/// A seeded bug, by the kind of check that finds it.
#[derive(Clone, Copy, Debug)]
pub enum Bug {
    /// A bug that is checked with a model.
    Model(SeededBug),
    /// The name of a bug that a test finds, and the protocol with it.
    Test(&'static str, Variant),
    /// A bug that the simulator finds, with its name.
    Simulator(&'static str, SimulatedBug),
}

/// Expands the rows of [`BUGS`], whose documentation describes their syntax.
macro_rules! bugs {
    ($($($text:literal,)+ { $($change:tt)* } $(on $driver:expr)? => $by:ident $(($($arg:tt)*))?;)*) => {
        &[$(bugs!(@row $by $(($($arg)*))?, $($text,)+ { $($change)* } $($driver)?)),*]
    };
    (@row simulator, $name:literal, { $($bug:tt)* }) => { Bug::Simulator($name, SimulatedBug::$($bug)*) };
    (@row test, $name:literal, $rules:tt $($driver:expr)?) => {
        Bug::Test($name, bugs!(@variant $rules $($driver)?))
    };
    (@row $outcome:ident $args:tt, $name:literal, $assumption:literal, $rules:tt $($driver:expr)?) => {
        Bug::Model(SeededBug {
            name: $name,
            assumption: $assumption,
            variant: bugs!(@variant $rules $($driver)?),
            expected: bugs!(@$outcome $args),
        })
    };
    (@variant { $($part:ident.$rule:ident: $is:expr),* } $($driver:expr)?) => {
        Variant {
            rules: &{
                #[allow(unused_mut, reason = "many bugs change no rule")]
                let mut rules = STANDARD;
                $(rules.$part.$rule = $is;)*
                rules
            },
            driver: bugs!(@driver $($driver)?),
        }
    };
    (@driver) => { DriverBug::None };
    (@driver $driver:expr) => { $driver };
    (@killed($model:literal, $by:literal)) => { Expected::Killed { model: $model, by: $by } };
    (@equivalent($reason:literal)) => { Expected::Equivalent($reason) };
}

/// All seeded bugs. A row reads `"name", "wrong assumption", { replaced rules } on driver_bug => check;`. The
/// part with `on` is optional, and only the bugs for models state an assumption.
///
/// The check that must find the bug is `killed(model, property)`, `test` or `simulator`. A bug that is in
/// fact harmless has `equivalent(reason)` instead.
#[rustfmt::skip]
pub const BUGS: &[Bug] = bugs! {
    // ---- the client ----
    "does not wait for timestamps", "the update was sent, so the next request can follow",
        {} on Client(ClientBug::DoesNotWait) => killed("two-clients", "read your writes");
    "ignores timestamps of update replies", "the reply only confirms the update",
        {} on Client(ClientBug::IgnoresReplies) => killed("histories", "client histories are causally consistent");
    "overwrites its timestamp with a reply's", "the last timestamp is the newest",
        {} on Client(ClientBug::OverwritesWithReply) => killed("sent-twice", "timestamps never decrease");
    "ignores timestamps of answers", "reading changes nothing",
        {} on Client(ClientBug::IgnoresAnswers) => killed("monotonic-reads", "monotonic reads");
    "ignores other clients' timestamps", "only the content of the message matters",
        {} on Client(ClientBug::IgnoresOtherClients) => killed("client-messages", "a client sees updates that other clients told it about");
    "acknowledges unanswered requests", "sent messages arrive",
        {} on Client(ClientBug::AcknowledgesOpenRequests) => killed("late-duplicates", "gossip terminates");
    "retries with a new request number", "each message needs a new number",
        {} on Client(ClientBug::RetriesWithNewNumber) => killed("retry", "an update is applied at most once");

    "never acknowledges requests", "memory is cheap",
        {} on Client(ClientBug::NeverAcknowledges) => killed("two-clients", "an update acknowledges exactly the finished requests");
    "increments the number of a retry", "each message has its own number",
        {} on Client(ClientBug::RetriesWithNextNumber) => killed("concurrent-retries", "a request stays the same until it is answered");
    "overwrites with another client's timestamp", "the last timestamp is the newest",
        {} on Client(ClientBug::OverwritesWithOtherClient) => killed("client-message-race", "a session's timestamp covers exactly its replies");

    // ---- limits ----
    "ignores its limits", "there is enough memory",
        { node.has_room: |_, _| true } on Client(ClientBug::IgnoresLimit) => killed("limit-in-flight", "client requests never exceed a limit");
    "allows only one request at a time", "one after the other is simpler",
        {} on Client(ClientBug::AllowsOneRequest) => killed("limit-in-flight", "a request waits only for the replies that it depends on");

    // ---- an update arrives ----
    "records duplicates", "clients do not retry",
        {} on Replica(ReplicaBug::RecordsDuplicates) => killed("late-duplicates", "a late duplicate is never recorded again");
    "deduplicates only by the log", "applied updates are in the log",
        {} on Replica(ReplicaBug::RecordsExecuted) => killed("late-duplicates", "a replica records an update once");
    "deduplicates only applied updates", "updates in the log will be applied",
        {} on Replica(ReplicaBug::RecordsBlocked) => killed("late-duplicates", "a replica records an update once");
    "records acknowledged requests again", "the executed operation table detects duplicates",
        {} on Replica(ReplicaBug::RecordsFinished) => killed("late-duplicates", "a late duplicate is never recorded again");
    "drops duplicates silently", "it was answered already",
        {} on Replica(ReplicaBug::DropsDuplicates) => killed("retry", "an isolated replica still serves clients");
    "answers duplicates with the value's timestamp", "it covers all applied updates",
        {} on Replica(ReplicaBug::RepliesWithValueTimestamp) => killed("late-duplicates", "a reply covers every record of its update");
    "accepts any dependencies", "clients are honest",
        { node.is_plausible: |_, _, _| true } => killed("forged-timestamp", "an update's timestamp is its dependencies plus itself");
    "accepts updates as a read replica", "it is a replica like the others",
        {} on Replica(ReplicaBug::RecordsAsReadReplica) => killed("read-replica-refusal", "a read replica records no updates");
    "omits dependencies from a timestamp", "the record carries prev anyway",
        {} on Replica(ReplicaBug::OmitsDependencies) => killed("counter", "an update's timestamp is its dependencies plus itself");
    "stamps with the replica timestamp", "the timestamp shows all that the replica knows",
        {} on Replica(ReplicaBug::StampsWithReplicaTimestamp) => killed("two-clients", "an update's timestamp is its dependencies plus itself");
    "numbers updates by the client's timestamp", "the client has the newest count",
        {} on Replica(ReplicaBug::NumbersByClient) => killed("two-clients", "timestamps are unique");
    "counts dependencies as received", "it is the replica's timestamp now",
        {} on Replica(ReplicaBug::CountsDependencies) => killed("counter", "the log has no gaps");

    // ---- applying updates ----
    "ignores missing dependencies", "it is in the log, so apply it",
        {} on Commit(CommitBug::IgnoresDependencies) => killed("histories", "writes follow reads");
    "waits for the log instead of the value", "the paper tests the replica timestamp",
        {} on Commit(CommitBug::WaitsForLog) => equivalent("a step ends with every stable record applied, and for honest timestamps the log covers the dependencies exactly if the value does (proved: replica_test_is_value_test)");
    "compares timestamps lexicographically", "timestamps have an order",
        {} on Commit(CommitBug::ComparesLexicographically) => killed("effect-before-cause", "updates are applied in causal order");
    "applies in key order", "apply any update that is stable",
        {} on Commit(CommitBug::AppliesInKeyOrder) => killed("effect-before-cause", "updates are applied in causal order");
    "applies the newest first", "the newest matters most",
        {} on Commit(CommitBug::AppliesNewestFirst) => killed("set", "replicas with equal timestamps have equal values");
    "scans blocked updates only once", "one pass finds all updates that are stable",
        {} on Commit(CommitBug::ScansOnce) => killed("counter", "nothing stays blocked once its dependencies are met");
    "applies duplicates", "each record is an update",
        {} on Commit(CommitBug::AppliesDuplicates) => killed("sent-twice", "an update is applied at most once");
    "treats covered updates as applied", "the timestamp shows which updates are applied",
        {} on Commit(CommitBug::SkipsCoveredUpdates) => killed("counter", "no update is mistaken for another");
    "has no executed operation table", "the timestamp replaces it",
        {} on Commit(CommitBug::HasNoTable) => killed("loss", "an answer contains the updates that its timestamp covers");
    "skips a duplicate's timestamp", "the update was not applied again",
        {} on Commit(CommitBug::SkipsTimestampOfDuplicate) => killed("sent-twice", "replica state is well-formed");
    "counts logged updates as applied", "it will be applied soon",
        {} on Commit(CommitBug::CountsLoggedUpdates) => killed("counter", "the value contains exactly the updates that its timestamp covers");

    "merges the replica timestamp on apply", "the message was processed",
        {} on Commit(CommitBug::MergesReplicaTimestamp) => killed("effect-before-cause", "timestamps are causally closed");

    "applies dependents of a failed record",
        {} on Commit(CommitBug::PassesFailedRecord) => test;

    // ---- queries ----
    "answers too early", "stale is better than late",
        {} on Replica(ReplicaBug::AnswersEarly) => killed("two-clients", "a read reflects everything its session has seen");
    "answers from the log", "it was received",
        {} on Replica(ReplicaBug::AnswersFromLog) => equivalent("as \"waits for the log instead of the value\": at the end of a step, the log covers honest dependencies exactly if the value does");
    "blocks queries with an equal timestamp", "newer is strictly newer",
        {} on Replica(ReplicaBug::BlocksEqualTimestamp) => killed("two-clients", "each request gets the correct reply");
    "drops queries that must wait", "the client retries the query",
        {} on Replica(ReplicaBug::DropsWaitingQueries) => killed("two-clients", "every query is eventually answered");

    // ---- gossip goes out ----
    "sends only newer records", "timestamps are compared",
        {} on Replica(ReplicaBug::SendsOnlyNewer) => killed("two-clients", "gossip terminates");
    "sends one record at a time", "small messages get through",
        {} on Replica(ReplicaBug::SendsOneRecord) => killed("concurrent-retries", "gossip carries exactly the records that a peer may lack");
    "sends only its own records", "each replica gossips its own updates",
        {} on Replica(ReplicaBug::SendsOnlyOwn) => killed("ring", "gossip terminates");
    "sends no gossip without records", "without records there is no news",
        {} on Replica(ReplicaBug::SilentWithoutRecords) => equivalent("a record leaves a log only when all replicas have it, so a peer that lacks news lacks a record that is still in the log");
    "assumes that sent messages arrive", "UDP on a LAN loses nothing",
        {} on Replica(ReplicaBug::AssumesArrival) => killed("loss", "idle replicas are equal");
    "never acknowledges gossip", "it has nothing to say",
        {} on Replica(ReplicaBug::NeverAcknowledges) => killed("two-clients", "gossip terminates");

    // ---- gossip comes in ----
    "merges a gossip timestamp before filtering", "then filters the records",
        {} on Replica(ReplicaBug::MergesTimestampFirst) => killed("two-clients", "the log has no gaps");
    "accepts only newer records", "the replica has the older ones",
        {} on Replica(ReplicaBug::TakesOnlyNewer) => killed("two-clients", "gossip terminates");
    "records known updates again", "the log ignores duplicates",
        {} on Replica(ReplicaBug::TakesKnownRecords) => killed("loss", "a record is journalled once");
    "accepts records beyond a gap", "the missing records will arrive",
        {} on Replica(ReplicaBug::TakesBeyondGap) => killed("fragments", "the log has no gaps");
    "counts records that gossip omitted", "the timestamp tells the truth",
        {} on Replica(ReplicaBug::CountsOmittedRecords) => killed("fragments", "the log has no gaps");
    "drops an update's second record", "the update is applied already",
        {} on Replica(ReplicaBug::DropsSecondRecord) => killed("sent-twice", "the log has no gaps");
    "updates its timestamp table across a gap", "the sender has it",
        {} on Replica(ReplicaBug::LearnsAcrossGap) => killed("fragments", "a replica never overestimates the data of a peer");
    "never updates its timestamp table", "the next message will tell",
        {} on Replica(ReplicaBug::NeverLearns) => killed("two-clients", "a replica accepts gossip up to the first gap");
    "overwrites a row of its timestamp table", "the last message is the newest",
        {} on Replica(ReplicaBug::OverwritesRow) => killed("two-clients", "timestamps never decrease");

    // ---- garbage collection ----
    "discards records that peers lack", "this replica has applied it",
        {} on Replica(ReplicaBug::DiscardsAtOnce) => killed("two-clients", "a log record is discarded only after every replica has it");
    "discards records that a quorum has", "the others catch up",
        {} on Replica(ReplicaBug::DiscardsWithQuorum) => killed("mesh", "a log record is discarded only after every replica has it");
    "discards records before it applies them", "every replica has it",
        {} on Commit(CommitBug::DiscardsBlockedRecords) => killed("forged-peer-entry", "a log record is discarded only after it is applied");
    "stops garbage collection at a blocked record", "its dependencies will arrive",
        {} on Replica(ReplicaBug::StopsAtBlocked) => killed("blocked-forever", "logs are eventually empty");
    "keeps a record that it applies late", "garbage collection has passed it",
        {} on Replica(ReplicaBug::KeepsLateRecord) => killed("forged-peer-entry", "a log record is discarded once every replica is known to have it");
    "drops an identifier with its record", "all replicas have applied it",
        {} on Commit(CommitBug::ForgetsWithRecord) => killed("late-duplicates", "a late duplicate is never applied again");
    "drops identifiers on acknowledgement", "the client will not send it again",
        {} on Commit(CommitBug::ForgetsOnAcknowledgement) => killed("late-duplicates", "a late duplicate is never recorded again");
    "never drops identifiers", "memory is cheap",
        {} on Commit(CommitBug::NeverForgets) => killed("counter", "the executed operation table eventually holds only unacknowledged updates");
    "drops an unacknowledged identifier", "it is acknowledged",
        {} on Commit(CommitBug::ForgetsUnacknowledged) => killed("two-clients", "each durable field agrees with the records");
    "discards records only in pairs", "one at a time is slow",
        {} on Replica(ReplicaBug::DiscardsInPairs) => killed("single-replica", "a log record is discarded once every replica is known to have it");
    "never discards records", "disk is cheap",
        {} on Replica(ReplicaBug::NeverDiscards) => killed("two-clients", "logs are eventually empty");

    // ---- reconfiguration ----
    "hears removed members", "a record is a record",
        { membership.accepts_gossip: |_| true } => killed("remove-four", "gossip terminates");
    "takes a fragment as a confirmation", "the sender has the new configuration",
        { membership.confirms_epoch: |_, _| true } => killed("remove-fragments", "gossip terminates");
    "lets a read replica keep lost records", "more records do no harm",
        {} on Snapshot(SnapshotBug::ReadReplicaKeepsLost) => killed("replace", "gossip terminates");
    "takes the table of another epoch", "a row belongs to its entry",
        { membership.takes_table: |_, _| true } => killed("trim", "removed members and lost updates have no effect");
    "carries out stale commands", "the operator still wants it",
        { membership.is_command_current: |_, _| true } => killed("leave-and-join", "gossip terminates");
    "records updates while it leaves", "gossip will hand them over",
        { membership.may_record: |_| true } => killed("leave", "only a lost member loses records");
    "hands over only its own records", "each origin has its own records",
        { membership.handed_over: |held, me| Timestamp::zero(held.len()).with(me, held.get(me)) } => killed("leave-only-copy", "only a lost member loses records");
    "never resumes after a failed leave", "a leave always succeeds",
        { membership.resumes_recording: |_, _| false } => killed("leave-both", "gossip terminates");
    "ends as soon as it has left", "one member can tell the others",
        { membership.has_handed_over: |_, _| true } => killed("leave-four", "gossip terminates");
    "keeps its votes in a new epoch", "most acceptors stay the same",
        {} on Replica(ReplicaBug::KeepsVotesInNewEpoch) => killed("join-forced", "gossip terminates");
    "reconfigures without a quorum", "the operator has decided",
        { ordered.is_quorum: |_, _| true } => killed("leave-both", "each epoch has one configuration");
    "closes an entry without confirmations", "the leader has all records",
        { membership.may_close: |_, _| true } => killed("remove-four", "gossip terminates");
    "reuses an entry without a gap", "nobody has the lost records",
        { membership.end_of_gap: |last| last } => killed("remove", "every update is eventually applied everywhere");
    "keeps its value before a gap", "no record was applied",
        { membership.value_after_gap: |applied, _| applied } => killed("remove", "every reconfiguration is finished");
    "serves sessions with lost updates", "the value timestamp covers them",
        {} on Replica(ReplicaBug::AnswersAfterLoss) => killed("remove", "read your writes");
    "forgets the barrier of a lost member", "all members have raised theirs",
        { membership.barrier_awaits_lost: |_| false } => killed("remove-immediate", "an immediate update has one place among all updates");
    "compares proposals of earlier epochs", "an accepted proposal stays",
        { membership.has_forgotten: |made, kept| made.view > kept.view || made.ballot > kept.ballot || made.barrier > kept.barrier } => killed("leave", "a replica stops if a peer knows that it has lost state");
    "forgets the barrier of a member that left", "the leader asks all members",
        { membership.inherits_barrier: |_, _| false } => killed("leave-immediate", "every reconfiguration is finished");
    "hears the members of another timeline", "their epoch is newer",
        { membership.shares_timeline: |_, _| true } => killed("restore", "removed members and lost updates have no effect");
    "counts the copy of a leaving member", "it is still a member",
        { membership.notes_leave: |_, _| false } => killed("leave-held", "removed members and lost updates have no effect");
    "lets a subscriber keep a lost update", "the value timestamp covers its cursor",
        { membership.must_start_over: |_| false } => killed("remove-subscribers", "a subscriber gets every update once and in order");
    "skips only a million numbers", "a lost member stops soon",
        { membership.end_of_gap: |last| last + 1_000_000 } => killed("remove", "a reconfiguration makes one change");
    "carries out commands for a later configuration", "the sender knows more",
        { membership.is_command_current: |seen, changes| seen >= changes } => killed("remove", "an invalid command has no effect");
    "skips only the entries that it knows", "its configuration has all members",
        { membership.skips_dependency: |_, _| false } => killed("restore", "a restore keeps its backup and reuses no number");

    // ---- long absences ----
    "trims beyond the cut", "a peer that lacks the records takes a snapshot",
        { membership.trimmable: |_, held| held.clone() } => killed("trim", "one of two members can give the other a snapshot");
    "drops identifiers with a trimmed record", "the record has left the log",
        {} on Commit(CommitBug::ForgetsWithTrimmedRecord) => killed("trim-duplicates", "a late duplicate is never recorded again");
    "assumes at start that peers have trimmed records", "discarded records are everywhere",
        {} on Replica(ReplicaBug::StartsWithTrimmed) => killed("absence", "a replica never overestimates the data of a peer");
    "never takes a snapshot as a member", "gossip brings every record",
        { membership.needs_snapshot: |_, _| false } => killed("absence", "gossip terminates");
    "installs any snapshot", "the source is up to date",
        { membership.may_install: |_, _| true } => killed("repair", "the log has no gaps");
    "refuses every snapshot", "gossip brings the records later",
        { membership.may_install: |_, _| false } => killed("repair", "one of two members can give the other a snapshot");
    "drops its own log with a snapshot", "the snapshot has everything",
        {} on Snapshot(SnapshotBug::DropsOwnLog) => killed("absence", "only a lost member loses records");
    "takes over the votes in a snapshot", "the snapshot replaces the whole state",
        {} on Snapshot(SnapshotBug::TakesBarrier) => killed("repair-immediate", "an immediate update has one place among all updates");
    "expires identifiers of blocked records", "the period is over",
        {} on Commit(CommitBug::ExpiresBlocked) => killed("periods", "an identifier stays while a record of it can be applied");
    "restores without the blocked records", "their dependencies are lost",
        {} on Snapshot(SnapshotBug::RestoreDropsBlocked) => killed("restore", "a restore keeps its backup and reuses no number");
    "does not note finished requests", "the table still has their identifiers",
        {} on Commit(CommitBug::IgnoresAcknowledgements) => killed("periods", "each durable field agrees with the records");

    // ---- periods ----
    "records updates of old periods", "an unknown identifier is new",
        { membership.is_in_window: |period, own| period <= own + 1 } => killed("periods", "an update is applied at most once");
    "retries an update in a later period", "the update was refused",
        {} on Client(ClientBug::RetriesInLaterPeriod) => killed("periods", "an update is applied at most once");
    "moves members that have not confirmed", "they will learn the period",
        { membership.advances_period: |_| true } => killed("periods-duplicates", "a late duplicate is never recorded again");
    "drops a member's previous window", "the member has moved",
        { membership.may_have_recorded: |period, own, _| period.abs_diff(own) <= 1 } => killed("periods-duplicates", "a late duplicate is never recorded again");
    "never drops old periods", "acknowledgements empty the tables",
        { membership.is_recent: |_, _| true } => killed("periods", "old identifiers eventually expire");

    // ---- expiry and leases ----
    "trusts a clock that its peers contradict", "each machine knows the time",
        { ordered.is_majority_of_clocks: |_, _| true } => killed("expiry", "nothing expires early");
    "trusts its clock after a start without peers", "nobody contradicts it",
        { ordered.unconfirmed_expiry_ms: |own_ms, _| own_ms } => killed("expiry", "nothing expires early");
    "follows the faster of two clocks", "either one may be right",
        { ordered.earlier_clock_ms: |one_ms, other_ms| one_ms.max(other_ms) } => killed("expiry", "nothing expires early");
    "ignores a good clock", "then nothing expires early",
        { ordered.counts_as_good: |_| false } => killed("expiry", "every deadline eventually passes");
    "expires values that its update has not seen", "they are overdue too",
        {} on Store(StoreBug::ExpiresUnseen) => killed("expiry-twice", "nothing expires early");
    "keeps the identifiers of its own updates", "only clients acknowledge",
        {} on Commit(CommitBug::NeverForgets) => killed("expiry-many", "each durable field ends within its bound");
    "drops the duration of a write", "a write is a put",
        {} on Store(StoreBug::DropsDuration) => killed("expiry", "every deadline eventually passes");
    "counts an interval that began before the lease", "the clock has advanced by this time",
        { ordered.measured_ms: |earlier_ms, ms| earlier_ms.unwrap_or(0) + ms } => killed("lease-leader-change", "nothing expires early");
    "measures no time", "ticks happen by themselves",
        { ordered.measured_ms: |_, _| 0 } => killed("lease-crash", "gossip terminates");
    "counts half of each interval", "a late end is safe",
        { ordered.measured_ms: |earlier_ms, ms| earlier_ms.map_or(0, |sum| sum + ms / 2) } => killed("lease-competing", "a leader ends each lease that is due");
    "keeps its measured time after a renewal", "the lease is the same",
        {} on Replica(ReplicaBug::KeepsMeasuredTime) => killed("lease", "nothing expires early");

    // ---- conditions and batches ----
    "applies conditional batches without consensus", "a batch is a causal update",
        {} on Store(StoreBug::CausalConditions) => killed("lease-release", "a lock has one holder at each position");
    "tests conditions without the rest of the proposal", "the value has all earlier updates",
        {} on Store(StoreBug::IgnoresEarlierBatches) => killed("versions", "the store acts as a plain sequential store");
    "decides behind a removal", "the removal leaves other elements",
        {} on Store(StoreBug::NeverPostpones) => killed("conditions-removal", "the store acts as a plain sequential store");
    "renews the lease of another holder", "the key is still there",
        {} on Store(StoreBug::IgnoresHolder) => killed("lease-competing", "a lock has one holder at each position");
    "takes the guarded write of a waiter", "the lock has a queue",
        {} on Store(StoreBug::GuardsAnyPlace) => killed("lease-release", "a lock has one holder at each position");
    "retries a write with newer dependencies", "it should replace all that the client knows now",
        {} on Client(ClientBug::RetriesWithNewDependencies) => killed("replacing-write", "a request stays the same until it is answered");
    "compares texts in place of versions", "an equal text means that nobody has written",
        {} on Store(StoreBug::ComparesTexts) => killed("versions", "the store acts as a plain sequential store");
    "applies only the first change of a batch", "an update has one key",
        {} on Store(StoreBug::AppliesFirstChange) => killed("batches", "a batch takes effect whole or not at all");
    "merges a second record into one change of a batch", "the changes share their timestamps",
        {} on Store(StoreBug::MergesFirstChange) => killed("batches-sent-twice", "a batch takes effect whole or not at all");

    // ---- checked updates ----
    "raises the dependencies of a put", "the replica knows best what to replace",
        {} on Store(StoreBug::RaisesDependencies) => killed("checked-retry", "replicas with equal timestamps have equal values");
    "replaces values with each record of a put", "then all replicas remove the same values",
        {} on Store(StoreBug::ReplacesWithEachRecord) => killed("checked-retry", "puts leave a value");
    "makes each attempt of a put a new update", "a put is idempotent",
        {} on Client(ClientBug::RetriesWithNewNumber) => killed("checked-delete", "a deleted value never returns");
    "renews a put after a late refusal", "a refused update has no effect",
        {} on Store(StoreBug::RenewsAfterLateRefusal) => killed("checked-retry", "replicas with equal timestamps have equal values");
    "skips the check of a put", "a busy session is up to date",
        {} on Store(StoreBug::SkipsCheck) => killed("checked", "a checked update replaces the values of its replica");
    "checks only the first copy of a put", "every further copy follows a timeout",
        {} on Store(StoreBug::ChecksOnlyFirstCopy) => killed("checked-overload", "a checked update replaces the values of its replica");
    "ignores the value timestamp of a reply", "it only saves a later round trip",
        {} on Store(StoreBug::IgnoresValueTimestamp) => killed("checked-read", "a client reads no value from before its checked update");

    // ---- read replicas ----
    "never tells a read replica that it is too old", "the log has all records that anyone lacks",
        { membership.is_too_old: |_, _| false } => killed("read-replica-crash", "gossip terminates");
    "tells a read replica too early that it is too old", "its last record has left the log",
        { membership.is_too_old: |known, discarded| known <= discarded } => killed("read-replica", "a read replica takes a snapshot only if records are gone");
    "lets a read replica discard all that its member has", "a read replica keeps records for nobody",
        { membership.everywhere_for_read_replica: |_, held| held.clone() } => killed("read-replica-twice", "a log record is discarded only after every replica has it");
    "tells a read replica only of new records", "a reply without records is useless",
        { membership.has_news_for_read_replica: |polling, member| !polling.replica_ts.covers(&member.replica_ts) } => killed("read-replica", "logs are eventually empty");
    "gives a read replica the votes of its snapshot", "all snapshots are alike",
        {} on Snapshot(SnapshotBug::ReadReplicaTakesPromises) => killed("read-replica-forced", "one of two members can give the other a snapshot");

    // ---- the start ----
    "serves before its peers can object", "silent peers know nothing",
        { membership.may_start_alone: |_| true } => killed("handshake", "a starting replica waits for the answers of its peers");
    "misses only the first replica's records", "the other origins send their records again",
        { membership.first_lost: |expected, held| expected.first_beyond(held).filter(|key| key.origin == ReplicaId(0)) } => killed("old-copy-votes", "a replica stops if a peer knows that it has lost state");
    "compares only the view after a start", "each consensus round begins with a view",
        { membership.has_forgotten: |made, kept| made.view > kept.view } => killed("old-copy-votes", "a replica stops if a peer knows that it has lost state");
    "ignores different digests", "equal counts mean equal records",
        { membership.has_reused: |_, _| false } => killed("old-copy", "a replica stops if a peer knows that it has lost state");

    // ---- ordered updates ----
    "completes only recorded proposals", "an unrecorded proposal is not chosen",
        { ordered.is_open: |last, ordered| last < ordered } => killed("bank-competing", "later proposals keep what was chosen");
    "loses its view in a crash", "the view follows from the accepted proposal",
        {} on DriverBug::SkipsViews => killed("bank-leader-restart", "a leader and its acceptors agree on their votes");
    "ignores accepted proposals", "a new leader starts with its own log",
        { ordered.is_open: |_, _| false } => killed("bank-leader-change", "ordered updates run in the same order everywhere");
    "completes the oldest proposal", "it came first",
        { ordered.is_newer: |ballot, other| ballot < other } => killed("bank-two-leaders", "ordered updates run in the same order everywhere");
    "votes without the dependencies", "gossip will bring them",
        { ordered.may_vote: |_, _| true } => killed("bank", "an ordered update survives the loss of a replica");
    "records before consensus", "a quorum has elected this leader",
        { ordered.is_chosen: |_| true } => killed("bank-two-leaders", "ordered updates run in the same order everywhere");
    "omits the leader's dependencies", "the client's dependencies are enough",
        { ordered.ordered_prev: |_, prev| prev.clone() } => killed("bank", "no balance is ever negative");
    "ignores earlier decisions of a batch", "the value shows all earlier decisions",
        { ordered.earlier_decisions: |_| 0 } => killed("bank", "values have the properties of their service");
    "orders a request twice", "a forwarded request is new",
        { ordered.has_position: |_| false } => killed("bank-loss", "an ordered update has one outcome");
    "replies before consensus", "the quorum will agree",
        {} on DriverBug::RepliesBeforeChosen => killed("bank-leader-restart", "an ordered update survives the loss of a replica");
    "drops the position from the session", "the entries of the replicas are enough",
        {} on Client(ClientBug::IgnoresPositions) => killed("bank-leader-change", "monotonic writes");
    "reuses its view after a crash", "no other leader was elected",
        { ordered.next_round: |view, me| if view.leader == me { view.round.max(1) } else { view.round + 1 } } => killed("bank-leader-restart", "ordered updates run in the same order everywhere");
    "counts one vote as a quorum", "the leader knows best",
        { ordered.is_quorum: |_, _| true } => killed("bank", "ordered updates run in the same order everywhere");
    "records chosen updates by identifier", "the executed operation table knows them",
        { ordered.records_chosen: |_, _, known| !known.executed && !known.waiting } => killed("bank-leader-change", "an update is applied at most once");
    "skips acknowledged positions", "the client has finished this update",
        { ordered.records_chosen: |position, ordered, known| position > ordered && !known.finished } => killed("bank-leader-change", "ordered updates run in the same order everywhere");
    "accepts proposals of old views", "the proposal comes from a leader",
        { ordered.may_accept: |_, _, _| true } => killed("bank-competing", "an acceptor keeps its promises");
    "counts half of the votes as a quorum", "a tie needs an even number of replicas",
        { ordered.is_quorum: |votes, voters| 2 * votes >= voters } => killed("bank-4-replicas", "a quorum has accepted each recorded position");
    "completes only proposals of several updates", "the next position is free",
        { ordered.is_open: |last, ordered| last > ordered + 1 } => killed("bank-competing", "a new leader completes the newest proposal of a quorum");
    "votes only for leaders of later views", "a proposal must be newer than the promise",
        { ordered.may_accept: |ballot, view, _| ballot.view > view } => killed("bank-3-replicas", "consensus takes each step that is due");
    "always leads the first round", "the leader's number makes a view unique",
        { ordered.next_round: |view, _| view.round.max(1) } => killed("bank-leader-restart", "each proposal of a view has its own number");
    "never replaces a leader", "a leader will answer in the end",
        {} on Drops(EffectKind::ConsensusTimer) => killed("bank-outage", "a quorum makes progress while a minority stays down");

    // ---- immediate updates ----
    "counts an update among the earlier decisions", "positions count from one",
        { ordered.earlier_decisions: |count| count + 1 } => killed("interest-retry", "no handler panics");
    "waits for a quorum of barriers", "a quorum is enough for consensus",
        { ordered.is_barrier_complete: |raised, others| 2 * raised >= others } => killed("interest-3-replicas", "an immediate update has one place among all updates");
    "ignores its barrier", "an update is an update",
        { ordered.behind_barrier: |ordered, _| ordered } => killed("bank-interest", "an immediate update has one place among all updates");
    "loses its barrier in a crash", "the leader will ask again",
        {} on DriverBug::SkipsBarrier => killed("interest-crash", "an immediate update has one place among all updates");
    "proposes before it has caught up", "all barriers are raised",
        { ordered.has_caught_up: |_, _| true } => killed("bank-interest", "an immediate update has one place among all updates");
    "reuses an earlier barrier", "it is raised already",
        { ordered.raises_barrier: |_, barrier| barrier == 0 } => killed("interest-twice", "an immediate update has one place among all updates");
    "keeps a barrier for a used position", "only the leader gives positions",
        { ordered.is_barrier_current: |_, _| true } => killed("interest-overtaken", "consensus takes each step that is due");
    "starts no timer for an ordered update", "the request only waits for its reply",
        { ordered.starts_order_timer: |_, _| false } => killed("interest-retry", "a timer runs while a replica waits for consensus");
    "ignores the barriers of its peers", "the request to raise them was sent",
        { ordered.is_barrier_complete: |_, _| true } => killed("interest-retry", "an immediate update is proposed after all barriers are raised");
    "replies before all have applied", "a quorum has accepted the update",
        { ordered.is_everywhere: |_, _| true } => killed("interest-retry", "the reply to an immediate update waits for all members");

    // ---- subscriptions and settled updates ----
    "continues a subscription at any replica", "every replica has a feed",
        { node.may_continue: |_, _| true } => killed("subscribers", "a subscriber gets every update once and in order");
    "resumes a subscription from any cursor", "the feed is long enough",
        { node.may_resume: |_, _| true } => killed("subscribers", "a subscriber gets every update once and in order");
    "ignores other records of an update", "an update has one timestamp",
        { node.has_seen: |cursor, _, ts, _| cursor.covers(ts) } => killed("subscribers-twice", "a subscriber gets every update once and in order");
    "compares only the origin's entry", "records are applied in the order of their numbers",
        { node.has_seen: |cursor, key, _, others| cursor.get(key.origin) >= key.seq || others.iter().any(|ts| cursor.covers(ts)) } => killed("subscribers", "a subscriber gets every update once and in order");
    "never raises the feed's floor", "subscribers have seen the old updates",
        { node.feed_floor: |floor, _, _| floor.clone() } => killed("subscribers", "a subscriber gets every update once and in order");
    "starts the feed at zero", "a new feed has forgotten nothing",
        { node.feed_floor_at_start: |ts| Timestamp::zero(ts.len()) } => killed("subscribers", "a subscriber gets every update once and in order");
    "settles all applied updates", "the peers will apply them too",
        {} on Commit(CommitBug::SettlesApplied) => killed("settled", "a settled update is applied everywhere");
    "never settles an update", "tombstones are small",
        {} on Commit(CommitBug::NeverSettles) => killed("settled", "every update is eventually settled");

    // ---- the driver and the disk ----
    "replies before its peers have the update", "gossip follows soon",
        {} on Drops(EffectKind::Holds) => killed("held-replies", "a reply waits until enough replicas have the update");
    "sends before it is durable", "the disk is slow",
        {} on DriverBug::SendsBeforeSync => killed("crash", "nothing is sent before it is durable");
    "never starts timers", "a message was sent, so a reply will come",
        {} on Drops(EffectKind::Timers) => killed("monotonic-reads", "a timer runs for each peer and each open request");
    "reports no replies to its caller", "the session's timestamp says it",
        {} on Drops(EffectKind::Reports) => killed("monotonic-reads", "a client gets each reply once");
    "does not report lost state", "it catches up",
        {} on Drops(EffectKind::Reports) => killed("old-copy", "a replica that lost updates reports it");
    "never retries requests", "the network delivers",
        {} on Drops(EffectKind::Retries) => killed("concurrent-retries", "an open request goes to the next replica");
    "never pulls missing updates", "gossip will bring it",
        {} on Drops(EffectKind::Pulls) => killed("two-clients", "a replica requests missing updates at once");
    "does not send a full batch at once", "it fires soon",
        {} on Drops(EffectKind::Batches) => killed("batch", "a full batch goes to every partner at once");
    "sends the first fragment only", "the rest will follow",
        {} on Drops(EffectKind::Fragments) => killed("fragments", "fragments have the same content as their message");
    "loses synced writes", "fsync was acknowledged",
        {} on DriverBug::LosesSyncedWrites => killed("crash", "timestamps refer only to existing updates");
    "forgets to journal gossip", "the peer has it",
        {} on DriverBug::SkipsGossipRecords => killed("two-clients", "the journal reproduces the replica");

    // ---- found by tests: updates and queries ----
    "never advances the replica timestamp", {} on Replica(ReplicaBug::KeepsReplicaTimestamp) => test;
    "never advances the value timestamp", {} on Commit(CommitBug::KeepsValueTimestamp) => test;
    "drops identifiers of blocked updates", {} on Commit(CommitBug::ForgetsBlocked) => test;
    "blocks every query", {} on Replica(ReplicaBug::BlocksEveryQuery) => test;
    "merges the value timestamp into a reply", {} on Replica(ReplicaBug::RepliesWithAllApplied) => test;
    "replies once it has applied the update", {} on Replica(ReplicaBug::RepliesOnceApplied) => test;
    "replies once all replicas have the update", {} on Replica(ReplicaBug::RepliesOnceEverywhere) => test;
    "answers once all replicas have its updates", {} on Replica(ReplicaBug::AwaitsAllReplicas) => test;
    "answers once no update is blocked", {} on Replica(ReplicaBug::AwaitsBlockedUpdates) => test;
    "raises only its own entry in an answer", {} on Replica(ReplicaBug::AnswersWithOwnEntry) => test;
    "applies in the order of identifiers", {} on Commit(CommitBug::AppliesInIdOrder) => test;
    "deduplicates by content", {} on Commit(CommitBug::DeduplicatesByContent) => test;
    "updates its timestamp table from a pull", {} on Replica(ReplicaBug::LearnsFromPull) => test;
    "takes responses for its earlier incarnation", {} on Client(ClientBug::IgnoresIncarnations) => test;
    "sends all updates to one replica", {} on Client(ClientBug::UpdatesAtFirstReplica) => test;
    "never fails over", {} on Client(ClientBug::NeverFailsOver) => test;
    "compares only 8 bits of a count", {} on Replica(ReplicaBug::ComparesBits(8)) => test;
    "compares only 16 bits of a count", {} on Replica(ReplicaBug::ComparesBits(16)) => test;
    "compares only 32 bits of a count", {} on Replica(ReplicaBug::ComparesBits(32)) => test;

    // ---- found by tests: gossip ----
    "never has news for a peer", {} on Replica(ReplicaBug::NeverHasNews) => test;
    "gossips without news", {} on Replica(ReplicaBug::GossipsWithoutNews) => test;
    "gossips only by pulls", {} on Replica(ReplicaBug::PullsPeriodically) => test;
    "assumes at start that peers have its log", {} on Replica(ReplicaBug::StartsWithOwnLog) => test;
    "updates its timestamp table from a fragment",
        {} on Replica(ReplicaBug::LearnsFromFragment) => test;

    // ---- found by tests: comparison of values ----
    "compares at a target before its capture", { node.may_compare: |_, _, has_lost| !has_lost } => test;
    "compares at a target with a lost update", { node.may_compare: |captured, target, _| target.covers(captured) } => test;
    "compares when it has received the target", { node.has_reached: |_, held, target| held.covers(target) } => test;
    "compares all records since its capture", { node.is_compared: |_, _, _| true } => test;
    "selects compared records by their numbers", { node.is_compared: |target, key, _| key.seq <= target.get(key.origin) } => test;
    "compares without an update whose first record is later", { node.is_fresh_in_capture: |is_first, _| is_first } => test;
    "applies each compared record", { node.is_fresh_in_capture: |_, _| true } => test;

    // ---- found by tests: reconfiguration ----
    "discards before a lost entry is closed", { membership.blocks_discard: |peer, membership| membership.is_member(peer) } => test;
    "enters an epoch without its cut", { membership.may_enter: |_, _| true } => test;
    "counts votes of other epochs", { membership.counts_in_epoch: |_, _| true } => test;
    "becomes a member before it has caught up", { membership.may_become_member: |_, _, _| true } => test;
    "votes for a configuration without its cut", { ordered.may_vote: |prev, held| held.ordered() >= prev.ordered() } => test;
    "joins without a barrier", { membership.first_barrier: |_| 0 } => test;
    "records updates after its own gap", { membership.is_closed: |_, _| false } => test;

    // ---- found by tests: periods ----
    "records updates of later periods", { membership.is_in_window: |period, own| period + 1 >= own } => test;
    "drops a member's present window", { membership.may_have_recorded: |period, _, previous| period.abs_diff(previous) <= 1 } => test;
    "drops identifiers of later periods", { membership.is_recent: |period, newest| period.abs_diff(newest) <= 1 } => test;
    "drops the window of a lost member", { membership.keeps_window: |state| state == MemberState::Active } => test;
    "orders expired updates", { membership.may_order: |_| true } => test;

    // ---- found by tests: the store ----
    "replaces values that the context lacks", {} on Store(StoreBug::DropsContext) => test;
    "tests only the first condition", {} on Store(StoreBug::TestsFirstCondition) => test;
    "admits every update", {} on Store(StoreBug::AdmitsEverything) => test;
    "judges a kind before the dependencies", {} on Store(StoreBug::AdmitsBeforeDependencies) => test;
    "grants a batch on another kind", {} on Store(StoreBug::DecidesWithoutKinds) => test;
    "forgets the floor in a restart", {} on Store(StoreBug::ForgetsFloor) => test;
    "guards only long counters", {} on Store(StoreBug::GuardsOnlyLongCounters) => test;
    "settles without an absent member", {} on Store(StoreBug::SettlesWithoutAbsent) => test;
    "settles beside a blocked record", {} on Store(StoreBug::SettlesBesideBlocked) => test;
    "folds before all members obey the floor", {} on Store(StoreBug::FoldsBeforePromises) => test;
    "folds short counters", {} on Store(StoreBug::FoldsShortCounters) => test;

    // ---- found by the simulator ----
    "host: starts without a grace period", { Host(HostBug::NoGracePeriod) } => simulator;
    "host: ignores its peers' reports", { Host(HostBug::IgnoresPeerReports) } => simulator;
    "host: ignores its timers", { Host(HostBug::NoTimers) } => simulator;
    "host: needs no commit", { Host(HostBug::NeedsNoCommit) } => simulator;
    "host: sends only the first message", { Host(HostBug::FirstMessageOnly) } => simulator;
    "host: stops at an invalid message", { Host(HostBug::StopsAtGarbage) } => simulator;
    "wire: every fragment is complete", { Wire(WireBug::AllComplete) } => simulator;
    "wire: no fragment is complete", { Wire(WireBug::NoneComplete) } => simulator;
    "wire: asks for no acknowledgements", { Wire(WireBug::NoAckRequests) } => simulator;
    "wire: leaves out a record", { Wire(WireBug::SkipsARecord) } => simulator;
    "wire: leaves out the dependencies", { Wire(WireBug::NoDependencies) } => simulator;
    "wire: an update acknowledges itself", { Wire(WireBug::AcknowledgesItself) } => simulator;
    "wire: leaves out replies' timestamps", { Wire(WireBug::NoReplyTimestamp) } => simulator;
    "wire: leaves out answers' timestamps", { Wire(WireBug::NoAnswerTimestamp) } => simulator;
    "wire: truncates request numbers", { Wire(WireBug::ShortNumbers) } => simulator;
    "wire: swaps timestamp entries", { Wire(WireBug::SwapsEntries) } => simulator;
    "storage: never syncs", { Storage(StorageBug::NeverSyncs) } => simulator;
    "storage: writes one batch late", { Storage(StorageBug::WritesLater) } => simulator;
    "storage: forgets updates from gossip", { Storage(StorageBug::SkipsGossipRecords) } => simulator;
    "storage: drops the last batch", { Storage(StorageBug::DropsTheLastBatch) } => simulator;
    "storage: ignores the checkpoint", { Storage(StorageBug::IgnoresCheckpoint) } => simulator;
    "storage: ignores the journal", { Storage(StorageBug::IgnoresJournal) } => simulator;
    "storage: reserves no space", { Storage(StorageBug::ReservesNothing) } => simulator;
    "storage: skips checkpoints", { Storage(StorageBug::SkipsCheckpoints) } => simulator;
    "storage: recovers by rewriting", { Storage(StorageBug::RecoversByRewriting) } => simulator;
    "client: reuses request numbers", { Client(SessionBug::ReusesRequestNumbers) } => simulator;
    "client: reuses its incarnation", { Client(SessionBug::ReusesIncarnation) } => simulator;
    "pool: numbers requests by loans", { Runtime(RuntimeBug::CountsLoans) } => simulator;
    "pool: key omits the dependencies", { Runtime(RuntimeBug::KeyOmitsDependencies) } => simulator;
    "session: trusts every token", { Runtime(RuntimeBug::TrustsTokens) } => simulator;
    "session: releases held requests early", { Runtime(RuntimeBug::ReleasesHeldEarly) } => simulator;
    "host: compares only counts of records", { Runtime(RuntimeBug::ComparesOnlyCounts) } => simulator;
    "disk: syncs every second time", { Disk(DiskBug::SyncsEverySecondTime) } => simulator;
    "disk: does not sync directories", { Disk(DiskBug::SkipsDirectorySync) } => simulator;
};

/// The seeded bugs that are checked with models, in the order of [`BUGS`].
pub static SEEDED_BUGS: LazyLock<Vec<SeededBug>> = LazyLock::new(|| {
    let with_models = BUGS.iter().filter_map(|bug| match *bug {
        Bug::Model(seeded_bug) => Some(seeded_bug),
        Bug::Test(..) | Bug::Simulator(..) => None,
    });
    with_models.collect()
});

/// Returns the seeded bugs outside the protocol, with their names.
pub fn simulated() -> impl Iterator<Item = (&'static str, SimulatedBug)> {
    BUGS.iter().filter_map(|bug| match *bug {
        Bug::Simulator(name, bug) => Some((name, bug)),
        Bug::Model(_) | Bug::Test(..) => None,
    })
}

/// Returns the seeded bugs of the protocol and the store, with their names.
pub fn variants() -> impl Iterator<Item = (&'static str, Variant)> {
    BUGS.iter().filter_map(|bug| match *bug {
        Bug::Model(SeededBug { name, variant, .. }) | Bug::Test(name, variant) => {
            Some((name, variant))
        }
        Bug::Simulator(..) => None,
    })
}

/// Returns the seeded bug with this name, or else the only one whose name contains this text.
pub fn find(name: &str) -> Option<&'static SeededBug> {
    let mut found = SEEDED_BUGS.iter().filter(|seeded_bug| seeded_bug.name.contains(name));
    let first = found.next()?;
    let exact = SEEDED_BUGS.iter().find(|seeded_bug| seeded_bug.name == name);
    exact.or(if found.next().is_none() { Some(first) } else { None })
}

/// Returns the rules with the seeded bug of this name. Panics unless the bug changes only rules.
pub fn rules_with_bug(name: &str) -> &'static Rules {
    let Variant { rules, driver } = Variant::with_bug(name);
    assert_eq!(driver, DriverBug::None, "{name:?} changes more than rules");
    rules
}
