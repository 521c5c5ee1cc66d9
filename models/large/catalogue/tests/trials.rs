//! Runs the *trials* of `src/node/trials/`: extra inputs that are tried on a clone of a replica. These tests
//! search small models, because each trial starts from a reachable state.

use chinwag_model_catalogue::{
    catalogue::{self, CATALOGUE},
    model::{Model, Tier},
    model_checker::{Options, Tables},
    system::{System, search},
};
use chinwag_models::seeded_bugs::{Expected, SEEDED_BUGS, Variant};
use std::sync::Arc;

#[test]
fn protocol_passes_the_trials_of_some_models() {
    assert_passes_trials(6);
}

#[test]
#[ignore = "slow"]
fn protocol_passes_all_trials() {
    assert_passes_trials(1);
}

/// Searches one in `stride` of the small models that have trials.
fn assert_passes_trials(stride: usize) {
    let models = CATALOGUE.iter().filter(|model| model.trials && model.tier() == Tier::Default);
    for model in models.step_by(stride) {
        let violation = first_violation(model, Variant::CORRECT);

        assert_eq!(violation, None, "in the model {}", model.name);
    }
}

#[test]
fn models_with_trials_find_their_seeded_bugs() {
    for seeded_bug in SEEDED_BUGS.iter() {
        let Expected::Killed { model, .. } = seeded_bug.expected else { continue };
        let model = catalogue::find(model).unwrap().for_seeded_bug(seeded_bug);

        if model.trials && model.step_properties {
            assert!(
                first_violation(&model, seeded_bug.variant).is_some(),
                "{:?} is not found",
                seeded_bug.name
            );
        }
    }
}

fn first_violation(model: &Model, variant: Variant) -> Option<&'static str> {
    let system = System::new(model, variant);
    let rules = system.model_options();
    let options = Options { threads: 1, liveness: true, ..Options::default() };

    let report = search(&Tables::new(Arc::new(system), rules), &options, &mut |_| {});
    report.violations().next().map(|found| found.property.name)
}
