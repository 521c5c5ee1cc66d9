//! `docs/faults.md` lists every fault once, and names only existing tests, models, seeded bugs and kinds of
//! faults.

use chinwag_models::{catalogue, mutants::MUTANTS};
use std::{fs, path::Path};

/// The number of faults in the list.
const FAULTS: usize = 52;

fn text_of(path: &str) -> Option<String> {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).ok()
}

/// Returns the errors in the tables of this page.
fn complaints(page: &str) -> Vec<String> {
    let rows = page.lines().filter(|line| line.starts_with("| ") && !line.starts_with("| # "));
    let rows: Vec<Vec<_>> =
        rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect();
    let mut wrong = Vec::new();
    let numbers: Vec<usize> = rows.iter().filter_map(|cells| cells[0].parse().ok()).collect();
    if numbers != (1..=FAULTS).collect::<Vec<_>>() {
        wrong.push(format!("not 1 to {FAULTS}: {numbers:?}"));
    }
    for cells in &rows {
        let [number, _, happens, shown] = cells[..] else {
            wrong.push(format!("not four cells: {cells:?}"));
            continue;
        };
        let names: Vec<_> = shown.split('`').skip(1).step_by(2).collect();
        if happens.is_empty() || names.is_empty() && !shown.contains("**Open**: ") {
            wrong.push(format!("{number}: neither shown by anything nor open"));
        }
        let missing = names.into_iter().filter(|name| !exists(name));
        wrong.extend(missing.map(|name| format!("{number}: there is no `{name}`")));
    }
    wrong
}

fn exists(name: &str) -> bool {
    if let Some((path, test)) = name.split_once(": ") {
        let is_test = |text: String| {
            let before =
                text.split_once(&format!("fn {test}(")).map(|(before, _)| before.to_owned());
            // Attributes and comments may stand between the `#[test]` and the function.
            before.is_some_and(|before| {
                before.rsplit('}').next().is_some_and(|last| last.contains("#[test]"))
                    || before.contains("proptest!")
                    || before.contains("macro_rules!")
            })
        };
        return text_of(path).is_some_and(is_test);
    }
    match name.split_once(' ') {
        Some(("simulate", kind)) => text_of("crates/simulator/src/fault.rs")
            .is_some_and(|text| text.contains(&format!(", \"{kind}\"),"))),
        Some(("model", name)) => catalogue::find(name).is_some(),
        Some(("mutant", name)) => MUTANTS.iter().any(|mutant| mutant.name == name),
        _ => text_of(name).is_some(),
    }
}

#[test]
fn every_fault_has_existing_evidence_or_is_open() {
    let page = text_of("docs/faults.md").expect("there is a page of faults");
    let wrong = complaints(&page);
    assert!(wrong.is_empty(), "docs/faults.md:\n{}", wrong.join("\n"));
}

/// The evidence for one fault, and its open part.
const ONLY_NAME: &str =
    "`crates/node/tests/wire.rs: invalid_message_is_rejected_with_its_reason`. **Open**: lists";

#[test]
fn renamed_test_and_missing_fault_are_reported() {
    let page = text_of("docs/faults.md").expect("there is a page of faults");
    let changes = [
        ("a_corpus_of_seeds_is_sound", "a_corpus_is_sound", "1: there is no"),
        ("simulate clog", "simulate fog", "7: there is no"),
        ("model partition", "model chains", "5: there is no"),
        ("mutant applies duplicates", "mutant applies", "2: there is no"),
        ("| 33 |", "| 34 |", "not 1 to 52"),
        (ONLY_NAME, "Lists", "47: neither"),
    ];
    for (from, to, expected) in changes {
        assert!(page.contains(from), "{from}");
        let found = complaints(&page.replace(from, to));
        assert!(found.iter().any(|found| found.starts_with(expected)), "{to}: {found:?}");
    }
}
