//! The HTML report: the subject, the method and the result of a verification. It is one file without
//! external parts.

mod figures;
mod measure;
mod page;

use crate::{
    CliError,
    cli::Common,
    console::{Style, bytes, count, seconds},
    matrix,
    mutants::MutantResult,
    runner::SearchRunner,
    summary::{self, Conclusion, Vacuous},
    table, vacuity,
    verify::ModelResult,
};
use chinwag_catalogue::{
    model::ExpectedVerdict,
    properties::{self, Invariant, Kind, PROPERTIES, Premise, Property, TERMINATION, premise_of},
};
use chinwag_render::{self as render, Run};
use chinwag_runs::explain;
use page::{escape, section, styled};
use std::{fs, path::Path};

/// The page of a verification.
pub const VERIFIED: &str = "report.html";
/// The page of the mutants.
pub const MUTANTS: &str = "mutants.html";

/// Checks that the page can be written, before a search that can take minutes.
pub fn prepare(common: &Common) -> Result<(), CliError> {
    let Some(dir) = &common.report else { return Ok(()) };
    let cannot = |error| cli_error(dir, error);
    fs::create_dir_all(dir).map_err(cannot)?;
    if let Some(name) = [VERIFIED, MUTANTS].into_iter().find(|name| dir.join(name).is_dir()) {
        return Err(CliError(format!("--report {}: {name} is a directory", dir.display())));
    }
    let probe = dir.join(".chinwag-report");
    fs::write(&probe, "").and_then(|()| fs::remove_file(&probe)).map_err(cannot)
}

/// Writes the page, if one was asked for.
pub fn write(common: &Common, name: &str, page: impl FnOnce() -> String) -> Result<(), CliError> {
    let Some(dir) = &common.report else { return Ok(()) };
    fs::write(dir.join(name), page()).map_err(|error| cli_error(dir, error))
}

fn cli_error(dir: &Path, error: std::io::Error) -> CliError {
    CliError(format!(
        "--report {}: {error}; name a directory that can be written to",
        dir.display()
    ))
}

/// The page of a verification.
pub fn verified(
    common: &Common,
    runner: &SearchRunner,
    all: &[ModelResult],
    vacuous: &Vacuous,
    counterexamples: &[Run],
    verdict: &Conclusion,
) -> String {
    let reports = || all.iter().filter_map(|one| one.report.as_ref());
    let subtitle = format!(
        "chinwag {}, check: {} states in {}, peak memory {}",
        env!("CARGO_PKG_VERSION"),
        count(reports().map(|r| r.unique).sum()),
        seconds(runner.seconds()),
        bytes(reports().map(|r| r.peak_rss).max().unwrap_or(0)),
    );
    let shown: String = counterexamples.iter().map(counterexample).collect();
    let body = [
        shown,
        models(all),
        invariants(all),
        witnesses(all, vacuous),
        bugs(common.report.as_ref().is_some_and(|dir| dir.join(MUTANTS).is_file())),
        figures::levels(all),
        figures::protocol(),
    ];
    page::page("Verification of chinwag", &subtitle, verdict, &body.concat())
}

/// Where the page of the seeded bugs is, or how it is made.
fn bugs(has_page: bool) -> String {
    if has_page {
        section(
            "Seeded bugs",
            "Another run tried every seeded bug.",
            &format!("<p>Which property finds it: <a href=\"{MUTANTS}\">{MUTANTS}</a>.</p>"),
        )
    } else {
        section(
            "Seeded bugs",
            "Not part of this run.",
            "<p><code>check mutants --report DIR</code> tries every seeded bug, and writes to \
             <code>DIR/mutants.html</code> which property finds it.</p>",
        )
    }
}

/// The diagram of a counterexample, with its explanation.
fn counterexample(run: &Run) -> String {
    let diagram = format!("<div class=\"wide\">{}</div>", render::svg(run));
    section("Counterexample", &format!("{}: {}.", run.claim, run.verdict), &diagram)
}

fn models(all: &[ModelResult]) -> String {
    let columns = [
        "model and bounds",
        "#states",
        "#steps taken",
        "#depth",
        "#time",
        "#bytes/state",
        "search",
        "verdict",
    ];
    section(
        "Models",
        "Each model is a small cluster. Its search is exhaustive if it saw every state within its bounds.",
        &page::table(&columns, all.iter().map(model)),
    )
}

fn model(one: &ModelResult) -> Vec<String> {
    let bounds = explain::describe_bounds(one.model, None);
    let about = format!(
        "<b>{}</b><small>{}</small><small>{}</small>",
        escape(one.model.name),
        escape(one.model.purpose),
        escape(&bounds)
    );
    let (numbers, end, (style, words)) = match &one.report {
        Some(r) => {
            let size = format!("{:.0}", r.bytes_per_state);
            let numbers = [
                count(r.unique),
                count(r.generated),
                r.depth.to_string(),
                seconds(r.seconds),
                size,
            ];
            (
                numbers,
                if one.is_bounded() { "in part" } else { table::end(r.end) },
                table::outcome(one, r),
            )
        }
        None if one.panicked => (Default::default(), "-", (Style::Bad, "PANICKED".into())),
        None => {
            let reason = format!("not begun: {}", table::stop_reason());
            (Default::default(), "CUT OFF", (Style::Warn, reason))
        }
    };
    let mut verdict = styled(style, &words);
    for problem in &one.problems {
        verdict += &format!("<small class=\"bad\">{}</small>", escape(problem));
    }
    if let ExpectedVerdict::Violated(property_name) = one.model.expected {
        verdict += &format!("<small>not propertyd: {}</small>", escape(property_name));
    }
    let idle = vacuity::unused_actions(one);
    if !idle.is_empty() {
        verdict += &format!("<small class=\"bad\">never happened: {}</small>", idle.join(", "));
    }
    let end = escape(end);
    [about].into_iter().chain(numbers).chain([end, verdict]).collect()
}

