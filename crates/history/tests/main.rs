//! Tests of the history checker.

mod definitions;
mod spec;
mod stores;

mod formats;
mod large;
mod small;
