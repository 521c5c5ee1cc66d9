//! Tests that the service checker (`chinwag::testing`) finds typical mistakes in a user's service, and passes
//! a correct one. From the service's sample operations, the checker builds short *scripts* that it explores
//! exhaustively, and longer *random histories*.
//!
//! Most mistakes are seeded into a single service, [`Inventory`], and selected by a thread-local switch,
//! because each additional service takes seconds to compile.

use chinwag::{
    AppliedUpdate, Keys, MigrateFrom, Migrations, Order, ReplicaId, Service,
    crdt::{Data, Expiring, Expiry, Register},
    testing::{Check, Cluster, Completed, Request, Samples, model},
};
use chinwag_service::check::{Failure, Mistake};
use serde::{Deserialize, Serialize};
use std::{
    assert_matches,
    cell::Cell,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    hash::{BuildHasher, RandomState},
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Instant, UNIX_EPOCH},
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    Assignment,
    FloatSum,
    ClockInSeconds,
    ClockInDays,
    ClockInCondition,
    RandomNumber,
    Overflow,
    ExpectAfterRemoval,
    AnswerOnInitialValue,
    NoMergeDuplicate,
    IgnoresSoFar,
    SeatByCount,
    ForcedReset,
    HashOrderInOperation,
    HashOrderInAnswer,
    SkippedField,
    MigrationFactor,
    LastWriterWithoutTieBreak,
    SendableDecision,
    DeclinesEverything,
    RefusalWithEffect,
    WrongConcern,
    DropsTombstone,
    ReadsLastOfSoFar,
    CausalReservation,
    CausalSale,
    FenceWithEffect,
    CausalFence,
    TimeLimit,
    ClockInLaterOperation,
    WrongKeys,
    WrongOldAnswer,
    LostCache,
    HiddenAssignment,
    ForcedExpiry,
    SendableExpiry,
    ExpiryRemovesConcurrent,
    MigrationDropsExpiries,
    TenOrders,
    WinnerByClient,
    ElapsedTime,
    ForgottenOldVariant,
    ModelOfOldVersion,
}

thread_local! {
    static BUG: Cell<Bug> = const { Cell::new(Bug::None) };
}

