//! Results for other programs. Each object begins with the fields `format`, `command` and `exit`.

use crate::{
    CliError, Exit,
    cli::CommonArgs,
    output::{
        console::{self, is_standard_output},
        summary,
    },
    runner::SearchRunner,
    seeded_bugs::SeededBugResult,
    vacuity,
    verify::ModelResult,
};
use chinwag_diagrams::Run;
use chinwag_model_catalogue::{
    model::ExpectedVerdict,
    model_checker::{Expectation, Finding, Report, SearchEnd},
    properties::{Kind, PROPERTIES},
};
use serde_json::{Map, Value, json};
use std::sync::atomic::{AtomicBool, Ordering};

/// The name and version of the format.
const FORMAT: &str = "chinwag-check/1";

/// Whether the command has already written its JSON result.
static IS_WRITTEN: AtomicBool = AtomicBool::new(false);

/// Writes `content` to the destination of `--json`, if that option was given.
pub fn write(common: &CommonArgs, content: impl FnOnce() -> Value) -> Result<(), CliError> {
    let Some(path) = &common.json else { return Ok(()) };
    IS_WRITTEN.store(true, Ordering::Relaxed);

    let text = format!("{:#}", content());
    if is_standard_output(path) {
        console::print(&text);
        return Ok(());
    }
    if let Err(error) = std::fs::write(path, text + "\n") {
        console::record_write_error(format!("{}: {error}", path.display()));
    }
    Ok(())
}

/// Writes a result with only the exit code, unless the command has already written a full one.
pub fn write_exit_code(common: &CommonArgs, command: &str, exit: Exit) -> Result<(), CliError> {
    if IS_WRITTEN.load(Ordering::Relaxed) {
        Ok(())
    } else {
        write(common, || json!({ "format": FORMAT, "command": command, "exit": exit as u8 }))
    }
}

/// Returns the JSON result of verifying models.
pub fn verify_result(runner: &SearchRunner, results: &[ModelResult], exit: Exit) -> Value {
    let reports = || results.iter().filter_map(|result| result.report.as_ref());
    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes).map(|p| {
        let seen = summary::first_seen(results, p.name);
        json!({
            "property": p.name,
            "model": seen.map(|(model, _)| model.name),
            "depth": seen.map(|(_, depth)| depth),
        })
    });
    json!({
        "format": FORMAT,
        "command": "verify",
        "exit": exit as u8,
        "exhaustive": !results.is_empty()
            && results.iter().all(|result| result.report.as_ref().is_some_and(Report::is_exhaustive)),
        "seconds": runner.seconds(),
        "peak_bytes": reports().map(|report| report.peak_rss).max(),
        "collision_probability": reports().map(|report| report.collision_probability).sum::<f64>(),
        "models": results.iter().map(model).collect::<Vec<_>>(),
        "not_judged": summary::not_judged(results),
        "witnesses": witnesses.collect::<Vec<_>>(),
    })
}

fn model(result: &ModelResult) -> Value {
    let (expected, refutes) = match result.model.expected {
        ExpectedVerdict::Holds => ("holds", None),
        ExpectedVerdict::Violated(property_name) => ("refuted", Some(property_name)),
    };
    let expected_size = (result.model.expected_size != (0, 0)).then(
        || json!({ "unique": result.model.expected_size.0, "depth": result.model.expected_size.1 }),
    );

    let mut object = json!({
        "name": result.model.name,
        "purpose": result.model.purpose,
        "family": result.model.family().name(),
        "tier": result.model.tier().name(),
        "expected": expected,
        "refutes": refutes,
        "pinned": expected_size,
        "problems": result.problems,
        "never_happened": vacuity::unused_actions(result),
        "exhaustive": false,
        "end": if result.panicked { "panic" } else { "not begun" },
    });

    if let Some(report) = &result.report {
        let statistics = search_statistics(report);
        let statistics = statistics.as_object().expect("the numbers are an object");
        for (key, value) in statistics.iter() {
            object[key] = value.clone();
        }
    }
    object
}

fn search_statistics(report: &Report) -> Value {
    let end = match report.end {
        SearchEnd::Exhaustive => "exhaustive",
        SearchEnd::Violation => "violation",
        SearchEnd::States => "states",
        SearchEnd::Time => "time",
        SearchEnd::Memory => "memory",
        SearchEnd::Stopped => "interrupted",
    };

    let is_witness = |f: &&Finding| f.property.expectation == Expectation::Sometimes;
    let seen = report.findings.iter().filter(is_witness).filter(|f| f.depth.is_some());
    let kinds: Map<_, _> =
        report.kinds.iter().map(|(kind, n)| ((*kind).to_owned(), json!(n))).collect();
    json!({
        "end": end,
        "exhaustive": report.is_exhaustive(),
        "unique": report.unique,
        "generated": report.generated,
        "depth": report.depth,
        "widest": report.widest(),
        "levels": report.levels,
        "idle": report.idle,
        "seconds": report.seconds,
        "states_per_second": report.unique as f64 / report.seconds.max(1e-3),
        "bytes_per_state": report.bytes_per_state,
        "collision_probability": report.collision_probability,
        "violations": report.violations().map(finding).collect::<Vec<_>>(),
        "witnesses": seen.map(finding).collect::<Vec<_>>(),
        "actions": kinds,
    })
}

fn finding(found: &Finding) -> Value {
    json!({ "property": found.property.name, "depth": found.depth })
}

/// Returns the JSON result of checking all seeded bugs.
pub fn seeded_bug_results(runner: &SearchRunner, results: &[SeededBugResult], exit: Exit) -> Value {
    let seeded_bugs = results.iter().map(|result| {
        let violations = result.violations.iter();
        let violations = violations.map(|(p, depth)| json!({ "property": p, "depth": depth }));
        json!({
            "name": result.seeded_bug.name,
            "assumption": result.seeded_bug.assumption,
            "model": result.model,
            "expected": result.expected_property.unwrap_or("survives"),
            "problem": result.problem,
            "killed_by": violations.collect::<Vec<_>>(),
            "states": result.states,
            "seconds": result.seconds,
        })
    });
    json!({
        "format": FORMAT,
        "command": "seeded-bugs",
        "exit": exit as u8,
        "seconds": runner.seconds(),
        "seeded_bugs": seeded_bugs.collect::<Vec<_>>(),
    })
}

/// Returns the JSON result of `check-all show`.
pub fn show_result(run: &Run, exit: Exit) -> Value {
    json!({ "format": FORMAT, "command": "show", "exit": exit as u8, "run": run })
}
