//! Prints the summary after a verification: the totals, the verdict, and what was not checked.
//!
//! A property holds *vacuously* if its premise never occurs. The summary names such properties, and the
//! reachability checks (*witnesses*) that no model satisfied, so that it claims no more than was tested.
//!
//! A *situation* is what a reachability check looks for, such as "a query waits". A *tier* is a size class of
//! models, which `--deep` and `--all` select.

use crate::{
    Exit,
    cli::{Cli, Custom, lookup},
    output::{
        console::{Console, Style, bytes, count, plural, seconds},
        progress,
    },
    runner::SearchRunner,
    vacuity,
    verify::ModelResult,
};
use chinwag_model_catalogue::{
    model::{ExpectedVerdict, Model, Tier},
    model_checker::{Expectation, Report},
    properties::{self, Kind, PROPERTIES},
    shard::Shard,
};
use chinwag_models::seeded_bugs::SeededBug;

/// Returns the first model that reached a situation, and the depth at which that was.
pub fn first_seen<'a>(
    results: &'a [ModelResult],
    property_name: &str,
) -> Option<(&'a Model, usize)> {
    results.iter().find_map(|result| {
        let found = result.report.as_ref()?.finding(property_name)?;
        Some((result.model, found.depth?))
    })
}

/// Returns the number of steps to a state at this depth, such as "4 steps".
///
/// Returns `None` for a model in which replies arrive immediately. The search does not count those
/// deliveries, so its depth would contradict the step numbers in a drawn counterexample.
pub fn describe_length(model: &Model, depth: usize) -> Option<String> {
    (!model.eager).then(|| plural(depth, "step"))
}

/// Situations that never occurred, and properties that no model tested.
#[derive(Debug, Default)]
pub struct Vacuous {
    /// The reachability checks that no model satisfied.
    pub unseen: Vec<&'static str>,
    /// The properties whose premise never occurred.
    pub untested: Vec<&'static str>,
}

impl Vacuous {
    /// Collects the situations and premises that occurred in none of the results.
    pub fn find(results: &[ModelResult]) -> Self {
        Self { unseen: unseen_anywhere(results), untested: untested_anywhere(results) }
    }

    /// Returns whether all situations occurred and all properties were tested.
    pub fn is_empty(&self) -> bool {
        self.unseen.is_empty() && self.untested.is_empty()
    }
}

fn unseen_anywhere(results: &[ModelResult]) -> Vec<&'static str> {
    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes).map(|p| p.name);
    witnesses.filter(|property_name| first_seen(results, property_name).is_none()).collect()
}

fn untested_anywhere(results: &[ModelResult]) -> Vec<&'static str> {
    let tested = |invariant: &str| {
        let judging = results.iter().filter(|result| result.model.judges(invariant));
        let reports = judging.filter_map(|result| result.report.as_ref());
        let was_checked = |r: &&Report| r.finding(invariant).is_some_and(|found| found.checked);
        reports.filter(was_checked).any(|report| vacuity::is_premise_met(report, invariant))
    };
    let invariants = PROPERTIES.iter().filter(|p| p.kind == Kind::Always).map(|p| p.name);
    invariants.filter(|invariant| !tested(invariant)).collect()
}

/// Returns the invariants that none of these models judges.
pub fn not_judged(results: &[ModelResult]) -> Vec<&'static str> {
    let names = properties::invariants().map(|invariant| invariant.name);
    names.filter(|name| !results.iter().any(|result| result.model.judges(name))).collect()
}

/// Prints the summary.
pub fn print_summary(
    console: &Console,
    runner: &SearchRunner,
    results: &[ModelResult],
    vacuous: &Vacuous,
    cli: &Cli,
    is_brief: bool,
    verdict: &Conclusion,
) {
    console.print_line("");
    if !is_brief {
        print_witnesses(console, results, &vacuous.unseen, cli);
    }
    print_totals(console, runner, results);
    console.print_line("");
    warn_of_unused_actions(console, results);
    verdict.print(console);
}

