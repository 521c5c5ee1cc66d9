//! The stateright models of the protocol in `chinwag-proto`, which the program `check` verifies.
//!
//! Read [`clusters`] for the situations, [`properties`] for the two guarantees, and [`model`] for the steps
//! that stateright tries. [`mutants`] has the seeded bugs that show that the properties can fail.
//! Ordered updates, changes of the members and the store have their models in `crates/catalogue`.

pub mod clusters;
mod fair_run;
pub mod model;
pub mod mutants;
pub mod properties;
pub mod script;
pub mod search;
pub mod test_cluster;
mod transcript;
pub mod witnesses;

pub use transcript::Transcript;
