//! A shared to-do list: a service with its own program. `docs/service.md` builds it step by step.
//!
//! Version 2 can rename and remove items, and several people can rename an item at the same time. It reads
//! the data of version 1, and its replicas work together with those of version 1 during an upgrade.

#[path = "todo_v1.rs"]
mod v1;

use chinwag::{
    AppliedUpdate, MigrateFrom, Migrations, Model, Request, RequestId, Service,
    data::{Data, Map, Register},
    model,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, process::ExitCode};

/// The items of a list, by the identifiers of the updates that added them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Todo {
    /// The items of version 1, which have no timestamps.
    old: v1::Todo,
    /// Changes of texts, also of old items.
    texts: Map<RequestId, Register<String>>,
    /// Items that are done or removed, with `true` for a removed one.
    ended: BTreeMap<RequestId, bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Op {
    Add(String),
    Rename { item: RequestId, text: String },
    Check(RequestId),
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
            Op::Add(text) => self.texts.entry(update, update.id).set(update, text.clone()),
            Op::Rename { item, text } => self.texts.entry(update, *item).set(update, text.clone()),
            Op::Check(item) => drop(self.ended.entry(*item).or_insert(false)),
            Op::Remove(item) => drop(self.ended.insert(*item, true)),
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Op>) {
        self.texts.merge_duplicate(update.id, update.ts);
    }

    fn resize_timestamps(&mut self, entries: usize) {
        self.texts.resize_timestamps(entries);
    }

    fn answer(&self, (): &()) -> Self::Answer {
        let old = self.old.answer(&()).into_iter().map(|(id, text, done)| (id, (text, done)));
        let mut items: BTreeMap<_, _> = old.collect();
        for (id, text) in self.texts.iter() {
            items.entry(*id).or_default().0 = text.latest().cloned().unwrap_or_default();
        }
        let ended = |id: &RequestId| self.ended.get(id).copied();
        let left = items.into_iter().filter(|(id, _)| ended(id) != Some(true));
        left.map(|(id, (text, done))| (id, text, done || ended(&id).is_some())).collect()
    }

    // Replicas that migrate at different moments store the same items in different ways.
    fn comparable(&self, _: &chinwag::Timestamp) -> Option<impl Serialize> {
        Some(self.answer(&()))
    }

    fn migrations() -> Migrations<Self> {
        Migrations::from::<v1::Todo>()
    }

    fn models() -> Vec<Model<Self>> {
        let update = Request::Update;
        let (read, milk) = (|| Request::Query(()), RequestId::in_model(0, 0));
        let rename = |text: &str| update(Op::Rename { item: milk, text: text.into() });
        let is_removed = |todo: &Self, id| todo.ended.get(&id) == Some(&true);
        vec![
            model("two-editors")
                .client([update(Op::Add("milk".into())), rename("oat milk"), read()])
                .client([rename("soy milk"), read()]),
            model("removal")
                .client([update(Op::Add("milk".into())), update(Op::Remove(milk)), read()])
                .client([update(Op::Check(milk)), read()])
                .always("a removed item stays removed", move |todo| {
                    let shown = todo.answer(&()).into_iter().any(|(id, ..)| id == milk);
                    !(shown && is_removed(todo, milk))
                }),
        ]
    }
}

impl MigrateFrom<v1::Todo> for Todo {
    fn migrate_value(old: v1::Todo) -> Self {
        Self { old, ..Self::default() }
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
    chinwag::program::<Todo>()
}
