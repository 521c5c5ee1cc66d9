//! Clusters from the command line, and searches that are too large.

use crate::process::{PROGRAM, Process, check, run};
use chinwag_models::clusters::Feature;
use std::process::Command;

/// No machine can search this cluster.
const HUGE: [&str; 2] = ["--replicas=9", "--client=write:1 write:2 write:3 write:4 read"];

#[test]
fn copy_of_a_model_has_its_states() {
    let text = check(
        &["--client=write:1@rm0 read@rm1", "--with=pulls,relays", "--in-flight=3", "--plain"],
        0,
    );

    assert!(text.contains(" 209 states") && text.contains("\nPASSED in your cluster"), "{text}");
}

#[test]
fn correct_protocol_passes_with_each_feature() {
    for (_, name, _) in Feature::ALL {
        let with = format!("--with={name}{}", if name == "ring" { ",relays" } else { "" });

        check(&["--client=write:1@rm1 read@rm1", "--client=write:2@rm0", &with], 0);
    }
}

/// The client has no `--retries`, but a crash loses its waiting query.
#[test]
fn crash_with_a_waiting_query_is_no_failure() {
    check(&["--client=write:1@rm0 read@rm1", "--with=crashes"], 0);
}

#[test]
fn retry_after_a_crash_hides_no_dropped_query() {
    for with in ["--with=crashes", "--with=repeated-crashes"] {
        check(&["--client=write:1@rm0 read@rm1", with, "--seeded-bug", "drops queries"], 1);
    }
}

#[test]
fn availability_is_judged_in_every_kind_of_cluster() {
    let plain_pair = ["--client=write:1@rm0 read@rm1", "--client=write:2@rm1 read@rm1"];
    let told = ["--client=write:1@rm0 tell:1", "--client=listen read@rm0"];
    let forged = ["--client=read@rm1", "--client=write:1@rm0", "--client=write:2@rm1"];

    for (scripts, option) in [
        (&plain_pair[..], "--retries=1"),
        (&plain_pair, "--with=copies"),
        (&plain_pair, "--with=crashes"),
        (&told, "--retries=0"),
        (&forged, "--with=forged-timestamp"),
    ] {
        for bug in ["--seeded-bug=replies once all", "--seeded-bug=answers once all"] {
            let text = check(&[scripts, &[option, bug]].concat(), 1);

            assert!(text.contains("FAILS   in a partition"), "{option} {bug}: {text}");
        }
    }
}

/// The message can arrive first, and then fe1 rightly waits for update 1 in the read before its `listen`.
#[test]
fn early_message_of_a_client_excuses_a_wait() {
    check(&["--client=write:1@rm0 tell:1", "--client=read@rm1 read@rm1 listen read@rm1"], 0);
}

#[test]
fn later_client_can_tell_an_earlier_one() {
    let scripts = ["--client=listen read", "--client=write:1 tell:0"];

    check(&scripts, 0);
    let text = check(&[&scripts[..], &["--seeded-bug=ignores other clients"]].concat(), 1);

    assert!(text.contains("fe0 knows of update 1, but then reads []"), "{text}");
}

#[test]
fn restarted_client_keeps_its_timestamp_and_renumbers() {
    let script = "--client=write:1@rm0 restart read@rm1";

    let text = check(&[script, "--seeded-bug=drops queries"], 1);

    assert!(text.contains("rm1 receives from fe0: query fe0#1.0 () after [1,0]"), "{text}");
    assert!(text.contains("waits forever for its request fe0#1.0, `read@rm1`"), "{text}");
}

#[test]
fn independent_update_follows_those_before_a_restart() {
    let script = "--client=write:1@rm0 restart independent:2@rm1";

    let text = check(&[script, "--seeded-bug=ignores missing dependencies"], 1);

    assert!(text.contains("update 2 before its cause, update 1"), "{text}");
}

#[test]
fn update_gets_past_several_read_only_replicas() {
    for with in ["", ",home", ",home,copies"] {
        let with = format!("--with=read-only,read-only{with}");

        let text = check(&["--replicas=3", "--client=write:1@rm1 read@rm2", &with], 0);

        assert!(text.contains("  rm1 is read-only\n  rm2 is read-only\n"), "{text}");
        assert!(text.contains("HOLDS   a read-only replica gets"), "{text}");
    }
}

