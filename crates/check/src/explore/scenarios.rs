//! The scenarios that the page links to.

use chinwag_models::scenario::{Named, SCENARIOS};
use serde_json::{Value, json};

/// The scenario of this name.
pub fn named(name: &str) -> Option<Named> {
    SCENARIOS.iter().copied().find(|(known, _)| *known == name)
}

/// Lists the scenarios for the page: each alone, and with each seeded bug that it finds.
pub fn listed() -> Vec<Value> {
    SCENARIOS.iter().map(listed_as).collect()
}

fn listed_as((name, text): &Named) -> Value {
    let mutants = text.lines().filter_map(|line| line.strip_prefix("# mutant: "));
    let mutants = mutants.filter_map(|line| line.split_once(" => "));
    let mutants = mutants.map(|(bug, by)| json!({ "bug": bug, "by": by }));
    let about = text.lines().next().unwrap_or_default().trim_start_matches(['#', ' ']);
    json!({ "run": name, "about": about, "mutants": mutants.collect::<Vec<_>>() })
}
