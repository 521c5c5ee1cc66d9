//! Gives the actors of the protocol to stateright's own checker, and reports on the two guarantees.

use crate::{
    CliError, CommandResult, Exit,
    console::{Console, Style, count, seconds},
    runner::{self, Panicked, SearchRunner},
};
use chinwag_catalogue::{engine::resident_bytes};
use chinwag_models::{actors::{CAUSAL_ORDER, CONSISTENT, CONVERGENCE, Cluster, Report}, mutants::{Mutant, Variant}};
use chinwag_proto::actor::IN_FLIGHT_MAX;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

/// The guarantees of the textbook, each with its properties.
const GUARANTEES: [(&str, &[&str]); 2] = [
    ("each client reads all that it has written or read before, at any replica", &[CONSISTENT]),
    (
        "replicas converge: each applies every update, once and in causal order",
        &[CAUSAL_ORDER, CONVERGENCE],
    ),
];

/// The search ends after this number of generated states, because a seeded bug can make it endless.
const STATES_MAX: u64 = 10_000_000;

/// The use of memory is measured after this number of states.
const MEMORY_CHECK_STATES: u64 = 4_096;

/// Returns the protocol with this seeded bug, unless the bug would have no effect on actors.
pub fn variant(mutant: Option<&Mutant>) -> Result<Variant, CliError> {
    match mutant {
        None => Ok(Variant::CORRECT),
        Some(mutant) if mutant.variant.driver.is_in_steps() => Ok(mutant.variant),
        Some(mutant) => Err(CliError(format!(
            "the plain actors do not have the part with the bug \"{}\"; `check mutants` names its model",
            mutant.name
        ))),
    }
}

/// Searches these clusters, and prints the verdict in six lines at most. Counterexamples follow it.
pub fn verify(
    clusters: &[&'static Cluster],
    mutant: Option<&Mutant>,
    runner: &SearchRunner,
    console: &Console,
) -> CommandResult {
    let variant = variant(mutant)?;
    let started = runner.seconds();
    let limits = runner.clone();
    let states = AtomicU64::new(0);
    let is_full = AtomicBool::new(false);
    let must_stop = Arc::new(move || {
        let states = states.fetch_add(1, Relaxed);
        if states.is_multiple_of(MEMORY_CHECK_STATES)
            && (states > STATES_MAX || resident_bytes() > limits.memory_max())
        {
            is_full.store(true, Relaxed);
        }
        is_full.load(Relaxed) || limits.is_out_of_time()
    });
    let check = |cluster: &&Cluster| {
        runner::catch_panic(|| cluster.check(variant, runner.threads(), must_stop.clone()))
    };
    let reports: Vec<Report> = match clusters.iter().map(check).collect() {
        Ok(reports) => reports,
        Err(Panicked(text)) => {
            console.error(&format!("internal: {text}"));
            return Ok(Exit::Internal);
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
    let bounds: Vec<_> = clusters.iter().map(|cluster| bounds(cluster)).collect();
    console.paragraph(&format!(
        "It visited {} {} states ({}) of these clusters: {}. Messages are reordered and lost, and \
         {IN_FLIGHT_MAX} at most are in flight. This says nothing about larger clusters.",
        if is_exhaustive { "all" } else { "only" },
        count(reports.iter().map(|report| report.states as u64).sum()),
        seconds(runner.seconds() - started),
        bounds.join("; "),
    ));

    let mut exit = if is_exhaustive { Exit::AsExpected } else { Exit::CutOff };
    for (cluster, report) in clusters.iter().zip(&reports) {
        let mut fail = |problem: &str| {
            console
                .print_line(&console.style(Style::Bad, &format!("\n{}: {problem}", cluster.name)));
            exit = Exit::Violation;
        };
        for (name, steps) in &report.violations {
            fail(&format!("VIOLATED: {name}"));
            if !console.quiet {
                console.print_line(&steps.join("\n"));
            }
        }
        if report.is_exhaustive && mutant.is_none() {
            surprises(cluster, report).iter().for_each(|problem| fail(problem));
        }
    }
    Ok(exit)
}

fn bounds(cluster: &Cluster) -> String {
    let requests: usize = cluster.scripts.iter().map(|script| script.len()).sum();
    let crashes = if cluster.crashes { " that crash" } else { "" };
    format!("{} replicas{crashes}, {requests} requests", cluster.replicas)
}

/// Returns how an exhaustive search differs from the expected one.
fn surprises(cluster: &Cluster, report: &Report) -> Vec<String> {
    let unreached = report.unreached.iter();
    let mut problems: Vec<_> =
        unreached.map(|name| format!("NOT REACHED, although expected: {name}")).collect();
    if report.states != cluster.expected_states {
        problems.push(format!(
            "COUNTS CHANGED: expected {}, found {}. If this is intended, explain it in the commit and \
             change models/src/actors.rs",
            cluster.expected_states, report.states
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_count_and_unreached_situation_are_problems() {
        let unreached = vec!["a query waits"];
        let report = Report { states: 1, is_exhaustive: true, violations: Vec::new(), unreached };

        let problems = surprises(Cluster::find("actors").expect("it exists"), &report);

        assert!(
            problems[0].starts_with("NOT REACHED") && problems[1].starts_with("COUNTS CHANGED")
        );
    }
}
