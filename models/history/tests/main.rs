//! Tests of the history checker.

mod history_formats;
mod history_large;
mod history_small;
