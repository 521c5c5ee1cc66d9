//! Describes single runs of the models in words. `chinwag-render` draws them.
//!
//! No search runs this code. It is apart from `chinwag-catalogue`, so that a build need not optimise it.

pub mod explain;
