//! Tests of the program `check-all`.

mod check_cli;
mod explorer;
mod reasons;
