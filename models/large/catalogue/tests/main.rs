//! Tests of the models and their properties.

mod small;
mod unreduced;

mod book;
mod decomposition;
mod histories;
mod members;
mod model_checkers;
mod random_walks;
mod reductions;
mod sequences;
mod sessions;
mod tables;
mod trials;
