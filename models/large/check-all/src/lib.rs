//! `check-all`: verifies the models of chinwag and the seeded bugs, and shows the results.
//!
//! The program runs chinwag's model checker, compares the results with the expectations in the catalogue of
//! models, and reports them. `--help` lists the exit codes.
//!
//! A *seeded bug* is a deliberate mistake in the protocol, which shows that a property can fail. A
//! *reachability check*, or *witness*, is a situation that must occur in some state, such as "a query waits".
//! It shows that the properties about that situation do not hold vacuously.
//!
//! `cli/` parses the command line. The commands are in `verify.rs` (the default), `seeded_bugs.rs`,
//! `show.rs`, `list.rs`, `cross_check.rs` (`--engine stateright`) and `explore/`. `runner.rs` runs their
//! searches, and `vacuity.rs` detects checks that tested nothing. `counterexample/` and `actions.rs` put
//! traces into words, and `output/` prints the results. The models and properties are in
//! `models/large/catalogue`.

mod actions;
mod cli;
pub mod counterexample;
mod cross_check;
mod explore;
mod list;
mod output;
mod runner;
mod seeded_bugs;
mod show;
mod vacuity;
mod verify;

use cli::{Cli, Command};
use output::console::Console;
use std::{env, panic, process::ExitCode};

/// The shell command that runs this program. It prefixes the commands that the output suggests.
const COMMAND: &str = "cargo run -p chinwag-check-all --";

/// How a command ended: the exit code of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Every search was exhaustive within its model's bounds, and had the expected result.
    Passed = 0,
    /// A property is violated, or something else is not as expected.
    Violation = 1,
    /// The command line, or a file that it names, is invalid.
    Usage = 2,
    /// A limit on time, memory or states was met, so there is no verdict.
    CutOff = 3,
    /// A bug of the checker, a failed assertion of the protocol, or a result that could not be written.
    Internal = 4,
}

/// A usage error. It is printed to standard error, and the exit code is 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CliError(pub String);

/// How a command ended, or why it could not begin.
pub type CommandResult = Result<Exit, CliError>;

/// Runs the program `check-all`, and returns the exit code of the process.
pub fn main() -> ExitCode {
    let cli = Cli::parse_or_exit(env::args_os().skip(1));
    let console = Console::new(&cli.common);
    output::progress::handle_interrupts();
    runner::capture_panics();

    let outcome = panic::catch_unwind(panic::AssertUnwindSafe(|| run(&cli, &console)));
    let exit = match outcome {
        Ok(Ok(exit)) => exit,
        Ok(Err(CliError(text))) => {
            console.error(&text);
            Exit::Usage
        }
        Err(_) => {
            console.error(&format!("internal: {}", runner::take_panic_message()));
            Exit::Internal
        }
    };

    match (exit, console.write_error()) {
        (Exit::Passed, Some(reason)) => {
            console.error(&reason);
            ExitCode::from(Exit::Internal as u8)
        }
        _ => ExitCode::from(exit as u8),
    }
}

fn run(cli: &Cli, console: &Console) -> CommandResult {
    let common = &cli.common;
    if let Some(mistake) = cli.usage_error() {
        return Err(CliError(mistake));
    }
    if let Some(dir) = &common.trace_dir {
        // Report this error before the search, which can take minutes.
        let cannot = |error| CliError(format!("--trace-dir {}: {error}", dir.display()));
        std::fs::create_dir_all(dir).map_err(cannot)?;
    }

    let exit = dispatch(cli, console)?;
    output::json::write_exit_code(
        common,
        cli.command.as_ref().map_or("verify", Command::name),
        exit,
    )?;
    Ok(exit)
}

fn dispatch(cli: &Cli, console: &Console) -> CommandResult {
    let common = &cli.common;
    match &cli.command {
        None if cli.list => list::list(cli, console),
        None => verify::verify(cli, console),
        Some(Command::SeededBugs { name: None, states_max }) => {
            seeded_bugs::check_all(*states_max, common, console)
        }
        Some(Command::SeededBugs { name: Some(name), .. }) => {
            seeded_bugs::check_one(name, common, console)
        }
        Some(Command::Show { model, property, seeded_bug }) => {
            show::show(model, property.as_deref(), seeded_bug.as_deref(), common, console)
        }
        Some(Command::Explore(args)) => explore::explore(args, common, console),
    }
}
