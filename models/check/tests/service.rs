//! The commands for a service of one's own: the example `add_wins`, and `programs/register.rs` with its
//! mistakes.

use crate::{
    explorer::json_at,
    process::{Process, example, run},
};
use std::process::Command;

/// Runs a command of `register` in a cluster without retries.
#[track_caller]
fn register(args: &[&str], exit_code: i32) -> String {
    run(example("register").args(args).arg("--retries=0"), exit_code)
}

#[test]
fn example_passes_in_all_hard_situations() {
    let text = run(&mut example("add_wins"), 0);

    assert_eq!(text, include_str!("expected/add_wins.txt"));
}

#[test]
fn example_has_under_80_lines() {
    assert!(include_str!("../examples/add_wins.rs").lines().count() < 80);
}

#[test]
fn unseen_situation_is_named() {
    let text = register(&["check"], 0);

    let situations = "  unseen  an update waits for its cause\n  \
                      seen    replicas apply concurrent updates in different orders\n  \
                      unseen  two replicas accept the same update\n";
    assert!(text.contains(situations) && text.contains("an unseen situation"), "{text}");
    assert!(text.contains("No client reads"), "{text}");
}

#[test]
fn counterexample_names_the_actors_and_their_values() {
    let text = register(&["--client=assign:a@rm0", "--client=assign:b@rm1"], 1);

    assert!(text.contains("rm0 receives from fe0: update fe0#0 Assign(\"a\")"), "{text}");
    let reason = "is false for rm0 and rm1.\n     rm0: value Register { text: \"b\"";
    assert!(text.contains(reason) && text.contains("  FAILS   equal timestamps"), "{text}");
}

/// The search first meets this violation in a continuation, after the loss of both requests.
#[test]
fn counterexample_takes_no_detour() {
    let text = run(example("register").args(["--client=assign:a@rm0", "--client=assign:b@rm1"]), 1);

    assert!(text.contains("\n  6. ") && !text.contains("\n 10. "), "{text}");
}

#[test]
fn suggested_command_explores_the_counterexample() {
    let text = register(&["--client=assign:<b>@rm0", "--client=assign:$c'@rm1"], 1);
    let command = text.lines().find_map(|line| line.strip_prefix("To see it in a browser: "));
    let command = format!("exec {} --port 0", command.unwrap());

    let explorer = Process::spawn(Command::new("sh").args(["-c", &command]));

    let step = json_at(&explorer.line_with("The counterexample"));
    let [text, diagram] = ["outcome", "svg"].map(|key| step[key].as_str().unwrap());
    assert!(
        text.starts_with("VIOLATED: equal timestamps") && text.contains("retries: 0"),
        "{text}"
    );
    assert!(text.contains("  value                     Register { text: \"<b>\""), "{text}");
    assert!(diagram.contains("Assign(\"&lt;b>\")") && !diagram.contains("<b>"), "{diagram}");
    assert!(diagram.contains("&lt;equal>") && diagram.contains("$c'"), "{diagram}");
}

#[test]
fn each_kind_of_property_is_judged() {
    for (property, wrong_script) in
        [("all have b", "max:c@rm0"), ("one has a", "max:b@rm0"), ("none has c", "max:c@rm0")]
    {
        let check = |script, exit_code| {
            let args = ["--client", script, "--client=max:b@rm1", "--retries=0"];
            run(example("register").env("PROPERTY", property).args(args), exit_code)
        };

        let [right, wrong] = [check("max:a@rm0", 0), check(wrong_script, 1)];

        assert!(right.contains(&format!("  HOLDS   {property}\n")), "{right}");
        assert!(wrong.contains(&format!("  FAILS   {property}\n")), "{wrong}");
    }
}

#[test]
fn satisfied_sometimes_does_not_end_the_search() {
    let text = run(example("register").env("PROPERTY", "one has a").arg("--retries=0"), 0);

    assert!(text.contains("searched the folded form"), "{text}");
}

#[test]
fn search_for_situations_admits_its_limit() {
    let text = register(&["--client=max:a max:b", "--client=max:c max:d", "--steps-max=3000"], 0);

    assert!(text.contains("An unseen situation may still occur"), "{text}");
}

/// The duplicate that rm1 has made reaches rm0 only once the faults have stopped.
#[test]
fn panic_in_a_continuation_has_a_run() {
    let args = ["--client=clash@rm1", "--with=copies,one-way-links", "--plain", "--replicas=2"];

    let text = register(&args, 1);

    assert!(
        text.contains("Violated: no handler panics") && text.contains("From here on"),
        "{text}"
    );
}

#[test]
fn first_message_and_undecodable_one_get_no_pass() {
    let [first, undecodable] = ["whisper@rm0", "mute@rm0"]
        .map(|script| register(&["--replicas=1", "--client", script], 3));

    assert!(first.contains("a message changes"), "{first}");
    assert!(undecodable.contains("cannot be encoded and decoded"), "{undecodable}");
}

#[test]
fn counterexample_counts_in_spite_of_the_encoding() {
    register(&["--client=cache@rm0 assign:a@rm0", "--client=assign:b@rm1"], 1);
}

#[test]
fn service_without_a_property_gets_no_pass() {
    let text = run(example("register").env("PROPERTY", "none"), 2);

    assert!(text.contains("`Register` has no property"), "{text}");
}

#[test]
fn panic_of_the_service_has_a_run() {
    let text = register(&["--client=panic@rm1"], 1);

    assert!(text.contains("  1. rm1 receives from fe0") && text.contains("on purpose"), "{text}");
}

#[test]
fn data_that_change_in_encoding_get_no_pass() {
    for (script, part, before, after) in [
        ("cache", "the stored state of a replica changes", "cached: 1", "cached: 0"),
        ("whisper", "a message changes", "Whisper(1)", "Whisper(0)"),
    ] {
        for form in [&[][..], &["--plain"], &["--folded"]] {
            let text = register(&[&["--client", script], form].concat(), 3);

            let line = |start| text.lines().find(|line| line.starts_with(start)).unwrap();
            assert!(text.contains(part) && !text.contains("HOLDS"), "{text}");
            assert!(
                line("  before:").contains(before) && line("  after:").contains(after),
                "{text}"
            );
        }
    }
}

#[test]
fn request_that_the_models_cannot_run_is_refused() {
    for (word, problem) in [
        ("remove:1", "`remove:1` is not a request. The requests are `max:TEXT` and others."),
        ("invalid", "the service refuses `invalid`: it is never valid"),
        ("claim", "`claim` is an ordered update"),
    ] {
        let text = register(&["--client", word], 2);

        assert!(text.contains(problem), "{text}");
        assert!(text.ends_with(" are: --client \"max:a@rm0\" --client \"max:b@rm1\"\n"), "{text}");
    }
}

#[test]
fn help_has_the_requests_and_the_default_cluster() {
    for args in [&["--help"][..], &["check", "--help"], &["explore", "--help"]] {
        let text = run(example("add_wins").args(args), 0);

        assert!(text.contains("`add:N` and `remove:N`") && text.contains("  restart  "), "{text}");
        assert!(text.contains("--client \"add:1 read\" --retries 1\n"), "{text}");
    }
}
