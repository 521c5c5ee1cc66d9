//! Tests the reasons that `check-all` gives for violations. The page and the terminal show the same ones.

use super::explorer::{Explorer, explorer};
use chinwag_models::seeded_bugs::{self, Expected, SEEDED_BUGS, SeededBug};
use serde_json::json;

#[test]
fn reason_names_the_chosen_and_the_later_proposal() {
    let bug = seeded_bugs::find("completes only recorded proposals").expect("it exists");

    let reason = reason(&explorer(&[]), bug);

    assert_eq!(
        reason.as_deref(),
        Some(
            "A quorum has chosen proposal 1 in view 1 of rm0, with a(Refused(10)) at position 1. But rm2 \
             has made proposal 1 in view 1 of rm2, with b(Refused(10)) at position 1, which would replace \
             that choice."
        )
    );
}

/// These models have violations in states, in steps, in trials and at the end of a run.
#[test]
fn bugs_of_some_models_have_concrete_reasons() {
    let models = ["interest-retry", "lease-competing", "lease-crash", "monotonic-reads", "expiry"];
    let is_selected = |bug: &&SeededBug| match bug.expected {
        Expected::Killed { model, .. } => models.contains(&model),
        Expected::Equivalent(_) => false,
    };

    assert_concrete_reasons(SEEDED_BUGS.iter().filter(is_selected));
}

#[test]
#[ignore = "searches for the counterexamples of all seeded bugs"]
fn every_seeded_bug_has_a_concrete_reason() {
    assert_concrete_reasons(SEEDED_BUGS.iter());
}

fn assert_concrete_reasons<'a>(bugs: impl Iterator<Item = &'a SeededBug>) {
    let explorer = explorer(&[]);
    let reasons: Vec<_> =
        bugs.filter_map(|bug| Some((bug.name, reason(&explorer, bug)?))).collect();

    let vague: Vec<_> = reasons.iter().filter(|(_, reason)| !is_concrete(reason)).collect();

    assert!(reasons.len() >= 10, "only {} bugs were tried", reasons.len());
    assert!(vague.is_empty(), "{} reasons are not concrete: {vague:#?}", vague.len());
}

/// Returns the reason in the counterexample of a bug, or `None` if the bug is harmless.
fn reason(explorer: &Explorer, bug: &SeededBug) -> Option<String> {
    let Expected::Killed { model, by } = bug.expected else { return None };
    let goal = json!({ "model": model, "seeded_bug": bug.name, "until": by });
    let state = explorer.state(&explorer.post("/api/find", &goal)["place"]);
    assert_eq!(state["found"], by, "{}", bug.name);

    let sentences = state["explain"].as_array().expect("it is a list").iter();
    let sentences = sentences.map(|sentence| sentence.as_str().expect("it is a text"));
    let own: Vec<_> = sentences.filter(|sentence| !sentence.contains(bug.assumption)).collect();
    Some(own.join(" "))
}

/// Returns whether a reason names a node and some of its data, without the `Debug` text of a struct or an
/// `Option`.
fn is_concrete(reason: &str) -> bool {
    let has_numbered = |prefix: &str| {
        let mut rests = reason.split(prefix).skip(1);
        rests.any(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
    };

    let names_node = ["rm", "fe"].into_iter().any(has_numbered);
    // Timestamps, requests, records, positions and epochs have numbers. Values and operations have brackets.
    let names_data = ["[", "#", ":", "position ", "epoch "].into_iter().any(has_numbered)
        || reason.contains(['<', '(']);
    let has_debug_text =
        [" { ", "Some(", "None", "Message("].iter().any(|text| reason.contains(text));
    names_node && names_data && !has_debug_text
}
