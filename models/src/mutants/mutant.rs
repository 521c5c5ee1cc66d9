//! The description of a seeded bug that the models study.

use crate::{model::Model, party::Disk, properties};
use chinwag::protocol::Rules;

/// A seeded bug.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    /// The name of the bug, which describes the wrong behaviour.
    pub name: &'static str,
    /// The wrong assumption behind the bug.
    pub slip: &'static str,
    /// The rules with the bug.
    pub rules: &'static Rules,
    /// The behaviour of the disk and the driver.
    pub disk: Disk,
    /// The expected result.
    pub fate: Fate,
}

/// The expected result of a search for the bug.
#[derive(Clone, Copy, Debug)]
pub enum Fate {
    /// This property finds the bug, in this model.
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
    /// Returns the model in which this bug is studied. Single steps are judged only for bugs that no other
    /// property finds, because they would otherwise end the search before the consequences of a bug show.
    pub fn studied_in(&self, model: &Model) -> Model {
        let duties = matches!(self.fate, Fate::Dies { by, .. } if properties::is_of_a_step(by));
        Model { duties, ..model.clone() }
    }
}
