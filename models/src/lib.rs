//! The stateright models of the protocol in `chinwag-proto`, and its seeded bugs.

pub mod actors;
pub mod mutants;
pub mod test_cluster;
mod transcript;

pub use transcript::Transcript;
