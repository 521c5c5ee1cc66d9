//! Helpers of several tests.

pub mod blocking;

use chinwag_simulator::{
    End, Plan,
    mutations::{self, Mutation},
    run,
};

/// The seeded bug of this name.
pub fn slip(name: &str) -> Mutation {
    let found = mutations::all().into_iter().find(|(known, ..)| *known == name);
    found.expect("the table has it").1
}

/// Returns the property that the plan violates with this bug, if any.
pub fn violation(plan: &Plan, name: &str) -> Option<String> {
    match run(plan, Some(slip(name)), false).end {
        End::Violated(what) => Some(what),
        End::Passed | End::DetectedLoss | End::UndetectableLoss => None,
    }
}
