//! The exit codes and the output of the program `simulate`.

use std::{
    fs,
    process::{Command, Output},
};

fn simulate(words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    command.args(words).output().expect("the binary exists")
}

#[test]
fn seeds_that_do_not_exist_are_rejected() {
    for words in [
        &["--seeds", "0"][..],
        &["--seed", "18446744073709551615", "--seeds", "2"],
        &["--mutants", "--seeds", "0"],
    ] {
        let output = simulate(words);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{words:?}: {said}");
        assert!(said.contains("too many, if the first seed"), "{said}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
#[cfg(feature = "mutants")]
fn failing_run_is_printed_as_a_failing_plan() {
    let bug = "answers too early";
    let output = simulate(&["--seed", "0", "--seeds", "30", "--mutant", bug]);
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert!(printed.contains("simulate --plan FILE --mutant \"answers too early\""), "{printed}");

    let file = std::env::temp_dir().join(format!("chinwag-plan-{}", std::process::id()));
    fs::write(&file, &output.stdout).expect("it can be written");
    let name = file.to_str().expect("a plain name");
    let again = simulate(&["--plan", name, "--mutant", bug, "--no-shrink"]);
    let without = simulate(&["--plan", name]);
    fs::remove_file(&file).expect("it is there");
    assert_eq!(again.status.code(), Some(1), "{}", String::from_utf8_lossy(&again.stderr));
    assert_eq!(without.status.code(), Some(0), "{}", String::from_utf8_lossy(&without.stderr));
}

#[test]
#[cfg(not(feature = "mutants"))]
fn bugs_without_their_switches_are_refused() {
    for words in [
        &["--mutants"][..],
        &["--mutant", "answers too early"],
        &["--mutant", "trusts every token"],
    ] {
        let output = simulate(words);

        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{words:?}: {said}");
        assert!(said.contains("--features chinwag-simulator/mutants"), "{said}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn unwritable_output_is_an_error() {
    let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    let output = command.args(["--seed", "7"]).stdout(full).output().expect("the binary exists");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{said}");
    assert!(said.contains("the output is incomplete"), "{said}");
}

#[test]
fn last_possible_seed_can_be_run() {
    let output = simulate(&["--seed", "18446744073709551614", "--seeds", "2", "--shard", "2/2"]);

    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("0 of 1 runs failed"), "{output:?}");
}
