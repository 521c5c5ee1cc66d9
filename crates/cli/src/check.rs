//! The commands that verify a service. The crates `chinwag-check` and `chinwag-simulator` implement them.

use crate::{CliError, output::program_name, services};
use chinwag::encoding::erased::ServiceTable;
use clap::Args;
use std::{ffi::OsString, process::ExitCode};

/// The options of a command that parses them itself.
#[derive(Args)]
pub struct RawArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
    words: Vec<OsString>,
}

/// Runs any command of the checker.
pub fn check(args: &RawArgs) -> Result<ExitCode, CliError> {
    Ok(run_checker(None, args))
}

/// Runs `check explore`.
pub fn explore(args: &RawArgs) -> Result<ExitCode, CliError> {
    Ok(run_checker(Some("explore"), args))
}

/// Runs the simulator.
pub fn simulate(args: &RawArgs) -> Result<ExitCode, CliError> {
    Ok(chinwag_simulator::program::simulate(program_name(), &tables(), args.words.clone()))
}

fn run_checker(command: Option<&str>, args: &RawArgs) -> ExitCode {
    let words = command.into_iter().map(OsString::from).chain(args.words.iter().cloned());
    chinwag_check::check(program_name(), &tables(), words)
}

fn tables() -> Vec<&'static ServiceTable> {
    services::all().iter().map(|service| service.table).collect()
}
