//! The searches of the engine, for the system of the protocol.
//!
//! These functions are not generic, so the searches are compiled once, with the optimisation of this package.

use crate::{
    engine::{self, End, Options, Progress, Report, Tables, Target, Trace},
    system::System,
};

/// Searches all states of a model: see [`engine::search`].
#[inline(never)]
pub fn search(
    tables: &Tables<System>,
    options: &Options,
    progress: &mut dyn FnMut(&Progress),
) -> Report {
    engine::search(tables, options, progress)
}

/// Finds a shortest path to a target: see [`engine::shortest`].
#[inline(never)]
pub fn shortest(
    tables: &Tables<System>,
    target: Target,
    options: &Options,
) -> Result<Option<Trace<System>>, End> {
    engine::shortest(tables, target, options)
}
