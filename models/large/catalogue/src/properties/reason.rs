//! The reason for a violation, which each invariant returns in place of `false`. The clause that fails also
//! says why, so no invariant lacks a reason, and no reason can disagree with its invariant.
//!
//! `check-all` adds the run and the states around a step.

use crate::{application::name, view::Record};
use std::fmt::Debug;

/// The result of an invariant in one state.
pub type Verdict = Result<(), Reason>;

/// Why an invariant is violated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The state shows the mistake. The text names the nodes and the updates, in whole sentences.
    State(String),
    /// A node has made the mistake in a step, and remembers it as this bit of
    /// [`violation`](crate::node::violation). Only the run shows that step.
    Step(u64),
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self::State(text)
    }
}

/// Names a record by its update and its key: `update a (rm0:1)`.
pub fn update(record: &Record) -> String {
    format!("update {} ({:?})", name(record.update.op.tag), record.key())
}

/// Lists things with commas between them, or returns "nothing".
pub fn list(things: impl IntoIterator<Item = impl Debug>) -> String {
    join(things.into_iter().map(|thing| format!("{thing:?}")))
}

/// Joins texts with commas, or returns "nothing".
pub fn join(texts: impl IntoIterator<Item = String>) -> String {
    let texts: Vec<_> = texts.into_iter().collect();
    if texts.is_empty() { "nothing".to_owned() } else { texts.join(", ") }
}