#[test]
fn read_only_replica_is_judged_only_if_an_update_reaches_it() {
    let bug = "--seeded-bug=as a read replica";

    for (args, word, exit_code) in [
        (&["--client=write:1", "--client=read", "--with=read-only,home"][..], "SKIPPED", 0),
        (&["--replicas=3", "--client=write:1", "--with=read-only,home,copies"], "SKIPPED", 0),
        (&["--client=read", "--client=write:1", "--with=read-only,home"], "FAILS  ", 1),
        (&["--replicas=3", "--client=write:1@rm2", "--with=read-only,read-only"], "FAILS  ", 1),
    ] {
        let text = check(&[args, &[bug]].concat(), exit_code);

        assert!(text.contains(&format!("  {word} a read-only replica")), "{args:?}: {text}");
    }
}

#[test]
fn read_only_replica_alone_need_not_be_enough() {
    check(&["--client=write:1@rm0", "--with=read-only", "--retries=1", "--plain"], 0);
}

#[test]
fn client_that_stays_at_a_read_only_replica_fails() {
    let cluster = ["--client=write:1@rm1", "--with=read-only,home", "--retries=1"];

    let text = check(&[&cluster[..], &["--seeded-bug=never fails over"]].concat(), 1);

    assert!(text.contains("It is cut off from all replicas but rm0"), "{text}");
}

#[test]
fn query_that_a_crash_loses_is_explained() {
    let text = check(
        &["--client=write:1@rm0 read@rm1", "--with=crashes", "--seeded-bug=never retries"],
        1,
    );

    assert!(text.contains("  4. rm1 crashes") && text.contains("in the crash of step 4"), "{text}");
}

/// The second client's messages come after the last step of the stuck request.
#[test]
fn stuck_request_is_told_from_the_others() {
    let scripts = [
        "--client=read@rm1 write:1@rm0 read@rm1",
        "--client=read@rm0 write:2@rm0 read@rm0 read@rm0",
    ];

    let text = check(&[&scripts[..], &["--seeded-bug=drops queries"]].concat(), 1);

    assert!(text.contains("fe0#2, `read@rm1`.\n     rm1 receives it in step"), "{text}");
    assert!(text.contains("neither responds nor holds it back"), "{text}");
    assert!(text.contains("rm1 lacks update 1, which fe0 has seen"), "{text}");
}

#[test]
fn one_crash_finds_a_missing_journal() {
    let script = "--client=write:1@rm0 read@rm1 read@rm1";

    let text = check(&[script, "--with=crashes", "--seeded-bug", "forgets to journal gossip"], 1);

    assert!(text.contains("rm1 crashes"), "{text}");
}

#[test]
fn repeated_crashes_reach_other_states() {
    let states = |with| {
        let text = check(&["--client=write:1@rm0", with, "--plain"], 0);
        text.lines().find(|line| line.contains(" states of ")).unwrap().to_owned()
    };

    assert_ne!(states("--with=crashes"), states("--with=repeated-crashes"));
}

#[test]
fn long_script_is_not_called_endless() {
    let words: Vec<_> = (0..120).map(|number| format!("write:{number}")).collect();

    check(&["--replicas=1", "--client", &words.join(" ")], 0);
}

/// The front end sends the last two updates in one step.
#[test]
fn each_request_goes_to_the_replica_that_it_names() {
    let script = "--client=write:1@rm0 write:2@rm0 independent:3@rm1";

    let text = check(&[script, "--seeded-bug", "never has news"], 1);

    assert!(text.contains("rm1 receives from fe0: update fe0#2"), "{text}");
}

#[test]
fn repeated_number_is_listed_under_an_unused_one() {
    let scripts = ["--client=read write:1 write:101 tell:1", "--client=listen write:1 read"];

    let text = check(&scripts, 0);
    let wrong = check(&[&scripts[..], &["--seeded-bug=ignores missing dependencies"]].concat(), 1);

    assert!(text.contains("fe1#0 writes 1 again. Values and answers list it as 102."), "{text}");
    assert!(wrong.contains(" before its cause, update "), "{wrong}");
}