/// Returns whether this seeded bug is switched on.
fn has(bug: Bug) -> bool {
    BUG.get() == bug
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Inventory {
    stock: i64,
    price: Register<u32>,
    plain_price: (u64, u32),
    weight: f64,
    touched: u64,
    small: u8,
    items: HashMap<String, u32>,
    removed: HashSet<String>,
    tags: BTreeSet<String>,
    seats: BTreeMap<u8, String>,
    refusals: u8,
    #[serde(skip_serializing_if = "is_skipped", default)]
    orders: u32,
    /// No query shows this field.
    hidden: u32,
    #[serde(skip)]
    cache: Cache,
}

/// Data that are neither stored nor compared.
#[derive(Clone, Debug, Default)]
struct Cache(i64);

impl PartialEq for Cache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

fn is_skipped(_: &u32) -> bool {
    has(Bug::SkippedField)
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Op {
    Restock(i64),
    SetPrice(u32),
    Weigh(f64),
    Touch,
    Count(u8),
    Create(String),
    Use(String),
    Remove(String),
    Tag(HashMap<String, u8>),
    Reset,
    Reserve(String),
    Reserved(u8, String),
    SoldOut,
    Release(u8),
    Nothing,
}

/// The number of seats.
const SEATS: u8 = 2;

impl Service for Inventory {
    const VERSION: u32 = 2;
    type Op = Op;
    type Query = ();
    /// The numbers, the weight, the items, the tags and the seats.
    type Answer = (Vec<i64>, f64, Vec<(String, u32)>, HashSet<String>, BTreeMap<u8, String>);

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        let clock = || UNIX_EPOCH.elapsed().unwrap().as_secs();
        match update.op {
            Op::Restock(pieces) if has(Bug::LostCache) => {
                self.cache.0 += pieces;
                self.stock = self.cache.0;
            }
            Op::Restock(_) if has(Bug::TenOrders) && self.orders == 10 => {}
            Op::Restock(pieces) => {
                self.stock += pieces;
                self.orders += 1;
            }
            Op::SetPrice(price) if has(Bug::Assignment) => self.plain_price.1 = *price,
            Op::SetPrice(price) if has(Bug::LastWriterWithoutTieBreak) => {
                if update.time_ms > self.plain_price.0 {
                    self.plain_price = (update.time_ms, *price);
                }
            }
            Op::SetPrice(price) if has(Bug::WinnerByClient) => {
                self.plain_price = self.plain_price.max((update.id.client.0, *price));
            }
            Op::SetPrice(price) if has(Bug::HiddenAssignment) => self.hidden = *price,
            Op::SetPrice(price) => self.price.set(update, *price),
            Op::Weigh(weight) if has(Bug::FloatSum) => self.weight += weight,
            Op::Weigh(weight) => self.weight = self.weight.max(*weight),
            Op::Touch if has(Bug::ElapsedTime) => {
                self.touched += update.time_ms.strict_sub(self.touched)
            }
            Op::Touch => {
                self.orders +=
                    u32::from(has(Bug::TimeLimit) && self.touched < update.time_ms + 86_400_000);
                self.touched = self.touched.max(match BUG.get() {
                    Bug::ClockInSeconds => clock() % 1_000,
                    Bug::ClockInDays => clock() / 86_400,
                    Bug::ClockInCondition => (clock() * 1_000 < update.time_ms + 60_000).into(),
                    Bug::RandomNumber => RandomState::new().hash_one(0) % 2,
                    _ => update.time_ms,
                });
            }
            Op::Count(more) if has(Bug::Overflow) => self.small = self.small.strict_add(*more),
            Op::Count(more) => self.small = self.small.wrapping_add(*more),
            Op::Create(item) if !self.removed.contains(item) => {
                self.items.entry(item.clone()).or_default();
            }
            Op::Use(item) if has(Bug::ExpectAfterRemoval) => {
                *self.items.get_mut(item).expect("it exists") += 1
            }
            Op::Use(_) if has(Bug::ClockInLaterOperation) => self.touched = clock() / 86_400,
            Op::Use(item) => drop(self.items.entry(item.clone()).and_modify(|uses| *uses += 1)),
            Op::Remove(item) => {
                self.items.remove(item);
                self.removed.insert(item.clone());
            }
            Op::Tag(tags) if has(Bug::HashOrderInOperation) => {
                self.tags.extend(tags.keys().next().cloned())
            }
            Op::Tag(tags) => self.tags.extend(tags.keys().min().cloned()),
            Op::Reset => self.stock = 0,
            Op::Reserved(seat, guest) => drop(self.seats.insert(*seat, guest.clone())),
            Op::Release(seat) => drop(self.seats.remove(seat)),
            Op::SoldOut => self.refusals += u8::from(has(Bug::RefusalWithEffect)),
            Op::Nothing => self.refusals += u8::from(has(Bug::FenceWithEffect)),
            Op::Create(_) | Op::Reserve(_) => {}
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Op>) {
        if !has(Bug::NoMergeDuplicate) {
            self.price.merge_duplicate(update.id, update.ts);
        }
    }

    fn settled(&mut self, _: &chinwag::Timestamp) {
        self.removed.retain(|_| !has(Bug::DropsTombstone));
    }

    fn order(op: &Op) -> Order {
        match op {
            Op::Reserve(_) if has(Bug::CausalReservation) => Order::Causal,
            Op::Nothing if has(Bug::CausalFence) => Order::Causal,
            Op::Reset if !has(Bug::ForcedReset) => Order::Immediate,
            Op::Reset | Op::Reserve(_) | Op::Release(_) | Op::Nothing => Order::Forced,
            _ => Order::Causal,
        }
    }

    fn decide(&self, so_far: &[Op], op: &Op) -> Op {
        if has(Bug::CausalSale) && matches!(op, Op::Restock(pieces) if self.stock + pieces < 0) {
            return Op::SoldOut;
        }

        let Op::Reserve(guest) = op else { return op.clone() };
        let skipped = if has(Bug::ReadsLastOfSoFar) { so_far.len().saturating_sub(1) } else { 0 };
        let so_far = &so_far[skipped..];
        let is_taken = |seat: &u8| {
            let is_given = |op: &Op| matches!(op, Op::Reserved(given, _) if given == seat);
            self.seats.contains_key(seat) || so_far.iter().any(is_given) && !has(Bug::IgnoresSoFar)
        };

        let free = if has(Bug::DeclinesEverything) {
            None
        } else {
            (0..SEATS).find(|seat| !is_taken(seat))
        };
        let counted = || (0..SEATS).filter(is_taken).count() as u8;
        let seat = free.map(|free| if has(Bug::SeatByCount) { counted() } else { free });
        seat.map_or(Op::SoldOut, |seat| Op::Reserved(seat, guest.clone()))
    }

    fn refusal(decided: &Op) -> Option<String> {
        (*decided == Op::SoldOut).then(|| "no seat is free".into())
    }

    fn is_decision(op: &Op) -> bool {
        matches!(op, Op::Reserved(..) | Op::SoldOut) && !has(Bug::SendableDecision)
    }

    fn fence() -> Option<Op> {
        Some(Op::Nothing)
    }

    fn keys_of_update(_: &Op) -> Vec<Keys<'_>> {
        if has(Bug::WrongKeys) { Vec::new() } else { vec![Keys::ALL] }
    }

    fn concerns(op: &Op, (): &()) -> Option<bool> {
        (has(Bug::WrongConcern) && *op == Op::Touch).then_some(false)
    }

    fn answer(&self, (): &()) -> Self::Answer {
        let average =
            if has(Bug::AnswerOnInitialValue) { self.stock / i64::from(self.orders) } else { 0 };
        let mut numbers = vec![self.stock, average, self.orders.into(), self.plain_price.1.into()];
        numbers.extend([self.touched as i64, self.small.into(), self.refusals.into()]);
        numbers.extend(self.price.values().map(|price| i64::from(*price)));

        let mut items: Vec<_> = self.items.clone().into_iter().collect();
        if !has(Bug::HashOrderInAnswer) {
            items.sort();
        }

        (numbers, self.weight, items, self.tags.iter().cloned().collect(), self.seats.clone())
    }

    fn migrations() -> Migrations<Self> {
        chinwag::migrations_from::<Dozens, _>()
    }

    /// Each test adds a few of the operations.
    fn samples() -> Samples<Self> {
        Samples::new().queries([()]).excluding_others()
    }
}

/// Version 1 of [`Inventory`]. It counts the stock in dozens, and the number of orders.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Dozens(i64, u32);

impl Service for Dozens {
    type Op = i64;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, update: AppliedUpdate<'_, i64>) {
        *self = Self(self.0 + update.op, self.1 + 1);
    }

    fn answer(&self, (): &()) -> i64 {
        self.0
    }

    fn samples() -> Samples<Self> {
        let large = model("large").client([Request::Update(1_000)]);
        Samples::new().operations(|_| vec![1]).queries([()]).model(large)
    }
}

