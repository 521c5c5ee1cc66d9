//! Deterministic simulation: runs the deployed hosts, journal, storage and wire format in virtual time, with
//! a network and disks that fail. This crate makes no decision of the protocol, and judges by the properties
//! of the models.
//!
//! A run depends on its [`Scenario`] and on nothing else.

pub mod cluster;
pub mod disk;
pub mod draw;
pub mod driver;
pub mod fault;
pub mod few;
pub mod follow;
pub mod hunt;
pub mod judge;
pub mod ledger;
pub mod many;
pub mod network;
pub mod node;
mod outcome;
pub mod program;
pub mod random;
pub mod run;
pub mod scenario;
pub mod shrink;
pub mod slips;
mod text;
mod users;
pub mod widen;

pub use outcome::{End, Outcome};
pub use run::{recorded, run};
pub use scenario::{SCENARIO_BEGINS, Scenario};
