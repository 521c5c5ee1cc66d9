//! Runs the `check-all` binary, and tests its exit codes, output and files.

use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader, Read},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

const SEEDED_BUG: &str = "answers too early";

pub fn check(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_check-all"));
    command.args(args).env_remove("NO_COLOR");
    command.output().expect("the program was built for this test")
}

pub fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).expect("the program writes UTF-8")
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).expect("the program writes UTF-8")
}

#[track_caller]
pub fn assert_exit(output: &Output, code: i32) {
    assert_eq!(output.status.code(), Some(code), "{}\n{}", stdout(output), stderr(output));
}

/// Creates an empty directory for one test.
fn directory(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&path); // It may not exist.
    fs::create_dir_all(&path).expect("the build directory can be written to");
    path
}

#[test]
fn a_model_that_holds_passes() {
    let output = check(&["--model", "monotonic-reads"]);

    assert_exit(&output, 0);
    assert!(stdout(&output).contains("exhaustive"), "{}", stdout(&output));
    assert!(stdout(&output).contains("PASSED."), "{}", stdout(&output));
}

#[test]
fn options_define_a_model() {
    let states = |options: &[&str]| {
        let output = check(&[options, &["--json", "-"]].concat());
        assert_exit(&output, 0);
        let report: Value = serde_json::from_str(&stdout(&output)).expect("only JSON is there");
        report["models"][0]["unique"].as_u64().expect("the model was searched")
    };

    assert_eq!(states(&["--requests", "u,qq"]), states(&["--model", "monotonic-reads"]));
    let plain = states(&["--requests", "u"]);
    for more in [["--replicas", "3"], ["--crashes", "1"], ["--retries", "1"], ["--with", "loss"]] {
        assert!(states(&[&more[..], &["--requests", "u"]].concat()) > plain, "{more:?}");
    }
}

#[test]
fn impossible_model_is_rejected() {
    for args in [
        &["--requests", "ux"][..],
        &["--requests", "ut5"],
        &["--replicas", "16"],
        &["--requests", "q,w"],
        &["--with", "fog"],
        &["--with", "crash", "--crashes", "0"],
        &["--with", "one-replica", "--replicas", "3"],
        &["--with", "outage", "--replicas", "2"],
        &["--with", "loss,duplicates"],
        &["--replicas", "3", "--model", "bank"],
    ] {
        assert_exit(&check(args), 2);
    }
}

#[test]
fn whole_run_has_a_line_for_each_family() {
    let lines = |args: &[&str]| stdout(&check(args)).lines().count();

    assert!(lines(&["--timeout", "0"]) < 32);
    assert!(lines(&["--timeout", "0", "--verbose"]) > 390);
}

#[test]
fn each_command_selects_its_tiers() {
    let tiers = |args: &[&str]| {
        let output = check(&[args, &["--timeout", "0", "--json", "-"]].concat());
        let report: Value = serde_json::from_str(&stdout(&output)).expect("only JSON is there");
        let models = report["models"].as_array().expect("the models are listed");
        let tiers: BTreeSet<_> = models.iter().filter_map(|model| model["tier"].as_str()).collect();
        Vec::from_iter(tiers).join(" ")
    };

    assert_eq!(tiers(&[]), "default");
    assert_eq!(tiers(&["--deep"]), "deep default");
    assert_eq!(tiers(&["--all"]), "all deep default");
}

#[test]
fn results_keep_the_order_of_the_models() {
    let names = ["client-messages", "single-replica", "forged-timestamp"];
    let models = names.map(|name| ["--model", name]).concat();

    let output = check(&[&models[..], &["--threads", "3", "--json", "-"]].concat());

    assert_exit(&output, 0);
    let report: Value = serde_json::from_str(&stdout(&output)).expect("only JSON is there");
    assert_eq!([0, 1, 2].map(|place| &report["models"][place]["name"]), names);
}

#[test]
fn stateright_agrees_on_an_ordered_model() {
    let output = check(&["--engine", "stateright", "--model", "interest-retry"]);

    assert_exit(&output, 0);
    assert!(stdout(&output).contains("530  holds in both"), "{}", stdout(&output));
}

#[test]
fn stateright_checks_liveness() {
    for bug in ["never discards records", "never acknowledges gossip"] {
        let output =
            check(&["--engine", "stateright", "--model", "monotonic-reads", "--seeded-bug", bug]);

        // If the two checkers disagreed, the output would say DIFFERENT instead.
        assert_exit(&output, 1);
        assert!(stdout(&output).contains("VIOLATED"), "{bug}: {}", stdout(&output));
    }
}

