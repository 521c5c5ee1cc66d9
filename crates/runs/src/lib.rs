//! Single runs of the models: counterexamples in words, and scenarios that people write. `chinwag-render`
//! draws them.
//!
//! No search runs this code. It is apart from `chinwag-models`, so that the first build of `check` need not
//! optimise it.

pub mod explain;
pub mod recording;
pub mod scenario;
