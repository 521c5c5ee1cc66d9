//! The scenarios of `models/scenarios`: on the model, and with the seeded bugs that they name.

use chinwag_catalogue::{catalogue, properties::is_step_property};
use chinwag_models::mutants::{Expected, MUTANTS};
use chinwag_runs::{
    recording::Verdict,
    scenario::{PROTOCOL, ProtocolVariant, Script, StopReason},
};
use std::{env, fs, path::PathBuf};

/// Replaces the expected output by the actual output.
const UPDATE: &str = "UPDATE_SCENARIOS";

/// The reason in the text if a mutant violates no property.
const OUTPUT: &str = "the output differs";

/// The scenario that shows a missing guarantee.
const REFUTES: &str = "c25_conditional_updates_diverge.txt";

fn directory() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "models", "scenarios"].iter().collect()
}

/// All scenarios, by name, in order.
fn scenarios() -> Vec<(String, String)> {
    let files = fs::read_dir(directory()).expect("the scenarios can be read");
    let paths = files.map(|file| file.expect("the scenarios can be read").path());
    let texts = paths.filter(|path| path.extension().is_some_and(|e| e == "txt"));
    let read = |path: PathBuf| {
        let name = path.file_name().expect("it is a file").to_string_lossy().into_owned();
        (name, fs::read_to_string(&path).expect("scenarios are text"))
    };
    let mut all: Vec<_> = texts.map(read).collect();
    all.sort();
    all
}

fn read(name: &str, text: &str) -> Script {
    Script::read(text).unwrap_or_else(|reason| panic!("{name}: {reason}"))
}

fn nothing_in(complaints: Vec<String>) {
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n\n"));
}

#[test]
fn every_scenario_has_its_expected_output() {
    let mut complaints = Vec::new();
    for (name, text) in scenarios() {
        let script = read(&name, &text);
        let run = script.run(PROTOCOL, ());
        let (printed, stop) = run.unwrap_or_else(|reason| panic!("{name}: {reason}"));
        if stop.is_some() != (name == REFUTES) {
            complaints.push(format!("{name}: it ends with {stop:?}"));
        }
        if env::var_os(UPDATE).is_some() {
            // The file is replaced as a whole, because other tests may read it at the same time.
            let new = directory().join(format!("{name}.new"));
            let place = directory().join(&name);
            let written = fs::write(&new, printed.write()).and_then(|()| fs::rename(new, place));
            written.expect("scenarios can be written");
        } else if let Some(difference) = script.difference(&printed) {
            complaints.push(format!("{name}: {difference}\n({UPDATE}=1 takes it over)"));
        }
    }
    nothing_in(complaints);
}

#[test]
fn every_scenario_finds_its_seeded_bugs() {
    let mut complaints = Vec::new();
    for (name, text) in scenarios() {
        let script = read(&name, &text);
        if script.mutants.is_empty() && name != REFUTES {
            complaints.push(format!("{name}: it names no mutant"));
        }
        for (mutant, by) in &script.mutants {
            let known = MUTANTS.iter().find(|m| m.name == mutant).map(ProtocolVariant::from);
            let known = known.or_else(|| ProtocolVariant::of_host(mutant).map(|(_, by)| by));
            let Some(by_bug) = known else {
                complaints.push(format!("{name}: there is no mutant {mutant:?}"));
                continue;
            };
            let found = match script.run(by_bug, ()) {
                Ok((_, Some(StopReason::Violated(sentences)))) => sentences.join("\n"),
                Ok((printed, _)) if script.difference(&printed).is_some() => OUTPUT.to_owned(),
                Ok(_) => "nothing".to_owned(),
                Err(reason) => reason,
            };
            complaints.extend(unexplained(&name, &script, mutant, by_bug));
            if !found.lines().any(|sentence| sentence == by) {
                complaints.push(format!("{name}: {mutant:?} is found out by\n{found}\nnot\n{by}"));
            }
        }
    }
    nothing_in(complaints);
}

/// Each finding has an explanation: the operations and timestamps, or both texts side by side.
fn unexplained(name: &str, script: &Script, mutant: &str, by: ProtocolVariant) -> Option<String> {
    let played = script.evaluate(by, name).ok()?;
    let recording = played.recording;
    let says_nothing = recording.reasons.iter().any(|reason| reason.ends_with(": not so here."));
    let is_explained = if played.violated.is_empty() {
        !recording.comparison.rows.is_empty()
    } else {
        recording.reasons.len() >= played.violated.len() && !says_nothing
    };
    let is_told = recording.verdict == Verdict::Unexpected && !recording.headline.is_empty();
    let reason = || format!("{name}: with {mutant:?} it says only {:?}", recording.reasons);
    (!is_explained || !is_told).then(reason)
}

#[test]
fn every_observable_seeded_bug_has_a_scenario() {
    let scripts: Vec<_> = scenarios().iter().map(|(name, text)| read(name, text)).collect();
    let named: Vec<_> =
        scripts.iter().flat_map(|s| &s.mutants).map(|(mutant, _)| &**mutant).collect();
    // The scenarios also run on hosts, and there they change no members and have no reader.
    let copies = |name| {
        catalogue::find(name).is_some_and(|model| model.has_reader || !model.changes.is_empty())
    };
    // `models/tests/exported.rs` makes the scenarios for the bugs of ordered updates.
    let orders = |name| catalogue::find(name).is_some_and(|model| model.service.has_order());
    // Without a line `claim`, scenarios judge states and not single steps.
    let shown = |model, by| !copies(model) && !orders(model) && !is_step_property(by);
    let dies = MUTANTS.iter().filter(
        |mutant| matches!(mutant.expected, Expected::Killed { model, by } if shown(model, by)),
    );
    nothing_in(dies.map(|m| m.name).filter(|m| !named.contains(m)).map(str::to_owned).collect());
}

