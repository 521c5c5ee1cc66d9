//! Results for other programs. Each object begins with the fields `format`, `command` and `exit`.

use crate::{
    CliError, Exit,
    cli::Common,
    console::{self, is_standard_output},
    mutants::MutantResult,
    runner::SearchRunner,
    summary, vacuity,
    verify::ModelResult,
};
use chinwag_catalogue::{
    engine::{End, Expectation, Finding, Report},
    model::ExpectedVerdict,
    properties::{Kind, PROPERTIES},
};
use chinwag_render::Run;
use serde_json::{Map, Value, json};
use std::sync::atomic::{AtomicBool, Ordering};

/// The name and version of the format.
const FORMAT: &str = "chinwag-check/1";

static IS_WRITTEN: AtomicBool = AtomicBool::new(false);

/// Writes the file, if one was asked for.
pub fn write(common: &Common, content: impl FnOnce() -> Value) -> Result<(), CliError> {
    let Some(path) = &common.json else { return Ok(()) };
    IS_WRITTEN.store(true, Ordering::Relaxed);
    let text = format!("{:#}", content());
    if is_standard_output(path) {
        console::print(&text);
        return Ok(());
    }
    if let Err(error) = std::fs::write(path, text + "\n") {
        console::note_write_error(format!("{}: {error}", path.display()));
    }
    Ok(())
}

/// Writes how a command ended that had nothing else to tell, such as a search that was cut off.
pub fn write_end(common: &Common, command: &str, exit: Exit) -> Result<(), CliError> {
    if IS_WRITTEN.load(Ordering::Relaxed) {
        Ok(())
    } else {
        write(common, || json!({ "format": FORMAT, "command": command, "exit": exit as u8 }))
    }
}

/// A verification.
pub fn verified(runner: &SearchRunner, all: &[ModelResult], exit: Exit) -> Value {
    let reports = || all.iter().filter_map(|one| one.report.as_ref());
    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes).map(|p| {
        let seen = summary::first_seen(all, p.name);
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
        "exhaustive": !all.is_empty()
            && all.iter().all(|one| one.report.as_ref().is_some_and(Report::is_exhaustive)),
        "seconds": runner.seconds(),
        "peak_bytes": reports().map(|r| r.peak_rss).max(),
        "collision_probability": reports().map(|r| r.collision_probability).sum::<f64>(),
        "models": all.iter().map(model).collect::<Vec<_>>(),
        "witnesses": witnesses.collect::<Vec<_>>(),
    })
}

fn model(one: &ModelResult) -> Value {
    let (expected, refutes) = match one.model.expected {
        ExpectedVerdict::Holds => ("holds", None),
        ExpectedVerdict::Violated(property_name) => ("refuted", Some(property_name)),
    };
    let pinned = (one.model.expected_size != (0, 0)).then(
        || json!({ "unique": one.model.expected_size.0, "depth": one.model.expected_size.1 }),
    );
    let mut told = json!({
        "name": one.model.name,
        "purpose": one.model.purpose,
        "family": one.model.family().name(),
        "tier": one.model.tier().name(),
        "expected": expected,
        "refutes": refutes,
        "pinned": pinned,
        "problems": one.problems,
        "never_happened": vacuity::unused_actions(one),
        "exhaustive": false,
        "end": if one.panicked { "panic" } else { "not begun" },
    });
    if let Some(report) = &one.report {
        let more = numbers(report);
        let more = more.as_object().expect("the numbers are an object");
        for (key, value) in more.iter() {
            told[key] = value.clone();
        }
    }
    told
}

fn numbers(r: &Report) -> Value {
    let end = match r.end {
        End::Exhaustive => "exhaustive",
        End::Violation => "violation",
        End::States => "states",
        End::Depth => "depth",
        End::Time => "time",
        End::Memory => "memory",
        End::Stopped => "interrupted",
    };
    let is_witness = |f: &&Finding| f.property.expectation == Expectation::Sometimes;
    let seen = r.findings.iter().filter(is_witness).filter(|f| f.depth.is_some());
    let kinds: Map<_, _> = r.kinds.iter().map(|(kind, n)| ((*kind).to_owned(), json!(n))).collect();
    json!({
        "end": end,
        "exhaustive": r.is_exhaustive(),
        "unique": r.unique,
        "generated": r.generated,
        "depth": r.depth,
        "widest": r.widest(),
        "levels": r.levels,
        "idle": r.idle,
        "seconds": r.seconds,
        "states_per_second": r.unique as f64 / r.seconds.max(1e-3),
        "bytes_per_state": r.bytes_per_state,
        "collision_probability": r.collision_probability,
        "violations": r.violations().map(finding).collect::<Vec<_>>(),
        "witnesses": seen.map(finding).collect::<Vec<_>>(),
        "actions": kinds,
    })
}

fn finding(found: &Finding) -> Value {
    json!({ "property": found.property.name, "depth": found.depth })
}

/// The results for all seeded bugs.
pub fn mutant_results(runner: &SearchRunner, all: &[MutantResult], exit: Exit) -> Value {
    let mutants = all.iter().map(|one| {
        let killers = one.killers.iter();
        let killers = killers.map(|(p, depth)| json!({ "property": p, "depth": depth }));
        json!({
            "name": one.mutant.name,
            "assumption": one.mutant.assumption,
            "model": one.model,
            "expected": one.expected_property.unwrap_or("survives"),
            "problem": one.problem,
            "killed_by": killers.collect::<Vec<_>>(),
            "states": one.states,
            "seconds": one.seconds,
        })
    });
    json!({
        "format": FORMAT,
        "command": "mutants",
        "exit": exit as u8,
        "seconds": runner.seconds(),
        "mutants": mutants.collect::<Vec<_>>(),
    })
}

/// One run.
pub fn shown(run: &Run, exit: Exit) -> Value {
    json!({ "format": FORMAT, "command": "show", "exit": exit as u8, "run": run })
}
