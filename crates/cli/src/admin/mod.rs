//! The commands with which an operator inspects and changes a running cluster.

pub(crate) mod comparison;
pub(crate) mod doctor;
pub(crate) mod keys;
pub(crate) mod members;
pub(crate) mod restore_steps;
pub(crate) mod set;
pub(crate) mod status;
pub(crate) mod terminal;
