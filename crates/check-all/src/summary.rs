//! The summary of a run. It claims only checked facts.

use crate::{
    Exit,
    cli::{Cli, Custom},
    console::{Console, Style, bytes, count, plural, seconds},
    progress,
    runner::SearchRunner,
    vacuity,
    verify::ModelResult,
};
use chinwag_catalogue::{
    engine::{Expectation, Report},
    model::{ExpectedVerdict, Model, Tier},
    properties::{Kind, PROPERTIES},
};
use chinwag_models::mutants::Mutant;

/// Returns the first model that reached a situation, and the depth at which that was.
pub fn first_seen<'a>(all: &'a [ModelResult], property_name: &str) -> Option<(&'a Model, usize)> {
    all.iter().find_map(|one| {
        let found = one.report.as_ref()?.finding(property_name)?;
        Some((one.model, found.depth?))
    })
}

/// Returns the number of steps to a state at this depth, such as "4 steps".
///
/// Returns nothing for a model in which replies arrive at once: the search does not count these steps, but a
/// drawn counterexample shows them with their numbers.
pub fn length(model: &Model, depth: usize) -> Option<String> {
    (!model.eager).then(|| plural(depth, "step"))
}

/// Situations that never occurred, and properties that no model tested.
#[derive(Debug, Default)]
pub struct Vacuous {
    /// The witnesses that no model shows.
    pub unseen: Vec<&'static str>,
    /// The properties whose premise never occurred.
    pub untested: Vec<&'static str>,
}

impl Vacuous {
    /// Looks through a run of the whole catalogue.
    pub fn find(all: &[ModelResult]) -> Self {
        Self { unseen: unseen_anywhere(all), untested: untested_anywhere(all) }
    }

    /// Returns whether all situations occurred and all properties were tested.
    pub fn is_empty(&self) -> bool {
        self.unseen.is_empty() && self.untested.is_empty()
    }
}

fn unseen_anywhere(all: &[ModelResult]) -> Vec<&'static str> {
    let witnesses = PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes).map(|p| p.name);
    witnesses.filter(|property_name| first_seen(all, property_name).is_none()).collect()
}

fn untested_anywhere(all: &[ModelResult]) -> Vec<&'static str> {
    let reports = || all.iter().filter_map(|one| one.report.as_ref());
    let tested = |invariant: &str| {
        let judged = |r: &&Report| r.finding(invariant).is_some_and(|found| found.checked);
        reports().filter(judged).any(|report| vacuity::is_premise_met(report, invariant))
    };
    let invariants = PROPERTIES.iter().filter(|p| p.kind == Kind::Always).map(|p| p.name);
    invariants.filter(|invariant| !tested(invariant)).collect()
}

/// Prints the summary.
pub fn summary(
    console: &Console,
    runner: &SearchRunner,
    all: &[ModelResult],
    vacuous: &Vacuous,
    cli: &Cli,
    is_brief: bool,
    verdict: &Conclusion,
) {
    console.print_line("");
    if !is_brief {
        witnesses(console, all, &vacuous.unseen, cli);
    }
    numbers(console, runner, all);
    console.print_line("");
    unused_actions(console, all);
    verdict.print(console);
}

fn unused_actions(console: &Console, all: &[ModelResult]) {
    let idle = all.iter().map(|one| (one.model.name, vacuity::unused_actions(one)));
    for (model, kinds) in idle.filter(|(_, kinds)| !kinds.is_empty()) {
        let words = format!(
            "WARNING: model {model} allows {}, and it never happened there: this case was not \
             checked.",
            kinds.join(", ")
        );
        console.print_line(&console.style(Style::Bad, &words));
    }
}

