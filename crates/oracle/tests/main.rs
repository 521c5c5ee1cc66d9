//! Tests that compare the Rust handlers with the functions that Coq proved.

#[path = "support/alterations.rs"]
mod alterations;
#[path = "support/changes.rs"]
mod changes;
mod support;
#[path = "support/world.rs"]
mod world;

mod corpus;
mod limits;
mod local_steps;
mod ordered;
mod random;
mod registers;
mod trace;
mod udp_trace;
