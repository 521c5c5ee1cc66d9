//! Tests that a replica ends up with the same answers, no matter at which point of a random history it
//! migrates to a new version of its service.

use crate::data_types::a_history;
use chinwag::{
    AppliedUpdate, MigrateFrom, Service,
    crdt::{Data, Map, Register},
};
use chinwag_model_catalogue::history_generator::{HistoryGenerator, Move};
use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, rc::Rc};

#[expect(dead_code, reason = "the test uses the service, and not its program")]
#[path = "../examples/todo.rs"]
pub mod todo;

/// Runs a history with clients of both versions, and replays each replica's updates once for every possible
/// point of migration. The old version applies the updates before that point, and the new version applies the
/// rest. `as_old` returns an operation in its old form, or `None` if only the new version has it.
fn check<Old: Service, New: MigrateFrom<Old, Query = ()>>(
    moves: &[Move],
    operations: fn(&New) -> Vec<New::Op>,
    as_old: fn(&New::Op) -> Option<Old::Op>,
) {
    let mut world = HistoryGenerator::new(3, 3, Rc::new(operations));
    for step in moves {
        world.step(step);
    }

    for replica in world.finish() {
        let updates: Vec<_> = replica.order.iter().map(|k| world.records[*k].applied()).collect();
        let old_ops: Vec<_> = updates.iter().map_while(|update| as_old(update.op)).collect();

        for point in 0..=old_ops.len() {
            let mut old = Old::default();
            let mut applied = BTreeSet::new();
            for (update, op) in updates.iter().zip(&old_ops[..point]) {
                execute(&mut old, &mut applied, *update, op);
            }

            let mut new = New::migrate_value(old);
            for update in &updates[point..] {
                let op = as_old(update.op).map_or(update.op.clone(), New::migrate_op);
                execute(&mut new, &mut applied, *update, &op);
            }

            assert_eq!(new.answer(&()), replica.value.answer(&()), "after {point} of {updates:?}");
        }
    }
}

/// Applies an update with the operation `op`, or merges it as a duplicate if it was applied before.
fn execute<S: Service, Op>(
    value: &mut S,
    applied: &mut BTreeSet<chinwag::RequestId>,
    AppliedUpdate { id, prev, ts, .. }: AppliedUpdate<'_, Op>,
    op: &S::Op,
) {
    let update = AppliedUpdate { op, id, prev, ts, time_ms: 0 };
    if applied.insert(id) { value.apply(update) } else { value.merge_duplicate(update) }
}

/// One price that can be set and removed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(bound = "T: chinwag::Datum")]
struct Prices<T>(Map<u8, Register<T>>);

impl<T: chinwag::Datum + Default> Service for Prices<T> {
    type Op = Option<T>;
    type Query = ();
    type Answer = Option<Vec<T>>;

    fn apply(&mut self, update: AppliedUpdate<'_, Option<T>>) {
        match update.op {
            Some(price) => self.0.entry(update, 0).set(update, price.clone()),
            None => self.0.remove(update, &0),
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Option<T>>) {
        self.0.merge_duplicate(update.id, update.ts);
    }

    fn answer(&self, (): &()) -> Option<Vec<T>> {
        self.0.get(&0).map(|price| price.values().cloned().collect())
    }
}

impl MigrateFrom<Prices<u8>> for Prices<u16> {
    fn migrate_value(old: Prices<u8>) -> Self {
        Self(old.0.map_values(|price| price.map(u16::from)))
    }

    fn migrate_op(old: Option<u8>) -> Option<u16> {
        old.map(u16::from)
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn conversions_keep_timestamps(moves in a_history()) {
        check::<Prices<u8>, Prices<u16>>(
            &moves,
            |_| vec![Some(1), Some(2), Some(300), None],
            |op| op.map(u8::try_from).transpose().ok(),
        );
    }

    #[test]
    fn todo_list_can_migrate_at_any_point(moves in a_history()) {
        use todo::{Op, Todo, v1};
        // A client can learn the identifier of an item without a query, for example from a link.
        let operations = |_: &Todo| {
            let items = ["0.0.1", "1.0.1", "2.0.1"].map(|id| id.parse().unwrap());
            let changes = items.into_iter().flat_map(|item| {
                let rename = |text: &str| Op::Rename { item, text: text.into() };
                [Op::Add("milk".into()), rename("oat milk"), rename("soy milk"), Op::Check(item)]
            });
            changes.chain([Op::Add(String::new()), Op::Remove(items[0])]).collect()
        };
        let as_old = |op: &Op| match op {
            Op::Add(text) => Some(v1::Op::Add(text.clone())),
            Op::Check(item) => Some(v1::Op::Check(*item)),
            Op::Rename { .. } | Op::Remove(_) => None,
        };

        check::<v1::Todo, Todo>(&moves, operations, as_old);
    }
}