/// Where a witness was first seen, or why it was not, in words.
fn where_seen(
    all: &[ModelResult],
    property_name: &str,
    unseen: &[&str],
) -> (Option<Style>, String) {
    match first_seen(all, property_name) {
        Some((model, depth)) => {
            let after = length(model, depth).map_or_else(String::new, |n| format!(", after {n}"));
            (None, format!("{}{after}", model.name))
        }
        None if all.iter().any(ModelResult::is_cut_off) => {
            (Some(Style::Dim), "not before the cut".into())
        }
        None if all.iter().any(ModelResult::ended_early) => {
            (Some(Style::Dim), "not before the violation".into())
        }
        None if unseen.contains(&property_name) => (Some(Style::Bad), "NOT REACHED".into()),
        None => (Some(Style::Dim), "not in these models".into()),
    }
}

fn witnesses(console: &Console, all: &[ModelResult], unseen: &[&str], cli: &Cli) {
    console.print_line(&console.style(
        Style::Bold,
        "Reachability checks: situations that must occur, and where each occurred first",
    ));
    for property in PROPERTIES.iter().filter(|p| p.kind == Kind::Sometimes) {
        let property_name = property.name;
        let seen = match where_seen(all, property_name, unseen) {
            (Some(style), words) => console.style(style, &words),
            (None, words) => words,
        };
        console.print_line(&format!("  {property_name:<66} {seen}"));
    }
    if !cli.models.is_empty() || cli.custom != Custom::default() {
        let all = "(in single models, a situation that does not occur is not a failure)";
        console.print_line(&console.style(Style::Dim, &format!("  {all}")));
    }
    console.print_line("");
}

