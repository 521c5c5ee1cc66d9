//! The description of a seeded bug that the models study.

use crate::{model::Model, party::Disk, properties};
use chinwag::Rules;

/// A seeded bug.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The name of the bug, which describes the wrong behaviour.
    pub name: &'static str,
    /// The wrong assumption behind the bug.
    pub slip: &'static str,
    /// The rules it goes by.
    pub rules: &'static Rules,
    /// The disk it writes to.
    pub disk: Disk,
    /// The expected result.
    pub fate: Fate,
}

/// The expected result of a search for the bug.
#[derive(Clone, Copy, Debug)]
pub enum Fate {
    /// This property finds it out, in this model.
    Dies {
        /// The model's name.
        model: &'static str,
        /// The property's sentence.
        by: &'static str,
    },
    /// The change has no observable effect, for this reason.
    Equivalent(&'static str),
}

impl Mutant {
    /// The model as this bug is studied in it. Steps are judged by themselves only for the bugs that nothing
    /// else finds out: any other one breaks such a promise at once, which would hide its consequences.
    pub fn studied_in(&self, model: &Model) -> Model {
        let duties = matches!(self.fate, Fate::Dies { by, .. } if properties::is_of_a_step(by));
        Model { duties, ..model.clone() }
    }
}