fn warn_of_unused_actions(console: &Console, results: &[ModelResult]) {
    let unused = results.iter().map(|result| (result.model.name, vacuity::unused_actions(result)));
    for (model, kinds) in unused.filter(|(_, kinds)| !kinds.is_empty()) {
        let words = format!(
            "WARNING: model {model} allows {}, and it never happened there: this case was not \
             checked.",
            kinds.join(", ")
        );
        console.print_line(&console.style(Style::Bad, &words));
    }
}

/// Describes in which model a situation first occurred, or why it did not occur.
fn where_seen(
    results: &[ModelResult],
    property_name: &str,
    unseen: &[&str],
) -> (Option<Style>, String) {
    match first_seen(results, property_name) {
        Some((model, depth)) => {
            let after =
                describe_length(model, depth).map_or_else(String::new, |n| format!(", after {n}"));
            (None, format!("{}{after}", model.name))
        }
        None if results.iter().any(ModelResult::is_cut_off) => {
            (Some(Style::Dim), "not before the cut".into())
        }
        None if results.iter().any(ModelResult::ended_early) => {
            (Some(Style::Dim), "not before the violation".into())
        }
        None if unseen.contains(&property_name) => (Some(Style::Bad), "NOT REACHED".into()),
        None => (Some(Style::Dim), "not in these models".into()),
    }
}

fn print_witnesses(console: &Console, results: &[ModelResult], unseen: &[&str], cli: &Cli) {
    console.print_line(&console.style(
        Style::Bold,
        "Reachability checks: situations that must occur, and where each occurred first",
    ));
    for property in PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes) {
        let property_name = property.name;
        let seen = match where_seen(results, property_name, unseen) {
            (Some(style), words) => console.style(style, &words),
            (None, words) => words,
        };
        console.print_line(&format!("  {property_name:<66} {seen}"));
    }

    if !cli.models.is_empty() || cli.custom != Custom::default() {
        let note = "(in single models, a situation that does not occur is not a failure)";
        console.print_line(&console.style(Style::Dim, &format!("  {note}")));
    }
    console.print_line("");
}

fn print_totals(console: &Console, runner: &SearchRunner, results: &[ModelResult]) {
    let reports = || results.iter().filter_map(|result| result.report.as_ref());
    let invariants = |r: &Report| {
        let checked = r.findings.iter().filter(|f| f.checked);
        checked.filter(|f| f.property.expectation != Expectation::Sometimes).count()
    };
    let property_count = reports().map(invariants).max().unwrap_or(0);
    let states: u64 = reports().map(|r| r.unique).sum();
    let fair_states: u64 = reports().map(|r| r.fair_states).sum();
    let collision: f64 = reports().map(|r| r.collision_probability).fold(0.0, |a, b| a + b);
    let peak = reports().map(|r| r.peak_rss).max().unwrap_or(0);

    let print_field = |name: &str, text: String| {
        console
            .print_line(&format!("{} {text}", console.style(Style::Dim, &format!("{name:<11}"))));
    };
    if reports().next().is_none() {
        return;
    }

    let models = plural(reports().count(), "model");
    let tested = match untested_anywhere(results).len() {
        0 => format!("{property_count}, in {models}, each one tested"),
        untested_count => {
            format!("{property_count}, in {models}. Not tested there: {untested_count} of them")
        }
    };
    print_field("Properties", tested);
    print_field(
        "States",
        format!("{}, and {} more after the last fault", count(states), count(fair_states)),
    );
    print_field(
        "Collisions",
        format!("probability that two states were confused < {collision:.1e}"),
    );
    print_field("Time", format!("{}, peak memory {}", seconds(runner.seconds()), bytes(peak)));
}

/// The verdict for a run.
#[derive(Debug)]
pub struct Conclusion {
    /// The colour of the heading.
    style: Style,
    /// The heading, in one or two words.
    head: &'static str,
    /// The explanation, in paragraphs.
    pub paragraphs: Vec<String>,
}