impl MigrateFrom<Dozens> for Inventory {
    fn migrate_value(old: Dozens) -> Self {
        Self { stock: old.0 * 12, orders: old.1, ..Self::default() }
    }

    fn migrate_op(dozens: i64) -> Op {
        Op::Restock(if has(Bug::MigrationFactor) || has(Bug::ModelOfOldVersion) && dozens > 1 {
            dozens
        } else {
            dozens * 12
        })
    }

    fn migrate_query((): ()) -> Option<()> {
        Some(())
    }

    fn migrate_answer((numbers, ..): Self::Answer) -> Option<i64> {
        Some(if has(Bug::WrongOldAnswer) { numbers[0] } else { numbers[0] / 12 })
    }
}

type Operations = fn(&Inventory) -> Vec<Op>;

fn numbers(_: &Inventory) -> Vec<Op> {
    vec![Op::Restock(5), Op::Reset, Op::Touch, Op::Count(100)]
}

fn prices(_: &Inventory) -> Vec<Op> {
    vec![Op::SetPrice(2), Op::SetPrice(1)]
}

fn weights(_: &Inventory) -> Vec<Op> {
    [0.1, 0.2, 0.3].map(Op::Weigh).into()
}

fn items(inventory: &Inventory) -> Vec<Op> {
    let changes =
        inventory.items.keys().flat_map(|item| [Op::Use(item.clone()), Op::Remove(item.clone())]);
    changes.chain(["nail", "screw"].map(|item| Op::Create(item.into()))).collect()
}

fn tags(_: &Inventory) -> Vec<Op> {
    [["red", "new"], ["old", "blue"]]
        .map(|tags| Op::Tag(tags.map(|tag| (tag.into(), 1)).into()))
        .into()
}

fn seats(inventory: &Inventory) -> Vec<Op> {
    let releases = inventory.seats.keys().copied().map(Op::Release);
    [Op::Reserve("ann".into()), Op::Reserve("bob".into())].into_iter().chain(releases).collect()
}

fn samples(operations: Operations) -> Samples<Inventory> {
    Inventory::samples().operations(operations).updates(3).random_histories(3)
}

/// Returns the kind of mistake that the checker finds, and asserts that its report fits on a screen.
fn mistake_in(samples: Samples<Inventory>) -> Mistake {
    let began = Instant::now();
    let Err(Failure::Mistake(found)) = samples.find_mistake() else {
        panic!("{:?} is not found", BUG.get())
    };
    println!("{:?}, after {:?}: {found}\n", BUG.get(), began.elapsed());
    assert!(found.to_string().lines().count() <= 22, "{found}");
    found.mistake
}

