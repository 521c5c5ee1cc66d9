//! The result of verifying one model. `verify.rs` computes it.

use crate::Exit;
use chinwag_models::{
    engine::{End, Report},
    model::Model,
};

/// The result for one model.
#[derive(Debug)]
pub struct Verified {
    /// The model.
    pub model: &'static Model,
    /// The result of the search. It is missing if there was no time or the search panicked.
    pub report: Option<Report>,
    /// Differences from the expected result.
    pub problems: Vec<String>,
    /// A panic.
    pub panicked: bool,
}

impl Verified {
    /// Returns whether the search was skipped or cut off by a bound.
    pub fn is_cut(&self) -> bool {
        let cut = |r: &Report| !matches!(r.end, End::Exhaustive | End::Violation);
        !self.panicked && self.report.as_ref().is_none_or(cut)
    }

    /// Returns whether the search stopped at a violation, and so left states unvisited.
    pub fn ended_early(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.end == End::Violation)
    }

    pub fn exit(&self) -> Exit {
        match () {
            () if self.panicked => Exit::Internal,
            () if !self.problems.is_empty() => Exit::Violation,
            () if self.is_cut() => Exit::CutOff,
            () => Exit::AsExpected,
        }
    }
}