impl Conclusion {
    /// Creates the verdict that belongs to an exit code.
    pub fn new(exit: Exit, paragraphs: Vec<String>) -> Self {
        let (style, head) = match exit {
            Exit::Passed => (Style::Good, "PASSED."),
            Exit::CutOff => (Style::Warn, "CUT OFF."),
            Exit::Internal => (Style::Bad, "UNKNOWN."),
            Exit::Violation | Exit::Usage => (Style::Bad, "FAILED."),
        };
        Self { style, head, paragraphs }
    }

    /// Prints the verdict.
    pub fn print(&self, console: &Console) {
        console.print_line(&console.style(self.style, self.head));
        for words in &self.paragraphs {
            console.paragraph(words);
        }
    }
}

/// Returns the verdict of a run.
pub fn verdict(
    results: &[ModelResult],
    vacuous: &Vacuous,
    seeded_bug: Option<&SeededBug>,
    exit: Exit,
) -> Conclusion {
    let paragraphs = match exit {
        Exit::Passed => describe_success(results, seeded_bug),
        Exit::CutOff => vec![describe_cut_off(results)],
        Exit::Violation | Exit::Internal | Exit::Usage => describe_failure(results, vacuous),
    };
    let mut verdict = Conclusion::new(exit, paragraphs);

    if let Some(SeededBug { name, assumption, .. }) = seeded_bug {
        verdict.head = match exit {
            Exit::Passed => "NOT FOUND.",
            Exit::Violation => "FOUND.",
            _ => verdict.head,
        };
        let words = format!(
            "The protocol contains the seeded bug \"{name}\", which assumes: {assumption}."
        );
        verdict.paragraphs.insert(0, words);
    }
    verdict
}

/// Maximum number of models that a verdict lists by name.
const NAMES_MAX: usize = 10;

fn model_names(results: &[ModelResult], include: impl Fn(&ModelResult) -> bool) -> String {
    let matching = results.iter().filter(|result| include(result)).map(|result| result.model.name);
    let matching: Vec<_> = matching.collect();
    match matching.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => matching.join(", "),
    }
}

fn describe_cut_off(results: &[ModelResult]) -> String {
    let what = if progress::is_interrupted() {
        "The search was interrupted"
    } else {
        "The search met a limit"
    };
    let cut = model_names(results, ModelResult::is_cut_off);
    format!(
        "{what} before it had visited every state of {cut}. The visited states are as expected. The \
         others are \
         unknown."
    )
}

fn describe_failure(results: &[ModelResult], vacuous: &Vacuous) -> Vec<String> {
    let mut paragraphs = Vec::new();
    let failed = model_names(results, |result| !result.problems.is_empty());
    if !failed.is_empty() {
        paragraphs.push(format!("See the lines of {failed}."));
    }

    if !vacuous.unseen.is_empty() {
        let reason =
            "These situations occur in no model, so the properties about them were not tested";
        paragraphs.push(format!("{reason}: {}.", vacuous.unseen.join("; ")));
    }
    if !vacuous.untested.is_empty() {
        let reason =
            "These properties were tested by no model, because their situation never occurred";
        paragraphs.push(format!("{reason}: {}.", vacuous.untested.join("; ")));
    }
    paragraphs
}

fn describe_success(results: &[ModelResult], seeded_bug: Option<&SeededBug>) -> Vec<String> {
    let refuted =
        results.iter().filter(|result| result.model.expected != ExpectedVerdict::Holds).count();
    let held = results.len() - refuted;

    let mut sentences = Vec::new();
    if held > 0 {
        let models = plural(held, "model");
        sentences.push(format!(
            "In {models}, every property that the model judges holds in every reachable state."
        ));
    }
    if refuted > 0 {
        let models = plural(refuted, "model");
        sentences.push(format!("The expected counterexample was found in {models}."));
    }
    if results.iter().any(|result| result.model.constants().connected) {
        sentences.push(
            "Where the replicas can all reach each other, they also converged in one fault-free run from \
             every state."
                .to_owned(),
        );
    }
    sentences.push(
        "Requests, retries and crashes are few, so this says nothing about larger clusters or more requests."
            .to_owned(),
    );

    let mut paragraphs = vec![sentences.join(" ")];
    let not_judged = not_judged(results);
    if !not_judged.is_empty() {
        paragraphs.push(format!("Not judged in any of these models: {}.", not_judged.join("; ")));
    }
    if let Some(seeded_bug) = seeded_bug
        && results.iter().any(|result| !result.model.for_seeded_bug(seeded_bug).step_properties)
    {
        paragraphs
            .push("With this seeded bug, the properties of single steps were off.".to_owned());
    }
    paragraphs
}

