//! `check history` on the command line.

use super::{assert_exit, check, directory, stderr, stdout};
use serde_json::Value;
use std::{
    fs,
    io::Write,
    path::Path,
    process::{Command, Stdio},
};

/// An example of `crates/history/tests/histories`.
fn example(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../history/tests/histories").join(name);
    path.to_string_lossy().into_owned()
}

#[test]
fn exit_code_shows_whether_a_history_is_consistent() {
    assert_exit(&check(&["history", &example("fine.jsonl")]), 0);
    let output = check(&["history", &example("stale-initial.edn")]);
    assert_exit(&output, 1);
    let expected = fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/stale-initial.txt"),
    );
    // Without the first line, which says how long it took.
    let said = stdout(&output).split_once('\n').map(|(_, rest)| rest.to_owned());
    assert_eq!(said, Some(expected.expect("the golden file is there")));

    let wavering = example("wavering.jsonl");
    assert_exit(&check(&["history", &wavering, "--ask", "cc", "--ask", "sessions"]), 0);
    assert_exit(&check(&["history", &wavering, "--ask", "cm"]), 1);
}

#[test]
fn history_violation_is_written_as_text_and_picture() {
    let dir = directory("history-trace");
    let json = dir.join("found.json");
    let output = check(&[
        "history",
        &example("diverged.jsonl"),
        "--quiet",
        "--trace-dir",
        &dir.to_string_lossy(),
        "--json",
        &json.to_string_lossy(),
    ]);
    assert_exit(&output, 1);
    let text = fs::read_to_string(dir.join("diverged.1.txt")).expect("it was written");
    assert!(text.contains("The shortest cycle:\n  A before B:"), "{text}");
    let svg = fs::read_to_string(dir.join("diverged.1.svg")).expect("it was written");
    assert!(svg.starts_with("<svg ") && svg.contains("D read x from B"), "{svg}");
    let found: Value = serde_json::from_str(&fs::read_to_string(json).expect("it was written"))
        .expect("it is JSON");
    assert_eq!(found["answers"][2]["pattern"], "CyclicCF");
    assert_eq!(found["exit"], 1);
}

#[test]
fn unreadable_history_exits_2_and_names_the_line() {
    let dir = directory("history-bad");
    let bad = dir.join("bad.jsonl");
    fs::write(&bad, "{\"session\":1,\"op\":\"read\",\"key\":\"x\"}\n{\"session\":1}\n")
        .expect("it can be written");
    let output = check(&["history", &bad.to_string_lossy()]);
    assert_exit(&output, 2);
    assert!(
        stderr(&output).contains("bad.jsonl: read as lines: line 2: an object"),
        "{}",
        stderr(&output)
    );

    fs::write(&bad, b"\n\n\xff").expect("it can be written");
    let output = check(&["history", &bad.to_string_lossy(), "--format", "lines"]);
    assert_exit(&output, 2);
    assert!(
        stderr(&output).contains("line 3: a history must be valid UTF-8"),
        "{}",
        stderr(&output)
    );

    fs::write(&bad, "who knows").expect("it can be written");
    assert_exit(&check(&["history", &bad.to_string_lossy()]), 2);
    assert_exit(&check(&["history", "no-such-file"]), 2);
    assert_exit(&check(&["history", &example("fine.jsonl"), "--format", "csv"]), 2);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn oversized_history_exits_3_and_names_the_limit() {
    use chinwag_history::MEMORY_TRANSACTIONS_MAX;
    let dir = directory("history-large");
    let large = dir.join("large.jsonl");
    let line =
        |n: usize| format!("{{\"session\":\"a\",\"op\":\"write\",\"key\":\"x\",\"value\":{n}}}\n");
    fs::write(&large, (1..=MEMORY_TRANSACTIONS_MAX + 1).map(line).collect::<String>())
        .expect("it can be written");
    let output = check(&["history", &large.to_string_lossy()]);
    assert_exit(&output, 3);
    assert!(stdout(&output).contains("at most 200000 are judged for it"), "{}", stdout(&output));
    assert_exit(&check(&["history", &large.to_string_lossy(), "--ask", "ccv"]), 0);
}

const TEA: &str = "{\"session\":\"ann\",\"op\":\"write\",\"key\":\"KEY\",\"value\":1}\n\
                   {\"session\":\"ann\",\"op\":\"read\",\"key\":\"KEY\",\"value\":null}\n";

#[test]
fn control_characters_of_names_are_written_out_everywhere() {
    let dir = directory("history-control");
    let file = dir.join("red.jsonl");
    let out = dir.join("out");
    fs::write(&file, TEA.replace("KEY", r"tea\u001b[31m\u202e\n")).expect("it can be written");

    let file = file.to_string_lossy();
    let traces = out.to_string_lossy();
    let output = check(&["history", &file, "--trace-dir", &traces, "--json", "-"]);

    assert_exit(&output, 1);
    let files = fs::read_dir(&out).expect("it was made").map(|file| file.expect("listed").path());
    let texts = files.map(|file| fs::read_to_string(file).expect("it is text"));
    for text in texts.chain([stdout(&output), stderr(&output)]) {
        assert!(text.contains("tea"), "{text}");
        assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text:?}");
    }
    let twice = TEA.lines().next().expect("a write").replace("KEY", r"\u001b[2J") + "\n";
    fs::write(&*file, twice.repeat(2)).expect("it can be written");
    let output = check(&["history", &file]);
    assert_exit(&output, 2);
    assert!(stderr(&output).contains("[2J=1 is written twice"), "{}", stderr(&output));
    assert!(!stderr(&output).contains('\u{1b}'), "{}", stderr(&output));
}

#[test]
fn long_keys_are_shortened() {
    let file = directory("history-long").join("long.jsonl");
    fs::write(&file, TEA.replace("KEY", &"key".repeat(2000))).expect("it can be written");
    let output = check(&["history", &file.to_string_lossy()]);
    assert_exit(&output, 1);
    assert!(stdout(&output).len() < 3000, "{}", stdout(&output));
}

#[test]
fn a_history_can_come_from_standard_input() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_check-all"));
    command.args(["history", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().expect("the program was built for this test");
    let mut input = child.stdin.take().expect("it is piped");
    input.write_all(TEA.as_bytes()).expect("it reads");
    drop(input);
    assert_exit(&child.wait_with_output().expect("it ends"), 1);
}

#[test]
fn several_files_are_judged_one_by_one() {
    let fine = example("fine.jsonl");
    let stale = example("stale-initial.edn");

    let output = check(&["history", &fine, &stale, "--quiet", "--json", "-"]);

    assert_exit(&output, 1);
    let told: Value = serde_json::from_str(&stdout(&output)).expect("it is JSON");
    assert_eq!([&told[0]["exit"], &told[1]["exit"]], [0, 1]);
    let output = check(&["history", &fine, "/no/such/file"]);
    assert_exit(&output, 2);
    assert!(
        stderr(&output).contains("/no/such/file: there is no such file"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn operations_that_are_left_out_are_counted() {
    let output = check(&["history", &example("fine.jsonl")]);
    assert_exit(&output, 0);

    let file = directory("history-nemesis").join("run.edn");
    let text = "{:type :info, :process :nemesis, :f :kill, :value {\"n1\" :killed}}\n\
                {:type :ok, :process 0, :f :txn, :value [[:w :x 1]]}\n";
    fs::write(&file, text).expect("it can be written");
    let output = check(&["history", &file.to_string_lossy()]);
    assert_exit(&output, 0);
    let said = "not judged: events of processes that are not clients, such as the nemesis (1)";
    assert!(stdout(&output).contains(said), "{}", stdout(&output));
}
