//! Tests of the models and their properties.

mod small;
mod support;
mod unreduced;

mod agreement;
mod book;
mod brute_force;
mod changes;
mod consistency;
mod decomposition;
mod engines;
mod histories;
mod reductions;
mod sequences;
mod trials;
