//! The program `chinwag`: the commands of [`chinwag_cli::run`] for the ready-made services.

use std::process::ExitCode;

fn main() -> ExitCode {
    chinwag_cli::run_ready_made()
}
