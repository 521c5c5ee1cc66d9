//! Tests that compare the Rust handlers with the functions that Coq proved.

mod support;

mod front_end;
mod guarded;
mod limits;
mod local_steps;
mod membership;
mod negative_controls;
mod ordered;
mod random;
mod store;
