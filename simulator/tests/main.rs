//! Tests of the simulator.

mod support;

mod client;
mod program;
mod replacing;
mod scenarios;
mod simulation;
