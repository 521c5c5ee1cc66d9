//! Tests that compare the Rust handlers with the functions that Coq proved.

mod support;

mod limits;
mod local_steps;
mod negative_controls;
mod ordered;
mod random;
mod registers;
mod trace;
mod udp_trace;
