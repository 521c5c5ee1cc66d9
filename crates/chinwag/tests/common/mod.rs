//! Helpers that these tests share with the tests of other crates.
#![allow(dead_code, reason = "each test file uses its part")]

#[path = "../../../../tools/simulator/tests/support/blocking.rs"]
pub mod blocking;
#[path = "../../../node/tests/common/hosts.rs"]
pub mod hosts;
#[path = "../../../../tools/simulator/tests/support/typed.rs"]
pub mod typed;
