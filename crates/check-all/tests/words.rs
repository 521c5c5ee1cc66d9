//! Explanations of `check` that once misled a reader.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

fn check(args: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_check-all"))
        .args(args)
        .args(if args == ["--list"] { &[][..] } else { &["--width", "200"] })
        .output()
        .expect("it was built");
    (output.status.code(), String::from_utf8(output.stdout).expect("the program writes UTF-8"))
}

/// The explanation of a seeded bug's counterexample.
fn told(bug: &str) -> String {
    let (code, said) = check(&["mutants", bug]);
    assert_eq!(code, Some(0), "{said}");
    said
}

fn directory(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&path); // It may not exist.
    fs::create_dir_all(&path).expect("the build directory can be written to");
    path
}

#[test]
fn violating_step_prints_its_messages() {
    let dir = directory("words-last-step");
    let bug = "drops an identifier with its record";
    check(&["mutants", bug, "--quiet", "--trace-dir", &dir.to_string_lossy()]);
    let files = fs::read_dir(&dir).expect("it was just written");
    let mut paths = files.map(|entry| entry.expect("it can be listed").path());
    let text = paths.find(|path| path.to_string_lossy().ends_with(".scenario.txt"));
    let text = fs::read_to_string(text.expect("there is one")).expect("it can be read");
    let end =
        "rm1 receives update a fe0#0 after [0,0]: rm1 -> fe0 reply fe0#0 at [0,2]\nVIOLATED: ";
    assert!(text.contains(end), "{text}");
}

#[test]
fn gossip_termination_is_listed_as_a_property() {
    let (_, said) = check(&["--list"]);
    let (_, invariants) = said.split_once("\nProperties\n").expect("they are listed");
    let (invariants, _) = invariants.split_once("\nReachability checks\n").expect("and then these");
    assert!(invariants.contains("gossip terminates"), "{invariants}");
    assert_eq!(invariants.lines().filter(|line| !line.is_empty()).count(), 103);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn gossip_termination_appears_in_the_report() {
    let dir = directory("words-report");
    check(&["--model", "client-messages", "--quiet", "--report", &dir.to_string_lossy()]);
    let page = fs::read_to_string(dir.join("report.html")).expect("it was written");
    let row = page.lines().find(|line| line.contains("<td>gossip terminates"));
    assert!(row.is_some_and(|row| row.contains("1 of 1<small>client-messages</small>")), "{row:?}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn report_links_to_an_existing_seeded_bug_page() {
    let dir = directory("words-link");
    let page = || {
        check(&["--model", "client-messages", "--quiet", "--report", &dir.to_string_lossy()]);
        fs::read_to_string(dir.join("report.html")).expect("it was written")
    };
    let link = "<a href=\"mutants.html\">mutants.html</a>";
    let without = page();
    assert!(without.contains("Not part of this run.") && !without.contains(link));
    fs::write(dir.join("mutants.html"), "").expect("it can be written");
    let with = page();
    assert!(with.contains(link) && !with.contains("Not part of this run."), "no link to it");
}

#[test]
fn fair_continuation_mentions_lost_messages() {
    let said = told("acknowledges unanswered requests");
    let words = "no more faults: messages in flight are lost, and all later ones arrive";
    assert!(said.contains(words), "{said}");
    assert!(!said.contains("from here on, every message arrives"), "{said}");
}

#[test]
fn reason_appears_once_and_names_its_subject() {
    let said = told("merges the replica timestamp on apply");
    assert_eq!(said.matches("• rm1's value is at [0,0,2]").count(), 1, "{said}");
}

#[test]
fn one_update_is_counted_as_one() {
    let said = told("loses synced writes");
    assert!(said.contains(" counts 1 update from ") && !said.contains("1 updates"), "{said}");
}

#[test]
fn command_without_work_does_not_succeed() {
    let file = directory("words-nothing").join("nothing.txt");
    let text = "replicas 2\nclient c at 0\n\nc sends update a\n\ndeliver reply 0 -> c\n";
    fs::write(&file, text).expect("it can be written");
    let (code, said) = check(&["scenario", &file.to_string_lossy()]);
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("line 6: deliver reply 0 -> c"), "{said}");
    assert!(said.contains("+ no such message in flight"), "{said}");

    // The text expects this difference.
    fs::write(&file, format!("{text}----\nno such message in flight\n"))
        .expect("it can be written");
    assert_eq!(check(&["scenario", &file.to_string_lossy()]).0, Some(0));
}
