//! Studies the seeded bugs: each must be found by the property that its row names.

use crate::{
    CliError, CommandResult, Exit,
    cli::Common,
    console::{Console, Style, count, plural, seconds},
    json, names,
    runner::{self, Panicked, PathResult, SearchLimits, SearchRunner},
    show,
    summary::Conclusion,
};
use chinwag_catalogue::{
    catalogue::{self, CATALOGUE},
    engine::{End, Finding, Report},
    model::{ExpectedVerdict, Model},
    properties,
};
use chinwag_models::mutants::{Expected, MUTANTS, Mutant};
use std::time::Instant;

/// The result for one seeded bug.
#[derive(Debug)]
pub struct MutantResult {
    /// The mutant.
    pub mutant: &'static Mutant,
    /// The model in which the bug was studied, or all models if it should survive.
    pub model: &'static str,
    /// The property that should find the bug, or `None` if it should survive.
    pub expected_property: Option<&'static str>,
    /// The properties that found the bug, each with the length of its shortest counterexample.
    pub killers: Vec<(&'static str, usize)>,
    /// The difference from the expected result.
    pub problem: Option<String>,
    /// A bound on time or memory was met.
    pub is_cut_off: bool,
    /// States visited.
    pub states: u64,
    /// Time taken.
    pub seconds: f64,
}

impl MutantResult {
    /// Returns the exit code for this result.
    pub fn exit(&self) -> Exit {
        match (&self.problem, self.is_cut_off) {
            (Some(_), _) => Exit::Violation,
            (None, true) => Exit::CutOff,
            (None, false) => Exit::Passed,
        }
    }

