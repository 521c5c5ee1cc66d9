//! Deterministic simulation: runs the production code of replicas and clients in virtual time, on a network
//! and disks that fail. This finds bugs in the code that the models leave out, such as the journal, the
//! storage and the wire format.
//!
//! A *run* simulates one cluster from its start until it has converged. It depends only on its [`Plan`],
//! which lists the settings, the operations of clients and the faults, so every failure can be replayed.
//! There are two kinds of run:
//!
//! - An ordinary run has few updates, and [`checker`] tests every step against the properties of the models.
//! - An [`end_to_end`] run adds HTTP users, subscribers and an operator, and checks what they can observe.
//!
//! Times are in microseconds of virtual time, unless a name gives another unit, such as `_ms`.
//!
//! Start reading at `run.rs`, which takes one run through its phases. The other parts are:
//!
//! - [`plan`] defines, generates and shrinks plans. `plan/fault.rs` lists all kinds of fault.
//! - [`cluster`] is the event loop, which connects each [`machine`] and client ([`driver`]) to the
//!   [`network`].
//! - [`program`] is the command line, [`campaign`] runs many seeds, and `outcome.rs` has a run's result.
//! - [`seeded_bugs`] adds deliberate defects, to show that the checks can fail.
//!
//! The *models* are the small clusters that the model checker explores: see `chinwag_model_catalogue`.

pub mod campaign;
pub mod checker;
pub mod cluster;
pub mod driver;
pub mod end_to_end;
pub mod machine;
pub mod network;
mod outcome;
pub mod plan;
pub mod program;
pub mod random;
pub mod run;
pub mod seeded_bugs;
pub mod typed;

pub use outcome::{End, Feature, RunResult};
pub use plan::{PLAN_BEGINS, Plan};
pub use run::run;
