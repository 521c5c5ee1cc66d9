//! Tests of the program `check`.

mod check_cli;
mod explorer;
mod stateright;