#[test]
fn stateright_agrees_on_a_model_with_prompt_votes() {
    let output = check(&["--engine", "stateright", "--model", "remove-twice"]);

    assert_exit(&output, 0);
    assert!(stdout(&output).contains("counts not compared"), "{}", stdout(&output));
}

#[test]
fn shard_without_models_does_not_pass() {
    for engine in ["chinwag", "stateright"] {
        assert_exit(&check(&["--engine", engine, "--model", "bank", "--shard", "2/2"]), 2);
    }
}

/// Returns the output of a successful run without its line breaks.
fn words_of(args: &[&str]) -> String {
    let output = check(args);
    assert_exit(&output, 0);
    stdout(&output).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn shard_says_that_it_is_a_share() {
    let words = words_of(&["--model", "monotonic-reads", "--model", "bank", "--shard", "1/2"]);

    assert!(words.contains("only shard 1/2"), "{words}");
}

#[test]
fn verdict_names_the_properties_that_were_not_judged() {
    for (feature, property) in [
        ("held-replies", "an isolated replica still serves clients"),
        ("old-copy", "every query is eventually answered"),
    ] {
        let words = words_of(&["--with", feature]);

        let (_, unjudged) = words.split_once("Not judged").unwrap_or_default();
        assert!(unjudged.contains(property), "{words}");
    }
}

#[test]
fn verdict_says_if_step_properties_were_off() {
    let words = words_of(&["--model", "monotonic-reads", "--seeded-bug", "answers from the log"]);

    assert!(words.contains("single steps were off"), "{words}");
}

#[test]
fn show_refuses_a_property_that_is_not_judged() {
    let step_property = "each request gets the correct reply";
    for args in [
        &["show", "monotonic-reads", "client histories are causally consistent"][..],
        &["show", "monotonic-reads", step_property, "--seeded-bug", SEEDED_BUG],
    ] {
        assert_exit(&check(args), 2);
    }
}

#[test]
fn counterexample_of_a_custom_model_can_be_replayed() {
    let output = check(&["--requests", "uq", "--seeded-bug", SEEDED_BUG]);

    let command = "-- --requests uq --seeded-bug 'answers too early'";
    assert!(stdout(&output).contains(command), "{}", stdout(&output));
}

#[test]
fn timed_out_search_is_not_called_exhaustive() {
    let output = check(&["--model", "two-clients", "--timeout", "0"]);

    assert_exit(&output, 3);
    assert!(stdout(&output).contains("CUT OFF"), "{}", stdout(&output));
    assert!(!stdout(&output).contains("exhaustive"), "{}", stdout(&output));
}

#[test]
fn shortest_path_search_obeys_the_timeout() {
    let never = "a late duplicate is never applied again";
    let output = check(&["show", "mesh", never, "--timeout", "0.5"]);

    assert_exit(&output, 3);
    assert!(stdout(&output).contains("CUT OFF"), "{}", stdout(&output));
}

/// Starts the program and waits for a line that begins with `prefix`. Returns the process and its remaining
/// output.
fn spawn_until(args: &[&str], prefix: &str) -> (Child, BufReader<impl Read + use<>>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_check-all"));
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().expect("the program was built for this test");
    let mut printed = BufReader::new(child.stdout.take().expect("it is piped"));

    let mut line = String::new();
    while !line.starts_with(prefix) {
        line.clear();
        let read = printed.read_line(&mut line).expect("the program writes UTF-8");
        assert!(read > 0, "it ended and never said \"{prefix}\"");
    }
    (child, printed)
}

#[cfg(unix)]
#[test]
fn interrupt_prints_a_summary() {
    let (mut child, mut printed) =
        spawn_until(&["--model", "client-messages", "--model", "mesh"], "client-messages");

    let kill = Command::new("kill").args(["-INT", &child.id().to_string()]).status();
    assert!(kill.expect("there is a kill").success());

    let mut rest = String::new();
    printed.read_to_string(&mut rest).expect("the program writes UTF-8");
    assert_eq!(child.wait().expect("it ends").code(), Some(3), "{rest}");
    assert!(rest.contains("CUT OFF.") && rest.contains("interrupted"), "{rest}");
    assert!(
        rest.contains(
            "a client is told about an update before it has read it             client-messages"
        ),
        "{rest}"
    );
    assert!(!rest.contains("exhaustive"), "{rest}");
}

#[test]
fn explorer_prints_its_address() {
    let free = TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
    let port = free.expect("there is a loopback").port().to_string();

    let (mut child, _) = spawn_until(
        &["explore", "monotonic-reads", "--port", &port],
        &format!("http://127.0.0.1:{port}/"),
    );

    child.kill().expect("it serves until it is stopped");
    child.wait().expect("it was killed");
}

#[test]
fn options_without_an_effect_are_rejected() {
    for args in [
        &["--model", "two-clients", "seeded-bugs"][..],
        &["--deep", "show", "bank-naive"],
        &["--list", "--model", "two-clients"],
        &["--list", "--timeout", "1"],
        &["explore", "two-clients", "--json", "it.json"],
        &["explore", "two-clients", "--trace-dir", "out"],
        &["--model", "two-clients", "--trace-dir", "-"],
        &["--all", "seeded-bugs"],
    ] {
        assert_exit(&check(args), 2);
    }
}

/// Each common option is either in the help of a command, or the command rejects it by name.
#[test]
fn help_lists_the_accepted_options_only() {
    let common = [
        ("--threads", "1"),
        ("--timeout", "1"),
        ("--memory-limit", "1GiB"),
        ("--json", "/no/such/directory/file"),
        ("--trace-dir", "-"),
        ("--width", "100"),
    ];

    for command in ["show", "explore"] {
        let help = stdout(&check(&[command, "--help"]));
        for (option, value) in common {
            let printed = stderr(&check(&[command, "no such model", option, value]));
            let is_rejected = printed.contains(&format!("has no option {option}"));
            assert_ne!(
                is_rejected,
                help.contains(&format!("{option} ")),
                "{command} {option}: {printed}"
            );
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn seeded_bugs_write_their_counterexamples_when_asked() {
    let dir = directory("seeded-bugs-traces");
    // This time is enough for some of the seeded bugs.
    let output = check(&["seeded-bugs", "--timeout", "4", "--trace-dir", &dir.to_string_lossy()]);

    assert!(stdout(&output).contains(" files to "), "{}", stdout(&output));
    let files = fs::read_dir(&dir).expect("the directory was made");
    let mut names = files.map(|file| file.expect("it can be listed").file_name());
    assert!(names.any(|name| name.to_string_lossy().ends_with(".svg")));
}

#[test]
fn json_on_stdout_is_not_mixed_with_text() {
    for (args, command) in [
        (&["--model", "monotonic-reads", "--json", "-"][..], "verify"),
        (&["show", "bank-naive", "--json", "-"], "show"),
        (&["show", "monotonic-reads", "--json=-"], "show"),
        (&["seeded-bugs", SEEDED_BUG, "--json", "-"], "show"),
    ] {
        let output = check(args);
        let report: Value = serde_json::from_str(&stdout(&output)).expect("only JSON is there");
        assert_eq!(report["command"], command);
        assert_eq!(report["exit"], output.status.code().unwrap_or(-1));
        assert!(!Path::new("-").exists());
    }
}

#[test]
fn closed_pipe_does_not_change_the_exit_code() {
    for (args, code) in [
        (&["--model", "monotonic-reads"][..], 0),
        (&["--model", "two-clients", "--seeded-bug", "answers too early"], 1),
        (&["--model", "mesh", "--timeout", "0"], 3),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_check-all"));
        command.args(args).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().expect("the binary exists");
        drop(child.stdout.take());
        assert_eq!(child.wait().expect("it ends").code(), Some(code), "{args:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn failure_to_write_output_is_an_error() {
    for (args, code) in [
        (&["--model", "monotonic-reads"][..], 4),
        (&["--model", "two-clients", "--seeded-bug", "answers too early"], 1),
    ] {
        let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
        let mut command = Command::new(env!("CARGO_BIN_EXE_check-all"));
        let output = command.args(args).stdout(full).output().expect("the binary exists");
        assert_exit(&output, code);
        assert!(code == 1 || stderr(&output).contains("the output is incomplete"));
    }
}

#[test]
fn unwritable_path_is_reported_before_the_search() {
    let file = directory("no-directory").join("file");
    fs::write(&file, "").expect("the file can be written");
    let inside = file.join("report.json");
    let file = file.to_string_lossy();

    let traces = check(&["--model", "mesh", "--trace-dir", &file]);
    let report = check(&["--model", "mesh", "--json", &inside.to_string_lossy()]);

    for output in [traces, report] {
        assert_exit(&output, 2);
        assert!(stderr(&output).contains(&*file), "{}", stderr(&output));
        assert_eq!(stdout(&output), "");
    }
}

#[test]
fn unknown_name_gets_a_suggestion() {
    for args in [&["--model", "two-cleints"][..], &["show", "two-cleints"]] {
        let output = check(args);
        assert_exit(&output, 2);
        assert!(stderr(&output).contains("\"two-clients\""), "{}", stderr(&output));
    }
    assert_exit(&check(&["seeded-bugs", "no such bug"]), 2);
    assert_exit(&check(&["show", "two-clients", "no such property"]), 2);
    assert_exit(&check(&["--no-such-option"]), 2);
}

#[test]
fn list_is_short() {
    let listed = stdout(&check(&["--list"]));

    assert!(listed.contains("two-clients") && listed.lines().count() < 70, "{listed}");
}

#[test]
fn verbose_list_has_everything() {
    let output = check(&["--list", "--verbose"]);

    assert_exit(&output, 0);
    let bugs = [SEEDED_BUG, "blocks every query", "storage: never syncs"];
    let others = [
        "two-clients",
        "updates are applied in causal order",
        "gossip terminates",
        "a query waits",
    ];
    for name in bugs.into_iter().chain(others) {
        assert!(stdout(&output).contains(name), "{name} is not listed");
    }
}

#[test]
fn json_report_matches_the_table() {
    let file = directory("json").join("report.json");

    assert_exit(&check(&["--model", "client-messages", "--json", &file.to_string_lossy()]), 0);

    let text = fs::read_to_string(&file).expect("the report was written");
    let report: Value = serde_json::from_str(&text).expect("the report is JSON");
    assert_eq!(report["format"], "chinwag-check/1");
    assert_eq!(report["exhaustive"], true);
    assert_eq!(report["models"][0]["name"], "client-messages");
    assert!(report["models"][0]["unique"].as_u64() > Some(1000), "{report}");
    assert_eq!(report["models"][0]["violations"], Value::Array(Vec::new()));
}

#[test]
fn counterexample_matches_the_golden_file() {
    let output = check(&["seeded-bugs", SEEDED_BUG]);

    assert_exit(&output, 0);
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/answers-too-early.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&golden, stdout(&output)).expect("the golden file can be written");
    }
    let expected = fs::read_to_string(&golden).unwrap_or_default();
    assert_eq!(stdout(&output), expected, "UPDATE_GOLDEN=1 accepts the new text");
}

#[test]
fn a_counterexample_is_written_in_every_format() {
    let dir = directory("formats");

    let output =
        check(&["seeded-bugs", SEEDED_BUG, "--quiet", "--trace-dir", &dir.to_string_lossy()]);

    assert_exit(&output, 0);
    let names = fs::read_dir(dir).expect("it was just written");
    let names: Vec<_> = names.map(|e| e.expect("listed").file_name()).collect();
    for end in [".txt", ".svg", ".json"] {
        assert!(names.iter().any(|n| n.to_string_lossy().ends_with(end)), "no {end} in {names:?}");
    }
}

#[test]
fn showing_a_reachability_check_succeeds() {
    let output = check(&["show", "two-clients", "a query waits"]);

    assert_exit(&output, 0);
    assert!(stdout(&output).contains("seen at step"), "{}", stdout(&output));
}

#[test]
fn help_lists_examples_and_exit_codes() {
    let output = check(&["--help"]);

    assert_exit(&output, 0);
    assert!(stdout(&output).contains("Exit codes:"), "{}", stdout(&output));
}

#[test]
fn pictures_of_the_tutorial_are_current() {
    let pictures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/pictures");
    for (picture, command) in [
        ("1-timestamps.svg", ["seeded-bugs", "does not wait for timestamps"]),
        ("2-waiting.svg", ["seeded-bugs", "answers too early"]),
        ("3-gossip.svg", ["seeded-bugs", "counts records that gossip omitted"]),
        ("4-once.svg", ["seeded-bugs", "drops an identifier with its record"]),
        ("5-crash.svg", ["seeded-bugs", "sends before it is durable"]),
        ("6-bank.svg", ["show", "bank-naive"]),
    ] {
        let dir = directory(picture);

        check(&[&command[..], &["--quiet", "--trace-dir", &dir.to_string_lossy()]].concat());

        let mut files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let written = files.find(|path| path.extension().is_some_and(|end| end == "svg")).unwrap();
        let is_current = fs::read(&written).unwrap() == fs::read(pictures.join(picture)).unwrap();
        assert!(is_current, "copy {} to docs/pictures/{picture}", written.display());
    }
}
