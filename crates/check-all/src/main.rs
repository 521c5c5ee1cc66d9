//! The program `check`.

use std::process::ExitCode;

fn main() -> ExitCode {
    chinwag_check_all::main()
}
