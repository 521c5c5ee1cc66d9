//! The commands with which an operator inspects and changes a running cluster.
//!
//! `status.rs`, `doctor.rs`, `set.rs`, `members.rs` (with `remove`) and `keys.rs` (with `keygen`) implement
//! the commands of these names. `comparison.rs` and `restore_steps.rs` are parts of `doctor`.
//! `listing.rs` compares the config file with the actual members.
//! `environment.rs` connects the logic in [`chinwag_node::admin`] to the real network and to the operator.

pub(crate) mod comparison;
pub(crate) mod doctor;
pub(crate) mod environment;
pub(crate) mod keys;
pub(crate) mod listing;
pub(crate) mod members;
pub(crate) mod restore_steps;
pub(crate) mod set;
pub(crate) mod status;
