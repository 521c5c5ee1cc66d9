//! Helpers for all tests of the program.

pub mod openmetrics;
pub mod processes;