fn invariants(all: &[ModelResult]) -> String {
    let row = |p: Invariant| {
        let premise = match premise_of(p.name) {
            Some(Premise::Witness(witness)) => witness.to_owned(),
            Some(Premise::Action(kind)) => format!("an action \"{kind}\""),
            None if p.name == TERMINATION.name => "the end of all faults".to_owned(),
            None => String::new(),
        };
        vec![escape(p.name), escape(&premise), tested_in(all, p.name)]
    };
    section(
        "Properties",
        "A model tests a property if the situation in the second column occurs in it.",
        &page::table(&["property", "situation", "tested in"], properties::invariants().map(row)),
    )
}

/// Lists the models that tested a property. An incomplete search counts as far as it got.
fn tested_in(all: &[ModelResult], invariant: &str) -> String {
    let tested = all.iter().filter(|one| {
        one.report.as_ref().is_some_and(|report| {
            report.finding(invariant).is_some_and(|found| {
                let tested = vacuity::is_premise_met(report, invariant);
                found.checked && (tested || found.is_violation())
            })
        })
    });
    let tested: Vec<_> = tested
        .map(|one| {
            if one.is_cut_off() {
                format!("{} (CUT OFF)", one.model.name)
            } else {
                one.model.name.to_owned()
            }
        })
        .collect();
    match tested.len() {
        0 if all.iter().any(ModelResult::ended_early) => {
            styled(Style::Dim, "none of these models before the violation")
        }
        0 => styled(Style::Warn, "none of these models"),
        n => format!("{n} of {}<small>{}</small>", all.len(), escape(&tested.join(", "))),
    }
}

fn witnesses(all: &[ModelResult], vacuous: &Vacuous) -> String {
    let row = |p: &Property| {
        let seen = match summary::where_seen(all, p.name, &vacuous.unseen) {
            (Some(style), words) => styled(style, &words),
            (None, words) => escape(&words),
        };
        vec![escape(p.name), seen]
    };
    section(
        "Reachability checks",
        "Situations that must occur in some model. Otherwise the properties about them were not tested.",
        &page::table(
            &["situation", "first seen in"],
            PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes).map(row),
        ),
    )
}

/// The page of the mutants.
pub fn mutant_results(
    all: &[MutantResult],
    kills: &[(&str, Vec<&str>)],
    verdict: &Conclusion,
) -> String {
    let cut = all.iter().any(|one| one.is_cut_off);
    let row = |(property_name, killed): &(&str, Vec<&str>)| {
        let names = match (killed.len(), cut) {
            (0, true) => styled(Style::Dim, matrix::CUT),
            (0, false) => styled(Style::Bad, matrix::NONE),
            _ => escape(&killed.join("; ")),
        };
        vec![escape(property_name), killed.len().to_string(), names]
    };
    let body = section(
        "Seeded bugs",
        "Plausible mistakes. The property in each row must find the mistake. Steps: length of the shortest \
         counterexample.",
        &page::table(
            &["bug", "model", "#depth", "#states", "#time", "found by"],
            all.iter().map(bug),
        ),
    ) + &section(
        "Properties",
        "Each property, and the bugs that it finds. A search stops at the first violation, \
         unless it runs with --keep-going, so further properties may be violated as well.",
        &page::table(&["property", "#bugs", "which"], kills.iter().map(row)),
    );
    let subtitle = format!(
        "chinwag {}, check mutants. `check --report DIR` writes the results without seeded bugs \
         to DIR/report.html.",
        env!("CARGO_PKG_VERSION")
    );
    page::page("The kill matrix of chinwag", &subtitle, verdict, &body)
}

fn bug(one: &MutantResult) -> Vec<String> {
    let named =
        one.killers.iter().find(|(property_name, _)| Some(*property_name) == one.expected_property);
    let mut by = match (&one.problem, named) {
        (Some(problem), _) => styled(Style::Bad, problem),
        (None, _) if one.is_cut_off => styled(Style::Warn, "CUT OFF"),
        (None, Some((property_name, _))) => styled(Style::Good, property_name),
        (None, None) => styled(Style::Good, "nothing: equivalent"),
    };
    for (property_name, depth) in
        one.killers.iter().filter(|(s, _)| Some(*s) != one.expected_property)
    {
        by += &format!("<small>also by: {} ({depth})</small>", escape(property_name));
    }
    vec![
        format!(
            "<b>{}</b><small>{}</small>",
            escape(one.mutant.name),
            escape(one.mutant.assumption)
        ),
        escape(one.model),
        named.map_or_else(String::new, |(_, depth)| depth.to_string()),
        count(one.states),
        seconds(one.seconds),
        by,
    ]
}
