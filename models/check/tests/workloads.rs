//! The search of every workload up to a size.

use crate::process::{PROGRAM, Process, check, run};
use chinwag_models::{
    clusters::Feature,
    model::ClusterModel,
    own_properties::Property,
    search::{Outcome, search_workload},
    seeded_bugs::{
        Variant,
        causal::{BUGS, Effect},
    },
    workloads::{ANY, SIZE, Scope, Variety, all, scopes, size_of_pairs},
};
use std::{collections::BTreeSet, process::Command};

const PLAIN: Scope =
    Scope { replicas: 2, requests: 2, clients: ANY, retries: 0, features: &[], varieties: &[] };

fn texts(scope: Scope) -> Vec<String> {
    scope.workloads().iter().map(|workload| workload.clients.join(" | ")).collect()
}

/// Returns a workload as a list of scripts such as `wrw`.
fn letters(text: &str) -> Vec<String> {
    let initials = |script: &str| script.split_whitespace().map(|word| &word[..1]).collect();
    text.split('|').map(initials).collect()
}

#[test]
fn each_division_of_each_sequence_occurs_once() {
    let mut expected = BTreeSet::new();
    for requests in 1..=5 {
        for (writes, cuts) in
            (0..1usize << requests).flat_map(|a| (0..1usize << (requests - 1)).map(move |b| (a, b)))
        {
            let word =
                |at: usize| ["r ", "w ", "r |", "w |"][(writes >> at & 1) + 2 * (cuts >> at & 1)];
            expected.insert(letters(&String::from_iter((0..requests).map(word))));
        }
    }

    let mut found: Vec<_> =
        texts(Scope { requests: 5, ..PLAIN }).iter().map(|text| letters(text)).collect();

    found.sort();
    assert_eq!(found, Vec::from_iter(expected));
}

#[test]
fn message_goes_between_any_two_requests() {
    let mut found = texts(Scope { requests: 3, varieties: &[Variety::Tell], ..PLAIN });

    found.retain(|text| text.contains("tell") && !text.contains("read"));
    let (three_clients, two_clients): (Vec<_>, Vec<_>) =
        found.iter().partition(|text| letters(text).len() == 3);
    assert_eq!(three_clients.len(), 3 * 2);
    assert_eq!(
        two_clients,
        [
            "write:1 tell:1 | listen write:2",
            "listen write:1 | write:2 tell:0",
            "write:1 tell:1 write:2 | listen write:3",
            "write:1 write:2 tell:1 | listen write:3",
            "listen write:1 write:2 | write:3 tell:0",
            "write:1 listen write:2 | write:3 tell:0",
            "write:1 tell:1 | listen write:2 write:3",
            "write:1 tell:1 | write:2 listen write:3",
            "listen write:1 | write:2 tell:0 write:3",
            "listen write:1 | write:2 write:3 tell:0",
        ]
    );
}

#[test]
fn client_restarts_between_any_two_requests() {
    let mut found = texts(Scope { requests: 3, varieties: &[Variety::Restart], ..PLAIN });

    found.retain(|text| text.contains("restart") && !text.contains("read"));
    assert_eq!(
        found,
        [
            "write:1 restart write:2",
            "write:1 restart write:2 write:3",
            "write:1 write:2 restart write:3",
            "write:1 restart write:2 | write:3",
            "write:1 | write:2 restart write:3",
        ]
    );
}

#[test]
fn equal_and_independent_writes_are_spelt_out() {
    let varieties = &[Variety::Independent, Variety::EqualWrites];

    let found = texts(Scope { varieties, ..PLAIN });

    assert!(
        found.contains(&"write:1 independent:1".into()) && found.len() == 3 + 9 + 9,
        "{found:?}"
    );
}

#[test]
fn scope_with_equal_writes_has_a_twin_without() {
    let equal = Scope { varieties: &[Variety::EqualWrites], ..PLAIN };

    assert_eq!(texts(equal.with_distinct_writes().unwrap()), texts(PLAIN));
    assert!(PLAIN.with_distinct_writes().is_none());
    assert_eq!(all(&[equal, PLAIN]).len(), texts(PLAIN).len() + 2);
}

#[test]
fn forger_waits_for_the_write_of_another_client() {
    let found = texts(Scope { features: &[Feature::ForgedTimestamp], ..PLAIN });

    assert_eq!(found, ["write:1@rm1 | write:2@rm0", "read@rm1 | write:1@rm0"]);
}

#[test]
fn every_two_features_meet_in_a_workload() {
    let mut names = Vec::from(Feature::ALL.map(|(_, name, _)| name));
    names.retain(|name| !["one-way-links", "repeated-crashes"].contains(name));
    names.extend(["retries", "tell", "independent", "again", "restart"]);

    let mut missing = BTreeSet::new();
    for (index, a) in names.iter().enumerate() {
        missing.extend(names[..index].iter().map(|b| (*b, *a)));
    }
    for workload in scopes(SIZE).iter().flat_map(Scope::workloads) {
        // With two replicas, a ring is no different from a mesh.
        let text = format!("{workload}{}", workload.repeats()).replace("retries: 0", "");
        let has = |name| text.contains(name) && (name != "ring" || workload.replicas > 2);
        missing.retain(|&(a, b)| !(has(a) && has(b)));
    }

    // `check` refuses these pairs.
    let forged = "forged-timestamp";
    let contradictions = [("copies", forged), (forged, "retries"), ("large-counts", forged)];
    assert_eq!(missing, BTreeSet::from(contradictions));
}

