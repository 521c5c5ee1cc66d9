//! The program `check-all`.

use std::process::ExitCode;

fn main() -> ExitCode {
    chinwag_check_all::main()
}
