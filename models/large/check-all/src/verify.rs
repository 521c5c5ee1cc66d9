//! Verifies the models in the catalogue, and compares the results with the expected ones.
//!
//! The catalogue (`models/large/catalogue`) gives each model's expected verdict, its size, and its
//! *witnesses*: situations that the search must reach. A model's *family* is its subject, and its *tier* is
//! its size class. A *pair* is a generated model that combines two features, such as `query+crash`.

use crate::{
    CliError, CommandResult, Exit,
    cli::{Cli, Custom, Engine, custom_model, lookup},
    cross_check,
    output::{
        console::{Console, Style},
        json,
        summary::{self, Vacuous},
        table,
    },
    runner::{self, Panicked, PathResult, SearchLimits, SearchRunner},
    show,
};
use chinwag_model_catalogue::{
    model::{ExpectedVerdict, Family, Model, Tier},
    model_checker::{Finding, Report, SearchEnd},
    reachability::required_witnesses,
    shard::Shard,
};
use chinwag_models::seeded_bugs::SeededBug;

/// The result for one model.
#[derive(Debug)]
pub struct ModelResult {
    /// The model.
    pub model: &'static Model,
    /// The result of the search. It is missing if there was no time or the search panicked.
    pub report: Option<Report>,
    /// Differences from the expected result.
    pub problems: Vec<String>,
    /// True if the search panicked. `problems` then holds the message.
    pub panicked: bool,
}

impl ModelResult {
    /// Returns whether the search was skipped or cut off by a bound.
    pub fn is_cut_off(&self) -> bool {
        let cut = |r: &Report| !matches!(r.end, SearchEnd::Exhaustive | SearchEnd::Violation);
        !self.panicked && self.report.as_ref().is_none_or(cut)
    }

    /// Returns whether the search stopped at a violation, and so left states unvisited.
    pub fn ended_early(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.end == SearchEnd::Violation)
    }

    /// Returns the exit code for this result.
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
    let selected = selected_models(cli)?;
    let seeded_bug = lookup::optional_seeded_bug(cli.seeded_bug.as_deref())?;
    let runner = SearchRunner::new(&cli.common);
    let shard = cli.shard.unwrap_or(Shard::ALL);
    let models = (0..).zip(selected).filter(|(index, _)| shard.contains(*index));
    let models: Vec<_> = models.map(|(_, model)| model).collect();
    if models.is_empty() {
        return Err(CliError(format!("--shard {shard} has no model to verify: use fewer shards")));
    }
    if cli.engine == Some(Engine::Stateright) {
        return cross_check::verify(&models, seeded_bug, &runner, cli, console);
    }

    let is_full_run = cli.tier().is_some();
    let is_brief = is_full_run && !cli.verbose;
    table::print_heading(console, &models, seeded_bug, runner.threads(), is_brief);

    let mut all: Vec<ModelResult> = Vec::new();
    let mut family_start = 0;
    let mut on_result = |result: ModelResult| {
        let family = result.model.family();
        if !is_brief {
            table::print_model(console, &result);
        }
        all.push(result);
        if is_brief && models.get(all.len()).is_none_or(|next| next.family() != family) {
            table::print_family(console, &all[family_start..]);
            family_start = all.len();
        }
    };

    // A small model has too few states at each depth to keep several threads busy, so small models run in
    // parallel with each other. A large model runs alone, on all threads.
    for batch in models.chunk_by(|a, b| a.is_small() && b.is_small()) {
        runner.run_parallel(
            batch,
            |runner, model| verify_model(runner, model, seeded_bug),
            &mut on_result,
        );
    }

    // One bug usually fails hundreds of the models that pair two features, so a full run draws only the
    // first.
    let is_pair = |result: &&ModelResult| result.model.family() == Family::Pairs;
    let failed_pairs = all.iter().filter(is_pair).filter(|result| !result.problems.is_empty());
    let pairs = failed_pairs.take(if is_full_run { 1 } else { usize::MAX });
    for result in all.iter().filter(|result| !is_pair(result)).chain(pairs) {
        report_counterexamples(cli, console, &runner, result, seeded_bug)?;
    }

    // Some situations occur only in large models. So a vacuous property is a failure only if all of these
    // models ran, without a seeded bug.
    let has_large_models = matches!(cli.tier(), Some(Tier::Deep | Tier::All));
    let must_reach = has_large_models && seeded_bug.is_none();
    let vacuous =
        if must_reach && shard == Shard::ALL { Vacuous::find(&all) } else { Vacuous::default() };
    let exit = overall_exit(&all, &vacuous);

    let mut verdict = summary::verdict(&all, &vacuous, seeded_bug, exit);
    if exit == Exit::Passed {
        if cli.tier() == Some(Tier::Default) && shard == Shard::ALL && seeded_bug.is_none() {
            verdict.paragraphs.extend(summary::not_exercised(&all));
        }
        if let Some(tier) = cli.tier().filter(|_| is_brief) {
            verdict.paragraphs.push(summary::brief_limits(&all, tier));
        } else {
            verdict.paragraphs.extend(summary::further_bounds(&all));
            verdict.paragraphs.extend(cli.tier().and_then(summary::left_out));
        }
        verdict.paragraphs.extend(summary::other_shards(shard));
    }

    summary::print_summary(console, &runner, &all, &vacuous, cli, is_brief, &verdict);
    if cli.print_expected {
        table::print_expected_sizes(console, &all);
    }
    json::write(&cli.common, || json::verify_result(&runner, &all, exit))?;
    Ok(exit)
}