#[test]
fn each_mistake_is_found_and_named() {
    let cases: [(Bug, Operations, Mistake); 31] = [
        (Bug::Assignment, prices, Mistake::Commutativity),
        (Bug::FloatSum, weights, Mistake::Commutativity),
        (Bug::ClockInSeconds, numbers, Mistake::Determinism),
        (Bug::ClockInDays, numbers, Mistake::Clock),
        (Bug::ClockInCondition, numbers, Mistake::Clock),
        (Bug::RandomNumber, numbers, Mistake::Determinism),
        (Bug::Overflow, numbers, Mistake::Panic),
        (Bug::ExpectAfterRemoval, items, Mistake::Panic),
        (Bug::AnswerOnInitialValue, numbers, Mistake::Panic),
        (Bug::NoMergeDuplicate, prices, Mistake::Duplicate),
        (Bug::IgnoresSoFar, seats, Mistake::EarlierDecisions),
        (Bug::ForcedReset, numbers, Mistake::ForcedCommutativity),
        (Bug::HashOrderInOperation, tags, Mistake::Determinism),
        (Bug::HashOrderInAnswer, items, Mistake::AnswerDeterminism),
        (Bug::SkippedField, numbers, Mistake::Storage),
        (Bug::MigrationFactor, prices, Mistake::Migration),
        (Bug::LastWriterWithoutTieBreak, prices, Mistake::Commutativity),
        (Bug::SendableDecision, seats, Mistake::SendableDecision),
        (Bug::DeclinesEverything, seats, Mistake::NothingAccepted),
        (Bug::RefusalWithEffect, seats, Mistake::DeclinedEffect),
        (Bug::WrongConcern, numbers, Mistake::Subscription),
        (Bug::DropsTombstone, items, Mistake::Settled),
        (Bug::ReadsLastOfSoFar, seats, Mistake::EarlierDecisions),
        (Bug::CausalReservation, seats, Mistake::UnusedDecision),
        (Bug::CausalSale, |_| vec![Op::Restock(-1), Op::Restock(1)], Mistake::UnusedDecision),
        (Bug::FenceWithEffect, prices, Mistake::DeclinedEffect),
        (Bug::TimeLimit, numbers, Mistake::Commutativity),
        (Bug::WrongKeys, prices, Mistake::Subscription),
        (Bug::ModelOfOldVersion, prices, Mistake::Migration),
        (Bug::WrongOldAnswer, prices, Mistake::Migration),
        (Bug::LostCache, |_| vec![Op::Restock(1)], Mistake::Storage),
    ];

    let found = cases.map(|(bug, operations, _)| {
        BUG.set(bug);
        (bug, mistake_in(samples(operations)))
    });

    assert_eq!(found, cases.map(|(bug, _, mistake)| (bug, mistake)));
}

#[test]
fn correct_service_with_hash_maps_and_floats_passes() {
    assert_inventory_passes(2);
}

#[test]
#[ignore = "slow"]
fn correct_service_passes_longer_scripts() {
    assert_inventory_passes(3);
}

fn assert_inventory_passes(updates: usize) {
    for operations in [numbers, prices, weights, items, tags, seats] {
        assert_eq!(samples(operations).updates(updates).check().notes, Vec::<String>::new());
    }
}

#[test]
fn clock_is_found_among_many_operations() {
    let operations =
        |inventory: &Inventory| (0..12).map(Op::Count).chain(items(inventory)).collect();
    BUG.set(Bug::ClockInLaterOperation);

    assert_eq!(mistake_in(samples(operations).updates(2)), Mistake::Clock);
}

#[test]
fn counterexample_names_a_pause_that_matters() {
    BUG.set(Bug::TimeLimit);

    let reason = samples(|_| vec![Op::Touch]).find_mistake().unwrap_err().to_string();

    assert!(reason.contains("b is made 1000 days 1 s after a."), "{reason}");
}

#[test]
fn remedy_fits_the_cause() {
    let cases: [(_, Operations, _); 6] = [
        (Bug::Assignment, prices, "overwrites the other one"),
        (Bug::FloatSum, weights, "Add integers"),
        (Bug::LastWriterWithoutTieBreak, prices, "Equal times"),
        (Bug::ElapsedTime, numbers, "an earlier time"),
        (Bug::Overflow, numbers, "wrapping arithmetic"),
        (Bug::ExpectAfterRemoval, items, "a missing entry"),
    ];

    for (bug, operations, expected) in cases {
        BUG.set(bug);
        let reason = samples(operations).find_mistake().unwrap_err().to_string();

        assert!(reason.replace('\n', " ").contains(expected), "{reason}");
    }
}