fn numbers(console: &Console, runner: &SearchRunner, all: &[ModelResult]) {
    let reports = || all.iter().filter_map(|one| one.report.as_ref());
    let invariants = |r: &Report| {
        let checked = r.findings.iter().filter(|f| f.checked);
        checked.filter(|f| f.property.expectation != Expectation::Sometimes).count()
    };
    let most = reports().map(invariants).max().unwrap_or(0);
    let states: u64 = reports().map(|r| r.unique).sum();
    let fair: u64 = reports().map(|r| r.fair_states).sum();
    let collision: f64 = reports().map(|r| r.collision_probability).fold(0.0, |a, b| a + b);
    let peak = reports().map(|r| r.peak_rss).max().unwrap_or(0);
    let field = |name: &str, text: String| {
        console
            .print_line(&format!("{} {text}", console.style(Style::Dim, &format!("{name:<11}"))));
    };
    if reports().next().is_none() {
        return;
    }
    let models = plural(reports().count(), "model");
    let tested = match untested_anywhere(all).len() {
        0 => format!("{most}, in {models}, each one tested"),
        some => format!(
            "{most}, in {models}. For {some} of them, the tested situation never occurs there"
        ),
    };
    field("Properties", tested);
    field("States", format!("{}, and {} more after the last fault", count(states), count(fair)));
    field("Collisions", format!("probability that two states were confused < {collision:.1e}"));
    field("Time", format!("{}, peak memory {}", seconds(runner.seconds()), bytes(peak)));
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
            Exit::Violation | Exit::Internal | Exit::Usage => (Style::Bad, "FAILED."),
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
    all: &[ModelResult],
    vacuous: &Vacuous,
    mutant: Option<&Mutant>,
    exit: Exit,
) -> Conclusion {
    let paragraphs = match exit {
        Exit::Passed => vec![as_expected(all)],
        Exit::CutOff => vec![cut_off(all)],
        Exit::Violation | Exit::Internal | Exit::Usage => not_as_expected(all, vacuous),
    };
    let mut verdict = Conclusion::new(exit, paragraphs);
    if let Some(Mutant { name, assumption, .. }) = mutant {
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

/// Models that a verdict names in one list.
const NAMES_MAX: usize = 10;

fn names(all: &[ModelResult], which: impl Fn(&ModelResult) -> bool) -> String {
    let those = all.iter().filter(|one| which(one)).map(|one| one.model.name);
    let those: Vec<_> = those.collect();
    match those.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => those.join(", "),
    }
}

fn cut_off(all: &[ModelResult]) -> String {
    let what = if progress::is_interrupted() {
        "The search was interrupted"
    } else {
        "The search met a limit"
    };
    let cut = names(all, ModelResult::is_cut_off);
    format!(
        "{what} before it had visited every state of {cut}. The visited states are as expected. The \
         others are \
         unknown."
    )
}

fn not_as_expected(all: &[ModelResult], vacuous: &Vacuous) -> Vec<String> {
    let bad = names(all, |one| !one.problems.is_empty());
    let bad = (!bad.is_empty()).then(|| format!("See the lines of {bad}."));
    let promised_of_nothing = [
        (
            "These situations occur in no model, so the properties about them were not tested",
            &vacuous.unseen,
        ),
        (
            "These properties were tested by no model, because their situation never occurred",
            &vacuous.untested,
        ),
    ];
    let idle = promised_of_nothing.into_iter().filter(|(_, which)| !which.is_empty());
    bad.into_iter()
        .chain(idle.map(|(what, which)| format!("{what}: {}.", which.join("; "))))
        .collect()
}

fn as_expected(all: &[ModelResult]) -> String {
    let refuted = all.iter().filter(|one| one.model.expected != ExpectedVerdict::Holds).count();
    let held = all.len() - refuted;
    let mut sentences = Vec::new();
    if held > 0 {
        let models = plural(held, "model");
        sentences.push(format!("Every property holds in every reachable state of {models}."));
    }
    if refuted > 0 {
        let models = plural(refuted, "model");
        sentences.push(format!("The expected counterexample was found in {models}."));
    }
    sentences.push(
        "From every state, we also stopped injecting faults and checked that connected replicas converge. \
         Requests, retries and crashes are few, so this says nothing about larger clusters or more requests."
            .to_owned(),
    );
    sentences.join(" ")
}

/// Names the bounds that only some of these models have.
pub fn further_bounds(all: &[ModelResult]) -> Option<String> {
    let bounds = FURTHER_BOUNDS.iter().filter_map(|bound| {
        let models = all.iter().filter(|one| (bound.applies)(one.model)).count();
        (models > 0).then(|| format!("in {}, {}", plural(models, "model"), bound.words))
    });
    let bounds: Vec<_> = bounds.collect();
    (!bounds.is_empty())
        .then(|| format!("Further bounds (--list --verbose): {}.", bounds.join("; ")))
}

/// Says in one sentence what [`further_bounds`] and [`left_out`] list.
pub fn brief_limits(all: &[ModelResult]) -> String {
    let is_bounded =
        |one: &&ModelResult| FURTHER_BOUNDS.iter().any(|bound| (bound.applies)(one.model));
    format!(
        "{} of the models have further bounds, and {} larger ones are left out: --verbose names them.",
        all.iter().filter(is_bounded).count(),
        crate::names::models().count() - all.len()
    )
}

/// A bound or a reduction that only some models have.
struct Bound {
    applies: fn(&Model) -> bool,
    words: &'static str,
}

const FURTHER_BOUNDS: [Bound; 7] = [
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
        applies: |model| model.late_gossip,
        words: "timers send gossip only after the last fault",
    },
    Bound {
        applies: |model| model.changes.early_gossip.is_some() || model.changes.prompt_votes,
        words: "early gossip uses only some links, or votes arrive at once",
    },
    Bound {
        applies: |model| !model.outage.is_empty(),
        words: "a new leader declines an immediate update at once",
    },
    Bound { applies: |model| model.eager, words: "replies arrive at once" },
];

/// Names the properties and situations that the default tier does not exercise, if there are any.
pub fn not_exercised(all: &[ModelResult]) -> Option<String> {
    let Vacuous { unseen, untested } = Vacuous::find(all);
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
    let number = |tier| crate::names::models().filter(|model| model.tier() == tier).count();
    let mut parts = Vec::new();
    if tier < Tier::Deep {
        parts.push(format!("{} (--deep)", plural(number(Tier::Deep), "large model")));
    }
    parts.push(format!("the {} largest models (--all)", number(Tier::All)));
    Some(format!("Left out: {}.", parts.join(" and ")))
}
