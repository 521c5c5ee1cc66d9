//! The program `simulate`.

use std::process::ExitCode;

fn main() -> ExitCode {
    chinwag_simulator::program::main()
}
