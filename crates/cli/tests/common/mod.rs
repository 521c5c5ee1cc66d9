//! Helpers for all tests of the program.

pub mod history;
pub mod metrics_text;
pub mod namespaces;
pub mod processes;
