//! The table of all seeded bugs: plausible mistakes, and the check that finds each of them.
//!
//! A bug changes entries of the table of rules, a disk, or a part of a simulated host; none is in the
//! protocol's code. A property that finds no seeded bug is not known to be able to fail.

pub mod runtime;

use crate::{
    model::Model,
    node::{DriverMutation, EffectKind},
    properties,
};
use chinwag::{
    ReplicaId, Timestamp,
    protocol::{
        RecordKey, Rules, Serial,
        rules::{Repeat, STANDARD, first_beyond},
    },
};
use runtime::{
    ClientMutation, DiskMutation, HostMutation, Mutation, StorageMutation, WireMutation,
};
use std::sync::LazyLock;

/// A seeded bug.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The name of the bug, which describes the wrong behaviour.
    pub name: &'static str,
    /// The wrong assumption behind the bug.
    pub assumption: &'static str,
    /// The rules with the bug.
    pub rules: &'static Rules,
    /// The behaviour of the disk and the driver.
    pub driver: DriverMutation,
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
        /// The property's sentence.
        by: &'static str,
    },
    /// The change has no observable effect, for this reason.
    Equivalent(&'static str),
}

impl Mutant {
    /// Returns the model in which this bug is studied. Single steps are checked only for bugs that no other
    /// property finds, because they would otherwise end the search before the consequences of a bug show.
    pub fn adapt_model(&self, model: &Model) -> Model {
        let step_properties = matches!(self.expected, Expected::Killed { by, .. } if properties::is_step_property(by));
        Model { step_properties, ..model.clone() }
    }
}