    pub fn add_report(&mut self, report: &Report) {
        self.states += report.unique;
        let bounded = !report.is_exhaustive() && report.violations().next().is_none();
        self.is_cut_off |= bounded && report.end != End::States;
        let killers = report.violations();
        self.killers.extend(killers.map(|f: &Finding| (f.property.name, f.depth.unwrap_or(0))));
    }
}

/// Models with more states than this are not tried on mutants that should survive.
const SURVIVAL_STATES_MAX: u64 = 50_000;

/// Searches for all seeded bugs, and prints a line for each.
pub fn all(states_max: u64, common: &Common, console: &Console) -> CommandResult {
    let runner = SearchRunner::new(common);
    let limits = SearchLimits { keep_going: false, states_max: Some(states_max) };
    console.print_line(&console.style(Style::Bold, &row("seeded bug", "model", "found by")));

    let mut all = Vec::new();
    let mut traces = Vec::new();
    let mutants: Vec<_> = MUTANTS.iter().collect();
    runner.side_by_side(
        &mutants,
        |runner, mutant| run_mutant(runner, mutant, limits),
        |one| {
            print_result(console, &one);
            if common.trace_dir.is_some() {
                traces.push(trace(&runner, &one, common));
            }
            all.push(one);
        },
    );
    let written = traces.into_iter().sum::<Result<usize, CliError>>()?;
    if let Some(dir) = &common.trace_dir {
        console.print_line(&format!("\nwrote {} to {}", plural(written, "file"), dir.display()));
    }

    let (exit, verdict) = verdict(&runner, &all);
    console.print_line("");
    verdict.print(console);
    json::write(common, || json::mutant_results(&runner, &all, exit))?;
    Ok(exit)
}

fn print_result(console: &Console, one: &MutantResult) {
    let result = match &one.problem {
        Some(problem) => console.style(Style::Bad, problem),
        None if one.is_cut_off => console.style(Style::Warn, "CUT OFF"),
        None => console.style(Style::Good, one.expected_property.unwrap_or("nothing: harmless")),
    };
    console.print_line(&row(one.mutant.name, one.model, &result));
}

fn row(name: &str, model: &str, result: &str) -> String {
    format!("{name:<45} {model:<20} {result}")
}

/// Demands that every bug is found, and that every property finds a bug, which shows that it can fail.
fn verdict(runner: &SearchRunner, all: &[MutantResult]) -> (Exit, Conclusion) {
    let wrong = all.iter().filter(|one| one.problem.is_some()).count();
    let cut_off = all.iter().filter(|one| one.is_cut_off).count();
    let finders: Vec<_> = all.iter().flat_map(|one| &one.killers).map(|(name, _)| *name).collect();
    let names = properties::invariants().map(|property| property.name);
    let idle: Vec<_> = names.filter(|name| !finders.contains(name)).collect();

    let (exit, words) = if wrong > 0 {
        (Exit::Violation, format!("{} had an unexpected result.", plural(wrong, "seeded bug")))
    } else if cut_off > 0 {
        (Exit::CutOff, format!("The search met a limit for {}.", plural(cut_off, "seeded bug")))
    } else if !idle.is_empty() {
        (Exit::Violation, format!("No seeded bug violates these properties: {}.", idle.join("; ")))
    } else {
        let found = all.iter().filter(|one| one.expected_property.is_some()).count();
        let words = format!(
            "{found} seeded bugs were found by the expected property, and {} are harmless. Every property \
             finds at least one bug ({}). `check-all mutants NAME` shows a counterexample.",
            all.len() - found,
            seconds(runner.seconds())
        );
        (Exit::Passed, words)
    };
    (exit, Conclusion::new(exit, vec![words]))
}

/// Writes the counterexample for the property that finds a seeded bug. Returns the number of files.
fn trace(runner: &SearchRunner, one: &MutantResult, common: &Common) -> Result<usize, CliError> {
    let killer =
        one.killers.iter().find(|(property_name, _)| Some(*property_name) == one.expected_property);
    let killer = killer.or(one.killers.first());
    let (Some((property_name, _)), Some(model)) = (killer, catalogue::find(one.model)) else {
        return Ok(0);
    };
    let tables = runner::tables(model, Some(one.mutant));
    let property = names::property(tables.system(), property_name)?;
    match show::counterexample(runner, &tables, Some(one.mutant), &property)? {
        PathResult::Found(shown) => Ok(shown.write(common)?.1.len()),
        PathResult::None | PathResult::CutOff(_) => Ok(0),
    }
}

/// Shows how one seeded bug is found, or that it survives.
pub fn one(name: &str, common: &Common, console: &Console) -> CommandResult {
    let mutant = names::mutant(name)?;
    match mutant.expected {
        Expected::Killed { model, by } => {
            let shown = show::show(model, Some(by), Some(mutant.name), common, console)?;
            Ok(match shown {
                Exit::Violation => Exit::Passed, // The bug is expected to be found.
                Exit::Passed => Exit::Violation,
                other => other,
            })
        }
        Expected::Equivalent(argument) => {
            let runner = SearchRunner::new(common);
            let one = run_mutant(&runner, mutant, SearchLimits::default());
            console.paragraph(&format!("\"{}\" ({})", mutant.name, mutant.assumption));
            console.paragraph(&format!("This change is harmless: {argument}"));
            let found = format!("{} states in {}", count(one.states), seconds(one.seconds));
            let (style, words) = match (&one.problem, one.is_cut_off) {
                (Some(problem), _) => (Style::Bad, problem.as_str()),
                (None, true) => (Style::Warn, "CUT OFF before it was studied in every model"),
                (None, false) => (Style::Good, "survives, as expected"),
            };
            console.print_line(&format!(
                "{}: {found} ({})",
                console.style(style, words),
                one.model
            ));
            Ok(one.exit())
        }
    }
}

fn run_mutant(
    runner: &SearchRunner,
    mutant: &'static Mutant,
    limits: SearchLimits,
) -> MutantResult {
    let started = Instant::now();
    let blank = MutantResult {
        mutant,
        model: "every model",
        expected_property: None,
        killers: Vec::new(),
        problem: None,
        is_cut_off: runner.is_out_of_time(),
        states: 0,
        seconds: 0.0,
    };
    let mut one = match mutant.expected {
        _ if blank.is_cut_off => blank,
        Expected::Killed { model, by } => {
            let one = MutantResult { model, expected_property: Some(by), ..blank };
            match catalogue::find(model) {
                Some(model) => expect_killed(runner, one, model, by, limits),
                None => {
                    MutantResult { problem: Some(format!("there is no model \"{model}\"")), ..one }
                }
            }
        }
        Expected::Equivalent(_) => expect_survival(runner, blank),
    };
    one.seconds = started.elapsed().as_secs_f64();
    one
}

fn expect_killed(
    runner: &SearchRunner,
    mut one: MutantResult,
    model: &Model,
    by: &str,
    limits: SearchLimits,
) -> MutantResult {
    let tables = runner::tables(model, Some(one.mutant));
    match runner.search(&tables, one.mutant.name, limits) {
        Ok(report) => {
            one.add_report(&report);
            if one.is_cut_off || one.killers.iter().any(|(property_name, _)| *property_name == by) {
                return one;
            }
        }
        Err(Panicked(text)) => return MutantResult { problem: Some(text), ..one },
    }
    // Another property was violated first. The expected one may be violated at a greater depth.
    let Ok(property) = names::property(tables.system(), by) else {
        return MutantResult { problem: Some(format!("there is no property \"{by}\"")), ..one };
    };
    match runner.shortest(&tables, &property, limits.states_max) {
        Ok(PathResult::Found(trace)) => one.killers.push((property.name, trace.depth())),
        Ok(PathResult::None) => one.problem = Some(format!("SURVIVES \"{by}\"")),
        Ok(PathResult::CutOff(End::States)) => {
            let states = count(limits.states_max.unwrap_or_default());
            one.problem = Some(format!("SURVIVES \"{by}\" in the first {states} states"));
        }
        Ok(PathResult::CutOff(_)) => one.is_cut_off = true,
        Err(Panicked(text)) => one.problem = Some(text),
    }
    one
}

/// Checks that no property finds the bug in any small model that is expected to hold.
fn expect_survival(runner: &SearchRunner, mut one: MutantResult) -> MutantResult {
    let small = |m: &&Model| m.expected_size.0 <= SURVIVAL_STATES_MAX;
    for model in CATALOGUE.iter().filter(small).filter(|m| m.expected == ExpectedVerdict::Holds) {
        let tables = runner::tables(model, Some(one.mutant));
        let limits = SearchLimits { keep_going: false, states_max: Some(2 * SURVIVAL_STATES_MAX) };
        match runner.search(&tables, one.mutant.name, limits) {
            Ok(report) => {
                one.add_report(&report);
                if let Some((property_name, depth)) = one.killers.first() {
                    let problem =
                        format!("DIES by \"{property_name}\" in {}, {depth} steps", model.name);
                    return MutantResult { problem: Some(problem), ..one };
                }
                if one.is_cut_off {
                    return one;
                }
            }
            Err(Panicked(text)) => return MutantResult { problem: Some(text), ..one },
        }
    }
    one
}