#[test]
fn the_table_of_contents_lists_every_scenario() {
    let readme = fs::read_to_string(directory().join("README.md")).expect("there is a README");
    let rows = readme.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    // The other rows are commands, which have a space or no underscore.
    let names = rows.map(|(name, _)| name).filter(|name| name.contains('_') && !name.contains(' '));
    let mut listed: Vec<_> = names.map(|name| format!("{name}.txt")).collect();
    listed.sort();
    let there: Vec<_> = scenarios().into_iter().map(|(name, _)| name).collect();
    assert_eq!(listed, there);
}

#[test]
fn invalid_scenario_is_rejected_with_its_line() {
    for (text, problem) in [
        ("replicas 2\n\ndance", "line 3: dance: see models/scenarios/README.md for the commands"),
        ("gossip 0 -> 9", "line 1: gossip 0 -> 9: \"9\" is not a number from 0 to 8"),
        (
            "client c at 0\nreplicas 3",
            "line 2: replicas 3: this command must come before the first client",
        ),
        (
            "client c at 0\nc update a\nc update a",
            "line 3: c update a: an update with this name exists",
        ),
        (
            "client c at 0 claims [1]",
            "line 1: client c at 0 claims [1]: the cluster has another number",
        ),
        ("client c at 0\nd query", "line 2: d query: there is no \"d\""),
        ("gossip 0 -> 0", "line 1: gossip 0 -> 0: a replica does not gossip to itself"),
        ("client c at 0\ngossip 0 -> 5", "line 2: gossip 0 -> 5: there is no \"5\""),
        ("start 0", "line 1: start 0: rm0 is up or down already"),
        ("replicas 0", "line 1: replicas 0: at least one replica"),
        ("client c at 0 copies 0", "line 1: client c at 0 copies 0: at least one copy"),
        ("client c at 0\nclient c at 1", "line 2: client c at 1: there is a \"c\" already"),
        ("client rm1 at 0", "line 1: client rm1 at 0: there is a \"rm1\" already"),
        ("restore 0", "line 1: restore 0: there is no backup: use `backup` first"),
        ("backup 0\nrestore 0\nsettle", "line 3: settle: rm0 has an old copy"),
        ("client c at 0\nc tell 0", "line 2: c tell 0: \"0\" is not a client"),
        ("client c at 0\nretry c#1", "line 2: retry c#1: there is no such unanswered request"),
        ("client c at 0\nretry c#x", "line 2: retry c#x: \"c#x\" is not a request like `c1#0`"),
        ("bug none", "line 1: bug none: there is no such seeded bug; `check --list` shows them"),
        ("claim none", "line 1: claim none: there is no such property; `check --list` shows them"),
        (
            "client c at 0\nlink 0 -> 1",
            "line 2: link 0 -> 1: this command must come before the first client",
        ),
        ("# mutant: lazy", "line 1: no ` => ` and property"),
    ] {
        let outcome = Script::read(text).and_then(|script| script.run(PROTOCOL, ()));
        let reason = outcome.expect_err(text);
        assert!(reason.starts_with(problem), "{reason}");
    }
}

/// Returns the output of a text on the model.
fn printed(text: &str) -> String {
    let run = Script::read(text).and_then(|script| script.run(PROTOCOL, ()));
    run.expect("it makes sense").0.write()
}

#[test]
fn scenario_chooses_the_replica_of_a_request() {
    let set_up = "replicas 2\nclient c at any\n\nc sends update a\n\nin flight\n\n";
    for (to, ts) in [(0, "[1,0]"), (1, "[0,1]")] {
        let text = format!("{set_up}deliver update c -> {to} again\n\nin flight\n");
        let printed = printed(&text);
        let copy = "c -> any update a c#0 after [0,0]";
        assert!(printed.contains(&format!("in flight\n----\n{copy}\n\n")), "{printed}");
        assert!(printed.contains(&format!("rm{to} -> c reply c#0 at {ts}\n")), "{printed}");
        assert!(
            printed.ends_with(&format!("{copy}\nrm{to} -> c reply c#0 at {ts}\n")),
            "{printed}"
        );
    }
}

#[test]
fn scenario_can_select_one_of_several_messages() {
    let text = "replicas 2\nclient c at 0\n\nc sends independent a\nc sends independent b\n\
                c sends independent d\nretry c#1 via 1\n\ndeliver 2nd update c -> 0\n";
    let printed = printed(text);
    assert!(
        printed.contains("retry c#1 via 1\n----\nc -> rm1 update b c#1 after [0,0]\n"),
        "{printed}"
    );
    assert!(
        printed.ends_with("rm0 receives update b c#1 after [0,0]: rm0 -> c reply c#1 at [1,0]\n"),
        "{printed}"
    );
}

#[test]
fn replicas_with_links_gossip_along_them_only() {
    let text = "replicas 2\nlink 1 -> 0\nclient c at 0\n\nc update a\n\ngossip 0 -> 1\n";
    let printed = printed(text);
    assert!(printed.ends_with("gossip 0 -> 1\n----\nrm0 has nothing to send\n"), "{printed}");
}

#[test]
fn patient_clients_do_not_repeat_requests() {
    let end = |settle| {
        let text = format!("replicas 2\nclient c at 0\n\nc sends query\ndrop all\n\n{settle}\n");
        Script::read(&text).and_then(|s| s.run(PROTOCOL, ())).expect("it makes sense").1
    };
    assert_eq!(end("settle"), None);
    assert_eq!(
        end("settle patiently"),
        Some(StopReason::Violated(vec!["every query is eventually answered"]))
    );
}