/// A seeded bug, by the kind of check that finds it.
#[derive(Clone, Copy, Debug)]
pub enum Bug {
    /// A bug that the models study.
    Model(Mutant),
    /// The name and the rules of a bug that a test finds.
    Test(&'static str, &'static Rules),
    /// The name and the change of a bug that the simulator finds.
    Simulator(&'static str, Mutation),
}

macro_rules! bugs {
    ($($($text:literal,)+ { $($change:tt)* } $(on $disk:expr)? => $by:ident $(($($arg:tt)*))?;)*) => {
        &[$(bugs!(@row $by $(($($arg)*))?, $($text,)+ { $($change)* } $($disk)?)),*]
    };
    (@row simulator, $name:literal, { $($slip:tt)* }) => { Bug::Simulator($name, Mutation::$($slip)*) };
    (@row test, $name:literal, $rules:tt) => { Bug::Test($name, bugs!(@rules $rules)) };
    (@row $fate:ident $args:tt, $name:literal, $slip:literal, $rules:tt $($disk:expr)?) => {
        Bug::Model(Mutant {
            name: $name,
            assumption: $slip,
            rules: bugs!(@rules $rules),
            driver: bugs!(@disk $($disk)?),
            expected: bugs!(@$fate $args),
        })
    };
    (@rules { $($rule:ident: $is:expr),* }) => { &Rules { $($rule: $is,)* ..STANDARD } };
    (@disk) => { DriverMutation::None };
    (@disk $disk:expr) => { $disk };
    (@killed($model:literal, $by:literal)) => { Expected::Killed { model: $model, by: $by } };
    (@equivalent($why:literal)) => { Expected::Equivalent($why) };
}

/// All seeded bugs. A row has a name, the change in braces, and the check that finds the bug.
///
/// The check is `killed(model, property)`, `test` or `simulator`; `equivalent(reason)` marks a harmless change.
/// The bugs of the models also state their wrong assumption, and follow the path of an update.
#[rustfmt::skip]
pub const BUGS: &[Bug] = bugs! {
    // ---- the client ----
    "does not wait for timestamps", "the update was sent, so the next request can follow",
        { waits_for_timestamps: || false } => killed("pair", "read your writes");
    "forgets update replies", "the reply only confirms the update",
        { observe: |_, _| {} } => killed("histories", "client histories are causally consistent");
    "overwrites with update replies", "the last timestamp is the newest",
        { observe: |ts, reply| ts.clone_from(reply) } => killed("twice", "timestamps never decrease");
    "forgets answers' timestamps", "reading changes nothing",
        { observe_answer: |_, _| {} } => killed("reader", "monotonic reads");
    "ignores other clients' timestamps", "only the content of the message matters",
        { hear: |_, _| {} } => killed("hearsay", "a client sees updates that other clients told it about");
    "acknowledges too early", "sent messages arrive",
        { acknowledge: |_, next| next } => killed("late", "gossip terminates");
    "repeats under a new number", "each message needs a new number",
        { repeat_as: |_, next| next } => killed("retry", "an update is applied at most once");

    "acknowledges nothing", "memory is cheap",
        { acknowledge: |oldest, _| Serial { number: 0, ..oldest } } => killed("pair", "an update acknowledges exactly the finished requests");
    "repeats under the next number", "each message has its own number",
        { repeat_as: |number, _| number + 1 } => killed("patience", "a request stays the same until it is answered");
    "overwrites with another client's timestamp", "the last timestamp is the newest",
        { hear: |ts, told| ts.clone_from(told) } => killed("interrupted", "a session's timestamp covers exactly its replies");

    // ---- limits ----
    "refuses nothing", "there is memory enough",
        { has_room: |_, _| true } => killed("busy", "client requests never exceed a limit");
    "has room for one", "one after the other is simpler",
        { has_room: |held, _| held == 0 } => killed("busy", "a request waits only for the replies that it depends on");

    // ---- an update arrives ----
    "records duplicates", "clients do not repeat themselves",
        { is_duplicate: |_| false } => killed("late", "a late duplicate is never recorded again");
    "looks only into the log", "applied updates are in the log",
        { is_duplicate: |k| k.finished || k.waiting } => killed("late", "a replica records an update once");
    "looks only at applied updates", "updates in the log will be applied",
        { is_duplicate: |k| k.finished || k.executed } => killed("late", "a replica records an update once");
    "ignores finished requests", "the deduplication table tells",
        { is_duplicate: |k| k.executed || k.waiting } => killed("late", "a late duplicate is never recorded again");
    "drops duplicates silently", "it was answered already",
        { repeat: |_| Repeat::Silence } => killed("retry", "an isolated replica still serves clients");
    "answers duplicates with the value's timestamp", "it covers all applied updates",
        { repeat: |k| if k.finished { Repeat::Silence } else { Repeat::Value } } => killed("late", "a reply covers every record of its update");
    "accepts any dependencies", "clients are honest",
        { is_plausible: |_, _, _| true } => killed("liar", "an update's timestamp is its dependencies plus itself");
    "a read-only replica takes updates", "it is a replica like the others",
        { own_entry: |me, writable| Some(ReplicaId(me.0 % writable)) } => killed("refused", "a read-only replica records no updates");
    "stamps without the dependencies", "the record carries prev anyway",
        { stamp: |prev, me, seq, _| Timestamp::zero(prev.len()).with(me, seq) } => killed("counter", "an update's timestamp is its dependencies plus itself");
    "stamps with all it holds", "the timestamp shows all that the replica knows",
        { stamp: |_, me, seq, held| held.with(me, seq) } => killed("pair", "an update's timestamp is its dependencies plus itself");
    "counts from the client's timestamp", "the client has the newest count",
        { stamp: |prev, me, _, _| prev.with(me, prev.get(me) + 1) } => killed("pair", "timestamps are unique");
    "counts the whole timestamp", "it is the replica's timestamp now",
        { count: |held, _, ts| { let mut held = held.clone(); held.merge(ts); held } } => killed("counter", "the log has no gaps");

    // ---- applying updates ----
    "ignores missing dependencies", "it is in the log, so apply it",
        { awaits: |_, _, _| None } => killed("histories", "writes follow reads");
    "waits for the log instead of the value", "the paper tests the replica timestamp",
        { awaits: |prev, _, held| first_beyond(prev, held) } => equivalent("a step ends with every ready record applied, and for honest timestamps the log covers the dependencies exactly if the value does (proved: replica_test_is_value_test)");
    "compares lexicographically", "timestamps have an order",
        { awaits: |prev, value_ts, _| if prev.total_cmp(value_ts).is_le() { None } else { first_beyond(prev, value_ts) } } => killed("chain", "updates are applied in causal order");
    "applies in key order", "apply any update that is ready",
        { rank: |_, _| 0 } => killed("chain", "updates are applied in causal order");
    "applies the newest first", "the newest matters most",
        { rank: |_, key| u128::from(u64::MAX - key.seq) } => killed("set", "replicas with equal timestamps have equal values");
    "makes a single pass", "one pass finds all updates that are ready",
        { runs_to_fixpoint: || false } => killed("counter", "nothing stays blocked once its dependencies are met");
    "applies duplicates", "each record is an update",
        { is_fresh: |_, _, _| true } => killed("twice", "an update is applied at most once");
    "takes covered updates for applied", "the timestamp shows which updates are applied",
        { is_fresh: |applied, ts, value_ts| !applied && !value_ts.covers(ts) } => killed("counter", "no update is mistaken for another");
    "has no deduplication table", "the timestamp replaces it",
        { is_fresh: |_, ts, value_ts| !value_ts.covers(ts) } => killed("loss", "an answer contains the updates that its timestamp covers");
    "skips a duplicate's timestamp", "the update was not applied again",
        { reflect: |value_ts, ts, fresh, _| if fresh { value_ts.merge(ts) } } => killed("twice", "replica state is well-formed");
    "reflects all that is logged", "it will be applied soon",
        { reflect: |value_ts, ts, _, held| { value_ts.merge(ts); value_ts.merge(held) } } => killed("counter", "the value contains exactly the updates that its timestamp covers");

    "reflects all that came with it", "the message was processed",
        { reflect: |value_ts, ts, fresh, held| value_ts.merge(if fresh { held } else { ts }) } => killed("chain", "timestamps are causally closed");

    "holds back only the failed record",
        { passes_failed: |_, ts, failed| ts == failed } => test;

    // ---- queries ----
    "answers too early", "stale is better than late",
        { may_answer: |_, _, _| true } => killed("pair", "a read reflects everything its session has seen");
    "answers from the log", "it was received",
        { may_answer: |prev, _, held| held.covers(prev) } => equivalent("as \"waits for the log instead of the value\": at the end of a step, the log covers honest dependencies exactly if the value does");
    "answers only older queries", "newer is strictly newer",
        { may_answer: |prev, value_ts, _| value_ts.covers(prev) && value_ts != prev } => killed("pair", "each request gets the correct reply");
    "drops queries that must wait", "the client repeats the query",
        { holds_back: || false } => killed("pair", "every query is eventually answered");

    // ---- gossip goes out ----
    "sends only newer records", "timestamps are compared",
        { lacks: |known, _, ts, _| ts.covers(known) && ts != known } => killed("pair", "gossip terminates");
    "sends one record at a time", "small messages get through",
        { lacks: |known, key, _, _| key.seq == known.get(key.origin) + 1 } => killed("patience", "gossip carries exactly the records that a peer may lack");
    "sends only its own records", "each replica gossips its own updates",
        { lacks: |known, key, _, me| key.origin == me && known.get(me) < key.seq } => killed("ring", "gossip terminates");
    "gossips records only", "without records there is no news",
        { has_news: |known, held, records| !known.covers(held) && records > 0 } => equivalent("a record leaves a log only when all replicas have it, so a peer that lacks news lacks a record that is still in the log");
    "assumes that sent messages arrive", "UDP on a LAN loses nothing",
        { known_after_send: |known, sent| { let mut known = known.clone(); known.merge(sent); known } } => killed("loss", "idle replicas are equal");
    "never acknowledges gossip", "it has nothing to say",
        { owes: |_, _| false } => killed("pair", "gossip terminates");

    // ---- gossip comes in ----
    "merges the timestamp first", "then filters the records",
        { takes: |_, _, claimed, ts, held| { let mut merged = held.clone(); merged.merge(claimed); !merged.covers(ts) }, new_prefix: |contiguous, claimed| contiguous.max(claimed) } => killed("pair", "the log has no gaps");
    "takes only newer records", "the replica has the older ones",
        { takes: |key, next, _, ts, held| key.seq == next && ts.covers(held) } => killed("pair", "gossip terminates");
    "records known updates again", "the log ignores duplicates",
        { takes: |key, next, claimed, _, _| key.seq <= next && key.seq <= claimed.get(key.origin) } => killed("loss", "a record is journalled once");
    "takes records beyond a gap", "the missing records will arrive",
        { takes: |key, next, _, _, _| key.seq >= next } => killed("fragments", "the log has no gaps");
    "believes claims without records", "the timestamp tells the truth",
        { new_prefix: |contiguous, claimed| contiguous.max(claimed) } => killed("fragments", "the log has no gaps");
    "drops a second record", "the update is applied already",
        { keeps: |applied| !applied } => killed("twice", "the log has no gaps");
    "learns across a gap", "the sender has it",
        { learn: |known, ts, complete, _| { let mut known = known.clone(); if complete { known.merge(ts) } known } } => killed("fragments", "a replica never overestimates the data of a peer");
    "learns nothing", "the next message will tell",
        { learn: |known, _, _, _| known.clone() } => killed("pair", "a replica accepts gossip up to the first gap");
    "overwrites its knowledge of a peer", "the last message is the newest",
        { learn: |known, ts, complete, covered| if complete && covered { ts.clone() } else { known.clone() } } => killed("pair", "timestamps never decrease");

    // ---- collection ----
    "discards records that peers lack", "this replica has applied it",
        { discardable: |_, held, _| held.clone() } => killed("pair", "a log record is discarded only after every replica has it");
    "discards records that a majority has", "the others catch up",
        { discardable: |known, held, _| { let mut floor = held.clone(); for k in known.iter().skip(1) { floor.meet(k); } floor } } => killed("mesh", "a log record is discarded only after every replica has it");
    "discards records before it applies them", "every replica has it",
        { leaves_log: |_| true } => killed("phantom", "a log record is discarded only after it is applied");
    "stops collection at a blocked record", "its dependencies will arrive",
        { discardable: |known, held, blocked| { let mut floor = (STANDARD.discardable)(known, held, None); if let Some(key) = blocked { floor.set(key.origin, floor.get(key.origin).min(key.seq - 1)); } floor } } => killed("stuck", "logs are eventually empty");
    "keeps a record that it applies late", "collection has passed it",
        { collects: |advances, _| advances } => killed("phantom", "a log record is discarded once every replica is known to have it");
    "forgets with the record", "all replicas have applied it",
        { forgets: |f| f.everywhere && f.candidate <= f.record } => killed("late", "a late duplicate is never applied again");
    "forgets acknowledged identifiers too early", "the client will not send it again",
        { collects_on_arrival: |_| true, forgets: |f| f.candidate < f.acknowledged && !f.waiting } => killed("late", "a late duplicate is never recorded again");
    "never forgets", "memory is cheap",
        { forgets: |_| false } => killed("counter", "the deduplication table eventually holds only unacknowledged updates");
    "forgets the last one, too", "it is acknowledged",
        { forgets: |f| f.everywhere && f.candidate <= f.acknowledged && !f.waiting } => killed("pair", "discarding a record removes the identifiers that it acknowledges");
    "discards in pairs", "one at a time is slow",
        { discardable: |known, held, _| { let mut floor = held.clone(); for k in known { floor.meet(k); } floor.entries().map(|(_, n)| n & !1).collect() } } => killed("alone", "a log record is discarded once every replica is known to have it");
    "never discards", "disk is cheap",
        { discardable: |known, _, _| Timestamp::zero(known[0].len()) } => killed("pair", "logs are eventually empty");

    // ---- replacement ----
    "continues under the old name", "it is the same machine",
        { own_entry: |me, writable| match me.0 { last if last > 1 && last + 1 == writable => Some(ReplicaId(0)), n => (n < writable).then_some(me) } } => killed("replace", "timestamps are unique");
    "does not count the replacement", "it catches up",
        { blocks_discard: |peer, membership| membership.is_member(peer) && !membership.is_newcomer(peer) } => killed("replace", "a log record is discarded only after every replica has it");
    "credits the new replica with the old one's data", "it takes its place in the table",
        { knows_at_start: |discarded, held, is_new| if is_new { held.clone() } else { discarded.clone() } } => killed("replace-two", "a log record is discarded only after every replica has it");

    // ---- ordered updates ----
    "ignores accepted proposals", "a new leader starts with its own log",
        { is_open: |_, _| false } => killed("bank-session", "ordered updates run in the same order everywhere");
    "completes the oldest proposal", "it came first",
        { is_newer: |ballot, other| ballot < other } => killed("bank-leaders", "ordered updates run in the same order everywhere");
    "votes without the dependencies", "gossip will bring them",
        { may_vote: |_, _| true } => killed("bank", "an ordered update survives the loss of a replica");
    "records before the vote", "a majority has elected this leader",
        { is_chosen: |_| true } => killed("bank-leaders", "ordered updates run in the same order everywhere");
    "omits the leader's dependencies", "the client's dependencies are enough",
        { ordered_prev: |_, prev| prev.clone() } => killed("bank", "no balance is ever negative");
    "decides each update alone", "the value shows all earlier decisions",
        { earlier_decisions: |_| 0 } => killed("bank", "values have the properties of their service");
    "orders a request twice", "a forwarded request is new",
        { has_position: |_| false } => killed("bank-loss", "an ordered update has one outcome");
    "replies before the vote", "the majority will agree",
        {} on DriverMutation::RepliesBeforeVote => killed("bank-restart", "an ordered update survives the loss of a replica");
    "drops the position from the session", "the entries of the replicas are enough",
        { observe: |ts, reply| ts.merge(&reply.with(ReplicaId::SEQUENCER, 0)) } => killed("bank-session", "monotonic writes");
    "leads on after a crash", "no other leader was elected",
        { next_round: |view, me| if view.leader == me { view.round.max(1) } else { view.round + 1 } } => killed("bank-restart", "ordered updates run in the same order everywhere");
    "counts one vote as a majority", "the leader knows best",
        { is_majority: |_, _| true } => killed("bank", "ordered updates run in the same order everywhere");
    "records chosen updates by identifier", "the deduplication table knows them",
        { records_chosen: |_, _, known| !known.executed && !known.waiting } => killed("bank-session", "an update is applied at most once");
    "skips acknowledged positions", "the client has finished this update",
        { records_chosen: |position, ordered, known| position > ordered && !known.finished } => killed("bank-session", "ordered updates run in the same order everywhere");

    // ---- immediate updates ----
    "waits for a majority of barriers", "a majority is enough for the vote",
        { is_barrier_complete: |raised, others| 2 * raised >= others } => killed("interest-three", "an immediate update has one place among all updates");
    "ignores its barrier", "an update is an update",
        { behind_barrier: |ordered, _| ordered } => killed("bank-interest", "an immediate update has one place among all updates");
    "loses its barrier in a crash", "the leader will ask again",
        {} on DriverMutation::SkipsBarrier => killed("interest-crash", "an immediate update has one place among all updates");
    "proposes before it has caught up", "all barriers are raised",
        { has_caught_up: |_, _| true } => killed("bank-interest", "an immediate update has one place among all updates");
    "reuses an earlier barrier", "it is raised already",
        { raises_barrier: |_, barrier| barrier == 0 } => killed("interest-twice", "an immediate update has one place among all updates");
    "keeps a request without a timer", "the request only waits for its reply",
        { starts_order_timer: |_, _| false } => killed("interest-again", "a timer runs while a replica waits for the vote");

    // ---- the driver and the disk ----
    "sends before it is durable", "the disk is slow",
        {} on DriverMutation::SendsBeforeSync => killed("crash", "nothing is sent before it is durable");
    "forgets timers", "a message was sent, so a reply will come",
        {} on DriverMutation::Drops(EffectKind::Timers) => killed("refused", "a timer runs for each peer and each open request");
    "reports no replies", "the session's timestamp says it",
        {} on DriverMutation::Drops(EffectKind::Reports) => killed("reader", "a client gets each reply once");
    "loses its state silently", "it catches up",
        {} on DriverMutation::Drops(EffectKind::Reports) => killed("replace-loss", "a replica that lost updates reports it");
    "repeats nothing", "the network delivers",
        {} on DriverMutation::Drops(EffectKind::Retries) => killed("patience", "an open request goes to the next replica");
    "asks for nothing", "gossip will bring it",
        {} on DriverMutation::Drops(EffectKind::Pulls) => killed("pull", "a replica requests missing updates at once");
    "leaves batches to the timer", "it fires soon",
        {} on DriverMutation::Drops(EffectKind::Batches) => killed("batch", "a full batch goes to every partner at once");
    "sends the first fragment only", "the rest will follow",
        {} on DriverMutation::Drops(EffectKind::Fragments) => killed("fragments", "fragments have the same content as their message");
    "a lying disk", "fsync was acknowledged",
        {} on DriverMutation::LosesSyncedWrites => killed("crash", "timestamps refer only to existing updates");
    "forgets to journal gossip", "the peer has it",
        {} on DriverMutation::SkipsGossipRecords => killed("pair", "the journal reproduces the replica");

    // ---- found by tests: updates and queries ----
    "counts no new update", { count: |held, _, _| held.clone() } => test;
    "reflects no update", { reflect: |_, _, _, _| () } => test;
    "awaits the wrong record", { awaits: |_, _, _| Some(RecordKey { origin: ReplicaId(1), seq: 7 }) } => test;
    "forgets identifiers of blocked updates", { forgets: |f| f.everywhere && f.candidate < f.acknowledged } => test;
    "blocks every query", { may_answer: |_, _, _| false } => test;
    "compares 8 bits", { may_answer: |prev, ts, _| covers::<8>(ts, prev) } => test;
    "compares 16 bits", { may_answer: |prev, ts, _| covers::<16>(ts, prev) } => test;
    "compares 32 bits", { may_answer: |prev, ts, _| covers::<32>(ts, prev) } => test;

    // ---- found by tests: gossip ----
    "finds nothing new", { has_news: |_, _, _| false } => test;
    "credits peers with its own records", { knows_at_start: |_, held, _| held.clone() } => test;
    "learns from incomplete gossip",
        { learn: |known, ts, _, covered| { let mut known = known.clone(); if covered { known.merge(ts); } known } } => test;

    // ---- found by tests: replacement ----
    "accepts every epoch", { accepts_epoch: |_, _| true } => test;
    "copies without confirmations", { may_copy: |_, _| true } => test;

    // ---- found by tests: ordered updates ----
    "accepts proposals of old views", { may_accept: |_, _, _| true } => test;
    "replies before all have applied", { is_everywhere: |_, _| true } => test;

    // ---- found by tests: subscriptions ----
    "continues at any replica", { may_continue: |_, _| true } => test;
    "resumes from any position", { may_resume: |_, _| true } => test;
    "ignores other records of an update", { has_seen: |position, _, ts, _| position.covers(ts) } => test;
    "compares only the origin's entry",
        { has_seen: |position, key, _, others| position.get(key.origin) >= key.seq || others.iter().any(|ts| position.covers(ts)) } => test;
    "never raises the feed's floor", { feed_floor: |floor, _, _| floor.clone() } => test;
    "starts the feed at zero", { feed_floor_at_start: |ts| Timestamp::zero(ts.len()) } => test;

    // ---- found by the simulator ----
    "host: starts without a grace", { Host(HostMutation::NoGracePeriod) } => simulator;
    "host: ignores its peers' reports", { Host(HostMutation::IgnoresPeerReports) } => simulator;
    "host: never looks at its timers", { Host(HostMutation::NoTimers) } => simulator;
    "host: sends one datagram of many", { Host(HostMutation::FirstDatagramOnly) } => simulator;
    "host: stops at garbage", { Host(HostMutation::StopsAtGarbage) } => simulator;
    "wire: every fragment is complete", { Wire(WireMutation::AllComplete) } => simulator;
    "wire: no fragment is complete", { Wire(WireMutation::NoneComplete) } => simulator;
    "wire: asks for no acknowledgements", { Wire(WireMutation::NoAckRequests) } => simulator;
    "wire: leaves out a record", { Wire(WireMutation::SkipsARecord) } => simulator;
    "wire: leaves out the dependencies", { Wire(WireMutation::NoDependencies) } => simulator;
    "wire: an update acknowledges itself", { Wire(WireMutation::AcknowledgesItself) } => simulator;
    "wire: leaves out replies' timestamps", { Wire(WireMutation::NoReplyTimestamp) } => simulator;
    "wire: leaves out answers' timestamps", { Wire(WireMutation::NoAnswerTimestamp) } => simulator;
    "wire: cuts numbers", { Wire(WireMutation::ShortNumbers) } => simulator;
    "wire: swaps entries", { Wire(WireMutation::SwapsEntries) } => simulator;
    "storage: never syncs", { Storage(StorageMutation::NeverSyncs) } => simulator;
    "storage: writes later", { Storage(StorageMutation::WritesLater) } => simulator;
    "storage: forgets updates from gossip", { Storage(StorageMutation::SkipsGossipRecords) } => simulator;
    "storage: drops the last batch", { Storage(StorageMutation::DropsTheLastBatch) } => simulator;
    "storage: forgets the image", { Storage(StorageMutation::IgnoresCheckpoint) } => simulator;
    "storage: forgets the journal", { Storage(StorageMutation::IgnoresJournal) } => simulator;
    "storage: reserves nothing", { Storage(StorageMutation::ReservesNothing) } => simulator;
    "storage: skips checkpoints", { Storage(StorageMutation::SkipsCheckpoints) } => simulator;
    "storage: recovers by rewriting", { Storage(StorageMutation::RecoversByRewriting) } => simulator;
    "client: comes back under old numbers", { Client(ClientMutation::ReusesRequestNumbers) } => simulator;
    "client: keeps its incarnation", { Client(ClientMutation::ReusesIncarnation) } => simulator;
    "disk: syncs every second time", { Disk(DiskMutation::SyncsEverySecondTime) } => simulator;
    "disk: does not sync names", { Disk(DiskMutation::SkipsDirectorySync) } => simulator;
};

/// The seeded bugs that the models study, in the order of the table.
pub static MUTANTS: LazyLock<Vec<Mutant>> = LazyLock::new(|| {
    let studied = BUGS.iter().filter_map(|bug| match *bug {
        Bug::Model(mutant) => Some(mutant),
        Bug::Test(..) | Bug::Simulator(..) => None,
    });
    studied.collect()
});

/// Returns the seeded bugs outside the protocol, with their names.
pub fn simulated() -> impl Iterator<Item = (&'static str, Mutation)> {
    BUGS.iter().filter_map(|bug| match *bug {
        Bug::Simulator(name, assumption) => Some((name, assumption)),
        Bug::Model(_) | Bug::Test(..) => None,
    })
}

/// The mutant of this name, or whose name contains this text, if there is only one.
pub fn find(name: &str) -> Option<&'static Mutant> {
    let mut found = MUTANTS.iter().filter(|mutant| mutant.name.contains(name));
    let first = found.next()?;
    let exact = MUTANTS.iter().find(|mutant| mutant.name == name);
    exact.or(if found.next().is_none() { Some(first) } else { None })
}

/// Returns the rules of the protocol with the seeded bug of this name. Panics if there is no such bug.
pub fn rules_of(name: &str) -> &'static Rules {
    let tested = BUGS.iter().find_map(|bug| match *bug {
        Bug::Test(known, rules) => (known == name).then_some(rules),
        Bug::Model(_) | Bug::Simulator(..) => None,
    });
    let rules = tested.or_else(|| Some(find(name)?.rules));
    rules.unwrap_or_else(|| panic!("there is no seeded bug {name:?}"))
}

/// Compares only the lowest bits of each count.
fn covers<const BITS: u32>(a: &Timestamp, b: &Timestamp) -> bool {
    let low = |count: u64| count & ((1 << BITS) - 1);
    a.entries().zip(b.entries()).all(|((_, a), (_, b))| low(a) >= low(b))
}
