//! The table of all seeded bugs: plausible mistakes, and the check that finds each of them.
//!
//! A bug changes entries of the table of rules, a disk, or a part of a simulated host; none is in the
//! protocol's code. A property that finds no seeded bug is not known to be able to fail.

pub mod deployed;
mod mutant;
#[macro_use]
mod row;

pub use mutant::{Fate, Mutant};
pub use row::Bug;

use crate::party::{Asked, Disk};
use chinwag::{
    ReplicaId, Timestamp,
    protocol::{
        RecordKey, Rules, Serial,
        rules::{Repeat, STANDARD, first_beyond},
    },
};
use deployed::{ClientSlip, DiskSlip, HostSlip, Slip, StorageSlip, WireSlip};
use std::sync::LazyLock;

/// All seeded bugs. A row has a name, the change in braces, and the check that finds the bug.
///
/// The check is `dies(model, property)`, `test` or `simulator`; `equivalent(reason)` marks a harmless change.
/// The bugs of the models also state their wrong assumption, and follow the path of an update.
#[rustfmt::skip]
pub const BUGS: &[Bug] = bugs! {
    // ---- the client ----
    "does not wait for timestamps", "the update was sent, so the next request can follow",
        { waits_for_timestamps: || false } => dies("pair", "read your writes");
    "forgets update replies", "the reply only confirms the update",
        { observe: |_, _| {} } => dies("histories", "client histories are causally consistent");
    "overwrites with update replies", "the last timestamp is the newest",
        { observe: |ts, reply| ts.clone_from(reply) } => dies("twice", "timestamps never decrease");
    "forgets answers' timestamps", "reading changes nothing",
        { observe_answer: |_, _| {} } => dies("reader", "monotonic reads");
    "ignores other clients' timestamps", "only the content of the message matters",
        { hear: |_, _| {} } => dies("hearsay", "a client sees updates that other clients told it about");
    "acknowledges too early", "sent messages arrive",
        { acknowledge: |_, next| next } => dies("late", "gossip terminates");
    "repeats under a new number", "each message needs a new number",
        { repeat_as: |_, next| next } => dies("retry", "an update is applied at most once");

    "acknowledges nothing", "memory is cheap",
        { acknowledge: |oldest, _| Serial { number: 0, ..oldest } } => dies("pair", "an update acknowledges exactly the finished requests");
    "repeats under the next number", "each message has its own number",
        { repeat_as: |number, _| number + 1 } => dies("patience", "a request stays the same until it is answered");
    "overwrites with another client's timestamp", "the last timestamp is the newest",
        { hear: |ts, told| ts.clone_from(told) } => dies("interrupted", "a session's timestamp covers exactly its replies");

    // ---- limits ----
    "refuses nothing", "there is memory enough",
        { has_room: |_, _| true } => dies("busy", "client requests never exceed a limit");
    "has room for one", "one after the other is simpler",
        { has_room: |held, _| held == 0 } => dies("busy", "a request waits only for the replies that it depends on");

    // ---- an update arrives ----
    "records duplicates", "clients do not repeat themselves",
        { is_duplicate: |_| false } => dies("late", "a late duplicate is never recorded again");
    "looks only into the log", "applied updates are in the log",
        { is_duplicate: |k| k.finished || k.waiting } => dies("late", "a replica records an update once");
    "looks only at applied updates", "updates in the log will be applied",
        { is_duplicate: |k| k.finished || k.executed } => dies("late", "a replica records an update once");
    "ignores finished requests", "the deduplication table tells",
        { is_duplicate: |k| k.executed || k.waiting } => dies("late", "a late duplicate is never recorded again");
    "drops duplicates silently", "it was answered already",
        { repeat: |_| Repeat::Silence } => dies("retry", "an isolated replica still serves clients");
    "answers duplicates with the value's timestamp", "it covers all applied updates",
        { repeat: |k| if k.finished { Repeat::Silence } else { Repeat::Value } } => dies("late", "a reply covers every record of its update");
    "accepts any dependencies", "clients are honest",
        { is_plausible: |_, _, _| true } => dies("liar", "an update's timestamp is its dependencies plus itself");
    "a read-only replica takes updates", "it is a replica like the others",
        { own_entry: |me, writable| Some(ReplicaId(me.0 % writable)) } => dies("refused", "a read-only replica records no updates");
    "stamps without the dependencies", "the record carries prev anyway",
        { stamp: |prev, me, seq, _| Timestamp::zero(prev.len()).with(me, seq) } => dies("counter", "an update's timestamp is its dependencies plus itself");
    "stamps with all it holds", "the timestamp shows all that the replica knows",
        { stamp: |_, me, seq, held| held.with(me, seq) } => dies("pair", "an update's timestamp is its dependencies plus itself");
    "counts from the client's timestamp", "the client has the newest count",
        { stamp: |prev, me, _, _| prev.with(me, prev.get(me) + 1) } => dies("pair", "timestamps are unique");
    "counts the whole timestamp", "it is the replica's timestamp now",
        { count: |held, _, ts| { let mut held = held.clone(); held.merge(ts); held } } => dies("counter", "the log has no gaps");

    // ---- applying updates ----
    "ignores missing dependencies", "it is in the log, so apply it",
        { awaits: |_, _, _| None } => dies("histories", "writes follow reads");
    "waits for the log instead of the value", "the paper tests the replica timestamp",
        { awaits: |prev, _, held| first_beyond(prev, held) } => equivalent("a step ends with every ready record applied, and for honest timestamps the log covers the dependencies exactly if the value does (proved: replica_test_is_value_test)");
    "compares lexicographically", "timestamps have an order",
        { awaits: |prev, value_ts, _| if prev.total_cmp(value_ts).is_le() { None } else { first_beyond(prev, value_ts) } } => dies("chain", "updates are applied in causal order");
    "applies in key order", "apply any update that is ready",
        { rank: |_, _| 0 } => dies("chain", "updates are applied in causal order");
    "applies the newest first", "the newest matters most",
        { rank: |_, key| u128::from(u64::MAX - key.seq) } => dies("set", "replicas with equal timestamps have equal values");
    "makes a single pass", "one pass finds all updates that are ready",
        { runs_to_fixpoint: || false } => dies("counter", "nothing stays blocked once its dependencies are met");
    "applies duplicates", "each record is an update",
        { is_fresh: |_, _, _| true } => dies("twice", "an update is applied at most once");
    "takes covered updates for applied", "the timestamp shows which updates are applied",
        { is_fresh: |applied, ts, value_ts| !applied && !value_ts.covers(ts) } => dies("counter", "no update is mistaken for another");
    "has no deduplication table", "the timestamp replaces it",
        { is_fresh: |_, ts, value_ts| !value_ts.covers(ts) } => dies("loss", "an answer contains the updates that its timestamp covers");
    "skips a duplicate's timestamp", "the update was not applied again",
        { reflect: |value_ts, ts, fresh, _| if fresh { value_ts.merge(ts) } } => dies("twice", "replica state is well-formed");
    "reflects all that is logged", "it will be applied soon",
        { reflect: |value_ts, ts, _, held| { value_ts.merge(ts); value_ts.merge(held) } } => dies("counter", "the value contains exactly the updates that its timestamp covers");

    "reflects all that came with it", "the message was processed",
        { reflect: |value_ts, ts, fresh, held| value_ts.merge(if fresh { held } else { ts }) } => dies("chain", "timestamps are causally closed");

    "holds back only the failed record",
        { passes_failed: |_, ts, failed| ts == failed } => test;

    // ---- queries ----
    "answers too early", "stale is better than late",
        { may_answer: |_, _, _| true } => dies("pair", "a read reflects everything its session has seen");
    "answers from the log", "it was received",
        { may_answer: |prev, _, held| held.covers(prev) } => equivalent("as \"waits for the log instead of the value\": at the end of a step, the log covers honest dependencies exactly if the value does");
    "answers only older queries", "newer is strictly newer",
        { may_answer: |prev, value_ts, _| value_ts.covers(prev) && value_ts != prev } => dies("pair", "each request gets the correct reply");
    "drops queries that must wait", "the client repeats the query",
        { holds_back: || false } => dies("pair", "every query is eventually answered");

    // ---- gossip goes out ----
    "sends only newer records", "timestamps are compared",
        { lacks: |known, _, ts, _| ts.covers(known) && ts != known } => dies("pair", "gossip terminates");
    "sends one record at a time", "small messages get through",
        { lacks: |known, key, _, _| key.seq == known.get(key.origin) + 1 } => dies("patience", "gossip carries exactly the records that a peer may lack");
    "sends only its own records", "each replica gossips its own updates",
        { lacks: |known, key, _, me| key.origin == me && known.get(me) < key.seq } => dies("ring", "gossip terminates");
    "gossips records only", "without records there is no news",
        { has_news: |known, held, records| !known.covers(held) && records > 0 } => equivalent("a record leaves a log only when all replicas have it, so a peer that lacks news lacks a record that is still in the log");
    "assumes that sent messages arrive", "UDP on a LAN loses nothing",
        { known_after_send: |known, sent| { let mut known = known.clone(); known.merge(sent); known } } => dies("loss", "idle replicas are equal");
    "never acknowledges gossip", "it has nothing to say",
        { owes: |_, _| false } => dies("pair", "gossip terminates");

    // ---- gossip comes in ----
    "merges the timestamp first", "then filters the records",
        { takes: |_, _, claimed, ts, held| { let mut merged = held.clone(); merged.merge(claimed); !merged.covers(ts) }, new_prefix: |contiguous, claimed| contiguous.max(claimed) } => dies("pair", "the log has no gaps");
    "takes only newer records", "the replica has the older ones",
        { takes: |key, next, _, ts, held| key.seq == next && ts.covers(held) } => dies("pair", "gossip terminates");
    "records known updates again", "the log ignores duplicates",
        { takes: |key, next, claimed, _, _| key.seq <= next && key.seq <= claimed.get(key.origin) } => dies("loss", "a record is journalled once");
    "takes records beyond a gap", "the missing records will arrive",
        { takes: |key, next, _, _, _| key.seq >= next } => dies("fragments", "the log has no gaps");
    "believes claims without records", "the timestamp tells the truth",
        { new_prefix: |contiguous, claimed| contiguous.max(claimed) } => dies("fragments", "the log has no gaps");
    "drops a second record", "the update is applied already",
        { keeps: |applied| !applied } => dies("twice", "the log has no gaps");
    "learns across a gap", "the sender has it",
        { learn: |known, ts, complete, _| { let mut known = known.clone(); if complete { known.merge(ts) } known } } => dies("fragments", "a replica never overestimates the data of a peer");
    "learns nothing", "the next message will tell",
        { learn: |known, _, _, _| known.clone() } => dies("pair", "a replica accepts gossip up to the first gap");
    "overwrites its knowledge of a peer", "the last message is the newest",
        { learn: |known, ts, complete, covered| if complete && covered { ts.clone() } else { known.clone() } } => dies("pair", "timestamps never decrease");

    // ---- collection ----
    "discards records that peers lack", "this replica has applied it",
        { discardable: |_, held, _| held.clone() } => dies("pair", "a log record is discarded only after every replica has it");
    "discards records that a majority has", "the others catch up",
        { discardable: |known, held, _| { let mut floor = held.clone(); for k in known.iter().skip(1) { floor.meet(k); } floor } } => dies("mesh", "a log record is discarded only after every replica has it");
    "discards records before it applies them", "every replica has it",
        { leaves_log: |_| true } => dies("phantom", "a log record is discarded only after it is applied");
    "stops collection at a blocked record", "its dependencies will arrive",
        { discardable: |known, held, blocked| { let mut floor = (STANDARD.discardable)(known, held, None); if let Some(key) = blocked { floor.set(key.origin, floor.get(key.origin).min(key.seq - 1)); } floor } } => dies("stuck", "logs are eventually empty");
    "keeps a record that it applies late", "collection has passed it",
        { collects: |advances, _| advances } => dies("phantom", "a log record is discarded once every replica is known to have it");
    "forgets with the record", "all replicas have applied it",
        { forgets: |f| f.everywhere && f.candidate <= f.record } => dies("late", "a late duplicate is never applied again");
    "forgets acknowledged identifiers too early", "the client will not send it again",
        { collects_on_arrival: |_| true, forgets: |f| f.candidate < f.acknowledged && !f.waiting } => dies("late", "a late duplicate is never recorded again");
    "never forgets", "memory is cheap",
        { forgets: |_| false } => dies("counter", "the deduplication table eventually holds only unacknowledged updates");
    "forgets the last one, too", "it is acknowledged",
        { forgets: |f| f.everywhere && f.candidate <= f.acknowledged && !f.waiting } => dies("pair", "discarding a record removes the identifiers that it acknowledges");
    "discards in pairs", "one at a time is slow",
        { discardable: |known, held, _| { let mut floor = held.clone(); for k in known { floor.meet(k); } floor.entries().map(|(_, n)| n & !1).collect() } } => dies("alone", "a log record is discarded once every replica is known to have it");
    "never discards", "disk is cheap",
        { discardable: |known, _, _| Timestamp::zero(known[0].len()) } => dies("pair", "logs are eventually empty");

    // ---- replacement ----
    "continues under the old name", "it is the same machine",
        { own_entry: |me, writable| match me.0 { last if last > 1 && last + 1 == writable => Some(ReplicaId(0)), n => (n < writable).then_some(me) } } => dies("replace", "timestamps are unique");
    "does not count the replacement", "it catches up",
        { blocks_discard: |peer, membership| membership.is_member(peer) && !membership.is_newcomer(peer) } => dies("replace", "a log record is discarded only after every replica has it");
    "credits the new replica with the old one's data", "it takes its place in the table",
        { knows_at_start: |discarded, held, is_new| if is_new { held.clone() } else { discarded.clone() } } => dies("replace-two", "a log record is discarded only after every replica has it");

    // ---- ordered updates ----
    "ignores accepted proposals", "a new leader starts with its own log",
        { is_open: |_, _| false } => dies("bank-session", "ordered updates run in the same order everywhere");
    "completes the oldest proposal", "it came first",
        { is_newer: |ballot, other| ballot < other } => dies("bank-leaders", "ordered updates run in the same order everywhere");
    "votes without the dependencies", "gossip will bring them",
        { may_vote: |_, _| true } => dies("bank", "an ordered update survives the loss of a replica");
    "records before the vote", "a majority has elected this leader",
        { is_chosen: |_| true } => dies("bank-leaders", "ordered updates run in the same order everywhere");
    "omits the leader's dependencies", "the client's dependencies are enough",
        { ordered_prev: |_, prev| prev.clone() } => dies("bank", "no balance is ever negative");
    "decides each update alone", "the value shows all earlier decisions",
        { earlier_decisions: |_| 0 } => dies("bank", "values have the properties of their service");
    "orders a request twice", "a forwarded request is new",
        { has_position: |_| false } => dies("bank-loss", "an ordered update has one outcome");
    "replies before the vote", "the majority will agree",
        {} on Disk::Optimistic => dies("bank-restart", "an ordered update survives the loss of a replica");
    "drops the position from the session", "the entries of the replicas are enough",
        { observe: |ts, reply| ts.merge(&reply.with(ReplicaId::SEQUENCER, 0)) } => dies("bank-session", "monotonic writes");
    "leads on after a crash", "no other leader was elected",
        { next_round: |view, me| if view.leader == me { view.round.max(1) } else { view.round + 1 } } => dies("bank-restart", "ordered updates run in the same order everywhere");
    "counts one vote as a majority", "the leader knows best",
        { is_majority: |_, _| true } => dies("bank", "ordered updates run in the same order everywhere");
    "records chosen updates by identifier", "the deduplication table knows them",
        { records_chosen: |_, _, known| !known.executed && !known.waiting } => dies("bank-session", "an update is applied at most once");
    "skips acknowledged positions", "the client has finished this update",
        { records_chosen: |position, ordered, known| position > ordered && !known.finished } => dies("bank-session", "ordered updates run in the same order everywhere");

    // ---- immediate updates ----
    "waits for a majority of barriers", "a majority is enough for the vote",
        { is_barrier_complete: |raised, others| 2 * raised >= others } => dies("interest-three", "an immediate update has one place among all updates");
    "ignores its barrier", "an update is an update",
        { behind_barrier: |ordered, _| ordered } => dies("bank-interest", "an immediate update has one place among all updates");
    "loses its barrier in a crash", "the leader will ask again",
        {} on Disk::NoBarrier => dies("interest-crash", "an immediate update has one place among all updates");
    "proposes before it has caught up", "all barriers are raised",
        { has_caught_up: |_, _| true } => dies("bank-interest", "an immediate update has one place among all updates");
    "reuses an earlier barrier", "it is raised already",
        { raises_barrier: |_, barrier| barrier == 0 } => dies("interest-twice", "an immediate update has one place among all updates");
    "keeps a request without a timer", "the request only waits for its reply",
        { starts_order_timer: |_, _| false } => dies("interest-again", "a timer runs while a replica waits for the vote");

    // ---- the driver and the disk ----
    "sends before it is durable", "the disk is slow",
        {} on Disk::Hasty => dies("crash", "nothing is sent before it is durable");
    "forgets timers", "a message was sent, so a reply will come",
        {} on Disk::Drops(Asked::Timers) => dies("refused", "a timer runs for each peer and each open request");
    "reports no replies", "the session's timestamp says it",
        {} on Disk::Drops(Asked::Reports) => dies("reader", "a client gets each reply once");
    "loses its state silently", "it catches up",
        {} on Disk::Drops(Asked::Reports) => dies("replace-loss", "a replica that lost updates reports it");
    "repeats nothing", "the network delivers",
        {} on Disk::Drops(Asked::Retries) => dies("patience", "an open request goes to the next replica");
    "asks for nothing", "gossip will bring it",
        {} on Disk::Drops(Asked::Pulls) => dies("pull", "a replica requests missing updates at once");
    "leaves batches to the timer", "it fires soon",
        {} on Disk::Drops(Asked::Batches) => dies("batch", "a full batch goes to every partner at once");
    "sends the first fragment only", "the rest will follow",
        {} on Disk::Drops(Asked::Fragments) => dies("fragments", "fragments have the same content as their message");
    "a lying disk", "fsync was acknowledged",
        {} on Disk::Lying => dies("crash", "timestamps refer only to existing updates");
    "forgets to journal gossip", "the peer has it",
        {} on Disk::Forgetful => dies("pair", "the journal reproduces the replica");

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
    "host: starts without a grace", { Host(HostSlip::NoGrace) } => simulator;
    "host: ignores its peers' reports", { Host(HostSlip::IgnoresKnown) } => simulator;
    "host: never looks at its timers", { Host(HostSlip::NoTimers) } => simulator;
    "host: sends one datagram of many", { Host(HostSlip::FirstDatagramOnly) } => simulator;
    "host: stops at garbage", { Host(HostSlip::StopsAtGarbage) } => simulator;
    "wire: every fragment is complete", { Wire(WireSlip::AllComplete) } => simulator;
    "wire: no fragment is complete", { Wire(WireSlip::NoneComplete) } => simulator;
    "wire: asks for no acknowledgements", { Wire(WireSlip::NeverAsks) } => simulator;
    "wire: leaves out a record", { Wire(WireSlip::SkipsARecord) } => simulator;
    "wire: leaves out the dependencies", { Wire(WireSlip::NoDependencies) } => simulator;
    "wire: an update acknowledges itself", { Wire(WireSlip::AcknowledgesItself) } => simulator;
    "wire: leaves out replies' timestamps", { Wire(WireSlip::NoReplyTimestamp) } => simulator;
    "wire: leaves out answers' timestamps", { Wire(WireSlip::NoAnswerTimestamp) } => simulator;
    "wire: cuts numbers", { Wire(WireSlip::ShortNumbers) } => simulator;
    "wire: swaps entries", { Wire(WireSlip::SwapsEntries) } => simulator;
    "storage: never syncs", { Storage(StorageSlip::NeverSyncs) } => simulator;
    "storage: writes later", { Storage(StorageSlip::WritesLater) } => simulator;
    "storage: forgets updates from gossip", { Storage(StorageSlip::ForgetsGossip) } => simulator;
    "storage: drops the last batch", { Storage(StorageSlip::DropsTheLastBatch) } => simulator;
    "storage: forgets the image", { Storage(StorageSlip::ForgetsTheImage) } => simulator;
    "storage: forgets the journal", { Storage(StorageSlip::ForgetsTheJournal) } => simulator;
    "storage: reserves nothing", { Storage(StorageSlip::ReservesNothing) } => simulator;
    "storage: skips checkpoints", { Storage(StorageSlip::SkipsCheckpoints) } => simulator;
    "storage: recovers by rewriting", { Storage(StorageSlip::RecoversByRewriting) } => simulator;
    "client: comes back under old numbers", { Client(ClientSlip::ForgetsItsNumbers) } => simulator;
    "client: keeps its incarnation", { Client(ClientSlip::KeepsItsIncarnation) } => simulator;
    "disk: syncs every second time", { Disk(DiskSlip::SyncsEverySecondTime) } => simulator;
    "disk: does not sync names", { Disk(DiskSlip::NamesAreNotSynced) } => simulator;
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
pub fn simulated() -> impl Iterator<Item = (&'static str, Slip)> {
    BUGS.iter().filter_map(|bug| match *bug {
        Bug::Simulator(name, slip) => Some((name, slip)),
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
