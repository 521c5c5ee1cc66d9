//! Faults of chinwag that random runs find, and that are not repaired yet.
//!
//! No check makes an exception for them. A campaign only lists them apart, so that a new failure stands out.
//! It recognises them by their symptom, so another cause can hide behind one. Delete each with its repair.

use crate::{End, Feature, Plan, RunResult, outcome::Counts};

/// A fault that is not repaired yet.
pub struct KnownFault {
    /// The fault in a few words.
    pub name: &'static str,
    /// A seed of `simulate --end-to-end` that shows it, if one is known for the present plans.
    pub seed: Option<u64>,
    /// The beginnings of the violations that it causes.
    symptoms: &'static [&'static str],
    /// Returns whether a run has everything that the fault needs.
    is_possible: fn(&Plan, &Counts) -> bool,
}

/// All known faults.
pub const KNOWN: &[KnownFault] = &[
    KnownFault {
        name: "fencing numbers fall after an undone recovery",
        seed: Some(29),
        symptoms: &["fencing numbers never fall"],
        is_possible: |_, counts| counts.of(Feature::UndoneRecovery) > 0,
    },
    KnownFault {
        name: "an update passes a dependency with one lost record, and one on which the service has panicked",
        // Seed 594 shows it at commit c32666e7, without the faults `new-key` and `set` of its plan.
        seed: None,
        symptoms: &["an answer contains the dependencies of its updates"],
        is_possible: |_, counts| {
            counts.of(Feature::Panic) > 0
                && counts.of(Feature::LostMember) + counts.of(Feature::Recovery) > 0
        },
    },
];

/// Returns the known fault that explains the violation in a run.
pub fn fault_in(plan: &Plan, result: &RunResult) -> Option<&'static KnownFault> {
    let End::Violated(what) = &result.end else { return None };
    KNOWN.iter().find(|fault| {
        fault.symptoms.iter().any(|symptom| what.starts_with(symptom))
            && (fault.is_possible)(plan, &result.counts)
    })
}
