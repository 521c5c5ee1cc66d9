//! Tests the properties themselves, by checking that they find deliberate bugs in the protocol.
//!
//! Each seeded bug names a model and the property that must fail there. A few changes are declared harmless
//! instead, and must *survive*: no property may fail in any small model. The properties of single steps
//! are off for them, because those describe what the unchanged handlers do.
//!
//! The bugs and these expectations are listed in [`SEEDED_BUGS`].

use crate::{
    CliError, CommandResult, Exit,
    cli::{CommonArgs, lookup},
    output::{
        console::{Console, Style, count, plural, seconds},
        json,
        summary::Conclusion,
    },
    runner::{self, Panicked, PathResult, SearchLimits, SearchRunner},
    show,
};
use chinwag_model_catalogue::{
    catalogue::{self, CATALOGUE},
    model::{ExpectedVerdict, Model},
    model_checker::{Finding, Report, SearchEnd},
    properties,
};
use chinwag_models::seeded_bugs::{Expected, SEEDED_BUGS, SeededBug};
use std::time::Instant;

/// The result for one seeded bug.
#[derive(Debug)]
pub struct SeededBugResult {
    /// The seeded bug.
    pub seeded_bug: &'static SeededBug,
    /// The name of the searched model, or "small models" for a harmless change.
    pub model: &'static str,
    /// The property that should find the bug, or `None` if it should survive.
    pub expected_property: Option<&'static str>,
    /// The properties that found the bug, each with the length of its shortest counterexample.
    pub violations: Vec<(&'static str, usize)>,
    /// The difference from the expected result.
    pub problem: Option<String>,
    /// True if the search met a limit before it had a result, or was interrupted.
    pub is_cut_off: bool,
    /// The number of distinct states, summed over the searched models.
    pub states: u64,
    /// The duration of all searches for this bug.
    pub seconds: f64,
}

impl SeededBugResult {
    /// Returns the exit code for this result.
    pub fn exit(&self) -> Exit {
        match (&self.problem, self.is_cut_off) {
            (Some(_), _) => Exit::Violation,
            (None, true) => Exit::CutOff,
            (None, false) => Exit::Passed,
        }
    }

