//! A shared to-do list: a service with its own program. `docs/use/write-a-service.md` builds it step by step.
//!
//! Version 2 can rename and remove items, and several people can rename an item at the same time. It reads
//! the data of version 1, and its replicas work together with those of version 1 during an upgrade.

#[path = "todo_v1.rs"]
pub mod v1;

use chinwag::{
    AppliedUpdate, MigrateFrom, Migrations, RequestId, Service,
    crdt::{Map, Register},
    testing::{Request, Samples, model},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, process::ExitCode};

/// The items of a list, by the identifiers of the updates that added them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Todo {
    items: BTreeMap<RequestId, Item>,
    /// The new texts of renamed items. A rename always wins over `Item::first_text`, because version 1 stored
    /// no timestamp that could order the two.
    renamed: Map<RequestId, Register<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Item {
    /// Empty until the update that adds the item arrives.
    first_text: String,
    done: bool,
    removed: bool,
}

/// A change of the list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Op {
    /// Adds an item.
    Add(String),
    /// Replaces the text of an item.
    Rename {
        /// The identifier of the item.
        item: RequestId,
        /// The new text.
        text: String,
    },
    /// Marks an item as done.
    Check(RequestId),
    /// Removes an item permanently.
    Remove(RequestId),
}

impl Service for Todo {
    const NAME: &'static str = "todo";
    const VERSION: u32 = 2;
    type Op = Op;
    type Query = ();
    type Answer = Vec<(RequestId, String, bool)>;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        match update.op {
            Op::Add(text) => self.items.entry(update.id).or_default().first_text = text.clone(),
            Op::Rename { item, text } => {
                self.renamed.entry(update, *item).set(update, text.clone())
            }
            Op::Check(item) => self.items.entry(*item).or_default().done = true,
            Op::Remove(item) => self.items.entry(*item).or_default().removed = true,
        }
    }

    chinwag::data_fields!(renamed);

    fn answer(&self, (): &()) -> Self::Answer {
        let shown =
            self.items.iter().filter(|(_, item)| !item.first_text.is_empty() && !item.removed);
        let lines = shown.map(|(id, item)| {
            let text = self.renamed.get(id).and_then(Register::latest).unwrap_or(&item.first_text);
            (*id, text.clone(), item.done)
        });
        lines.collect()
    }

    // Replicas compare only their answers, because those that migrate at different moments may store the same
    // items in different ways.
    fn comparable(&self, _: &chinwag::Timestamp) -> Option<impl Serialize> {
        Some(self.answer(&()))
    }

    fn migrations() -> Migrations<Self> {
        chinwag::migrations_from::<v1::Todo, _>()
    }

    fn samples() -> Samples<Self> {
        let rename = |item, text: &str| Op::Rename { item, text: text.into() };
        let operations = move |todo: &Self| {
            let changes = |&item| {
                [rename(item, "oat milk"), rename(item, "tea"), Op::Check(item), Op::Remove(item)]
            };
            todo.items.keys().flat_map(changes).chain([Op::Add("milk".into())]).collect()
        };

        let update = Request::Update;
        let read = || Request::Query(());
        let milk = RequestId::in_model(0, 0);
        let two_editors = model("two-editors")
            .client([update(Op::Add("milk".into())), update(rename(milk, "oat milk")), read()])
            .client([update(rename(milk, "soy milk")), read()]);

        Samples::new()
            .operations(operations)
            .queries([()])
            .always("a removed item stays removed", |todo: &Self| {
                todo.answer(&()).iter().all(|(id, ..)| !todo.items[id].removed)
            })
            .sometimes("an item is done", |todo| todo.answer(&()).iter().any(|(_, _, done)| *done))
            .model(two_editors)
    }
}

impl MigrateFrom<v1::Todo> for Todo {
    fn migrate_value(old: v1::Todo) -> Self {
        let items = old.items.into_iter().map(|(id, v1::Item { text, done })| {
            (id, Item { first_text: text, done, removed: false })
        });
        Self { items: items.collect(), renamed: Map::default() }
    }

    fn migrate_op(old: v1::Op) -> Op {
        match old {
            v1::Op::Add(text) => Op::Add(text),
            v1::Op::Check(item) => Op::Check(item),
        }
    }

    // These two functions let clients of version 1 use replicas of version 2.
    fn migrate_query((): ()) -> Option<()> {
        Some(())
    }

    fn migrate_answer(new: Self::Answer) -> Option<Self::Answer> {
        Some(new)
    }
}

fn main() -> ExitCode {
    chinwag_cli::run::<Todo>()
}