#[test]
fn size_raises_every_scope() {
    let requests = |size| Vec::from_iter(scopes(size).iter().map(|scope| scope.requests));

    assert_eq!(requests(SIZE + 2), Vec::from_iter(requests(SIZE).iter().map(|count| count + 2)));
    assert_eq!(requests(2), Vec::from_iter(requests(SIZE).iter().map(|count| *count.min(&2))));
}

/// A forger, a teller and a listener need three requests.
#[test]
fn size_of_pairs_is_that_of_their_smallest_scope() {
    let sizes = [2, 3, SIZE, SIZE + 1].map(|size| size_of_pairs(&scopes(size)));

    assert_eq!(sizes, [None, Some(1), Some(1), Some(2)]);
}

#[test]
fn command_line_accepts_the_workloads_of_each_scope() {
    for scope in scopes(SIZE) {
        let workload = *scope.workloads().last().unwrap();
        let mut arguments =
            vec!["--folded".to_owned(), format!("--replicas={}", workload.replicas)];
        arguments.push(format!("--retries={}", workload.retries));
        arguments.extend(workload.clients.iter().map(|script| format!("--client={script}")));
        arguments
            .extend(workload.features.iter().map(|feature| format!("--with={}", feature.name())));

        run(Command::new(PROGRAM).args(arguments), 0);
    }
}

#[test]
fn failure_prints_its_shortest_workload_as_a_command() {
    assert_fails_in("deduplicates by content", r#"--client "write:1 write:1""#, "2 requests");
}

#[test]
fn late_response_meets_a_restarted_client() {
    // The scope has more features, which this violation does not need.
    let cluster = r#"--client "write:1 restart write:1" --retries 1 --in-flight"#;

    assert_fails_in("earlier incarnation", cluster, "2 requests");
}

#[test]
#[ignore = "slow: searches nearly all workloads"]
fn bugs_of_longer_workloads_are_found() {
    let clients = r#"--client "write:1 listen write:2" --client "write:3 tell:0""#;

    assert_fails_in("applies in the order of identifiers", clients, "3 requests");
    assert_fails_in("from a pull", "--retries 1 --with pulls", "4 requests");
    assert_eq!(
        BUGS.iter().filter(|(_, effect)| matches!(effect, Effect::FailsInWorkload)).count(),
        4
    );
}

fn assert_fails_in(bug: &str, clients: &str, length: &str) {
    let text = check(&["--model=session", "--size=4", "--seeded-bug", bug], 1);

    let command = text.lines().find_map(|line| line.strip_prefix("To search only this workload: "));
    let arguments = command.unwrap().strip_prefix("cargo run --bin check -- ").unwrap();
    assert!(
        arguments.contains(clients) && text.contains(&format!("explore {arguments}\n")),
        "{text}"
    );
    assert!(text.contains(&format!("of {length}: failed\n")), "{text}");
    assert!(text.contains(&format!("\nFAILED in a workload of {length}.")), "{text}");

    let again = run(Command::new("sh").args(["-c", &format!("\"$0\" {arguments}"), PROGRAM]), 1);
    let counterexample =
        |text: &str| text[text.find("Violated").unwrap()..text.find("\nTo ").unwrap()].to_owned();
    assert_eq!(counterexample(&again), counterexample(&text));
}

#[test]
fn workload_without_a_verdict_is_no_pass() {
    let text = check(&["--model=session", "--size=4", "--steps-max=20"], 3);

    assert!(text.contains("the search ends, because too many have no verdict"), "{text}");
    assert!(!text.contains("HOLDS") && !text.contains("PASSED"), "{text}");
}

#[test]
fn eventually_of_a_reader_is_judged_in_a_workload() {
    let mut model = ClusterModel::new(PLAIN.workloads()[0], Variant::CORRECT);
    model.own_properties.push(Property::eventually("never", |_, _| false));

    assert!(
        matches!(search_workload(&model).outcome, Outcome::Violated(run) if run.property() == "never")
    );
}

#[test]
#[cfg(target_os = "linux")]
fn workloads_show_their_progress_on_a_terminal() {
    let search = Process::on_terminal(&["--model=session", "--size=5"]);

    assert!(search.line_with(" workloads of ").contains(" after "));
}

#[test]
fn list_has_the_scopes_of_the_verdict() {
    let verdict = include_str!("expected/passed.txt");
    let table = verdict.split("\n\n").find(|part| part.starts_with("  replicas requests")).unwrap();

    assert!(check(&["--list"], 0).contains(table));
}

#[test]
fn size_beyond_the_limit_is_refused() {
    assert!(check(&["--size=7"], 2).contains("1..=6"));
    assert!(check(&["--size=2", "--replicas=3"], 2).contains("--replicas"));
}