fn selected_models(cli: &Cli) -> Result<Vec<&'static Model>, CliError> {
    if cli.custom != Custom::default() {
        return Ok(vec![custom_model::model(&cli.custom)?]);
    }
    let Some(tier) = cli.tier() else {
        let named =
            cli.models.iter().enumerate().filter(|(at, name)| !cli.models[..*at].contains(name));
        return named.map(|(_, name)| lookup::model(name)).collect();
    };

    let mut all: Vec<_> = lookup::models().filter(|model| model.tier() <= tier).collect();
    all.sort_by_key(|model| model.family());
    Ok(all)
}

/// Returns the most severe exit code of all results. Vacuity counts only if every model has passed.
fn overall_exit(all: &[ModelResult], vacuous: &Vacuous) -> Exit {
    let exits: Vec<_> = all.iter().map(ModelResult::exit).collect();
    for exit in [Exit::Violation, Exit::Internal, Exit::CutOff] {
        if exits.contains(&exit) {
            return exit;
        }
    }
    if vacuous.is_empty() { Exit::Passed } else { Exit::Violation }
}

fn verify_model(
    runner: &SearchRunner,
    model: &'static Model,
    seeded_bug: Option<&'static SeededBug>,
) -> ModelResult {
    let problems = Vec::new();
    let panicked = false;
    if runner.is_out_of_time() {
        return ModelResult { model, report: None, problems, panicked };
    }

    // Continue after an expected violation, because the number of states is compared for such models too.
    let keep_going = model.expected != ExpectedVerdict::Holds;
    let tables = runner::tables(model, seeded_bug);
    match runner.search(&tables, model.name, SearchLimits { keep_going, states_max: None }) {
        Ok(report) => {
            let problems = match seeded_bug {
                None => find_problems(model, &report),
                Some(_) => violations(model, &report), // Counts apply only without a bug.
            };
            ModelResult { model, report: Some(report), problems, panicked }
        }
        Err(Panicked(text)) => {
            ModelResult { model, report: None, problems: vec![text], panicked: true }
        }
    }
}

/// Returns a message for each witness that the search did not reach.
fn unseen<'a>(witnesses: &'a [&str], report: &'a Report) -> impl Iterator<Item = String> + 'a {
    let is_seen = |name: &str| report.finding(name).is_some_and(|found| found.depth.is_some());
    let unseen = witnesses.iter().filter(move |name| !is_seen(name));
    unseen.map(|name| format!("NOT REACHED, although expected: {name}"))
}

/// Returns a message for each violation that the model does not expect, and for an expected one that a
/// complete search did not find.
pub fn violations(model: &Model, report: &Report) -> Vec<String> {
    let refutes = expected_violation(model);
    let unexpected = report.violations().filter(|found| Some(found.property.name) != refutes);
    let line = |found: &Finding| {
        // The depth is not the length of the run, which can continue after the last fault.
        format!("VIOLATED: {} (at depth {})", found.property.name, found.depth.unwrap_or_default())
    };
    let mut lines: Vec<_> = unexpected.map(line).collect();

    if let Some(property_name) = refutes
        && report.is_exhaustive()
        && report.violations().all(|found| found.property.name != property_name)
    {
        lines.push(format!("NOT VIOLATED, although expected: {property_name}"));
    }
    lines
}

/// Returns the property that the model is expected to violate, if any.
fn expected_violation(model: &Model) -> Option<&'static str> {
    match model.expected {
        ExpectedVerdict::Holds => None,
        ExpectedVerdict::Violated(property_name) => Some(property_name),
    }
}

/// Returns a message for each difference between the report and what the catalogue expects.
fn find_problems(model: &Model, report: &Report) -> Vec<String> {
    let mut problems = violations(model, report);
    if model.eager && !model.may_be_eager() {
        problems.push(
            "the reduction `eager` can hide violations in a model that sends a request twice: turn it off"
                .to_owned(),
        );
    }
    if report.end == SearchEnd::States && model.states_max.is_some() {
        problems.push(
            "NOT EXHAUSTIVE, although expected: the pair has more states than before. If this is intended, \
             raise PAIR_STATES_MAX, or remove the pair from models/large/catalogue/src/exhaustive_pairs.txt"
                .to_owned(),
        );
    }
    if !report.is_exhaustive() {
        return problems; // Witnesses and counts need a complete search.
    }

    problems.extend(unseen(required_witnesses(model.name), report));

    // A model with `instant_consensus` deliberately skips other orders of the consensus messages.
    if report.eager_conflicts > 0 && !model.changes.instant_consensus {
        problems.push(format!(
            "the reduction `eager` chose between two messages {} times: the other orders are not \
             checked",
            report.eager_conflicts
        ));
    }

    let size = (report.unique, report.depth);
    if model.expected_size != (0, 0) && model.expected_size != size {
        problems.push(format!(
            "COUNTS CHANGED: expected {:?}, found {size:?}. The protocol or the model behaves differently. \
             If this is intended, explain it in the commit and copy the output of --print-expected into the \
             catalogue",
            model.expected_size
        ));
    }
    problems
}

