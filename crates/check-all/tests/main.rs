//! Tests of the program `check`.

mod check_cli;
mod explorer;
mod merge;
mod mistyped;
mod report;
mod stateright;
mod words;
