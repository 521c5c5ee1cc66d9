//! Looks up models, seeded bugs and properties by name. The error for an unknown name suggests similar ones.

use crate::CliError;
use chinwag_model_catalogue::{
    catalogue::{self, CATALOGUE},
    model::Model,
    model_checker::{Expectation, PropertyInfo, System as _, TERMINATION},
    pairs::PAIRS,
    properties,
    system::System,
};
use chinwag_models::seeded_bugs::{self, SEEDED_BUGS, SeededBug};

/// Returns all models: first the handwritten ones, and then the generated ones that each combine two
/// features, such as `query+crash`.
pub fn models() -> impl Iterator<Item = &'static Model> {
    CATALOGUE.iter().chain(PAIRS.iter())
}

/// Finds a model by its exact name.
pub fn model(name: &str) -> Result<&'static Model, CliError> {
    let found = models().find(|model| model.name == name).or_else(|| catalogue::find(name));
    // Suggest pairs such as `query+crash` only for a name with a `+`, because hundreds of them would match.
    let candidates =
        models().map(|m| m.name).filter(|known| known.contains('+') == name.contains('+'));
    found.ok_or_else(|| unknown_name_error("model", name, candidates.collect()))
}

/// Finds a seeded bug by its name or by a part of it.
pub fn seeded_bug(name: &str) -> Result<&'static SeededBug, CliError> {
    seeded_bugs::find(name).ok_or_else(|| {
        unknown_name_error("seeded bug", name, SEEDED_BUGS.iter().map(|m| m.name).collect())
    })
}

/// Finds a seeded bug, if the user has named one.
pub fn optional_seeded_bug(name: Option<&str>) -> Result<Option<&'static SeededBug>, CliError> {
    name.map(seeded_bug).transpose()
}

/// Returns all properties of a system, including termination, which the model checker tests itself.
pub fn properties(system: &System) -> Vec<PropertyInfo> {
    let termination = PropertyInfo {
        name: properties::TERMINATION.name,
        expectation: Expectation::Finally,
        bit: TERMINATION,
    };
    system.properties().iter().copied().chain([termination]).collect()
}

/// Finds a property by its name, or by a part that matches only one name.
pub fn property(system: &System, pattern: &str) -> Result<PropertyInfo, CliError> {
    let all = properties(system);
    let exact = all.iter().find(|p| p.name == pattern);
    let mut parts = all.iter().filter(|p| p.name.contains(pattern));
    let only = match (parts.next(), parts.next()) {
        (Some(only), None) => Some(only),
        _ => None,
    };

    exact.or(only).copied().ok_or_else(|| {
        unknown_name_error("property", pattern, all.iter().map(|p| p.name).collect())
    })
}

fn unknown_name_error(kind: &str, name: &str, mut known: Vec<&'static str>) -> CliError {
    let lower = name.to_lowercase();
    known.sort_by_key(|candidate| {
        (
            !candidate.to_lowercase().contains(&lower),
            edit_distance(&lower, &candidate.to_lowercase()),
        )
    });

    let match_count = known.iter().filter(|k| k.to_lowercase().contains(&lower)).count();
    let shown = if match_count > 1 { match_count.min(8) } else { 3 };
    let suggestions: Vec<_> = known.iter().take(shown).map(|k| format!("\"{k}\"")).collect();

    let what = if match_count > 1 { "more than one" } else { "no" };
    let listed = "check-all --list --verbose shows all";
    CliError(format!(
        "{what} {kind} \"{name}\"; did you mean {}? ({listed})",
        suggestions.join(", ")
    ))
}

/// Returns the Levenshtein distance between two strings.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, y) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}
