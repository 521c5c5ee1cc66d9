//! The result of studying one seeded bug. `mutants.rs` computes it.

use crate::Exit;
use chinwag_models::{
    engine::{End, Finding, Report},
    mutants::Mutant,
};

/// The result for one seeded bug.
#[derive(Debug)]
pub struct Studied {
    /// The mutant.
    pub mutant: &'static Mutant,
    /// The model in which the bug was studied, or all models if it should survive.
    pub model: &'static str,
    /// The property that should find the bug, or `None` if it should survive.
    pub named: Option<&'static str>,
    /// The properties that found the bug, each with the length of its shortest counterexample.
    pub killers: Vec<(&'static str, usize)>,
    /// The difference from the expected result.
    pub problem: Option<String>,
    /// A bound on time or memory was met.
    pub cut: bool,
    /// States visited.
    pub states: u64,
    /// Time taken.
    pub seconds: f64,
}

impl Studied {
    /// Returns the exit code for this result.
    pub fn exit(&self) -> Exit {
        match (&self.problem, self.cut) {
            (Some(_), _) => Exit::Violation,
            (None, true) => Exit::CutOff,
            (None, false) => Exit::AsExpected,
        }
    }

    pub fn note(&mut self, report: &Report) {
        self.states += report.unique;
        let bounded = !report.is_exhaustive() && report.violations().next().is_none();
        self.cut |= bounded && report.end != End::States;
        let killers = report.violations();
        self.killers.extend(killers.map(|f: &Finding| (f.property.name, f.depth.unwrap_or(0))));
    }
}
