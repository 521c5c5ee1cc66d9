//! The first version of the to-do list in `todo.rs`.

use chinwag::{AppliedUpdate, RequestId, Service, testing::Samples};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, process::ExitCode};

/// The items of a list, by the identifiers of the updates that added them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Todo {
    /// The items.
    pub items: BTreeMap<RequestId, Item>,
}

/// An item.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Item {
    /// The task. It is empty until the update that adds the item arrives.
    pub text: String,
    /// Whether the task is done.
    pub done: bool,
}

/// A change of the list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Op {
    /// Adds an item.
    Add(String),
    /// Marks an item as done.
    Check(RequestId),
}

impl Service for Todo {
    const NAME: &'static str = "todo";
    type Op = Op;
    type Query = ();
    type Answer = Vec<(RequestId, String, bool)>;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        match update.op {
            Op::Add(text) => self.items.entry(update.id).or_default().text = text.clone(),
            // Updates of different clients arrive in any order, so the item may be missing.
            Op::Check(item) => self.items.entry(*item).or_default().done = true,
        }
    }

    fn answer(&self, (): &()) -> Self::Answer {
        let shown = self.items.iter().filter(|(_, item)| !item.text.is_empty());
        shown.map(|(id, item)| (*id, item.text.clone(), item.done)).collect()
    }

    fn samples() -> Samples<Self> {
        let operations = |todo: &Self| {
            let checks = todo.items.keys().map(|item| Op::Check(*item));
            checks.chain([Op::Add("milk".into())]).collect()
        };
        Samples::new().operations(operations).queries([()])
    }
}

#[allow(dead_code, reason = "`todo.rs` uses the types of this file, and not its program")]
fn main() -> ExitCode {
    chinwag_cli::run::<Todo>()
}
