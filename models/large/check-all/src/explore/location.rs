//! Identifies what the explorer shows. Every URL and API request contains a [`Location`].

use chinwag_model_catalogue::model::Model;
use chinwag_models::seeded_bugs::SeededBug;
use serde::{Deserialize, Serialize};

/// Maximum number of steps in a path.
pub const PATH_MAX: usize = 500;

/// A model, an optional seeded bug, and a path from the model's initial state.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub struct Location {
    /// The model's name.
    pub model: String,
    /// The name of the enabled seeded bug.
    #[serde(default)]
    pub seeded_bug: Option<String>,
    /// For each step, its index among the steps that were possible at that point (see `path.rs`).
    #[serde(default)]
    pub path: Vec<usize>,
    /// The property that the path should violate, or the reachability check that it should satisfy. For a
    /// liveness property, the explorer appends fault-free steps that show the violation.
    #[serde(default)]
    pub until: Option<String>,
    /// How many steps to show. The default is all.
    #[serde(default)]
    pub at: Option<usize>,
}

impl Location {
    /// Returns the first `at` steps of the path.
    pub fn shown_path(&self) -> &[usize] {
        &self.path[..self.at.unwrap_or(usize::MAX).min(self.path.len())]
    }
}

/// Returns the URL fragment for the start of a model, in the form that the page's script reads.
pub fn start_fragment(model: &Model, seeded_bug: Option<&SeededBug>) -> String {
    let bug = seeded_bug.map(|seeded_bug| format!("&bug={}", seeded_bug.name.replace(' ', "+")));
    format!("#model={}{}", model.name.replace('+', "%2B"), bug.unwrap_or_default())
}

/// A request for a random walk.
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
