//! Presents progress and results, on a terminal or as JSON.

pub(crate) mod console;
pub(crate) mod json;
pub(crate) mod progress;
pub(crate) mod summary;
pub(crate) mod table;
