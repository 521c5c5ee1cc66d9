//! Helpers for all tests of the program.

pub mod history;
pub mod namespaces;
pub mod openmetrics;
pub mod processes;
