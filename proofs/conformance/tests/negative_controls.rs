//! Checks that the comparison notices each negative control of the proofs. A negative control is a
//! deliberately broken rule, for which Coq shows a counterexample.
//!
//! Each control has a case here: a state and an input for which Rust and Coq agree, but differ once the rule
//! is broken on one side. A control without such a case gives the reason.

use crate::support::{cases, changes};
use cases::*;
use changes::{Change, changed};
use chinwag_conformance::{Mismatch, Oracle};
use chinwag_models::{Transcript, seeded_bugs::Variant};
use chinwag_proto::Gossip;
use std::{collections::BTreeSet, fs, path::PathBuf};

/// The way in which a negative control can be shown with Rust code.
#[derive(Clone, Copy)]
enum Shows {
    /// The name of a seeded bug, the case that triggers it, and the part of the result that then differs.
    Seeded(&'static str, fn() -> Case, &'static str),
    /// A description, changes to the extracted functions, the operation that triggers them, and the part of
    /// the result that then differs from the correct Rust code.
    Function(&'static str, &'static [Change], At, &'static str),
    /// A replica that restarts with this seeded bug differs.
    Starts(&'static str, fn() -> Rm, &'static str),
    /// There is no such case, for this reason.
    Not(&'static str),
}

/// The operation that shows a changed function.
#[derive(Clone, Copy)]
enum At {
    Step(fn() -> Case),
    /// A gossip message is cut into fragments.
    Cut,
}

impl Shows {
    /// Returns the last cell of the control's row in `proofs/controls.md`.
    fn words(&self) -> String {
        match self {
            Shows::Seeded(name, ..) | Shows::Starts(name, ..) => format!("bug: {name}"),
            Shows::Function(words, ..) => format!("function: {words}"),
            Shows::Not(reason) => format!("none: {reason}"),
        }
    }
}

/// The controls of `proofs/controls`.
#[rustfmt::skip]
const CONTROLS: &[(&str, Shows)] = &[
    ("order_broken", Shows::Seeded("applies in key order", late_cause, "value")),
    ("ran_twice", Shows::Seeded("applies duplicates", second_record, "value")),
    ("second_uncounted", Shows::Seeded("skips a duplicate's timestamp", second_record, "value timestamp")),
    ("ran_before_its_past", Shows::Seeded("ignores missing dependencies", builds_on_another, "value timestamp")),
    ("gap_stays", Shows::Seeded("counts records that gossip omitted", second_half, "replica timestamp")),
    ("lost_to_2", Shows::Seeded("discards records that a quorum has", one_has_it, "executed records in the log")),
    ("unrun_discarded", Shows::Seeded("discards records before it applies them", all_have_what_waits, "waiting records")),
    ("restarted_knowing_too_much", Shows::Starts("assumes at start that peers have its log", holds_one,
        "timestamp table")),
    ("forgotten_too_early", Shows::Seeded("drops an identifier with its record", unacknowledged, "executed operation table")),
    ("forgotten_when_acknowledged", Shows::Seeded("drops identifiers on acknowledgement", says_finished, "executed operation table")),
    ("not_refused", Shows::Seeded("records acknowledged requests again", late_copy, "replica timestamp")),
    ("unclaimed", Shows::Function("fragments claim nothing", &[Change::Call("fragments", "reached", "Nil")],
        At::Cut, "fragments")),
    ("reads_too_early", Shows::Seeded("answers too early", early_query, "waiting queries")),
    ("uncounted_lost", Shows::Seeded("never advances the replica timestamp", first_update, "replica timestamp")),
    ("taken_by_read_replica", Shows::Seeded("accepts updates as a read replica", at_a_read_replica, "replica timestamp")),
    ("echoes", Shows::Function("all gossip asks", &[Change::Call("send_gossip", "negb", "True")],
        At::Step(receipt), "sent messages")),
    ("never_told", Shows::Seeded("never acknowledges gossip", asked_for_a_receipt, "pending acknowledgements")),
    ("kept_and_waiting", Shows::Function("gossip leads to no answers and no discarding",
        &[Change::Skip("on_gossip", "discard_and_answer")],
        At::Step(asked_before), "executed records in the log")),
    ("learns_early", Shows::Seeded("updates its timestamp table across a gap", late_half, "timestamp table")),
    ("before_its_past", Shows::Seeded("accepts any dependencies", lie, "replica timestamp")),
    ("past_left_out", Shows::Seeded("omits dependencies from a timestamp", builds_on_another, "waiting records")),
];

/// Other definitions in the files of controls: runs of the correct protocol, parts of controls, and a limit
/// of the protocol (`out_of_order`).
const OTHER_DEFINITIONS: [&str; 25] = [
    "order_kept",
    "past_in_it",
    "drain_by_the_protocol",
    "ran_once",
    "second_counted",
    "waited_for_its_past",
    "unrun_kept",
    "restarted",
    "not_yet_forgotten",
    "gap_filled",
    "kept_for_2",
    "remembered",
    "forgotten",
    "learns_late",
    "refused",
    "waits",
    "answered",
    "counted_taken",
    "falls_silent",
    "for_ever",
    "collected_answered",
    "all_pieces",
    "out_of_order",
    "refused_by_read_replica",
    "taken_by_other",
];

/// Further broken rules, for which Coq has no control.
#[rustfmt::skip]
const FURTHER_CONTROLS: &[(&str, Shows)] = &[
    ("control-a-liars-record", Shows::Not("an assumption about clients")),
    ("control-arrival-rank", Shows::Seeded("applies in key order", late_cause, "value")),
    ("control-claims-more-than-it-sends", Shows::Function("gossip carries nothing",
        &[Change::Call("send_gossip", "between", "Nil")], At::Step(news), "sent messages")),
    ("control-does-not-note-what-is-finished", Shows::Function("nothing is noted",
        &[Change::Skip("add_records", "fold_left")], At::Step(acknowledging), "watermarks")),
    ("control-forgets-update-replies", Shows::Not("front ends are not compared")),
    ("control-forgets-what-still-waits", Shows::Seeded("drops identifiers of blocked updates",
        acknowledged_and_waiting, "executed operation table")),
    ("control-learns-from-a-fragment", Shows::Seeded("updates its timestamp table from a fragment", first_half,
        "timestamp table")),
    ("control-lies", Shows::Not("an assumption about clients")),
    ("control-naive-order", Shows::Seeded("applies in key order", late_cause, "value")),
    ("control-overwrites-with-update-replies", Shows::Not("front ends are not compared")),
    ("control-replies-with-more", Shows::Seeded("answers duplicates with the value's timestamp", waits_already,
        "sent messages")),
    ("control-starts-from-too-much", Shows::Not("only the proofs have read-only members")),
    ("control-timestamps-of-liars", Shows::Not("an assumption about clients")),
    ("control-values-in-between", Shows::Not("a handler is one step: intermediate values are invisible")),
];

fn oracle() -> Oracle {
    Oracle::new().expect("the checked-in functions can be read")
}

/// The difference that a comparison found, if any.
fn differing_part<T>(compared: Result<T, Mismatch>) -> Option<&'static str> {
    match compared {
        Ok(_) => None,
        Err(Mismatch::Differs { part, .. }) => Some(part),
        Err(error) => panic!("{error}"),
    }
}

fn step(
    oracle: &Oracle,
    (Rm(node, state), input): &Case,
    variant: Variant,
) -> Option<&'static str> {
    oracle.set_seeded_bug(variant.driver);
    differing_part(oracle.step(&node.clone().with_rules(variant.rules), state, input))
}