    /// Adds the states and violations of one search. Reaching the limit on states is not a cut-off.
    pub fn add_report(&mut self, report: &Report) {
        self.states += report.unique;
        let is_inconclusive = !report.is_exhaustive() && report.violations().next().is_none();
        self.is_cut_off |= is_inconclusive && report.end != SearchEnd::States;
        let violations = report.violations();
        self.violations
            .extend(violations.map(|f: &Finding| (f.property.name, f.depth.unwrap_or(0))));
    }
}

/// Harmless changes are checked only in models with at most this many states.
const SURVIVAL_STATES_MAX: u64 = 50_000;

/// Searches for all seeded bugs, and prints a line for each.
pub fn check_all(states_max: u64, common: &CommonArgs, console: &Console) -> CommandResult {
    let runner = SearchRunner::new(common);
    let limits = SearchLimits { keep_going: false, states_max: Some(states_max) };
    console.print_line(&console.style(Style::Bold, &row("seeded bug", "model", "found by")));

    let mut results = Vec::new();
    let mut traces = Vec::new();
    let seeded_bugs: Vec<_> = SEEDED_BUGS.iter().collect();
    runner.run_parallel(
        &seeded_bugs,
        |runner, seeded_bug| run_seeded_bug(runner, seeded_bug, limits),
        |result| {
            print_result(console, &result);
            if common.trace_dir.is_some() {
                traces.push(write_counterexample(&runner, &result, common));
            }
            results.push(result);
        },
    );

    let written = traces.into_iter().sum::<Result<usize, CliError>>()?;
    if let Some(dir) = &common.trace_dir {
        console.print_line(&format!("\nwrote {} to {}", plural(written, "file"), dir.display()));
    }

    let (exit, verdict) = verdict(&runner, &results);
    console.print_line("");
    verdict.print(console);
    json::write(common, || json::seeded_bug_results(&runner, &results, exit))?;
    Ok(exit)
}

fn print_result(console: &Console, result: &SeededBugResult) {
    let outcome = match &result.problem {
        Some(problem) => console.style(Style::Bad, problem),
        None if result.is_cut_off => console.style(Style::Warn, "CUT OFF"),
        None => console.style(Style::Good, result.expected_property.unwrap_or("nothing: harmless")),
    };
    console.print_line(&row(result.seeded_bug.name, result.model, &outcome));
}

fn row(name: &str, model: &str, outcome: &str) -> String {
    format!("{name:<45} {model:<20} {outcome}")
}

/// Demands that every bug is found, and that every property finds a bug, which shows that it can fail.
fn verdict(runner: &SearchRunner, results: &[SeededBugResult]) -> (Exit, Conclusion) {
    let unexpected = results.iter().filter(|result| result.problem.is_some()).count();
    let cut_off = results.iter().filter(|result| result.is_cut_off).count();
    let violated: Vec<_> =
        results.iter().flat_map(|result| &result.violations).map(|(name, _)| *name).collect();
    let names = properties::invariants().map(|property| property.name);
    let never_violated: Vec<_> = names.filter(|name| !violated.contains(name)).collect();

    let (exit, text) = if unexpected > 0 {
        (Exit::Violation, format!("{} had an unexpected result.", plural(unexpected, "seeded bug")))
    } else if cut_off > 0 {
        (Exit::CutOff, format!("The search met a limit for {}.", plural(cut_off, "seeded bug")))
    } else if !never_violated.is_empty() {
        (
            Exit::Violation,
            format!("No seeded bug violates these properties: {}.", never_violated.join("; ")),
        )
    } else {
        let found = results.iter().filter(|result| result.expected_property.is_some()).count();
        let text = format!(
            "{found} seeded bugs were found by the expected property, and {} are harmless. Every property \
             finds at least one bug ({}). `check-all seeded-bugs NAME` shows a counterexample.",
            results.len() - found,
            seconds(runner.seconds())
        );
        (Exit::Passed, text)
    };
    (exit, Conclusion::new(exit, vec![text]))
}

/// Writes the counterexample for the property that finds a seeded bug. Returns the number of files.
fn write_counterexample(
    runner: &SearchRunner,
    result: &SeededBugResult,
    common: &CommonArgs,
) -> Result<usize, CliError> {
    let violation = result
        .violations
        .iter()
        .find(|(property_name, _)| Some(*property_name) == result.expected_property);
    let violation = violation.or(result.violations.first());
    let (Some((property_name, _)), Some(model)) = (violation, catalogue::find(result.model)) else {
        return Ok(0);
    };

    let tables = runner::tables(model, Some(result.seeded_bug));
    let property = lookup::property(tables.system(), property_name)?;
    match show::counterexample(runner, &tables, Some(result.seeded_bug), &property)? {
        PathResult::Found(shown) => Ok(shown.write(common)?.1.len()),
        PathResult::None | PathResult::CutOff(_) => Ok(0),
    }
}

/// Shows how one seeded bug is found, or that it survives.
pub fn check_one(name: &str, common: &CommonArgs, console: &Console) -> CommandResult {
    let seeded_bug = lookup::seeded_bug(name)?;
    match seeded_bug.expected {
        Expected::Killed { model, by } => {
            let (shown, run) =
                show::find_and_draw(model, Some(by), Some(seeded_bug.name), common, console)?;
            let exit = match shown {
                Exit::Violation => Exit::Passed, // The bug is expected to be found.
                Exit::Passed => Exit::Violation,
                other => other,
            };
            if let Some(run) = run {
                json::write(common, || json::show_result(&run, exit))?;
            }
            Ok(exit)
        }
        Expected::Equivalent(argument) => {
            let runner = SearchRunner::new(common);
            let result = run_seeded_bug(&runner, seeded_bug, SearchLimits::default());

            console.paragraph(&format!("\"{}\" ({})", seeded_bug.name, seeded_bug.assumption));
            console.paragraph(&format!("This change is harmless: {argument}"));

            let found = format!("{} states in {}", count(result.states), seconds(result.seconds));
            let (style, text) = match (&result.problem, result.is_cut_off) {
                (Some(problem), _) => (Style::Bad, problem.as_str()),
                (None, true) => (Style::Warn, "CUT OFF before it was studied in every small model"),
                (None, false) => (Style::Good, "survives, as expected"),
            };
            console.print_line(&format!(
                "{}: {found} ({})",
                console.style(style, text),
                result.model
            ));
            Ok(result.exit())
        }
    }
}

fn run_seeded_bug(
    runner: &SearchRunner,
    seeded_bug: &'static SeededBug,
    limits: SearchLimits,
) -> SeededBugResult {
    let started = Instant::now();
    let blank = SeededBugResult {
        seeded_bug,
        model: "small models",
        expected_property: None,
        violations: Vec::new(),
        problem: None,
        is_cut_off: runner.is_out_of_time(),
        states: 0,
        seconds: 0.0,
    };

    let mut result = match seeded_bug.expected {
        _ if blank.is_cut_off => blank,
        Expected::Killed { model, by } => {
            let result = SeededBugResult { model, expected_property: Some(by), ..blank };
            match catalogue::find(model) {
                Some(model) => expect_found(runner, result, model, by, limits),
                None => SeededBugResult {
                    problem: Some(format!("there is no model \"{model}\"")),
                    ..result
                },
            }
        }
        Expected::Equivalent(_) => expect_survival(runner, blank),
    };

    result.seconds = started.elapsed().as_secs_f64();
    result
}

/// Checks that the property named `by` finds the bug in `model`.
fn expect_found(
    runner: &SearchRunner,
    mut result: SeededBugResult,
    model: &Model,
    by: &str,
    limits: SearchLimits,
) -> SeededBugResult {
    let tables = runner::tables(model, Some(result.seeded_bug));
    match runner.search(&tables, result.seeded_bug.name, limits) {
        Ok(report) => {
            result.add_report(&report);
            if result.is_cut_off
                || result.violations.iter().any(|(property_name, _)| *property_name == by)
            {
                return result;
            }
        }
        Err(Panicked(text)) => return SeededBugResult { problem: Some(text), ..result },
    }

    // Another property was violated first. The expected one may be violated at a greater depth.
    let Ok(property) = lookup::property(tables.system(), by) else {
        return SeededBugResult {
            problem: Some(format!("there is no property \"{by}\"")),
            ..result
        };
    };
    match runner.shortest(&tables, &property, limits.states_max) {
        Ok(PathResult::Found(trace)) => result.violations.push((property.name, trace.depth())),
        Ok(PathResult::None) => result.problem = Some(format!("SURVIVES \"{by}\"")),
        Ok(PathResult::CutOff(SearchEnd::States)) => {
            let states = count(limits.states_max.unwrap_or_default());
            result.problem = Some(format!("SURVIVES \"{by}\" in the first {states} states"));
        }
        Ok(PathResult::CutOff(_)) => result.is_cut_off = true,
        Err(Panicked(text)) => result.problem = Some(text),
    }
    result
}

/// Checks that no property finds the bug in any small model that is expected to hold.
fn expect_survival(runner: &SearchRunner, mut result: SeededBugResult) -> SeededBugResult {
    let small = |m: &&Model| m.expected_size.0 <= SURVIVAL_STATES_MAX;
    for model in CATALOGUE.iter().filter(small).filter(|m| m.expected == ExpectedVerdict::Holds) {
        let tables = runner::tables(model, Some(result.seeded_bug));
        let limits = SearchLimits { keep_going: false, states_max: Some(2 * SURVIVAL_STATES_MAX) };
        match runner.search(&tables, result.seeded_bug.name, limits) {
            Ok(report) => {
                result.add_report(&report);
                if let Some((property_name, depth)) = result.violations.first() {
                    let problem =
                        format!("DIES by \"{property_name}\" in {}, {depth} steps", model.name);
                    return SeededBugResult { problem: Some(problem), ..result };
                }
                // A change that makes a small model exceed the limit on states is not known to be harmless.
                result.is_cut_off |= !report.is_exhaustive();
                if result.is_cut_off {
                    return result;
                }
            }
            Err(Panicked(text)) => return SeededBugResult { problem: Some(text), ..result },
        }
    }
    result
}
