//! A place in the explorer: a model, an optional seeded bug, and a path. Each URL and each request names one.

use chinwag_catalogue::model::Model;
use chinwag_models::mutants::Mutant;
use serde::{Deserialize, Serialize};

/// Maximum number of steps in a path.
pub const PATH_MAX: usize = 500;

/// A place in a model, as the address of the page contains it.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Location {
    /// The model's name.
    pub model: String,
    /// The name of the enabled seeded bug.
    #[serde(default)]
    pub mutant: Option<String>,
    /// The numbers of the steps.
    #[serde(default)]
    pub path: Vec<usize>,
    /// The property that the steps violate, possibly after a fair continuation, or the witness that they
    /// reach.
    #[serde(default)]
    pub until: Option<String>,
    /// How many steps to show. The default is all.
    #[serde(default)]
    pub at: Option<usize>,
}

impl Location {
    /// The part of the path that it shows.
    pub fn shown_path(&self) -> &[usize] {
        &self.path[..self.at.unwrap_or(usize::MAX).min(self.path.len())]
    }
}

/// Returns the URL fragment for the start of a model, in the form that the page's script reads.
pub fn start_fragment(model: &Model, mutant: Option<&Mutant>) -> String {
    let bug = mutant.map(|mutant| format!("&bug={}", mutant.name.replace(' ', "+")));
    format!("#model={}{}", model.name.replace('+', "%2B"), bug.unwrap_or_default())
}

/// A random walk.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Walk {
    /// The starting point.
    pub place: Location,
    /// The seed of the random choices.
    pub seed: u64,
    /// The maximum number of steps.
    pub steps: usize,
}