fn cut(oracle: &Oracle) -> Option<&'static str> {
    let whole: Gossip<Transcript> = two_records();
    differing_part(oracle.check_fragments(&whole, &whole.clone().fragments(1, |_| 1)))
}

/// Returns the part in which Rust and Coq differ: first without the control's bug (none is expected), and
/// then with it.
fn differs(shows: &Shows) -> Option<[Option<&'static str>; 2]> {
    let right = oracle();
    let with_bug = |variant, case: &fn() -> Case| {
        Some([step(&right, &case(), Variant::CORRECT), step(&right, &case(), variant)])
    };

    match shows {
        Shows::Seeded(name, case, _) => with_bug(Variant::with_bug(name), case),
        Shows::Starts(name, rm, _) => {
            Some([Variant::CORRECT, Variant::with_bug(name)].map(|variant| {
                let Rm(node, state) = rm();
                right.set_seeded_bug(variant.driver);
                differing_part(right.restart(&node.with_rules(variant.rules), &state))
            }))
        }
        Shows::Function(_, changes, at, _) => {
            let wrong = changed(changes);
            Some([&right, &wrong].map(|oracle| match at {
                At::Step(case) => step(oracle, &case(), Variant::CORRECT),
                At::Cut => cut(oracle),
            }))
        }
        Shows::Not(_) => None,
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn every_negative_control_has_a_case_or_a_reason() {
    let mut shown = 0;
    let mut skipped = 0;
    for (name, shows) in CONTROLS.iter().chain(FURTHER_CONTROLS) {
        let expected = match shows {
            Shows::Seeded(.., part) => part,
            Shows::Function(.., part) | Shows::Starts(.., part) => part,
            Shows::Not(_) => "",
        };
        match differs(shows) {
            Some(found) => {
                assert_eq!(found, [None, Some(expected)], "{name}");
                shown += 1;
            }
            None => skipped += 1,
        }
    }

    assert_eq!((shown, skipped), (28, 7));
}

fn read_file(path: &str) -> String {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Returns the name that follows one of the words in each line.
fn declared_names<'a>(text: &'a str, words: &[&str]) -> Vec<&'a str> {
    let name = |line: &'a str| {
        let (word, rest) = line.trim_start().split_once(' ')?;
        words.contains(&word).then(|| rest.split([' ', ':']).next().unwrap_or(rest))
    };
    text.lines().filter_map(name).collect()
}

/// Fails if Coq has a control without a case here, or the reverse.
#[test]
fn corpus_lists_every_control_of_coq() {
    let files = ["CausalControls", "GossipControls"];
    let sources = files.map(|file| read_file(&format!("proofs/controls/{file}.v")));
    let stated = ["Example", "Theorem", "Lemma", "Corollary", "Fact", "Remark"];
    let stated: BTreeSet<_> = sources.iter().flat_map(|s| declared_names(s, &stated)).collect();
    let known = CONTROLS.iter().map(|(name, _)| *name).chain(OTHER_DEFINITIONS);
    assert_eq!(stated, known.collect());

    let page = read_file("proofs/controls.md");
    let (_, table) = page.split_once("## Seeded bugs").expect("the page has this section");
    let cells = |row: &str| row.trim_matches('|').split('|').map(|c| c.trim().to_owned()).collect();
    let rows: Vec<Vec<String>> =
        table.lines().filter(|l| l.contains("](controls/")).map(cells).collect();
    let said: Vec<_> = rows
        .iter()
        .map(|row| (row[1].split('`').nth(1).expect("a name"), row.last().expect("cells").as_str()))
        .collect();

    let words: Vec<_> = CONTROLS.iter().map(|(name, shows)| (*name, shows.words())).collect();
    let words: Vec<_> = words.iter().map(|(name, words)| (*name, words.as_str())).collect();
    assert_eq!(said, words);
}