#[test]
fn cluster_without_writes_skips_convergence() {
    for form in ["--folded", "--plain"] {
        let text = check(&["--client=read", form], 0);

        assert!(
            text.contains("SKIPPED replicas converge") && text.contains("HOLDS   each client"),
            "{text}"
        );
    }
}

#[test]
fn doubt_without_a_counterexample_gets_no_verdict() {
    // The compact form needs fewer steps than this limit, because the links are one-way.
    let options =
        ["--replicas=4", "--client=write:1@rm2", "--with=one-way-links", "--steps-max=100"];

    let text = check(&options, 3);

    assert_is_unknown(&text, "has found no violation. That is no pass.");
}

#[test]
fn both_copies_leave_without_a_named_replica() {
    check(&["--client=write:1", "--with=copies", "--seeded-bug", "applies duplicates"], 1);
}

#[test]
fn suggested_command_repeats_the_cluster() {
    let cluster = ["--replicas=3", "--client=write:1 read", "--retries=1", "--with=pulls,relays"];

    let text = check(&[&cluster[..], &["--seeded-bug=too early"]].concat(), 1);

    let command = "explore --replicas 3 --client \"write:1 read\" --retries 1 --with pulls,relays \
                   --seeded-bug \"too early\"\n";
    assert!(text.contains(command), "{text}");
}

#[test]
fn bad_input_gets_its_word_and_a_working_example() {
    let forged = "--with=forged-timestamp";
    let too_many = format!("--client={}", "write:1 ".repeat(257));
    let mut examples = Vec::new();
    for (args, word) in [
        (&["--client=wirte:1"][..], "`wirte:1`"),
        (&["--client=write:256"], "`write:256`"),
        (&["--client=write:1@rm2"], "`write:1@rm2`"),
        (&["--client= "], "empty script"),
        (&[&too_many], "257 writes"),
        (&["--client=write:1", "read"], "'read'"),
        (&["--client=write:1", "--replicas=0"], "'0'"),
        (&["--client=write:1", "--model=session"], "--model"),
        (&["--client=write:1 tell:1@rm0", "--client=listen"], "`tell:1@rm0`"),
        (&["--client=write:1 tell:1"], "the last client is fe0"),
        (&["--client=write:1 tell:0"], "cannot tell itself"),
        (&["--client=write:1 tell:1", "--client=read"], "fe1 has no `listen`"),
        (&["--client=write:1 tell:1 tell:1", "--client=listen"], "told only once"),
        (&["--client=write:1 tell:1", "--client=listen listen"], "`listen` only once"),
        (&["--client=listen", "--client=write:1"], "`listen` forever"),
        (&["--client=listen tell:1", "--client=listen tell:0"], "a circle"),
        (&["--client=write:1 tell:1", "--client=read restart listen"], "after a `restart`"),
        (&["--client=write:1 restart@rm0 read"], "`restart@rm0`"),
        (&["--client=write:1", "--with=read-only,read-only"], "leaves no replica"),
        (
            &["--client=write:1@rm1", "--client=write:2@rm0", forged, "--with=read-only"],
            "not read-only",
        ),
        (&["--client=write:1", "--with=crash"], "`crash`"),
        (&["--client=write:1", "--with=crashes,repeated-crashes"], "`repeated-crashes`"),
        (&["--client=write:1", "--with=ring"], "`relays`"),
        (&["--client=write:1", "--with=copies", "--replicas=1"], "`copies`"),
        (&["--client=write:1", "--with=pulls,one-way-links"], "`pulls`"),
        (&["--client=write:1@rm1", "--client=write:2@rm1", forged], "a write at rm0"),
        (&["--client=write:1@rm1", "--client=read@rm0", forged], "a write at rm0"),
        (&["--client=write:1", "--client=write:2@rm0", forged], "name another replica"),
        (&["--client=write:1@rm1", "--client=write:2@rm0", forged, "--retries=1"], "--retries"),
        (&["--client=write:1@rm1", "--client=write:2@rm0", forged, "--with=copies"], "`copies`"),
        (&["--client=write:1", forged, "--with=large-counts"], "`large-counts`"),
    ] {
        let text = check(args, 2);

        let (problem, example) = text.split_once("For example: check ").expect(&text);
        assert!(problem.contains(word), "{args:?}: {text}");
        examples.push(example.to_owned());
    }

    examples.sort();
    examples.dedup();
    for example in examples {
        run(Command::new("sh").args(["-c", &format!("\"$0\" {example}"), PROGRAM]), 0);
    }
}

