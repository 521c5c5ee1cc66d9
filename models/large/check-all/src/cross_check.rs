//! Cross-checks chinwag's model checker: searches the small models with stateright too, and compares the
//! verdicts and the numbers of states.

use crate::{
    CliError, CommandResult, Exit,
    cli::{Cli, lookup},
    output::{
        console::{Console, Style, count, plural, seconds},
        summary::{self, Conclusion},
    },
    runner::{self, Panicked, SearchLimits, SearchRunner},
};
use chinwag_model_catalogue::{
    model::{Family, Model},
    model_checker::{InternedModel, Report, Tables},
    system::System,
};
use chinwag_models::seeded_bugs::SeededBug;
use stateright::{Checker, Model as _};
use std::{collections::BTreeSet, sync::Arc};

/// The number of states above which a model is skipped, unless `--model` names it. Stateright keeps whole
/// states in memory, so large models are expensive.
const STATES_MAX: u64 = 20_000;

/// Verifies models with both checkers. Any difference between them is a violation.
pub fn verify(
    models: &[&'static Model],
    seeded_bug: Option<&'static SeededBug>,
    runner: &SearchRunner,
    cli: &Cli,
    console: &Console,
) -> CommandResult {
    if cli.common.writes_files() {
        let reason = "--engine stateright has no --json or --trace-dir";
        return Err(CliError(reason.into()));
    }

    let is_small =
        |model: &Model| model.family() != Family::Pairs && model.expected_size.0 <= STATES_MAX;
    let chosen: Vec<_> =
        models.iter().copied().filter(|model| !cli.models.is_empty() || is_small(model)).collect();
    if chosen.is_empty() {
        return Err(CliError("this shard has no small model to verify: use fewer shards".into()));
    }

    console.print_line(&console.style(Style::Bold, &row("model", "unique", "verdict")));
    let mut exits = Vec::new();
    let search = |runner: &SearchRunner, model: &&Model| {
        // Turn off two options that would make the results differ. With `eager`, our checker delivers some
        // messages immediately, and skips intermediate states that stateright counts. With
        // `final_invariants`, it also checks the invariants after the fault-free end of each run.
        let model = Model { eager: false, final_invariants: false, ..(*model).clone() };
        // A seeded bug can make the state space infinite.
        let limits =
            SearchLimits { keep_going: true, states_max: seeded_bug.map(|_| 10 * STATES_MAX) };
        let tables = runner::tables(&model, seeded_bug);
        let report = runner.search(&tables, model.name, limits);

        let (exit, style, text) = match &report {
            Ok(report) if report.is_exhaustive() => compare(runner, &model, tables, report),
            Ok(_) => (Exit::CutOff, Style::Warn, "CUT OFF".into()),
            Err(Panicked(text)) => (Exit::Internal, Style::Bad, text.clone()),
        };
        let unique = report.map_or_else(|_| String::new(), |report| count(report.unique));
        (exit, row(model.name, &unique, &console.style(style, &text)))
    };

    runner.run_parallel(&chosen, search, |(exit, line)| {
        console.print_line(&line);
        exits.push(exit);
    });

    let worst =
        [Exit::Violation, Exit::Internal, Exit::CutOff].into_iter().find(|e| exits.contains(e));
    let exit = worst.unwrap_or(Exit::Passed);
    let agreed = exits.iter().filter(|exit| **exit == Exit::Passed).count();
    let text = format!(
        "In {agreed} of {}, stateright found the same number of states, the same violations and the \
         same reachability results as chinwag's model checker ({}). It judged the same properties, also \
         liveness. Where consensus messages arrive immediately, the numbers of states are not compared.",
        plural(exits.len(), "model"),
        seconds(runner.seconds())
    );
    let mut paragraphs = vec![text];
    if models.len() > exits.len() {
        paragraphs.push(format!(
            "Left out: {}, which are generated from two features or have more than {} states. \
             --model names any of them.",
            plural(models.len() - exits.len(), "model"),
            count(STATES_MAX)
        ));
    }
    paragraphs.extend(cli.shard.and_then(summary::other_shards));

    console.print_line("");
    Conclusion::new(exit, paragraphs).print(console);
    Ok(exit)
}

/// Searches a model with stateright, and compares the result with `report` from our own checker.
///
/// `tables` already cache every node's transitions from that search, so no handler runs a second time.
fn compare(
    runner: &SearchRunner,
    model: &Model,
    tables: Arc<Tables<System>>,
    report: &Report,
) -> (Exit, Style, String) {
    let properties = lookup::properties(tables.system());
    let mut builder = InternedModel::from_tables(tables).with_properties(properties).checker();
    if let Some(left) = runner.time_left() {
        builder = builder.timeout(left);
    }
    let checker = builder.spawn_bfs().join();
    if runner.is_out_of_time() {
        return (Exit::CutOff, Style::Warn, "CUT OFF".into());
    }

    let theirs: BTreeSet<_> = checker.discoveries().into_keys().collect();
    let found = report.findings.iter().filter(|finding| finding.depth.is_some());
    let ours: BTreeSet<_> = found.map(|finding| finding.property.name).collect();
    let unique = checker.unique_state_count() as u64;
    // With the reconfiguration option `instant_consensus`, consensus messages arrive immediately, and only
    // stateright counts the states in between. Turning the option off would make the model too large, so we
    // compare only the verdicts.
    let compares_counts = !model.changes.instant_consensus;
    if (compares_counts && unique != report.unique) || ours != theirs {
        let differing: Vec<_> = ours.symmetric_difference(&theirs).collect();
        let text =
            format!("DIFFERENT: stateright has {unique} states; other verdicts: {differing:?}");
        return (Exit::Violation, Style::Bad, text);
    }

    match (crate::verify::violations(model, report).first(), report.violations().next()) {
        (Some(problem), _) => (Exit::Violation, Style::Bad, problem.clone()),
        (None, Some(_)) => (Exit::Passed, Style::Good, "refuted by both, as expected".into()),
        (None, None) if compares_counts => (Exit::Passed, Style::Good, "holds in both".into()),
        (None, None) => (Exit::Passed, Style::Good, "holds in both, counts not compared".into()),
    }
}

fn row(model: &str, unique: &str, verdict: &str) -> String {
    format!("{model:<21} {unique:>11}  {verdict}")
}
