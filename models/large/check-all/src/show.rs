//! `check-all show`: draws a run that violates a property or satisfies a reachability check.
//!
//! The run has as few steps as possible before the last fault. What follows it is not minimal.

use crate::{
    COMMAND, CliError, CommandResult, Exit,
    cli::{CommonArgs, custom_model, lookup},
    counterexample::{self, RunContext},
    output::{
        console::{Console, Style},
        json, table,
    },
    runner::{self, Panicked, PathResult, SearchLimits, SearchRunner},
};
use chinwag_diagrams::{self as render, Run};
use chinwag_model_catalogue::{
    model::{ExpectedVerdict, Model},
    model_checker::{Expectation, PropertyInfo, SearchEnd, Tables, Trace},
    system::System,
};
use chinwag_models::seeded_bugs::SeededBug;
use std::{env, path::PathBuf};

/// A run that is ready to be drawn or exported.
#[derive(Debug)]
pub struct Counterexample {
    /// The run.
    pub run: Run,
    /// The name of the exported files, without the extension.
    stem: String,
}

impl Counterexample {
    /// Explains a trace. `command` is the shell command with which the reader can reproduce it.
    pub fn new(
        system: &System,
        trace: &Trace<System>,
        seeded_bug: Option<&'static SeededBug>,
        property: Option<&PropertyInfo>,
        command: &str,
    ) -> Self {
        let model = &system.model;
        let run = counterexample::build_run(
            system,
            trace,
            &RunContext { seeded_bug, property, replay: command },
        );
        let parts = [Some(model.name), seeded_bug.map(|m| m.name), property.map(|p| p.name)];
        let stem = slug(&parts.into_iter().flatten().collect::<Vec<_>>().join(" "));
        Counterexample { run, stem }
    }

    /// Returns the name and the text of the run's file in a format.
    pub fn export(&self, format: &str) -> Result<(String, String), CliError> {
        let text = render::file(&self.run, format).ok_or_else(|| {
            CliError(format!("no format \"{format}\"; there are {}", render::FORMATS.join(", ")))
        })?;
        Ok((format!("{}.{format}", self.stem), text))
    }

    /// Writes the run in every format, if `--trace-dir` asks for it. Returns the run and its files.
    pub fn write(self, common: &CommonArgs) -> Result<(Run, Vec<PathBuf>), CliError> {
        let Some(dir) = &common.trace_dir else { return Ok((self.run, Vec::new())) };
        let dir_error = |error| CliError(format!("--trace-dir {}: {error}", dir.display()));
        let written = render::write_all(dir, &self.stem, &self.run).map_err(dir_error)?;
        Ok((self.run, written))
    }
}

/// Returns the shell command that reproduces a counterexample.
fn replay_command(
    model: &Model,
    seeded_bug: Option<&SeededBug>,
    property: &PropertyInfo,
) -> String {
    // `show` knows only the models of the catalogue.
    if model.name == custom_model::NAME {
        let arguments = env::args_os().skip(1).map(|word| shell_quote(&word.to_string_lossy()));
        return format!("{COMMAND} {}", arguments.collect::<Vec<_>>().join(" "));
    }

    let mut command = format!("{COMMAND} show {} {}", model.name, shell_quote(property.name));
    if let Some(seeded_bug) = seeded_bug {
        command += &format!(" --seeded-bug {}", shell_quote(seeded_bug.name));
    }
    command
}