#[test]
fn search_that_meets_its_limit_gets_no_verdict() {
    let text = check(&["--replicas=3", "--client=write:1 write:2 read", "--steps-max=100"], 3);

    assert_is_unknown(&text, "--steps-max 1000.");
    assert!(text.contains("It has also made random runs"), "{text}");
}

#[test]
fn pass_says_what_it_covers() {
    let folded = check(&["--retries=1"], 0);
    let plain = check(&["--client=write:1", "--in-flight=2", "--plain"], 0);

    assert!(folded.contains("any amount of gossip") && !folded.contains("has reached"), "{folded}");
    assert!(
        folded.contains("than 1, except at a single replica once gossip has settled"),
        "{folded}"
    );
    assert!(plain.contains("any retry"), "{plain}");
    assert!(plain.contains("its bound of 2") && !plain.contains("any amount"), "{plain}");
}

#[test]
fn folded_form_alone_never_says_failed() {
    let text = check(&["--folded", "--seeded-bug=answers too early"], 3);

    assert_is_unknown(&text, "leave out --folded");
}

#[test]
fn random_runs_find_a_bug_in_a_large_cluster() {
    let cluster =
        ["--replicas=4", "--client=write:1 write:2 write:3 read", "--client=read write:4 read"];

    let text =
        check(&[&cluster[..], &["--steps-max=1", "--seeded-bug=applies in key order"]].concat(), 1);

    assert!(text.contains("\nA run, with"), "{text}");
}

#[test]
fn omitted_parts_of_gossip_are_named() {
    let [some, none] = ["--with=relays", "--with=pulls,relays,batches,fragments"]
        .map(|with| check(&["--client=write:1", with], 0));

    assert!(some.contains("To add them: --with pulls,batches,fragments\n"), "{some}");
    assert!(!none.contains("leaves out"), "{none}");
}

#[test]
fn other_parts_of_the_protocol_lead_to_check_all() {
    for (wish, arguments) in [
        ("--with=join", "--replicas 1 --requests uq --with join"),
        ("--read-replicas=1", "--requests uq --with read-replica"),
        ("--client=forced:1 read", "--requests fq"),
    ] {
        let text = check(&[wish], 2);

        assert!(text.ends_with(&format!("chinwag-check-all -- {arguments}\n")), "{text}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn search_that_fills_the_memory_gets_no_verdict() {
    for limit in ["-d 120000", "-v 400000"] {
        let command = format!("ulimit {limit} && exec \"$0\" \"$@\"");

        let text = run(Command::new("sh").args(["-c", &command, PROGRAM]).args(HUGE), 3);

        assert_is_unknown(&text, "the memory is nearly full");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn explorer_ends_if_its_search_fills_the_memory() {
    let command = ["-c", "ulimit -d 200000 && exec \"$0\" explore --port=0 \"$@\"", PROGRAM];

    let text = run(Command::new("sh").args(command).args(HUGE), 3);

    assert!(
        text.contains("the memory is nearly full") && text.contains("add --steps-max 1."),
        "{text}"
    );
}

#[test]
#[cfg(target_os = "linux")]
fn long_search_shows_its_progress_on_a_terminal() {
    let search = Process::on_terminal(&HUGE);

    let line = search.line_with(" states after ");

    // The two escape codes keep the line from wrapping. The terminal may echo their first byte as `^[`.
    let line = line.replace("^[", "\x1b");
    assert!(line.contains("\x1b[?7l") && line.ends_with(" states/s\x1b[?7h"), "{line:?}");
}

#[track_caller]
fn assert_is_unknown(text: &str, remedy: &str) {
    assert!(text.contains("\nUNKNOWN: ") && text.contains(remedy), "{text}");
    assert!(!["HOLDS", "PASSED", "FAIL"].iter().any(|word| text.contains(word)), "{text}");
}
