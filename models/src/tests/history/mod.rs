//! Tests of the history checker.

mod definitions;
mod stores;

mod formats;
mod large;
mod small;