#[test]
fn counterexample_shows_the_part_of_the_values_that_differs() {
    BUG.set(Bug::Assignment);

    let Err(Failure::Mistake(found)) = samples(prices).find_mistake() else { panic!("it passes") };

    let values = &found.observations[found.observations.len() - 2..];
    assert!(
        values.iter().all(|line| line.contains("plain_price") && !line.contains("seats")),
        "{found}"
    );
    assert_eq!(format!("{found:#}").matches("seats").count(), 4, "{found:#}");
}

#[test]
fn variant_without_a_run_fails_unless_it_is_excluded() {
    let all = |inventory: &Inventory| {
        [numbers, prices, weights, items, seats].iter().flat_map(|list| list(inventory)).collect()
    };
    let samples = Samples::new().operations(all).queries([()]).updates(1).random_histories(100);

    let forgotten = samples.clone().find_mistake();
    let excluded = samples.excluding(["Tag"]).check();

    assert_matches!(&forgotten, Err(Failure::Untried { variants: names, .. }) if names == &["Tag"]);
    assert_eq!(excluded.untried[0], "the variants Tag");
}

/// The reference is a plain sequential implementation. It agrees about prices, but not about items, because
/// only the reference lets a removed item be created again.
#[test]
fn reference_judges_only_histories_without_concurrency() {
    let with_reference = |operations| {
        let apply = |plain: &mut Inventory, update: &Completed<Op>| match &update.op {
            Op::SetPrice(price) => plain.plain_price.1 = *price,
            Op::Create(item) => _ = plain.items.entry(item.clone()).or_default(),
            Op::Use(item) => *plain.items.entry(item.clone()).or_default() += 1,
            Op::Remove(item) => _ = plain.items.remove(item),
            Op::Restock(pieces) => {
                (plain.stock, plain.orders) = (plain.stock + pieces, plain.orders + 1)
            }
            _ => {}
        };

        let answer = |plain: &Inventory, (): &()| {
            let mut answer = Inventory { plain_price: (0, 0), ..plain.clone() }.answer(&());
            answer.0.extend(Some(i64::from(plain.plain_price.1)).filter(|price| *price > 0));
            answer
        };

        samples(operations).reference(apply, answer)
    };

    with_reference(prices).check();

    assert_eq!(mistake_in(with_reference(items)), Mistake::Reference);
}

#[test]
fn dependency_on_identifiers_is_noted() {
    BUG.set(Bug::WinnerByClient);

    let coverage = samples(prices).updates(1).random_histories(50).check();

    assert!(coverage.notes.concat().contains("the identifiers of clients"), "{coverage}");
}

#[test]
fn random_histories_have_wrong_clocks() {
    let has_rising_times = |_: &Inventory, all: &[Completed<Op>]| {
        all.iter().all(|a| all.iter().all(|b| !b.has_seen(a) || a.time_ms <= b.time_ms))
    };
    let samples = samples(prices).updates(1).random_histories(50);

    assert_eq!(mistake_in(samples.finally("times rise", has_rising_times)), Mistake::Finally);
}

#[test]
fn long_history_finds_a_limit_of_ten() {
    BUG.set(Bug::TenOrders);
    let samples = samples(|_| vec![Op::Restock(1), Op::Restock(2)]).random_histories(300);

    let Err(Failure::Mistake(found)) = samples.find_mistake() else { panic!("it passes") };

    assert_eq!(found.updates.len(), 11, "{found}");
}

#[test]
fn causal_fence_is_refused() {
    BUG.set(Bug::CausalFence);

    let reason = samples(prices).find_mistake().unwrap_err().to_string();

    assert!(reason.contains("the fence Nothing is causal"), "{reason}");
}

#[test]
fn difference_that_no_query_shows_is_a_mistake() {
    BUG.set(Bug::HiddenAssignment);
    let samples = || samples(|_| vec![Op::SetPrice(1), Op::SetPrice(2), Op::Touch]);

    // Scripts of one update cannot reorder anything, so in the second case a random history must find the
    // bug.
    for samples in [samples().updates(2), samples().updates(1).random_histories(20)] {
        let report = samples.find_mistake().unwrap_err().to_string();

        assert!(report.starts_with(Mistake::Divergence.title()), "{report}");
        for part in ["hidden: 1", "hidden: 2", "`Service::comparable`"] {
            assert!(report.contains(part), "{report}");
        }
    }
}

