//! Tests the service checker against bugs from public reports about replicated data. Each bug is reproduced
//! as a small service. The checker must find it with ordinary sample operations, and must pass the corrected
//! version.
//!
//! The checker explores short *scripts* of updates exhaustively, and then tries longer *random histories*.

use chinwag::{
    AppliedUpdate, Order, RequestId, Service,
    crdt::Register,
    testing::{Check, Completed, Samples, model},
};
use chinwag_service::{
    check::{Counterexample, Failure, Mistake, Options},
    dynamic::erased::ServiceVTable,
};
use serde::{Deserialize, Serialize};
use std::{
    assert_matches,
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

thread_local! {
    /// Whether the services on this thread run their corrected versions.
    static IS_CORRECT: Cell<bool> = const { Cell::new(false) };
}

/// Asserts that the corrected service passes and that the faulty one has the expected mistake. Returns the
/// report.
fn report<S: Service>(samples: Samples<S>, expected: Mistake) -> String {
    IS_CORRECT.set(true);
    samples.clone().updates(3).random_histories(200).check();

    IS_CORRECT.set(false);
    let began = Instant::now();
    let result = samples.find_mistake();

    let Err(Failure::Mistake(found)) = result else { panic!("it is not found: {result:?}") };
    println!("{} after {:?}: {found}", S::name(), began.elapsed());
    assert_eq!(found.mistake, expected, "{found}");
    found.to_string()
}

/// <https://github.com/basho/riak_dt/issues/98>: a counter has an entry for each author. A reset skips an
/// entry that has grown since its client saw it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Scores {
    counts: BTreeMap<u64, u64>,
    removed: BTreeMap<u64, u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum ScoreOp {
    Add { author: u64, nth: u64 },
    Reset(BTreeMap<u64, u64>),
}

impl Scores {
    fn add(&self, author: u64) -> ScoreOp {
        ScoreOp::Add { author, nth: self.counts.get(&author).unwrap_or(&0) + 1 }
    }
}

impl Service for Scores {
    type Op = ScoreOp;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, update: AppliedUpdate<'_, ScoreOp>) {
        match update.op {
            ScoreOp::Add { author, nth } => _ = self.counts.insert(*author, *nth),
            ScoreOp::Reset(seen) => {
                for (author, count) in seen {
                    if IS_CORRECT.get() || self.counts[author] == *count {
                        let removed = self.removed.entry(*author).or_default();
                        *removed = *count.max(removed);
                    }
                }
            }
        }
    }

    fn answer(&self, (): &()) -> u64 {
        self.counts.values().sum::<u64>() - self.removed.values().sum::<u64>()
    }

    fn samples() -> Samples<Self> {
        let operations =
            |scores: &Self, author| vec![scores.add(author), ScoreOp::Reset(scores.counts.clone())];
        Samples::new().operations_of(operations).queries([()])
    }
}

#[test]
fn scripts_find_a_reset_that_skips_a_grown_entry() {
    let report = report(Scores::samples().random_histories(0), Mistake::Commutativity);

    assert!(
        report.contains("by the client of a") && report.contains("Remove that condition"),
        "{report}"
    );
}

#[test]
fn random_histories_have_lasting_authors() {
    let report = report(Scores::samples().updates(1), Mistake::Commutativity);

    assert!(report.contains("by the client of a") && !report.contains("\n  d  "), "{report}");
}

#[test]
fn model_computes_operations_from_the_value() {
    let add = |scores: &Scores| Some(scores.add(0));
    let reset = |scores: &Scores| {
        (!scores.counts.is_empty()).then(|| ScoreOp::Reset(scores.counts.clone()))
    };
    let model =
        model("reset").client([]).then_update(add).then_update(add).client([]).then_update(reset);

    report(Samples::new().queries([()]).model(model), Mistake::Commutativity);
}

