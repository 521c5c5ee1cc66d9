//! Deterministic simulation: runs the deployed hosts, journal, storage and wire format in virtual time, with
//! a network and disks that fail. This crate makes no decision of the protocol, and judges by the properties
//! of the models.
//!
//! A run depends on its [`Plan`] and on nothing else.

pub mod by_sums;
pub mod cluster;
pub mod disk;
pub mod draw;
pub mod driver;
pub mod exact;
pub mod fault;
pub mod follow;
pub mod hunt;
pub mod judge;
pub mod ledger;
pub mod network;
pub mod node;
mod outcome;
pub mod plan;
pub mod program;
pub mod random;
pub mod run;
pub mod shrink;
pub mod slips;
mod text;
pub mod users;
pub mod widen;

pub use outcome::{End, RunResult};
pub use plan::{PLAN_BEGINS, Plan};
pub use run::{recorded, run};
