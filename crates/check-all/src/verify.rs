//! Verifies the models in the catalogue, and compares the results with the expected ones.

use crate::{
    CliError, CommandResult, Exit,
    cli::{Cli, Custom, Engine},
    console::{Console, Style},
    custom, json, names,
    runner::{self, Panicked, PathResult, SearchLimits, SearchRunner},
    show,
    summary::{self, Vacuous},
    table, with_stateright,
};
use chinwag_catalogue::{
    engine::{End, Finding, Report},
    model::{ExpectedVerdict, Family, Model, Tier},
    reachability::required_witnesses,
    shard::Shard,
};
use chinwag_models::mutants::Mutant;

/// The result for one model.
#[derive(Debug)]
pub struct ModelResult {
    /// The model.
    pub model: &'static Model,
    /// The result of the search. It is missing if there was no time or the search panicked.
    pub report: Option<Report>,
    /// Differences from the expected result.
    pub problems: Vec<String>,
    /// A panic.
    pub panicked: bool,
}

impl ModelResult {
    /// Returns whether the search was skipped or cut off by a bound.
    pub fn is_cut_off(&self) -> bool {
        let cut = |r: &Report| !matches!(r.end, End::Exhaustive | End::Violation);
        !self.panicked && self.report.as_ref().is_none_or(cut)
    }

    /// Returns whether the search stopped at a violation, and so left states unvisited.
    pub fn ended_early(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.end == End::Violation)
    }

    pub fn exit(&self) -> Exit {
        if self.panicked {
            Exit::Internal
        } else if !self.problems.is_empty() {
            Exit::Violation
        } else if self.is_cut_off() {
            Exit::CutOff
        } else {
            Exit::Passed
        }
    }
}

/// Verifies the models that the command line selects.
pub fn verify(cli: &Cli, console: &Console) -> CommandResult {
    let chosen = chosen(cli)?;
    let mutant = names::optional_mutant(cli.mutant.as_deref())?;
    let runner = SearchRunner::new(&cli.common);
    let shard = cli.shard.unwrap_or(Shard::ALL);
    let models = (0..).zip(chosen).filter(|(place, _)| shard.contains(*place));
    let models: Vec<_> = models.map(|(_, model)| model).collect();
    if cli.engine == Some(Engine::Stateright) {
        return with_stateright::verify(&models, mutant, &runner, cli, console);
    }
    let is_whole = cli.tier().is_some();
    let is_brief = is_whole && !cli.verbose;
    table::heading(console, &models, mutant, runner.threads(), is_brief);
    let mut all: Vec<ModelResult> = Vec::new();
    let mut family_start = 0;
    let mut on_result = |one: ModelResult| {
        let family = one.model.family();
        if !is_brief {
            table::line(console, &one);
        }
        all.push(one);
        if is_brief && models.get(all.len()).is_none_or(|next| next.family() != family) {
            table::family_line(console, &all[family_start..]);
            family_start = all.len();
        }
    };
    // The levels of a small model are too narrow for several threads. A large model runs alone.
    for group in models.chunk_by(|a, b| a.is_small() && b.is_small()) {
        runner.side_by_side(
            group,
            |runner, model| verify_model(runner, model, mutant),
            &mut on_result,
        );
    }
    // One mistake usually shows in hundreds of pairs.
    let is_pair = |one: &&ModelResult| one.model.family() == Family::Pairs;
    let failed_pairs = all.iter().filter(is_pair).filter(|one| !one.problems.is_empty());
    let pairs = failed_pairs.take(if is_whole { 1 } else { usize::MAX });
    for one in all.iter().filter(|one| !is_pair(one)).chain(pairs) {
        counterexamples(cli, console, &runner, one, mutant)?;
    }
    // The test for vacuity needs the large models too, without a bug.
    let has_large_models = matches!(cli.tier(), Some(Tier::Deep | Tier::All));
    let must_reach = has_large_models && mutant.is_none();
    let vacuous =
        if must_reach && shard == Shard::ALL { Vacuous::find(&all) } else { Vacuous::default() };
    let exit = overall(&all, &vacuous);
    let mut verdict = summary::verdict(&all, &vacuous, mutant, exit);
    if exit == Exit::Passed {
        if cli.tier() == Some(Tier::Default) && shard == Shard::ALL && mutant.is_none() {
            verdict.paragraphs.extend(summary::not_exercised(&all));
        }
        if is_brief {
            verdict.paragraphs.push(summary::brief_limits(&all));
        } else {
            verdict.paragraphs.extend(summary::further_bounds(&all));
            verdict.paragraphs.extend(cli.tier().and_then(summary::left_out));
        }
    }
    summary::summary(console, &runner, &all, &vacuous, cli, is_brief, &verdict);
    if cli.print_expected {
        table::print_expected_sizes(console, &all);
    }
    json::write(&cli.common, || json::verified(&runner, &all, exit))?;
    Ok(exit)
}