/// <https://github.com/prometheus/alertmanager/issues/1624>: a peer resurrects garbage-collected entries.
/// Here, a silence lasts ten days, but the tombstone of a lifted silence is kept for only one day.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Silences {
    now_ms: u64,
    /// The time of the last change of each silence, and whether it is lifted.
    all: BTreeMap<char, (u64, bool)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum SilenceOp {
    Silence(char),
    Lift(char),
}

const DAY_MS: u64 = 86_400_000;

thread_local! {
    static WRONG_TOMBSTONE_MS: Cell<u64> = const { Cell::new(DAY_MS) };
}

impl Service for Silences {
    type Op = SilenceOp;
    type Query = ();
    type Answer = Vec<char>;

    fn apply(&mut self, update: AppliedUpdate<'_, SilenceOp>) {
        let (SilenceOp::Silence(key) | SilenceOp::Lift(key)) = *update.op;
        self.now_ms = self.now_ms.max(update.time_ms);
        let entry = self.all.entry(key).or_default();
        *entry = (*entry).max((update.time_ms, matches!(update.op, SilenceOp::Lift(_))));

        let life_ms = |is_lifted| {
            if is_lifted && !IS_CORRECT.get() { WRONG_TOMBSTONE_MS.get() } else { 10 * DAY_MS }
        };
        self.all.retain(|_, (time_ms, is_lifted)| self.now_ms < *time_ms + life_ms(*is_lifted));
    }

    fn answer(&self, (): &()) -> Vec<char> {
        self.all.iter().filter(|(_, (_, is_lifted))| !is_lifted).map(|(key, _)| *key).collect()
    }

    fn samples() -> Samples<Self> {
        let operations =
            |_: &Self| vec![SilenceOp::Silence('x'), SilenceOp::Silence('y'), SilenceOp::Lift('x')];
        Samples::new().operations(operations).queries([()]).updates(3)
    }
}

#[test]
fn scripts_find_a_tombstone_that_goes_early() {
    for tombstone_ms in [DAY_MS, 10 * DAY_MS - 1] {
        WRONG_TOMBSTONE_MS.set(tombstone_ms);

        let report = report(Silences::samples().random_histories(0), Mistake::Commutativity);

        assert!(report.contains(" is made ") && report.contains("any delay"), "{report}");
    }
}

/// Scripts of one update cannot reveal the time limit, so the pauses in random histories must find it.
#[test]
fn random_pauses_find_a_tombstone_that_goes_early() {
    let result = Silences::samples().updates(1).find_mistake();

    assert_matches!(result, Err(Failure::Mistake(_)));
}

#[test]
fn named_duration_gets_its_scripts() {
    let samples =
        Scores::samples().durations([Duration::from_secs(90)]).updates(2).random_histories(0);

    let coverage = samples.check().to_string();

    assert!(coverage.contains("scripts with pauses of 1 min 30 s 1 ms"), "{coverage}");
}

#[test]
fn seed_selects_the_random_histories() {
    let found =
        |seed| Scores::samples().updates(1).seed(seed).find_mistake().unwrap_err().to_string();

    let reports = [1, 1, 2].map(found);

    assert!(reports[0] == reports[1] && reports[1] != reports[2], "{reports:#?}");
}

/// <https://github.com/cortexproject/cortex/issues/4461>: a member cannot be removed if its last heartbeat
/// has a time in the future. The replicas still converge, so only a property reveals the bug.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Member {
    time_ms: u64,
    has_left: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum MemberOp {
    Heartbeat,
    Forget { seen_ms: u64 },
}

impl Service for Member {
    type Op = MemberOp;
    type Query = ();
    type Answer = bool;

    fn apply(&mut self, update: AppliedUpdate<'_, MemberOp>) {
        let new = match *update.op {
            MemberOp::Heartbeat => (update.time_ms, false),
            MemberOp::Forget { seen_ms } if IS_CORRECT.get() => (update.time_ms.max(seen_ms), true),
            MemberOp::Forget { .. } => (update.time_ms, true),
        };
        (self.time_ms, self.has_left) = new.max((self.time_ms, self.has_left));
    }

    fn answer(&self, (): &()) -> bool {
        self.time_ms > 0 && !self.has_left
    }

