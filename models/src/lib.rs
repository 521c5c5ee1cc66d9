//! The stateright models of the protocol in `chinwag-proto`, which the program `check` verifies.
//!
//! A model checker visits every state that a small system can reach, and tests properties in each. To learn
//! how that works with stateright, read these modules in order:
//!
//! 1. [`clusters`] describes the small systems: their replicas, requests and faults. [`workloads`] makes one
//!    for every workload of the clients up to a size.
//! 2. [`model`] turns a cluster into stateright's states and actions.
//! 3. [`properties`] says what must always hold, and [`witnesses`] what must sometimes happen. Yours belong
//!    in [`own_properties`].
//! 4. [`search`] runs the checker, and returns a [`counterexample`] if there is one.
//! 5. [`seeded_bugs`] has deliberate bugs, which show that the properties can fail.
//!
//! [`script`] parses the requests of the clients. [`Transcript`] is the service that the models replicate,
//! and a service of your own takes its place by implementing [`Checked`].
//!
//! `clients.rs` tells how far each client has come, and `causality.rs` what it has seen. `availability.rs`
//! judges who may wait, [`invariants`] judges pairs of actors, and [`judge`] applies all properties to a
//! state. `fair_run.rs` checks liveness, and `diagnosis.rs` explains why it fails. [`history`] keeps the
//! books of a run, and [`validation`] and [`assumptions`] notice an edit that would mislead a search.
//! [`memory`] tells a search when to give up, and [`test_cluster`] serves tests that deliver messages by
//! hand. [`compact`] and [`folded`] are faster forms of the same model.
//!
//! The models of consensus, reconfiguration and the store are in `models/large/catalogue`, and their
//! properties are listed in its `src/properties/mod.rs`.

pub mod assumptions;
mod availability;
mod causality;
mod checked;
mod clients;
pub mod clusters;
pub mod compact;
pub mod counterexample;
mod diagnosis;
mod fair_run;
pub mod folded;
pub mod history;
pub mod invariants;
pub mod judge;
pub mod memory;
pub mod model;
pub mod own_properties;
pub mod properties;
pub mod script;
pub mod search;
pub mod seeded_bugs;
pub mod test_cluster;
mod transcript;
pub mod validation;
pub mod witnesses;
pub mod workloads;

pub use checked::Checked;
pub use transcript::{Repeats, Transcript};
