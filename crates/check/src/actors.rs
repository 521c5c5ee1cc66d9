//! Gives the actors of the protocol to stateright's own checker, and reports on the two guarantees.

use crate::{
    Exit,
    console::{Console, Style, count, seconds},
    runner::{self, Panicked, SearchRunner},
};
use chinwag_models::{
    actors::{CAUSAL_ORDER, CONSISTENT, CONVERGENCE, Cluster, Report},
    mutants::{Mutant, Variant},
};
use chinwag_proto::actor::IN_FLIGHT_MAX;
use std::sync::Arc;

/// The guarantees of the textbook, each with its properties.
const GUARANTEES: [(&str, &[&str]); 2] = [
    ("each client reads all that it has written or read before, at any replica", &[CONSISTENT]),
    (
        "replicas converge: each applies every update, once and in causal order",
        &[CAUSAL_ORDER, CONVERGENCE],
    ),
];

/// Searches these clusters, and prints the verdict in six lines at most. Counterexamples follow it.
pub fn verify(
    clusters: &[&'static Cluster],
    mutant: Option<&Mutant>,
    runner: &SearchRunner,
    console: &Console,
) -> Exit {
    let variant = mutant.map_or(Variant::CORRECT, |mutant| mutant.variant);
    let started = runner.seconds();
    let limits = runner.clone();
    let must_stop = Arc::new(move || limits.is_out_of_time());
    let check = |cluster: &&Cluster| {
        runner::catch_panic(|| cluster.check(variant, runner.threads(), must_stop.clone()))
    };
    let reports: Vec<Report> = match clusters.iter().map(check).collect() {
        Ok(reports) => reports,
        Err(Panicked(text)) => {
            console.error(&format!("internal: {text}"));
            return Exit::Internal;
        }
    };

    let bug = mutant.map_or_else(String::new, |m| format!(", with the seeded bug \"{}\"", m.name));
    console.paragraph(&format!(
        "Stateright has checked the two guarantees of the gossip architecture{bug}:"
    ));
    let is_exhaustive = reports.iter().all(|report| report.is_exhaustive);
    let violated = || reports.iter().flat_map(|report| &report.violations);
    for (words, properties) in GUARANTEES {
        let (style, verdict) = if violated().any(|(name, _)| properties.contains(name)) {
            (Style::Bad, "FAILS  ")
        } else if is_exhaustive {
            (Style::Good, "HOLDS  ")
        } else {
            (Style::Warn, "UNKNOWN")
        };
        console.print_line(&format!("  {} {words}", console.style(style, verdict)));
    }
    let replicas = || clusters.iter().map(|cluster| cluster.replicas);
    let requests = clusters
        .iter()
        .map(|cluster| cluster.scripts.iter().map(|script| script.len()).sum::<usize>());
    let has_crashes = clusters.iter().any(|cluster| cluster.crashes);
    console.paragraph(&format!(
        "It visited {} {} states ({}) of clusters with up to {} replicas, {} requests and {IN_FLIGHT_MAX} \
         messages in flight, with reordered and lost messages{}. This says nothing about larger clusters.",
        if is_exhaustive { "all" } else { "only" },
        count(reports.iter().map(|report| report.states as u64).sum()),
        seconds(runner.seconds() - started),
        replicas().max().unwrap_or_default(),
        requests.max().unwrap_or_default(),
        if has_crashes { " and crashes" } else { "" },
    ));

    let mut exit = if is_exhaustive { Exit::AsExpected } else { Exit::CutOff };
    for (cluster, report) in clusters.iter().zip(&reports) {
        for problem in problems(cluster, report, mutant) {
            console
                .print_line(&console.style(Style::Bad, &format!("\n{}: {problem}", cluster.name)));
            exit = Exit::Violation;
        }
        if let Some((_, steps)) = report.violations.first().filter(|_| !console.quiet) {
            console.print_line(&steps.join("\n"));
        }
    }
    exit
}

/// Returns the differences from the expected result.
fn problems(cluster: &Cluster, report: &Report, mutant: Option<&Mutant>) -> Vec<String> {
    let mut problems: Vec<_> =
        report.violations.iter().map(|(name, _)| format!("VIOLATED: {name}")).collect();
    if report.is_exhaustive && mutant.is_none() {
        problems.extend(
            report.unreached.iter().map(|name| format!("NOT REACHED, although expected: {name}")),
        );
        if report.states != cluster.expected_states {
            problems.push(format!(
                "COUNTS CHANGED: expected {}, found {}. If this is intended, explain it in the commit and \
                 change models/src/actors.rs",
                cluster.expected_states, report.states
            ));
        }
    }
    problems
}