fn chosen(cli: &Cli) -> Result<Vec<&'static Model>, CliError> {
    if cli.custom != Custom::default() {
        return Ok(vec![custom::model(&cli.custom)?]);
    }
    let Some(tier) = cli.tier() else {
        let named =
            cli.models.iter().enumerate().filter(|(at, name)| !cli.models[..*at].contains(name));
        return named.map(|(_, name)| names::model(name)).collect();
    };
    let mut all: Vec<_> = names::models().filter(|model| model.tier() <= tier).collect();
    all.sort_by_key(|model| model.family());
    Ok(all)
}

fn overall(all: &[ModelResult], vacuous: &Vacuous) -> Exit {
    let exits: Vec<_> = all.iter().map(ModelResult::exit).collect();
    let first = |exit| exits.contains(&exit).then_some(exit);
    let vacuous = (!vacuous.is_empty()).then_some(Exit::Violation);
    let worst = first(Exit::Violation).or(first(Exit::Internal));
    worst.or(first(Exit::CutOff)).or(vacuous).unwrap_or(Exit::Passed)
}

fn verify_model(
    runner: &SearchRunner,
    model: &'static Model,
    mutant: Option<&'static Mutant>,
) -> ModelResult {
    let problems = Vec::new();
    let panicked = false;
    if runner.is_out_of_time() {
        return ModelResult { model, report: None, problems, panicked };
    }
    // A refuted model is searched to its end all the same: its counts are pinned like any other's.
    let keep_going = model.expected != ExpectedVerdict::Holds;
    let tables = runner::tables(model, mutant);
    match runner.search(&tables, model.name, SearchLimits { keep_going, states_max: None }) {
        Ok(report) => {
            let problems = match mutant {
                None => problems_of(model, &report),
                Some(_) => violations(model, &report), // Counts apply only without a bug.
            };
            ModelResult { model, report: Some(report), problems, panicked }
        }
        Err(Panicked(text)) => {
            ModelResult { model, report: None, problems: vec![text], panicked: true }
        }
    }
}

fn unseen<'a>(witnesses: &'a [&str], report: &'a Report) -> impl Iterator<Item = String> + 'a {
    let is_seen = |name: &str| report.finding(name).is_some_and(|found| found.depth.is_some());
    let unseen = witnesses.iter().filter(move |name| !is_seen(name));
    unseen.map(|name| format!("NOT REACHED, although expected: {name}"))
}

/// Returns the violated properties.
pub fn violations(model: &Model, report: &Report) -> Vec<String> {
    let refutes = refuted(model);
    let bad = report.violations().filter(|found| Some(found.property.name) != refutes);
    let line = |found: &Finding| {
        let length = summary::length(model, found.depth.unwrap_or_default());
        let length = length.map_or_else(String::new, |steps| format!(" ({steps})"));
        format!("VIOLATED: {}{length}", found.property.name)
    };
    bad.map(line).collect()
}

fn refuted(model: &Model) -> Option<&'static str> {
    match model.expected {
        ExpectedVerdict::Holds => None,
        ExpectedVerdict::Violated(property_name) => Some(property_name),
    }
}

/// Returns the differences from the catalogue.
fn problems_of(model: &Model, report: &Report) -> Vec<String> {
    let mut problems = violations(model, report);
    let refutes = refuted(model);
    if report.end == End::States && model.states_max.is_some() {
        problems.push(
            "NOT EXHAUSTIVE, although expected: the pair has more states than before. If this is intended, \
             raise PAIR_STATES_MAX, or remove the pair from crates/catalogue/src/exhaustive_pairs.txt"
                .to_owned(),
        );
    }
    if !report.is_exhaustive() {
        return problems; // Witnesses and counts need a complete search.
    }
    if let Some(property_name) =
        refutes.filter(|s| report.violations().all(|f| f.property.name != *s))
    {
        problems.push(format!("NOT VIOLATED, although expected: {property_name}"));
    }
    problems.extend(unseen(required_witnesses(model.name), report));
    // Prompt votes are a bound of the model, and promise no other orders.
    if report.eager_conflicts > 0 && !model.changes.prompt_votes {
        problems.push(format!(
            "the reduction `eager` chose between two messages {} times: the other orders are not \
             checked",
            report.eager_conflicts
        ));
    }
    let now = (report.unique, report.depth);
    if model.expected_size != (0, 0) && model.expected_size != now {
        problems.push(format!(
            "COUNTS CHANGED: expected {:?}, found {now:?}. The protocol or the model behaves differently. \
             If this is intended, explain it in the commit and copy the output of --print-expected into the \
             catalogue",
            model.expected_size
        ));
    }
    problems
}

