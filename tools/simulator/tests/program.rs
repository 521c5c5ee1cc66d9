//! Tests the exit codes and the output of the program `simulate`.

use std::{
    fs,
    process::{Command, Output},
};

fn simulate(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    command.args(args).output().expect("the binary exists")
}

#[test]
fn seeds_that_do_not_exist_are_rejected() {
    for args in [
        &["--seeds", "0"][..],
        &["--seed", "18446744073709551615", "--seeds", "2"],
        &["--seeded-bugs", "--seeds", "0"],
    ] {
        let output = simulate(args);

        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {printed}");
        assert!(printed.contains("too many, if the first seed"), "{printed}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
#[cfg(feature = "seeded-bugs")]
fn failing_run_is_printed_as_a_failing_plan() {
    let bug = "answers too early";
    let output = simulate(&["--seed", "0", "--seeds", "30", "--seeded-bug", bug]);

    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert!(
        printed.contains("simulate --plan FILE --seeded-bug \"answers too early\""),
        "{printed}"
    );

    let file = std::env::temp_dir().join(format!("chinwag-plan-{}", std::process::id()));
    fs::write(&file, &output.stdout).expect("it can be written");
    let name = file.to_str().expect("a plain name");
    let again = simulate(&["--plan", name, "--seeded-bug", bug, "--no-shrink"]);
    let without = simulate(&["--plan", name]);
    fs::remove_file(&file).expect("it is there");

    assert_eq!(again.status.code(), Some(1), "{}", String::from_utf8_lossy(&again.stderr));
    assert_eq!(without.status.code(), Some(0), "{}", String::from_utf8_lossy(&without.stderr));
}

#[test]
#[cfg(not(feature = "seeded-bugs"))]
fn bugs_without_their_switches_are_refused() {
    for args in [
        &["--seeded-bugs"][..],
        &["--seeded-bug", "answers too early"],
        &["--seeded-bug", "trusts every token"],
    ] {
        let output = simulate(args);

        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {printed}");
        assert!(printed.contains("--features chinwag-simulator/seeded-bugs"), "{printed}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn unwritable_output_is_an_error() {
    let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));

    let output = command.args(["--seed", "7"]).stdout(full).output().expect("the binary exists");

    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{printed}");
    assert!(printed.contains("the output is incomplete"), "{printed}");
}

#[test]
fn last_possible_seed_can_be_run() {
    let output = simulate(&["--seed", "18446744073709551614", "--seeds", "2", "--shard", "2/2"]);

    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains("0 of 1 runs failed"), "{output:?}");
}
