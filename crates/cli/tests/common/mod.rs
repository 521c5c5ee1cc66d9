//! Helpers for all tests of the program.

pub mod history;
#[allow(dead_code, reason = "the tests of other packages use the rest")]
#[path = "../../../node/tests/common/hosts.rs"]
pub mod hosts;
pub mod metrics_text;
pub mod namespaces;
pub mod processes;