    fn samples() -> Samples<Self> {
        let operations =
            |member: &Self| vec![MemberOp::Heartbeat, MemberOp::Forget { seen_ms: member.time_ms }];
        Samples::new().operations(operations).queries([()])
    }
}

#[test]
fn property_finds_a_removal_with_a_slow_clock() {
    let is_removed = |member: &Member, updates: &[Completed<MemberOp>]| {
        let heartbeats = || updates.iter().filter(|update| update.op == MemberOp::Heartbeat);
        let has_seen_all =
            |update: &Completed<_>| heartbeats().all(|heartbeat| update.has_seen(heartbeat));
        !(member.answer(&()) && updates.iter().any(has_seen_all))
    };
    let samples =
        Member::samples().finally("a `Forget` after all heartbeats removes the member", is_removed);

    let report = report(samples, Mistake::Finally);

    assert!(
        report.contains("but its time is") && report.contains("Clocks can be wrong"),
        "{report}"
    );
}

#[test]
fn dependency_on_clocks_is_noted_without_a_property() {
    let coverage = Member::samples().updates(2).random_histories(100).check();

    assert!(coverage.notes.concat().contains("depend on the clocks of clients"), "{coverage}");
    assert!(coverage.untried.concat().contains("whether the answers are right"), "{coverage}");
}

/// <https://github.com/automerge/automerge-swift/issues/64>: an increment is sent as the new total, so
/// concurrent increments are lost. The replicas still converge, so only a property reveals the bug.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Likes(Register<usize>, usize);

impl Service for Likes {
    /// The new total, as the client sees it.
    type Op = usize;
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, update: AppliedUpdate<'_, usize>) {
        if IS_CORRECT.get() { self.1 += 1 } else { self.0.set(update, *update.op) }
    }

    chinwag::data_fields!(0);

    fn answer(&self, (): &()) -> usize {
        self.0.latest().unwrap_or(&0) + self.1
    }
}

#[test]
fn property_finds_lost_increments() {
    let samples =
        Samples::new().operations(|likes: &Likes| vec![likes.answer(&()) + 1]).queries([()]);
    let samples =
        samples.finally("each like counts", |likes, updates| likes.answer(&()) == updates.len());

    let report = report(samples, Mistake::Finally);

    assert!(!report.contains("Remedy"), "{report}");
}

/// <https://github.com/akka/akka/issues/30753>: two concurrent moves create a cycle of folders, although the
/// replicas converge. The corrected version orders the moves by consensus, and skips a move that would close
/// a cycle.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Folders(BTreeMap<char, (u128, RequestId, char)>);

impl Folders {
    fn is_inside(&self, folder: char, outer: char) -> bool {
        let parent = |folder: &char| self.0.get(folder).map(|(.., parent)| *parent);
        let ancestors = std::iter::successors(parent(&folder), parent);
        ancestors.take(self.0.len()).any(|ancestor| ancestor == outer)
    }
}

impl Service for Folders {
    /// A folder with its new parent.
    type Op = (char, char);
    type Query = ();
    type Answer = Vec<(char, char)>;

    fn apply(&mut self, update: AppliedUpdate<'_, (char, char)>) {
        let (folder, parent) = *update.op;
        if IS_CORRECT.get() && self.is_inside(parent, folder) {
            return;
        }

        let new = (update.prev.weight(), update.id, parent);
        let entry = self.0.entry(folder).or_insert(new);
        *entry = new.max(*entry);
    }

    fn order(_: &(char, char)) -> Order {
        if IS_CORRECT.get() { Order::Forced } else { Order::Causal }
    }

    fn answer(&self, (): &()) -> Vec<(char, char)> {
        self.0.iter().map(|(folder, (.., parent))| (*folder, *parent)).collect()
    }
}

#[test]
fn property_finds_a_cycle_of_folders() {
    let moves = |folders: &Folders| {
        let all = [('x', 'y'), ('y', 'x'), ('x', '/')].into_iter();
        all.filter(|(folder, parent)| !folders.is_inside(*parent, *folder)).collect()
    };
    let samples = Samples::new().operations(moves).queries([()]);

    report(
        samples.always("no folder is inside itself", |folders| !folders.is_inside('x', 'x')),
        Mistake::Always,
    );
}

