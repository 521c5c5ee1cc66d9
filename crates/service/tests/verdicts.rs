//! Tests that the checker does not pass what it has not judged: it either finds the mistake, refuses the
//! samples, or lists the gap under "Not tried". `crates/chinwag/tests/mistakes.rs` tests ordinary mistakes.

use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    service::{
        AppliedUpdate, MigrateFrom, Migrations, Model, Order, Request, Samples, Service, model,
    },
};
use chinwag_service::{
    check::{Check, Coverage, Failure, Mistake},
    demos::{BankAccount, BankOp, Counter},
    dynamic::erased::migrations_from,
};
use serde::{Deserialize, Serialize};
use std::{cell::Cell, collections::BTreeSet, time::Duration};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    LateAssignment,
    SettledDropsBonus,
    SettledAfterPause,
    ComparablePanics,
    ComparableOptsOut,
    OldVersionWithoutOperations,
    DecidesOnFence,
}

thread_local! {
    static BUG: Cell<Bug> = const { Cell::new(Bug::None) };
}

/// Returns whether this seeded bug is switched on.
fn has(bug: Bug) -> bool {
    BUG.get() == bug
}

/// A service that counts visits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Visits {
    count: u8,
    /// The entry of rm0 in each timestamp, in the order of arrival. No query shows it.
    arrivals: Vec<u64>,
    /// The times of the visits that are not settled.
    times_ms: BTreeSet<u64>,
    bonus: Ignored,
    #[serde(skip)]
    cached_count: Ignored,
}

/// A number that `==` ignores.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Ignored(u8);

impl PartialEq for Ignored {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// The operation that is no visit.
const FENCE: u8 = 0;

impl Service for Visits {
    const VERSION: u32 = 2;
    type Op = u8;
    type Query = ();
    type Answer = (u8, u8);

    fn apply(&mut self, update: AppliedUpdate<'_, u8>) {
        if *update.op == FENCE {
            return;
        }
        self.count += 1;
        self.cached_count.0 += 1;

        match BUG.get() {
            Bug::LateAssignment if self.count == 4 => self.bonus.0 = *update.op,
            Bug::LateAssignment => {}
            Bug::SettledDropsBonus => self.bonus.0 += 1,
            Bug::SettledAfterPause => _ = self.times_ms.insert(update.time_ms),
            _ => self.arrivals.push(update.ts.get(ReplicaId(0))),
        }
    }

    fn settled(&mut self, _: &Timestamp) {
        if has(Bug::SettledDropsBonus) {
            self.bonus.0 = 0;
        }
        if self.times_ms.iter().any(|time_ms| self.times_ms.contains(&(time_ms + 90_000))) {
            self.count = 0;
        }
        self.times_ms.clear();
    }

    fn answer(&self, (): &()) -> (u8, u8) {
        (self.count, self.bonus.0)
    }

    fn order(op: &u8) -> Order {
        if has(Bug::DecidesOnFence) && *op != 1 { Order::Forced } else { Order::Causal }
    }

    fn decide(&self, _: &[u8], op: &u8) -> u8 {
        if Self::order(op) == Order::Forced { FENCE } else { *op }
    }

    fn fence() -> Option<u8> {
        has(Bug::DecidesOnFence).then_some(FENCE)
    }

    fn comparable(&self, _: &Timestamp) -> Option<impl Serialize> {
        assert!(!has(Bug::ComparablePanics));
        (!has(Bug::ComparableOptsOut)).then_some(self.count)
    }

    fn migrations() -> Migrations<Self> {
        if has(Bug::OldVersionWithoutOperations) {
            return migrations_from::<Idle, Self>();
        }
        Migrations::none()
    }

    fn samples() -> Samples<Self> {
        Samples::new().operations(|_| vec![1, 2]).queries([()]).updates(2).random_histories(0)
    }
}

/// Version 1 of [`Visits`], whose samples never list an operation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Idle;

impl Service for Idle {
    type Op = u8;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, u8>) {}

    fn answer(&self, (): &()) {}

    fn samples() -> Samples<Self> {
        Samples::new().operations(|_| Vec::new()).queries([()])
    }
}

impl MigrateFrom<Idle> for Visits {
    fn migrate_value(_: Idle) -> Self {
        Self::default()
    }

    fn migrate_op(op: u8) -> u8 {
        op
    }
}

/// Returns a model in which each of these clients makes one visit, without having seen another one.
fn concurrent_visits(clients: u8) -> Model<Visits> {
    let visits = (1..=clients).map(|op| [Request::Update(op)]);
    visits.fold(model("visits").replicas(1), Model::client)
}

