//! Faults of chinwag that random runs find, and that are not repaired yet.
//!
//! No check makes an exception for them. A campaign only lists them apart, so that a new failure stands out.
//! It recognises them by their symptom, so another cause can hide behind one. Delete each with its repair.

use crate::{End, Feature, Plan, RunResult, outcome::Counts, plan::Action};

/// A fault that is not repaired yet.
pub struct KnownFault {
    /// The fault in a few words.
    pub name: &'static str,
    /// A seed of `simulate --end-to-end` that shows it.
    pub seed: u64,
    /// The beginnings of the violations that it causes.
    symptoms: &'static [&'static str],
    /// Returns whether a run has everything that the fault needs.
    is_possible: fn(&Plan, &Counts) -> bool,
}

/// All known faults.
pub const KNOWN: &[KnownFault] = &[
    KnownFault {
        name: "the old majority does not refuse the sessions of an undone recovery",
        seed: 3_461,
        symptoms: &[
            "only updates with false dependencies stay blocked",
            "every subscriber eventually sees every update",
        ],
        is_possible: |_, counts| counts.of(Feature::UndoneRecovery) > 0,
    },
    KnownFault {
        name: "after a recovery, an update waits for a member that no survivor knows",
        seed: 3_606,
        symptoms: &["only updates with false dependencies stay blocked"],
        is_possible: |_, counts| counts.of(Feature::Recovery) > 0 && counts.of(Feature::Join) > 0,
    },
    KnownFault {
        name: "fencing numbers fall after a restore, a recovery and a restore",
        seed: 325,
        symptoms: &["fencing numbers never fall"],
        is_possible: |_, counts| {
            counts.of(Feature::Recovery) > 0 && counts.of(Feature::Restore) > 0
        },
    },
    KnownFault {
        name: "fencing numbers fall after an undone recovery",
        seed: 29,
        symptoms: &["fencing numbers never fall"],
        is_possible: |_, counts| counts.of(Feature::UndoneRecovery) > 0,
    },
    KnownFault {
        name: "after a recovery, a new member gets the name of a lost one",
        seed: 1_715,
        symptoms: &["a name is given only once"],
        is_possible: |_, counts| counts.of(Feature::Recovery) > 0,
    },
    KnownFault {
        name: "a member forgets that it is outvoted, and gives its value to a new one",
        seed: 270,
        symptoms: &["an outvoted value never reaches a new member: a verdict is missing"],
        is_possible: |_, counts| counts.of(Feature::Outvoted) > 0,
    },
    KnownFault {
        name: "a member that has left counts towards `ack_replicas`",
        seed: 3_270,
        symptoms: &["an update survives fewer losses than `ack_replicas`"],
        is_possible: |_, counts| {
            counts.of(Feature::Leave) > 0 && counts.of(Feature::LostMember) > 0
        },
    },
    KnownFault {
        name: "a newer token hides the loss of an update in an older one",
        seed: 934,
        symptoms: &["a session that has seen a lost update gets an error"],
        is_possible: |plan, counts| {
            plan.operations.iter().any(|one| matches!(one.action, Action::Tell(_)))
                && counts.of(Feature::LostMember) + counts.of(Feature::Recovery) > 0
        },
    },
    KnownFault {
        name: "a waiting subscriber gets `too_old` instead of an error for a lost update",
        seed: 19,
        symptoms: &["a subscriber that has seen a lost update gets an error"],
        is_possible: |_, counts| counts.of(Feature::Notification) > 0,
    },
    KnownFault {
        name: "no command helps a new or restored member that waits for a dead machine",
        seed: 1_071,
        symptoms: &["the recommended commands lead to a writable cluster: a member still starts"],
        is_possible: |_, counts| counts.of(Feature::Remedy) > 0,
    },
    KnownFault {
        name: "a corrected reader does not apply the failed updates in its copy until it restarts",
        seed: 2_325,
        symptoms: &["a reader applies all that the members apply"],
        is_possible: |_, counts| counts.of(Feature::Panic) > 0,
    },
    KnownFault {
        name: "members renew their group in a loop when they cannot trim their logs",
        seed: 2_171,
        symptoms: &["renewals do not repeat without a change"],
        is_possible: |plan, _| plan.settings.backlog + plan.settings.log_records_max > 0,
    },
    KnownFault {
        name: "a gap lets queries pass a record on which the service has panicked",
        seed: 921,
        symptoms: &[
            "a read reflects everything its session has seen",
            "an answer contains the dependencies of its updates",
        ],
        is_possible: |_, counts| {
            counts.of(Feature::Panic) > 0
                && counts.of(Feature::LostMember) + counts.of(Feature::Recovery) > 0
        },
    },
    KnownFault {
        name: "a restored cluster takes late messages of a member that had joined the old one",
        seed: 1_482,
        symptoms: &["the operator accepts each loss before it happens"],
        is_possible: |plan, counts| {
            plan.settings.late > 0
                && counts.of(Feature::Restore) > 0
                && counts.of(Feature::Join) > 0
        },
    },
    KnownFault {
        name: "a restored member that is removed before it has agreed on a start never ends",
        seed: 4_275,
        symptoms: &["a former member ends"],
        is_possible: |_, counts| {
            counts.of(Feature::Restore) > 0 && counts.of(Feature::LostMember) > 0
        },
    },
    KnownFault {
        name: "fencing numbers fall after a restore into a smaller cluster and a further restore",
        seed: 5_691,
        symptoms: &["fencing numbers never fall"],
        is_possible: |_, counts| counts.of(Feature::Restore) > 2 && counts.of(Feature::Join) > 0,
    },
    KnownFault {
        name: "a backup is unreadable after a gap has passed a record on which the service has panicked",
        seed: 9_729,
        symptoms: &["nothing panics: a backup can be read"],
        is_possible: |_, counts| counts.of(Feature::Panic) > 0 && counts.of(Feature::Recovery) > 0,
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