/// Quotes the text for a shell.
pub fn shell_quote(text: &str) -> String {
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
    if text.chars().all(is_safe) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Converts text to lowercase words joined by hyphens, for use in a file name.
fn slug(text: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let text: String = text.chars().map(letter).collect();
    text.split('-').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("-")
}

/// Finds and explains a run that violates `property`, or satisfies it if it is a reachability
/// check. Panics if the search panics.
pub fn counterexample(
    runner: &SearchRunner,
    tables: &Tables<System>,
    seeded_bug: Option<&'static SeededBug>,
    property: &PropertyInfo,
) -> Result<PathResult<Counterexample>, CliError> {
    let found = runner.shortest(tables, property, None);
    let trace = found.unwrap_or_else(|Panicked(text)| panic!("{text}"));
    let command = replay_command(&tables.system().model, seeded_bug, property);
    Ok(trace.map(|trace| {
        Counterexample::new(tables.system(), &trace, seeded_bug, Some(property), &command)
    }))
}

/// Runs `check-all show`. Without the name of a property, it shows the violation that the model expects, or
/// else the first one that a search finds.
pub fn show(
    model: &str,
    property_name: Option<&str>,
    seeded_bug: Option<&str>,
    common: &CommonArgs,
    console: &Console,
) -> CommandResult {
    let (exit, run) = find_and_draw(model, property_name, seeded_bug, common, console)?;
    if let Some(run) = run {
        json::write(common, || json::show_result(&run, exit))?;
    }
    Ok(exit)
}

/// Does the work of [`show`], except for writing JSON. Returns the exit code, and the run if there is one.
pub fn find_and_draw(
    model: &str,
    property_name: Option<&str>,
    seeded_bug: Option<&str>,
    common: &CommonArgs,
    console: &Console,
) -> Result<(Exit, Option<Run>), CliError> {
    let model = lookup::model(model)?;
    let seeded_bug = lookup::optional_seeded_bug(seeded_bug)?;
    let runner = SearchRunner::new(common);
    let tables = runner::tables(model, seeded_bug);

    let property = match (property_name, model.expected) {
        (Some(property_name), _) => {
            PathResult::Found(lookup::property(tables.system(), property_name)?)
        }
        (None, ExpectedVerdict::Violated(property_name)) => {
            PathResult::Found(lookup::property(tables.system(), property_name)?)
        }
        (None, ExpectedVerdict::Holds) => first_violated(&runner, model, seeded_bug)?,
    };
    let property = match property {
        PathResult::Found(property) => property,
        PathResult::None => {
            console
                .print_line(&format!("No property that model {} judges is violated.", model.name));
            return Ok((Exit::Passed, None));
        }
        PathResult::CutOff(end) => {
            return Ok((report_cut_off(console, "nothing was violated", end), None));
        }
    };

    let verb = match property.expectation {
        Expectation::Sometimes => "seen",
        Expectation::Always | Expectation::Finally => "violated",
    };
    let shown = match counterexample(&runner, &tables, seeded_bug, &property)? {
        PathResult::Found(shown) => shown,
        PathResult::None if !tables.system().model.judges(property.name) => {
            let with_bug = if seeded_bug.is_some() { " with this seeded bug" } else { "" };
            return Err(CliError(format!(
                "model {}{with_bug} does not fully judge \"{}\": choose another model or property",
                model.name, property.name
            )));
        }
        PathResult::None => {
            console.print_line(&format!(
                "\"{}\" is never {verb} in model {}.",
                property.name, model.name
            ));
            return Ok((Exit::Passed, None));
        }
        PathResult::CutOff(end) => {
            let so_far = format!("\"{}\" was not {verb}", property.name);
            return Ok((report_cut_off(console, &so_far, end), None));
        }
    };

    let (run, written) = shown.write(common)?;
    print_run(console, &run, &written);
    Ok((exit_code(&run, model, &property), Some(run)))
}

/// Reports that the search reached a bound before it had a result.
fn report_cut_off(console: &Console, so_far: &str, end: SearchEnd) -> Exit {
    let cut = console.style(Style::Warn, "CUT OFF:");
    console.print_line(&format!("{cut} {so_far} before that ({}).", table::describe_limit(end)));
    Exit::CutOff
}

/// Draws a run, and lists the written files.
fn print_run(console: &Console, run: &Run, written: &[PathBuf]) {
    if console.quiet {
        console.print_line(&format!("{}: {}", run.title, run.verdict));
    } else {
        console.draw(run);
    }
    for path in written {
        console.print_line(&console.style(Style::Dim, &format!("wrote {}", path.display())));
    }
}

/// Returns the exit code for a run. A violation is a failure unless the model expects it.
fn exit_code(run: &Run, model: &Model, property: &PropertyInfo) -> Exit {
    let expected = model.expected == ExpectedVerdict::Violated(property.name);
    if run.is_counterexample() && !expected { Exit::Violation } else { Exit::Passed }
}

fn first_violated(
    runner: &SearchRunner,
    model: &Model,
    seeded_bug: Option<&SeededBug>,
) -> Result<PathResult<PropertyInfo>, CliError> {
    let tables = runner::tables(model, seeded_bug);
    let report = runner.search(&tables, model.name, SearchLimits::default());
    let report = report.unwrap_or_else(|Panicked(text)| panic!("{text}"));

    let first = report.violations().min_by_key(|found| found.depth);
    Ok(match first {
        Some(found) => PathResult::Found(found.property),
        None if report.is_exhaustive() => PathResult::None,
        None => PathResult::CutOff(report.end),
    })
}