#[track_caller]
fn mistake(result: Result<Coverage, Failure>) -> Mistake {
    match result {
        Err(Failure::Mistake(found)) => found.mistake,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn problem(result: Result<Coverage, Failure>) -> String {
    match result {
        Err(Failure::Description(problem)) => problem,
        other => panic!("{other:?}"),
    }
}

#[test]
fn stored_field_that_eq_ignores_is_compared() {
    BUG.set(Bug::LateAssignment);

    assert_eq!(mistake(concurrent_visits(4).find_mistake()), Mistake::Commutativity);
}

#[test]
fn settled_change_that_eq_ignores_is_found() {
    BUG.set(Bug::SettledDropsBonus);

    assert_eq!(mistake(Visits::samples().find_mistake()), Mistake::Settled);
}

#[test]
fn always_is_judged_after_a_restart() {
    let is_fresh = |visits: &Visits| visits.cached_count.0 == visits.count;

    let result = Visits::samples().always("the cache is fresh", is_fresh).find_mistake();

    assert_eq!(mistake(result), Mistake::Always);
}

#[test]
fn finally_is_judged_in_every_order() {
    let model = concurrent_visits(2).finally("is sorted", |visits, _| visits.arrivals.is_sorted());

    assert_eq!(mistake(model.find_mistake()), Mistake::Finally);
}

/// Every complete run of this model has concurrent updates, so only its beginning can be judged.
#[test]
fn reference_is_judged_before_a_model_ends() {
    let model = concurrent_visits(2).reference(|count: &mut u8, _| *count += 7, |n, ()| (*n, 0));

    assert_eq!(mistake(model.find_mistake()), Mistake::Reference);
}

#[test]
fn scripts_with_pauses_call_settled() {
    BUG.set(Bug::SettledAfterPause);

    let result = Visits::samples().durations([Duration::from_secs(90)]).find_mistake();

    assert_eq!(mistake(result), Mistake::Settled);
}

#[test]
fn panic_in_comparable_is_a_mistake() {
    BUG.set(Bug::ComparablePanics);

    assert_eq!(mistake(Visits::samples().find_mistake()), Mistake::Panic);
}

#[test]
fn sometimes_with_a_repeated_name_is_refused() {
    let samples = Visits::samples()
        .sometimes("is busy", |visits| visits.count == 1)
        .sometimes("is busy", |visits| visits.count == 100);

    let problem = problem(samples.find_mistake());

    assert!(problem.contains("have the name \"is busy\""), "{problem}");
}

#[test]
fn upgrade_without_an_old_operation_is_refused() {
    BUG.set(Bug::OldVersionWithoutOperations);

    let problem = problem(Visits::samples().find_mistake());

    assert!(problem.contains("version 1 have no operation"), "{problem}");
}

#[test]
fn opting_out_of_the_comparison_is_listed() {
    BUG.set(Bug::ComparableOptsOut);

    let coverage = Visits::samples().check();

    assert!(coverage.untried.concat().contains("`comparable` returns `None`"), "{coverage}");
}

#[test]
fn operation_that_is_always_declined_is_listed() {
    let operations = |_: &_| vec![BankOp::Deposit(1), BankOp::Withdraw(80), BankOp::Interest(10)];
    let samples = Samples::<BankAccount>::new().operations(operations).queries([()]);

    let coverage = samples.updates(2).random_histories(0).check();

    let declined: Vec<_> = coverage.untried.iter().filter(|line| line.contains("decide")).collect();
    assert_eq!(
        declined,
        ["the effect of updates like Withdraw(80): `decide` has declined them all"]
    );
}

#[test]
fn update_replaced_by_the_fence_counts_as_declined() {
    BUG.set(Bug::DecidesOnFence);

    assert_eq!(mistake(Visits::samples().find_mistake()), Mistake::NothingAccepted);
}

#[test]
fn random_histories_are_claimed_only_if_tried() {
    let samples = Samples::<Counter>::new().operations(|_| vec![1]).queries([()]);

    let coverage = samples.updates(2).random_histories(0).check();

    assert_eq!(coverage.untried[0], "histories of more than 2 updates");
}

#[test]
fn property_of_a_model_covers_only_that_model() {
    let model = concurrent_visits(1).always("is small", |visits| visits.count < 2);

    let coverage = Visits::samples().model(model).check();

    assert!(coverage.untried.concat().contains("right outside the models"), "{coverage}");
}

#[test]
fn search_of_one_model_names_it() {
    let coverage = concurrent_visits(1).check();

    assert_eq!(coverage.untried[0], "any history outside these models: visits");
}
