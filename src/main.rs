//! The program `chinwag`: the commands of [`chinwag::program`] for the ready-made services.

use std::process::ExitCode;

fn main() -> ExitCode {
    chinwag::ready_made_program()
}