#[test]
fn cluster_reports_replicas_that_differ() {
    for (bug, expected) in [(Bug::Assignment, "rm0 answers"), (Bug::HiddenAssignment, "rm0 has")] {
        BUG.set(bug);
        let cluster = Cluster::<Inventory>::new(2);
        cluster.isolate(0);
        for replica in 0..2 {
            cluster.client_at(replica).update(Op::SetPrice(replica.into())).unwrap();
        }
        cluster.heal();

        let panic = catch_unwind(AssertUnwindSafe(|| cluster.assert_converged())).unwrap_err();

        let reason = panic.downcast::<String>().unwrap();
        assert!(reason.contains(expected), "{reason}");
    }
}

/// The first client of replica `n` has the number `n`, so the prices show where the writes were made.
#[test]
fn scripts_have_clients_at_three_replicas() {
    samples(prices)
        .operations_of(|_, client| vec![Op::SetPrice(client as u32)])
        .sometimes("three writes are concurrent", |inventory| {
            inventory.price.values().eq(&[0, 1, 2])
        })
        .check();
}

#[test]
fn model_has_its_properties_and_those_of_the_samples() {
    let restock = || model("restock").client([Request::Update(Op::Restock(1))]);
    let is_empty = |inventory: &Inventory| inventory.stock == 0;
    let is_full = |inventory: &Inventory| inventory.stock > 1;

    let found = [
        Inventory::samples().model(restock()).always("is empty", is_empty),
        Inventory::samples().model(restock().sometimes("is full", is_full)),
    ];

    assert_eq!(found.map(mistake_in), [Mistake::Always, Mistake::Sometimes]);
}

#[test]
fn update_of_a_model_depends_on_an_earlier_query() {
    model("reader")
        .client([Op::SetPrice(1), Op::Count(1)].map(Request::Update))
        .client([Request::Query(()), Request::Update(Op::SetPrice(2))])
        .sometimes("the first price is replaced", |inventory: &Inventory| {
            inventory.small == 1 && inventory.price.values().eq(&[2])
        })
        .check();
}

#[test]
fn value_with_a_nan_passes() {
    let operations =
        |_: &Inventory| vec![Op::Weigh(f64::NAN), Op::SetPrice(1), Op::Create("nail".into())];
    BUG.set(Bug::FloatSum);

    samples(operations).check();
}

/// The mistake needs four updates: two reservations, a release of the first seat, and a further reservation.
#[test]
fn random_histories_find_a_longer_mistake() {
    let operations = |inventory: &Inventory| {
        [numbers, prices, seats].iter().flat_map(|list| list(inventory)).collect()
    };
    let is_free_when_given = |_: &Inventory, all: &[Completed<Op>]| {
        let mut taken = BTreeSet::new();
        all.iter().all(|update| match &update.outcome {
            Ok(Op::Reserved(seat, _)) => taken.insert(*seat),
            Ok(Op::Release(seat)) => taken.remove(seat) || !taken.contains(seat),
            _ => true,
        })
    };

    let mut samples =
        samples(operations).updates(2).finally("no seat is given twice", is_free_when_given);
    samples.settings.random_histories = None;
    BUG.set(Bug::SeatByCount);

    let Err(Failure::Mistake(found)) = samples.find_mistake() else {
        panic!("no mistake is found")
    };

    assert_eq!((found.mistake, found.updates.len()), (Mistake::Finally, 4), "{found}");
}

/// Scripts of one update are too short for these bugs, so each counterexample comes from a random history.
#[test]
fn random_history_shrinks_to_the_shortest_script() {
    let operations = |inventory: &Inventory| {
        [numbers, prices, items, seats].iter().flat_map(|list| list(inventory)).collect()
    };
    let cases = [
        (Bug::Assignment, 2),
        (Bug::NoMergeDuplicate, 3),
        (Bug::ExpectAfterRemoval, 3),
        (Bug::ForcedReset, 2),
    ];

    let lengths = cases.map(|(bug, _)| {
        BUG.set(bug);
        let found = samples(operations).updates(1).random_histories(300).find_mistake();
        let Err(Failure::Mistake(found)) = found else { panic!("{bug:?}: {found:?}") };
        eprintln!("{found}");
        (bug, found.updates.len())
    });

    assert_eq!(lengths, cases);
}

