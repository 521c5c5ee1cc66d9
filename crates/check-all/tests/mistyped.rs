//! Mistyped commands and damaged files: `check` names the mistake and the remedy.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

fn check(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_check-all"));
    command.args(args);
    if args[0] != "history" {
        command.args(["--width", "100"]); // Its text is as long as it is.
    }
    command.output().expect("the program was built for this test")
}

/// Returns the exit code and the output.
fn said(args: &[&str]) -> (Option<i32>, String) {
    let output = check(args);
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).expect("the program writes UTF-8"))
}

/// A file of this test's own.
fn file(name: &str, text: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("mistyped");
    fs::create_dir_all(&directory).expect("the build directory can be written to");
    let path = directory.join(name);
    fs::write(&path, text).expect("it can be written");
    path
}

fn example(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../history/tests/histories").join(name);
    fs::read_to_string(path).expect("the example is there")
}

#[test]
fn invalid_number_is_not_reported_as_unknown_option() {
    for (args, words) in [
        (
            &["random", "two-clients", "--seed", "-1"][..],
            "`-1` is not a number from 0 to 18446744073709551615",
        ),
        (&["random", "two-clients", "--steps", "-3"], "`-3` is not a number from 1 to"),
        (&["--model", "monotonic-reads", "--threads", "-1"], "`-1` is not a number from 0 to 256"),
        (&["--model", "monotonic-reads", "--timeout", "-1"], "`-1` is not a number of seconds"),
        (&["--model", "monotonic-reads", "--timeout", "nan"], "`nan` is not a number of seconds"),
        (&["--model", "monotonic-reads", "--memory-limit", "-5GiB"], "`-5GiB` is negative"),
        (&["--model", "monotonic-reads", "--memory-limit", "12"], "`12` is less than 1 MiB"),
        (&["mutants", "--states-max", "-1"], "`-1` is not a number from 1 to"),
        (&["explore", "two-clients", "--port", "-1"], "`-1` is not a number from 0 to 65535"),
    ] {
        let (code, said) = said(args);
        assert_eq!(code, Some(2), "{args:?}: {said}");
        assert!(said.contains(words), "{args:?}: {said}");
    }
}

#[test]
fn byte_order_mark_is_ignored() {
    let path = file("marked.jsonl", &format!("\u{feff}{}", example("fine.jsonl")));
    let (code, told) = said(&["history", &path.to_string_lossy()]);
    assert_eq!(code, Some(0), "{told}");
}

#[test]
fn empty_or_missing_file_is_reported_with_advice() {
    let empty = file("empty.jsonl", "");
    let (code, told) = said(&["history", &empty.to_string_lossy()]);
    assert_eq!(code, Some(2), "{told}");
    assert!(told.contains("it is empty: there is no history in it"), "{told}");
    for (args, words) in [
        (
            ["history", "none.jsonl"],
            "there is no such file; crates/history/tests/histories has some",
        ),
        (
            ["scenario", "none.scenario.txt"],
            "there is no such file; `check mutants NAME --trace-dir DIR`",
        ),
        (["history", "."], "it is a directory, and a history is a file"),
    ] {
        let (code, told) = said(&args);
        assert_eq!(code, Some(2), "{args:?}: {told}");
        assert!(told.contains(words), "{args:?}: {told}");
    }
}

#[test]
fn control_characters_in_keys_are_escaped() {
    let history = example("stale-initial.jsonl").replace("\"x\"", r#""\u001b]0;x\u0007""#);
    let path = file("stranger.jsonl", &history);
    let (code, told) = said(&["history", &path.to_string_lossy()]);
    assert_eq!(code, Some(1), "{told}");
    assert!(told.contains(r"\u{1b}]0;x\u{7}"), "{told}");
    assert!(!told.contains(['\u{1b}', '\u{7}']), "{told:?}");
}

#[test]
fn long_keys_stay_on_the_picture() {
    let long = "W".repeat(60);
    let history = example("stale-initial.jsonl").replace("\"x\"", &format!("\"{long}\""));
    let path = file("long.jsonl", &history);
    let dir = path.with_file_name("long-pictures");
    let (code, told) =
        said(&["history", &path.to_string_lossy(), "--trace-dir", &dir.to_string_lossy()]);
    assert_eq!(code, Some(1), "{told}");
    let picture = fs::read_to_string(dir.join("long.1.svg")).expect("it was written");
    let number = |text: &str, name: &str| -> f64 {
        let (_, rest) = text.split_once(&format!(" {name}=\"")).expect(name);
        rest.split('"').next().and_then(|n| n.parse().ok()).expect("it is a number")
    };
    let page = number(&picture, "width");
    let texts = picture.lines().filter(|line| line.contains("font-family=\"'DejaVu Sans Mono'"));
    for line in texts {
        let (_, text) = line.trim_end_matches("</text>").rsplit_once('>').expect("it has a text");
        let x = number(line, "x");
        let long = text.chars().count() as f64 * number(line, "font-size") * 0.61;
        let (left, most) = if line.contains("text-anchor=\"middle\"") {
            (x - long / 2.0, page)
        } else {
            (x, x + 180.0) // To the right side of its box.
        };
        assert!(left >= 0.0 && left + long <= most, "{line} of {page}");
    }
}
