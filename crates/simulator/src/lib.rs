//! Deterministic simulation: runs the deployed hosts, journal, storage and wire format in virtual time, with
//! a network and disks that fail. This crate makes no decision of the protocol, and checks by the properties
//! of the models.
//!
//! A run depends on its [`Plan`] and on nothing else.

pub mod campaign;
pub mod checker;
pub mod cluster;
pub mod damage;
pub mod disk;
pub mod driver;
pub mod end_to_end;
pub mod fault;
pub mod generate;
pub mod ledger;
pub mod mutations;
pub mod network;
pub mod node;
mod outcome;
pub mod plan;
pub mod program;
pub mod random;
pub mod run;
pub mod shrink;
pub mod typed;

pub use outcome::{End, Feature, RunResult};
pub use plan::{PLAN_BEGINS, Plan};
pub use run::run;
