//! Tests of the models and their properties.

mod small;
mod unreduced;

mod book;
mod changes;
mod decomposition;
mod engines;
mod histories;
mod reductions;
mod sequences;
mod sessions;
mod tables;
mod trials;
