//! Helpers for the simulator's tests. The functions in this file run plans with seeded bugs.

pub mod session;
pub mod world;

use chinwag_models::seeded_bugs::Variant;
use chinwag_simulator::{
    End, Plan, run,
    seeded_bugs::{self, SimulatedBug},
};

/// Returns the seeded bug with this name.
pub fn seeded_bug(name: &str) -> SimulatedBug {
    let found = seeded_bugs::all().into_iter().find(|(known, ..)| *known == name);
    found.map_or_else(
        || SimulatedBug::Protocol(Variant::with_bug(name)),
        |(_, mutation, _)| mutation,
    )
}

/// Returns the property that the plan violates with this bug, if any.
pub fn violation(plan: &Plan, name: &str) -> Option<String> {
    match run(plan, Some(seeded_bug(name)), false).end {
        End::Violated(what) => Some(what),
        End::Passed | End::DetectedLoss | End::UndetectableLoss => None,
    }
}

/// How many seeds [`find`] tries.
pub const SEEDS_MAX: u64 = 1_000;

/// Tries the random plans of consecutive seeds, starting at `hint`, and returns the first one in which the
/// seeded bug `name` violates `property`.
///
/// Any change to the simulator's scheduling changes which seeds find a bug. An outdated hint only costs time,
/// and the test prints the seed to replace it with.
pub fn find(name: &str, hint: u64, property: &str) -> Plan {
    find_in(Plan::from_seed, name, hint, property)
}

/// Searches like [`find`], among the plans of `generate`. A plan counts only if it passes without the bug.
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