fn no_path_message(model: &Model, found: &Finding, end: SearchEnd) -> String {
    let name = model.name;
    let property = show::shell_quote(found.property.name);
    let bound = table::describe_limit(end);
    format!(
        "no counterexample was found ({bound}); `check-all show {name} {property}` searches for it"
    )
}

/// Draws a model's first unexpected counterexample. With `--trace-dir`, also writes all of them to files.
fn report_counterexamples(
    cli: &Cli,
    console: &Console,
    runner: &SearchRunner,
    result: &ModelResult,
    seeded_bug: Option<&'static SeededBug>,
) -> Result<(), CliError> {
    let Some(report) = &result.report else { return Ok(()) };
    let refutes = expected_violation(result.model);
    let mut may_draw = !console.quiet;

    for found in report.violations() {
        let should_draw = Some(found.property.name) != refutes && may_draw;
        if !should_draw && cli.common.trace_dir.is_none() {
            continue;
        }

        let tables = runner::tables(result.model, seeded_bug);
        let shown = match show::counterexample(runner, &tables, seeded_bug, &found.property)? {
            PathResult::Found(shown) => shown,
            PathResult::None => {
                console.warn(&format!("no counterexample was found for: {}", found.property.name));
                continue;
            }
            PathResult::CutOff(end) => {
                console.warn(&no_path_message(result.model, found, end));
                continue;
            }
        };

        let (run, written) = shown.write(&cli.common)?;
        if should_draw {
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
    use chinwag_model_catalogue::{
        catalogue,
        model_checker::{Options, search},
    };

    fn verified(name: &str, options: &Options) -> ModelResult {
        let model = catalogue::find(name).expect("the catalogue has it");
        let report = search(&runner::tables(model, None), options, &mut |_| {});
        ModelResult {
            model,
            problems: find_problems(model, &report),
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
        assert_eq!(overall_exit(&all, &Vacuous::default()), Exit::Passed);
        let vacuous = Vacuous { unseen, untested: Vec::new() };
        assert_eq!(overall_exit(&all, &vacuous), Exit::Violation);
    }

    #[test]
    fn unexercised_property_fails_the_run() {
        let all = [verified("monotonic-reads", &Options { liveness: true, ..Options::default() })];

        let Vacuous { untested, .. } = Vacuous::find(&all);

        assert!(untested.contains(&"a read replica records no updates"), "{untested:?}");
        assert!(!untested.contains(&"every query is eventually answered"), "{untested:?}");
        let vacuous = Vacuous { unseen: Vec::new(), untested };
        assert_eq!(overall_exit(&all, &vacuous), Exit::Violation);
    }

    #[test]
    fn model_must_reach_its_expected_situations() {
        let result = verified("monotonic-reads", &Options { liveness: true, ..Options::default() });
        let report = result.report.expect("it was searched");

        let found: Vec<_> = unseen(
            &["a query waits", "an identifier leaves the executed operation table"],
            &report,
        )
        .collect();

        assert_eq!(
            found,
            ["NOT REACHED, although expected: an identifier leaves the executed operation table"]
        );
    }

    #[test]
    fn pair_must_be_exhaustive() {
        let pair = lookup::model("query+crash").expect("it is a pair");
        let options = Options { states_max: Some(10), ..Options::default() };

        let report = search(&runner::tables(pair, None), &options, &mut |_| {});

        assert!(find_problems(pair, &report)[0].starts_with("NOT EXHAUSTIVE"));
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

        assert_eq!(overall_exit(&all, &Vacuous::find(&all)), Exit::CutOff);
    }

    #[test]
    fn missing_counterexample_is_reported_with_every_engine() {
        let result = verified("monotonic-reads", &Options::default());
        let expected = ExpectedVerdict::Violated("monotonic reads");
        let model = Model { expected, ..result.model.clone() };

        let found = violations(&model, &result.report.expect("it was searched"));

        assert_eq!(found, ["NOT VIOLATED, although expected: monotonic reads"]);
    }

    #[test]
    fn eager_replies_with_retries_are_refused() {
        let result = verified("monotonic-reads", &Options::default());
        let model = Model { eager: true, retries: 1, ..result.model.clone() };

        let problems = find_problems(&model, &result.report.expect("it was searched"));

        assert!(problems.concat().contains("can hide violations"), "{problems:?}");
    }

    #[test]
    fn property_that_no_model_judges_is_untested() {
        let all = [verified("two-clients", &Options { liveness: true, ..Options::default() })];

        let Vacuous { untested, .. } = Vacuous::find(&all);

        assert!(untested.contains(&"client histories are causally consistent"), "{untested:?}");
    }
}