/// Says that other shards have further models, if that is so.
pub fn other_shards(shard: Shard) -> Option<String> {
    (shard != Shard::ALL).then(|| format!("This is only shard {shard} of the selected models."))
}

/// Names the bounds that only some of these models have.
pub fn further_bounds(results: &[ModelResult]) -> Option<String> {
    let bounds = FURTHER_BOUNDS.iter().filter_map(|bound| {
        let models = results.iter().filter(|result| (bound.applies)(result.model)).count();
        (models > 0).then(|| format!("in {}, {}", plural(models, "model"), bound.words))
    });
    let bounds: Vec<_> = bounds.collect();
    (!bounds.is_empty())
        .then(|| format!("Further bounds (--list --verbose): {}.", bounds.join("; ")))
}

/// Says in one sentence what [`further_bounds`] and [`left_out`] list.
pub fn brief_limits(results: &[ModelResult], tier: Tier) -> String {
    let is_bounded =
        |result: &&ModelResult| FURTHER_BOUNDS.iter().any(|bound| (bound.applies)(result.model));
    format!(
        "{} of the models have further bounds, and {} larger ones are left out: --verbose names them.",
        results.iter().filter(is_bounded).count(),
        lookup::models().filter(|model| model.tier() > tier).count()
    )
}

/// A bound or a reduction that only some models have.
struct Bound {
    applies: fn(&Model) -> bool,
    words: &'static str,
}

const FURTHER_BOUNDS: [Bound; 8] = [
    Bound { applies: |model| !model.pulls, words: "replicas do not pull, unlike servers" },
    Bound {
        applies: |model| !model.has_relays(),
        words: "replicas relay no tables, unlike servers",
    },
    Bound {
        applies: |model| !model.constants().connected,
        words: "a replica stays cut off or down, so convergence is not judged",
    },
    Bound {
        applies: |model| !model.judges(properties::AVAILABILITY),
        words: "replies wait for other replicas, so availability is not judged",
    },
    Bound {
        applies: |model| model.late_gossip,
        words: "timers send gossip only after the last fault",
    },
    Bound {
        applies: |model| model.changes.early_gossip.is_some() || model.changes.instant_consensus,
        words: "early gossip uses only some links, or consensus messages arrive immediately",
    },
    Bound {
        applies: |model| !model.outage.is_empty(),
        words: "a new leader declines an immediate update at once",
    },
    Bound { applies: |model| model.eager, words: "replies arrive immediately" },
];

/// Names the properties and situations that the default tier does not exercise, if there are any.
pub fn not_exercised(results: &[ModelResult]) -> Option<String> {
    let Vacuous { unseen, untested } = Vacuous::find(results);
    let mut sentences = Vec::new();
    if !untested.is_empty() {
        sentences.push(format!("Not tested without --deep: {}.", untested.join("; ")));
    }
    if !unseen.is_empty() {
        sentences.push(format!("Not reached without --deep: {}.", unseen.join("; ")));
    }
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

/// Names the models that a run of this tier leaves out, and the commands that search them.
pub fn left_out(tier: Tier) -> Option<String> {
    if tier == Tier::All {
        return None;
    }

    let number = |tier| lookup::models().filter(|model| model.tier() == tier).count();
    let mut parts = Vec::new();
    if tier < Tier::Deep {
        parts.push(format!("{} (--deep)", plural(number(Tier::Deep), "large model")));
    }
    parts.push(format!("the {} largest models (--all)", number(Tier::All)));
    Some(format!("Left out: {}.", parts.join(" and ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_that_panicked_has_no_verdict() {
        assert_eq!(Conclusion::new(Exit::Internal, Vec::new()).head, "UNKNOWN.");
    }
}
