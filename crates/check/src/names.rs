//! Finds models, mutants and properties by name, and has suggestions when there is none.

use crate::{CliError, subject::subject};
use chinwag_models::{
    catalogue,
    engine::{Expectation, PropertyInfo, System as _, TERMINATION},
    model::Model,
    mutants::{self, MUTANTS, Mutant},
    properties,
    system::System,
};

/// The model of this name.
pub fn model(name: &str) -> Result<&'static Model, CliError> {
    if let Some(spec) = name.strip_prefix("cand") {
        // TEMP
        use chinwag_models::{changes::*, model::*};
        let d: Vec<usize> = spec.bytes().map(|b| (b - b'0') as usize).collect();
        let mut r = vec![GroupChange::Leave(d[0] as u16).at(d[1] as u16)];
        if d[2] > 0 {
            r.push(GroupChange::Renew.at(0));
        }
        let mut c = Changes::NONE.and(&r);
        if d[2] > 1 {
            c.trims = &[0];
        }
        let rep: [&'static [(u16, u16)]; 5] =
            [&[(1, 0)], &[(0, 1)], &[(1, 0), (0, 1)], &[], &[(0, 1)]];
        c.repairs = rep[d[3]];
        c.early_gossip = (d[4] < 4).then(|| rep[d[4]]);
        c.prompt_votes = d[5] > 0;
        let s: [&'static [&'static str]; 4] = [&[""], &["u"], &["uq"], &["u", "u"]];
        let h = [ReplicaChoice::Any, ReplicaChoice::Home(&[0, 1]), ReplicaChoice::Home(&[1, 0])];
        return Ok(Box::leak(Box::new(Model {
            name: name.to_owned().leak(),
            changes: c,
            scripts: s[d[6]],
            replica_choice: h[d[7]],
            states_max: [Some(200), None][d[8]],
            fixed_tier: Some(Tier::Sampled),
            ..DEFAULTS
        })));
    }
    let models = subject().models;
    let found = models.iter().find(|model| model.name == name).or_else(|| catalogue::find(name));
    // Hundreds of pairs contain each part of a name.
    let likely =
        models.iter().map(|m| m.name).filter(|known| known.contains('+') == name.contains('+'));
    found.ok_or_else(|| unknown("model", name, likely.collect()))
}

/// Finds a seeded bug by its name or by a part of it.
pub fn mutant(name: &str) -> Result<&'static Mutant, CliError> {
    mutants::find(name)
        .ok_or_else(|| unknown("mutant", name, MUTANTS.iter().map(|m| m.name).collect()))
}

/// The mutant of this name, if there is a name.
pub fn optional_mutant(name: Option<&str>) -> Result<Option<&'static Mutant>, CliError> {
    name.map(mutant).transpose()
}

/// Every property of a system, the engine's own included.
pub fn properties(system: &System) -> Vec<PropertyInfo> {
    let silence = PropertyInfo {
        name: properties::TERMINATION.name,
        expectation: Expectation::Finally,
        bit: TERMINATION,
    };
    system.properties().iter().copied().chain([silence]).collect()
}

/// Finds a property by its sentence or by a part of it.
pub fn property(system: &System, words: &str) -> Result<PropertyInfo, CliError> {
    let all = properties(system);
    let exact = all.iter().find(|p| p.name == words);
    let mut parts = all.iter().filter(|p| p.name.contains(words));
    let only = match (parts.next(), parts.next()) {
        (Some(only), None) => Some(only),
        _ => None,
    };
    exact
        .or(only)
        .copied()
        .ok_or_else(|| unknown("property", words, all.iter().map(|p| p.name).collect()))
}

fn unknown(kind: &str, name: &str, mut known: Vec<&'static str>) -> CliError {
    let lower = name.to_lowercase();
    known.sort_by_key(|candidate| {
        (!candidate.to_lowercase().contains(&lower), distance(&lower, &candidate.to_lowercase()))
    });
    let contains = known.iter().filter(|k| k.to_lowercase().contains(&lower)).count();
    let shown = if contains > 1 { contains.min(8) } else { 3 };
    let near: Vec<_> = known.iter().take(shown).map(|k| format!("\"{k}\"")).collect();
    let what = if contains > 1 { "more than one" } else { "no" };
    let listed = "check --list shows all";
    CliError(format!("{what} {kind} \"{name}\"; did you mean {}? ({listed})", near.join(", ")))
}

/// How many letters have to be replaced, added or removed to turn one into the other.
fn distance(a: &str, b: &str) -> usize {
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