#[test]
fn each_kind_of_property_can_fail() {
    let is_each_served =
        |_: &Inventory, all: &[Completed<Op>]| all.iter().all(|update| update.outcome.is_ok());

    let found = [
        samples(numbers).always("is not empty", |inventory| inventory.orders > 0),
        samples(seats).sometimes("is overbooked", |inventory| inventory.seats.len() > SEATS.into()),
        samples(seats).finally("each guest has a seat", is_each_served),
    ];

    assert_eq!(found.map(mistake_in), [Mistake::Always, Mistake::Sometimes, Mistake::Finally]);
}

#[test]
fn model_judges_only_its_ends_with_finally() {
    let reserve = |guest: &str| [Request::Update(Op::Reserve(guest.into()))];
    let guests = ["ann", "bob", "eve"]
        .into_iter()
        .fold(model("guests"), |all, guest| all.client(reserve(guest)));

    let coverage = guests
        .sometimes("eve is first", |inventory: &Inventory| {
            inventory.seats.get(&0).is_some_and(|guest| guest == "eve")
        })
        .finally("one guest has no seat", |_, all| {
            all.iter().filter(|update| update.outcome.is_err()).count() == 1
        })
        .check();

    assert_eq!(coverage.searches.iter().map(|search| search.updates).collect::<Vec<_>>(), [3]);
}

#[test]
fn description_with_nothing_to_compare_is_refused() {
    let cases = [
        (Samples::new(), "has no samples"),
        (Samples::new().operations(prices), "have no query"),
        (samples(|_| Vec::new()), "no operation for a client"),
        (samples(|_| vec![Op::Restock(0), Op::SoldOut]), "no client can send the sample SoldOut"),
        (samples(|_| vec![Op::Weigh(-1.0)]), "nothing to compare"),
        (Inventory::samples().model(model("idle").client([]).then_update(|_| None)), "to its end"),
        (Samples::new().model(model("blind").client([Request::Update(Op::Touch)])), "has no query"),
    ];

    for (samples, expected) in cases {
        let found = samples.find_mistake();

        assert_matches!(&found, Err(Failure::Description(reason)) if reason.contains(expected));
    }
}

/// A service that stores who is in a room, until that report expires. The migration to version 2 adds 100 to
/// each person's number.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Room<const VERSION: u32 = 1>(Expiring<u8>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum RoomOp {
    Report(u8),
    Leave,
    Expire(Expiry),
}

impl MigrateFrom<Room> for Room<2> {
    fn migrate_value(old: Room) -> Self {
        Self(old.0.map_values(|person| person + 100))
    }

    fn migrate_op(old: RoomOp) -> RoomOp {
        match old {
            RoomOp::Report(person) => RoomOp::Report(person + 100),
            RoomOp::Expire(expiry) if has(Bug::MigrationDropsExpiries) => {
                RoomOp::Expire(Expiry { expired: Vec::new(), ..expiry })
            }
            other => other,
        }
    }
}

impl<const VERSION: u32> Service for Room<VERSION> {
    const VERSION: u32 = VERSION;
    type Op = RoomOp;
    type Query = ();
    type Answer = Option<u8>;

    fn apply(&mut self, update: AppliedUpdate<'_, RoomOp>) {
        match update.op {
            RoomOp::Report(person) => self.0.set(update, String::new(), *person, Some(30_000)),
            RoomOp::Leave => self.0.remove(update, &String::new()),
            RoomOp::Expire(_) if has(Bug::ExpiryRemovesConcurrent) => *self = Self::default(),
            RoomOp::Expire(expiry) => self.0.expire(update, expiry),
        }
    }

    chinwag::data_fields!(0);

    fn expiry(&self, now_ms: u64) -> Option<RoomOp> {
        self.0.expiry(now_ms).map(RoomOp::Expire)
    }

    fn is_decision(op: &RoomOp) -> bool {
        matches!(op, RoomOp::Expire(_)) && !has(Bug::SendableExpiry)
    }

    fn order(op: &RoomOp) -> Order {
        let is_forced = matches!(op, RoomOp::Expire(_)) && has(Bug::ForcedExpiry);
        if is_forced { Order::Forced } else { Order::Causal }
    }

    fn answer(&self, (): &()) -> Option<u8> {
        self.0.get(&String::new())
    }

    fn migrations() -> Migrations<Self> {
        Migrations::new(chinwag::migrations_from::<Room, Room<2>>().last.filter(|_| VERSION == 2))
    }

    fn samples() -> Samples<Self> {
        let reports = |_: &Self| vec![RoomOp::Report(1), RoomOp::Report(2)];
        let is_forgotten = VERSION == 1 && has(Bug::ForgottenOldVariant);
        let leaving = move |room: &Self| {
            [reports(room), vec![RoomOp::Leave; usize::from(!is_forgotten)]].concat()
        };
        Samples::new().operations(leaving).queries([()])
    }
}

