//! Random walks. They prove nothing, but reach greater depths than a complete search.

use crate::{
    COMMAND, CliError, CommandResult, Exit, actions,
    cli::{Common, WalkArgs},
    console::{Console, Style, count},
    json, names,
    runner::{self, Panicked, SearchRunner},
    show::{self, Counterexample},
    table,
};
use chinwag_catalogue::{
    engine::{self, Evaluation, Expectation, Interned, PropertyInfo, Tables},
    system::System,
};
use chinwag_models::mutants::Mutant;
use chinwag_runs::explain::Action;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use stateright::Model as _;
use std::{sync::Arc, time::SystemTime};

/// Walks, and shows the first violation.
pub fn walk(name: &str, args: &WalkArgs, common: &Common, console: &Console) -> CommandResult {
    let model = names::model(name)?;
    let mutant = names::optional_mutant(args.mutant.as_deref())?;
    let seed = args.seed.unwrap_or_else(seed_from_clock);
    console.print_line(&format!(
        "seed {seed}: {} walks of {} steps in model {}",
        args.walks, args.steps, model.name
    ));
    let runner = SearchRunner::new(common);
    let tables = runner::tables(model, mutant);
    let properties = names::properties(tables.system());
    let mut seen = Evaluation::NOTHING;
    let mut steps = 0;
    let mut last = Vec::new();
    for number in 0..args.walks {
        if runner.is_out_of_time() {
            let cut = format!("CUT OFF after {number} walks ({}).", table::stop_reason());
            console.print_line(&console.style(Style::Warn, &cut));
            return Ok(Exit::CutOff);
        }
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed.wrapping_add(number));
        let one = one_walk(&tables, &mut random, args.steps);
        let walked = one.unwrap_or_else(|Panicked(text)| panic!("walk {number}: {text}"));
        steps += walked.actions.len() as u64;
        seen = seen.and(walked.verdict);
        let violated = properties
            .iter()
            .find(|p| p.expectation != Expectation::Sometimes && p.is_found_by(walked.verdict));
        if let Some(property) = violated {
            let again = format!("seed {} finds it in its first walk", seed.wrapping_add(number));
            let command = command(name, args, seed.wrapping_add(number));
            present(&tables, &walked.actions, Some(property), mutant, &command, common, console)?;
            console.print_line(
                &console.style(Style::Bad, &format!("VIOLATED: {} ({again})", property.name)),
            );
            return Ok(Exit::Violation);
        }
        last = walked.actions;
    }
    if args.show {
        let command = command(name, args, seed.wrapping_add(args.walks.saturating_sub(1)))
            + " --walks 1 --show";
        present(&tables, &last, None, mutant, &command, common, console)?;
    }
    let witnessed = properties.iter().filter(|p| p.expectation == Expectation::Sometimes);
    let witnessed: Vec<_> = witnessed.filter(|p| p.is_found_by(seen)).map(|p| p.name).collect();
    console.print_line(&format!(
        "{} steps, nothing violated; liveness was not checked.",
        count(steps)
    ));
    console.paragraph(&format!("Situations reached: {}.", witnessed.join("; ")));
    Ok(Exit::AsExpected)
}

/// The command that repeats the walk.
fn command(model: &str, args: &WalkArgs, seed: u64) -> String {
    let mut command = format!("{COMMAND} random {model} --seed {seed} --steps {}", args.steps);
    if let Some(mutant) = &args.mutant {
        command += &format!(" --mutant {}", show::quoted(mutant));
    }
    command
}

fn seed_from_clock() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.subsec_nanos().into())
}

fn present(
    tables: &Tables<System>,
    actions: &[Action],
    property: Option<&PropertyInfo>,
    mutant: Option<&'static Mutant>,
    command: &str,
    common: &Common,
    console: &Console,
) -> Result<(), CliError> {
    let trace = engine::replay(tables, actions)
        .map_err(|error| CliError(format!("the walk does not replay: {error}")))?;
    let shown = Counterexample::of(tables.system(), &trace, mutant, property, command);
    let (run, written) = shown.write(common)?;
    show::present(console, &run, &written);
    let exit = if property.is_some() { Exit::Violation } else { Exit::AsExpected };
    json::write(common, || json::shown("random", &run, exit))
}

/// A random walk: the chosen steps and the findings.
struct WalkResult {
    actions: Vec<Action>,
    verdict: Evaluation,
}

fn one_walk(
    tables: &Arc<Tables<System>>,
    random: &mut Xoshiro256PlusPlus,
    steps: usize,
) -> Result<WalkResult, Panicked> {
    runner::catch_panic(|| {
        let model = Interned::over(Arc::clone(tables));
        let mut state = model.init_states().swap_remove(0);
        let mut walked = WalkResult { actions: Vec::new(), verdict: model.check(&state) };
        while walked.actions.len() < steps && walked.verdict.violated == 0 {
            let mut moves = Vec::new();
            model.actions(&state, &mut moves);
            if moves.is_empty() {
                break;
            }
            let chosen = moves.swap_remove(random.random_range(0..moves.len()));
            let action = chosen.action();
            if !actions::is_eager(tables.system(), &state.snapshot(), &action) {
                walked.actions.push(action);
            }
            match model.next_state(&state, chosen) {
                Some(next) => state = next,
                None => break,
            }
            walked.verdict = walked.verdict.and(model.check(&state));
        }
        walked
    })
}
