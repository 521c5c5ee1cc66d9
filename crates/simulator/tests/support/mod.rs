//! Helpers of several tests.

pub mod blocking;
#[allow(dead_code, reason = "the tests of other packages use the rest")]
#[path = "../../../node/tests/common/hosts.rs"]
pub mod hosts;
pub mod typed;
pub mod world;

use chinwag_models::mutants::Variant;
use chinwag_simulator::{
    End, Plan,
    mutations::{self, Mutation},
    run,
};

/// The seeded bug of this name.
pub fn mutation(name: &str) -> Mutation {
    let found = mutations::all().into_iter().find(|(known, ..)| *known == name);
    found.map_or_else(|| Mutation::Protocol(Variant::with_bug(name)), |(_, mutation, _)| mutation)
}

/// Returns the property that the plan violates with this bug, if any.
pub fn violation(plan: &Plan, name: &str) -> Option<String> {
    match run(plan, Some(mutation(name)), false).end {
        End::Violated(what) => Some(what),
        End::Passed | End::DetectedLoss | End::UndetectableLoss => None,
    }
}

/// How many seeds [`find`] tries.
pub const SEEDS_MAX: u64 = 1_000;

/// Returns the first random plan from the seed `hint` on that violates this property with this bug.
///
/// Every change of a schedule changes the seeds that find a bug. A good hint only saves time, and the output
/// names the best one.
pub fn find(name: &str, hint: u64, property: &str) -> Plan {
    find_in(Plan::of_seed, name, hint, property)
}

/// Does [`find`] among the plans of this generator. A plan counts only if it passes without the bug.
pub fn find_in(generate: fn(u64) -> Plan, name: &str, hint: u64, property: &str) -> Plan {
    let found = (hint..hint + SEEDS_MAX).map(generate).find(|plan| {
        violation(plan, name).is_some_and(|what| what.starts_with(property))
            && !matches!(run(plan, None, false).end, End::Violated(_))
    });
    let plan = found
        .unwrap_or_else(|| panic!("no seed from {hint} shows that `{name}` violates `{property}`"));
    println!("seed {} finds `{name}`", plan.seed);
    plan
}