#[test]
fn migration_meets_expiries_in_scripts_and_in_random_histories() {
    assert_migration_meets_expiries([(2, 0), (1, 10)]);
}

#[test]
#[ignore = "slow"]
fn migration_meets_expiries_in_longer_searches() {
    assert_migration_meets_expiries([(3, 0), (1, 100)]);
}

fn assert_migration_meets_expiries(searches: [(usize, u64); 2]) {
    for (updates, histories) in searches {
        let samples = || Room::<2>::samples().updates(updates).random_histories(histories);
        BUG.set(Bug::None);
        samples().check();
        BUG.set(Bug::MigrationDropsExpiries);

        let reason = samples().find_mistake().unwrap_err().to_string();

        assert!(reason.contains(Mistake::Migration.title()), "{reason}");
    }
}

#[test]
fn migration_needs_all_variants_of_the_earlier_version() {
    BUG.set(Bug::ForgottenOldVariant);

    let reason = Room::<2>::samples().updates(2).random_histories(0).find_mistake().unwrap_err();

    assert!(reason.to_string().contains("the variants Leave of version 1"), "{reason}");
}

#[test]
fn mistakes_with_expiries_are_found() {
    let found = |bug| {
        BUG.set(bug);
        let samples = Room::<1>::samples().updates(3).random_histories(3);
        samples.find_mistake().map(drop).map_err(|failure| failure.to_string())
    };

    assert_eq!(found(Bug::None), Ok(()));
    assert!(found(Bug::ForcedExpiry).unwrap_err().contains("Order::Causal"));
    assert!(found(Bug::SendableExpiry).unwrap_err().contains("a client could send the expiry"));
    let reason = found(Bug::ExpiryRemovesConcurrent).unwrap_err();
    assert!(reason.contains(Mistake::Commutativity.title()), "{reason}");
}

/// A service whose answer depends on the order of its updates, but for only one order of five updates. The
/// search always begins with the order in which rm0 recorded them, so it has to try others to find the bug.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Keypad(Vec<(u8, u64)>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Panel {
    digits: usize,
    is_open: bool,
    #[serde(skip)]
    has_zero: bool,
}

impl Service for Keypad {
    type Op = u8;
    type Query = ();
    type Answer = Panel;

    fn apply(&mut self, update: AppliedUpdate<'_, u8>) {
        self.0.push((*update.op, update.ts.get(ReplicaId(0))));
    }

    fn answer(&self, (): &()) -> Panel {
        let is_open = self.0 == [(3, 3), (1, 1), (5, 5), (2, 2), (4, 4)];
        Panel {
            digits: self.0.len(),
            is_open,
            has_zero: self.0.iter().any(|(digit, _)| *digit == 0),
        }
    }
}

/// Checks a model with one client for each digit, and returns the report of the mistake.
fn report_on_keypad(digits: &[u8]) -> String {
    let clients = digits.iter().map(|digit| [Request::Update(*digit), Request::Query(())]);
    let model = clients.fold(model("digits"), |model, client| model.client(client));
    Samples::<Keypad>::new().model(model).find_mistake().unwrap_err().to_string()
}

#[test]
fn one_wrong_order_of_five_updates_is_found() {
    let report = report_on_keypad(&[1, 2, 3, 4, 5]);

    assert!(report.contains(Mistake::Commutativity.title()), "{report}");
}

#[test]
fn answer_that_changes_in_a_message_is_found() {
    let report = report_on_keypad(&[0]);

    assert!(report.contains(Mistake::Storage.title()), "{report}");
}

/// A service whose `==` ignores the case of its text, which concurrent updates overwrite.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Title(String);

impl PartialEq for Title {
    fn eq(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }
}

impl Service for Title {
    type Op = String;
    type Query = ();
    type Answer = Self;

    fn apply(&mut self, update: AppliedUpdate<'_, String>) {
        self.0.clone_from(update.op);
    }

    fn answer(&self, (): &()) -> Self {
        self.clone()
    }

    fn comparable(&self, _: &chinwag::Timestamp) -> Option<impl Serialize> {
        Some(self.0.to_lowercase())
    }
}

#[test]
fn answers_that_only_a_lenient_equality_confuses_differ() {
    let samples =
        Samples::<Title>::new().operations(|_| vec!["a".into(), "A".into()]).queries([()]);

    let Err(Failure::Mistake(found)) = samples.updates(2).random_histories(0).find_mistake() else {
        panic!("the answers count as equal")
    };

    assert_eq!(found.mistake, Mistake::Commutativity, "{found}");
}
