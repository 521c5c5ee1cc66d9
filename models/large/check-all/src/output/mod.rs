//! Presents progress and results, on a terminal or as JSON.
//!
//! `progress.rs` shows a running search, `table.rs` the result of each model, and `summary.rs` the final
//! verdict. `console.rs` handles colours, wrapping and numbers, and `json.rs` writes the output of `--json`.

pub(crate) mod console;
pub(crate) mod json;
pub(crate) mod progress;
pub(crate) mod summary;
pub(crate) mod table;