/// <https://github.com/pmcfadin/cqlite/issues/498>: a write and a deletion with equal times have no winner.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Column {
    time_ms: u64,
    is_deleted: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum ColumnOp {
    Put,
    Delete,
}

impl Service for Column {
    type Op = ColumnOp;
    type Query = ();
    type Answer = bool;

    fn apply(&mut self, update: AppliedUpdate<'_, ColumnOp>) {
        let is_deleted = *update.op == ColumnOp::Delete;
        let wins_tie = !IS_CORRECT.get() || is_deleted;
        if update.time_ms > self.time_ms || update.time_ms == self.time_ms && wins_tie {
            *self = Self { time_ms: update.time_ms, is_deleted };
        }
    }

    fn answer(&self, (): &()) -> bool {
        self.time_ms > 0 && !self.is_deleted
    }
}

#[test]
fn counterexample_names_equal_times() {
    let samples = Samples::<Column>::new().operations(|_| vec![ColumnOp::Put, ColumnOp::Delete]);

    let report = report(samples.queries([()]), Mistake::Commutativity);

    assert!(
        report.contains("a and b have the same time.") && report.contains("Equal times need"),
        "{report}"
    );
}

/// <https://github.com/Chat-Wane/LSEQ/issues/6>: two authors choose the same digits for their letters, and
/// the search for a position between these never ends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Sequence(BTreeSet<Position>);

/// Digits below [`BASE`], each with its author.
type Position = Vec<(u8, u64)>;

const BASE: u8 = 4;

/// The report of the checker's watchdog. Once it is set, the endless loop panics, so that the test can
/// continue.
static HANG: OnceLock<Counterexample> = OnceLock::new();

impl Service for Sequence {
    /// The author, and the neighbours of the new letter.
    type Op = (u64, Position, Option<Position>);
    type Query = ();
    type Answer = BTreeSet<Position>;

    fn apply(&mut self, update: AppliedUpdate<'_, Self::Op>) {
        let (author, left, mut right) = update.op.clone();
        let mut new = Vec::new();
        loop {
            let low = left.get(new.len()).copied().unwrap_or_default();
            let high = right
                .as_ref()
                .map_or((BASE, 0), |right| right.get(new.len()).copied().unwrap_or_default());
            if low.0 + 1 < high.0 {
                new.push((low.0 + 1, author));
                self.0.insert(new);
                return;
            }

            new.push(low);
            right = right.filter(|_| if IS_CORRECT.get() { low == high } else { low.0 == high.0 });

            if new.len() > 100 {
                assert!(HANG.get().is_none(), "the watchdog has seen the loop");
                thread::sleep(Duration::from_millis(10));
            }
        }
    }

    fn answer(&self, (): &()) -> BTreeSet<Position> {
        self.0.clone()
    }

    fn samples() -> Samples<Self> {
        let behind_first = |text: &Self, author| {
            let mut positions = text.0.iter().cloned();
            vec![(author, positions.next().unwrap_or_default(), positions.next())]
        };
        Samples::new().operations_of(behind_first).queries([()]).updates(3)
    }
}

#[test]
fn endless_loop_is_reported() {
    IS_CORRECT.set(true);
    Sequence::samples().random_histories(200).check();

    IS_CORRECT.set(false);
    let service = ServiceVTable::for_service::<Sequence>();
    let options = Options { on_hang: Some(&|found| _ = HANG.set(found)), ..Options::default() };

    service.scope(|| chinwag_service::check::check(service.samples(), options)).unwrap_err();

    let found = HANG.get().expect("the watchdog has reported the call");
    println!("{found}");
    assert_eq!((found.mistake, found.updates.len()), (Mistake::Hang, 3), "{found}");
    assert!(found.to_string().contains("In the last step, `apply` has not returned"), "{found}");
}
