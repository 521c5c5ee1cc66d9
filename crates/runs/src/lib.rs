//! Describes single runs of the models in words. `chinwag-render` draws them.
//!
//! This is a separate crate because it never runs during a search, so a build need not optimise it.

pub mod explain;