fn no_path_message(model: &Model, found: &Finding, end: End) -> String {
    let name = model.name;
    let property = show::quoted(found.property.name);
    let bound = table::bound(end);
    format!(
        "no shortest counterexample was found ({bound}); `check-all show {name} {property}` searches for it"
    )
}

/// Draws the first counterexample, and writes all of them where that was asked for.
fn counterexamples(
    cli: &Cli,
    console: &Console,
    runner: &SearchRunner,
    one: &ModelResult,
    mutant: Option<&'static Mutant>,
) -> Result<(), CliError> {
    let Some(report) = &one.report else { return Ok(()) };
    let refutes = refuted(one.model);
    let mut may_draw = !console.quiet;
    for found in report.violations() {
        let is_news = Some(found.property.name) != refutes && may_draw;
        if !is_news && cli.common.trace_dir.is_none() {
            continue;
        }
        let tables = runner::tables(one.model, mutant);
        let shown = match show::counterexample(runner, &tables, mutant, &found.property)? {
            PathResult::Found(shown) => shown,
            PathResult::None => {
                console.warn(&format!("no counterexample was found for: {}", found.property.name));
                continue;
            }
            PathResult::CutOff(end) => {
                console.warn(&no_path_message(one.model, found, end));
                continue;
            }
        };
        let (run, written) = shown.write(&cli.common)?;
        if is_news {
            console.print_line("");
            console.draw(&run);
            may_draw = false;
        }
        for path in written {
            console.print_line(&console.style(Style::Dim, &format!("wrote {}", path.display())));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_catalogue::{
        catalogue,
        engine::{Options, search},
    };

    fn verified(name: &str, options: &Options) -> ModelResult {
        let model = catalogue::find(name).expect("the catalogue has it");
        let report = search(&runner::tables(model, None), options, &mut |_| {});
        ModelResult {
            model,
            problems: problems_of(model, &report),
            report: Some(report),
            panicked: false,
        }
    }

    #[test]
    fn unreached_situation_fails_the_run() {
        let all = [verified("monotonic-reads", &Options { liveness: true, ..Options::default() })];

        let Vacuous { unseen, .. } = Vacuous::find(&all);

        assert!(unseen.contains(&"a late duplicate arrives"), "{unseen:?}");
        assert!(!unseen.contains(&"a query waits"), "{unseen:?}");
        assert_eq!(overall(&all, &Vacuous::default()), Exit::Passed);
        let vacuous = Vacuous { unseen, untested: Vec::new() };
        assert_eq!(overall(&all, &vacuous), Exit::Violation);
    }

    #[test]
    fn unexercised_property_fails_the_run() {
        let all = [verified("monotonic-reads", &Options { liveness: true, ..Options::default() })];

        let Vacuous { untested, .. } = Vacuous::find(&all);

        assert!(untested.contains(&"a reader records no updates"), "{untested:?}");
        assert!(!untested.contains(&"every query is eventually answered"), "{untested:?}");
        let vacuous = Vacuous { unseen: Vec::new(), untested };
        assert_eq!(overall(&all, &vacuous), Exit::Violation);
    }

    #[test]
    fn model_must_reach_its_expected_situations() {
        let one = verified("monotonic-reads", &Options { liveness: true, ..Options::default() });
        let report = one.report.expect("it was searched");

        let found: Vec<_> =
            unseen(&["a query waits", "an identifier leaves the deduplication table"], &report)
                .collect();

        assert_eq!(
            found,
            ["NOT REACHED, although expected: an identifier leaves the deduplication table"]
        );
    }

    #[test]
    fn pair_must_be_exhaustive() {
        let pair = names::model("query+crash").expect("it is a pair");
        let options = Options { states_max: Some(10), ..Options::default() };

        let report = search(&runner::tables(pair, None), &options, &mut |_| {});

        assert!(problems_of(pair, &report)[0].starts_with("NOT EXHAUSTIVE"));
    }

    #[test]
    fn verdict_names_the_properties_that_were_not_tested() {
        let all = [verified("monotonic-reads", &Options { liveness: true, ..Options::default() })];

        let words = summary::not_exercised(&all).expect("one model cannot test everything");

        assert!(words.contains("a late duplicate is never applied again"), "{words}");
    }

    #[test]
    fn incomplete_search_is_not_reported_as_vacuous() {
        let all =
            [verified("two-clients", &Options { states_max: Some(10), ..Options::default() })];

        assert_eq!(overall(&all, &Vacuous::find(&all)), Exit::CutOff);
    }
}
