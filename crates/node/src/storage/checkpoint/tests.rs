//! Searches all sequences of changes and checkpoints of a table with up to three keys, and compares it with
//! a `BTreeMap` after each step.
//!
//! Every write has a new value, and states that differ only in their values count as one. No code of a table
//! depends on a value, so the search is exhaustive.

use super::*;
use crate::storage::engine::MemoryRows;
use chinwag_proto::{service::Encoding, storage::Table};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{collections::VecDeque, ops::Bound};

const KEYS: [u8; 3] = [0, 1, 2];
const PREFIX: &[u8] = &[SERVICE, 0];

/// A service can pile up any number of frozen layers by assigning clones of a table, so the search needs this
/// bound.
const FROZEN_LAYERS_MAX: usize = 2;

type Map = BTreeMap<u8, u32>;

#[derive(Clone, Copy, Debug)]
enum Step {
    Write(u8),
    Change(u8),
    Remove(u8),
    /// Examines the first `rows_max` rows with keys up to `last`, and removes those whose key is at least
    /// `taken_from`.
    Extract {
        last: u8,
        rows_max: usize,
        taken_from: u8,
    },
    Clear,
    Freeze,
    Finish,
    /// The checkpoint finishes, and then the service overwrites the table with a clone that it took earlier.
    FinishAndAssign,
    Fail,
    Crash,
}

#[derive(Clone)]
struct State {
    table: Table<u8, u32>,
    expected: Map,
    /// The layer, the table and its content at the beginning of the running checkpoint.
    running: Option<(FrozenLayer, Table<u8, u32>, Map)>,
    disk: Arc<dyn Rows>,
    durable: Map,
    path: Vec<Step>,
}

fn with_any_table<T>(table: &mut Table<u8, u32>, call: impl FnOnce(&mut dyn AnyTable) -> T) -> T {
    let mut call = Some(call);
    let mut result = None;
    let visit = &mut |_: fmt::Arguments<'_>, table: &mut dyn AnyTable| {
        result = call.take().map(|call| call(table))
    };
    Tables { encoding: Encoding::Compact, scope: None, visit }.add("", table);
    result.expect("the table was visited")
}

impl State {
    fn empty() -> Self {
        Self {
            table: Table::new(),
            expected: Map::new(),
            running: None,
            disk: MemoryRows::empty(),
            durable: Map::new(),
            path: Vec::new(),
        }
    }

    /// Returns the next state, or `None` if the step is not possible.
    fn after(&self, step: Step) -> Option<Self> {
        let mut next = self.clone();
        next.path.push(step);
        let Self { table, expected, path, running, .. } = &mut next;
        let value = u32::try_from(path.len()).unwrap();

        match step {
            Step::Write(key) => assert_eq!(table.insert(key, value), expected.insert(key, value)),
            Step::Change(key) => {
                let replace = |row: &mut u32| std::mem::replace(row, value);
                assert_eq!(table.get_mut(&key).map(replace), expected.get_mut(&key).map(replace));
            }
            Step::Remove(key) => assert_eq!(table.remove(&key), expected.remove(&key)),
            Step::Extract { last, rows_max, taken_from } => {
                let takes = |key: &u8| *key >= taken_from;
                let first = expected.range(..=last).take(rows_max).map(|(key, row)| (*key, *row));
                let taken: Vec<_> = first.filter(|(key, _)| takes(key)).collect();
                expected.retain(|key, row| !taken.contains(&(*key, *row)));
                let found = table.extract_if(0..=last, Some(u8::MAX), rows_max, takes);
                assert_eq!(found, taken, "{path:?}");
            }
            Step::Clear => {
                table.clear();
                expected.clear();
            }
            Step::Freeze if self.running.is_none() && table.frozen_layers() < FROZEN_LAYERS_MAX => {
                let layer = with_any_table(table, |table| table.freeze());
                *running = Some((layer, table.clone(), expected.clone()));
            }
            Step::Freeze => return None,
            Step::Finish => next.finish()?,
            Step::FinishAndAssign => {
                next.finish()?;
                next.table = self.table.clone();
            }
            Step::Fail => {
                running.take()?;
                with_any_table(table, |table| table.thaw());
            }
            Step::Crash => {
                with_any_table(table, |table| table.attach(&self.disk, PREFIX, self.durable.len()));
                expected.clone_from(&self.durable);
                *running = None;
            }
        }

        Some(next)
    }

    fn finish(&mut self) -> Option<()> {
        let (layer, mut frozen, content) = self.running.take()?;
        let detached = with_any_table(&mut frozen, |table| table.detach());
        let had_rows = !self.durable.is_empty();
        let write: Ingestion =
            Box::new(move |base, out| write_table(Some(&*detached), PREFIX, base, had_rows, out));

        self.disk = Arc::new(MemoryRows::from_ingestion(&self.disk, write).unwrap());
        self.durable = content;
        with_any_table(&mut self.table, |table| table.rebase(&layer, &self.disk, PREFIX));

        let row = |(key, value): (&u8, &u32)| {
            ([PREFIX, &[*key]].concat(), postcard::to_vec(value).unwrap())
        };
        assert!(
            self.disk.range(keys_with_prefix(PREFIX)).eq(self.durable.iter().map(row)),
            "{:?}",
            self.path
        );
        Some(())
    }

    fn check(&self) {
        let Self { table, expected, path, .. } = self;
        assert_eq!(table.len(), expected.len(), "{path:?}");
        for key in KEYS {
            assert_eq!(table.get(&key).as_deref(), expected.get(&key), "{path:?}");
        }

        let all = (Bound::Unbounded, Bound::Unbounded);
        for keys in [
            all,
            (Bound::Excluded(0), Bound::Included(1)),
            (Bound::Included(1), Bound::Excluded(2)),
        ] {
            let found = || table.range(keys).map(|(key, row)| (*key, *row));
            let wanted = || expected.range(keys).map(|(key, row)| (*key, *row));
            assert!(found().eq(wanted()) && found().rev().eq(wanted().rev()), "{keys:?}: {path:?}");
            assert!(
                table.range_keys(keys).map(|key| *key).eq(wanted().map(|row| row.0)),
                "{path:?}"
            );
        }
    }

    /// Returns everything that a later step can depend on, without the values.
    fn shape(&self) -> Vec<u8> {
        let mut shape = Vec::new();
        let tables = self.running.iter().map(|(_, frozen, _)| frozen).chain([&self.table]);
        for table in tables {
            table.write_shape(&mut shape);
            let is_current = |rows| ptr::addr_eq(Arc::as_ptr(rows), Arc::as_ptr(&self.disk));
            shape.push(table.bottom().is_some_and(|stored| is_current(&stored.rows)).into());
        }
        shape.extend(self.durable.keys());
        shape
    }
}

/// Checks every state that is reachable with these keys, and returns the number of states.
fn search(keys: &[u8]) -> usize {
    use Step::*;
    let key_steps = keys.iter().flat_map(|&key| [Write(key), Change(key), Remove(key)]);
    let extract = |rows_max, taken_from| Extract { last: 1, rows_max, taken_from };
    let extractions = [extract(2, 0), extract(2, 1), extract(1, 0)];
    let others = [Clear, Freeze, Finish, FinishAndAssign, Fail, Crash];
    let steps: Vec<_> = key_steps.chain(extractions).chain(others).collect();

    let first = State::empty();
    let mut seen = BTreeSet::from([first.shape()]);
    let mut frontier = VecDeque::from([first]);

    while let Some(state) = frontier.pop_front() {
        for next in steps.iter().filter_map(|step| state.after(*step)) {
            next.check();
            if seen.insert(next.shape()) {
                frontier.push_back(next);
            }
        }
        // The steps above ran on clones of this table, which must not have affected the original.
        state.check();
    }
    seen.len()
}

#[test]
fn table_behaves_like_a_map_whenever_checkpoints_happen() {
    assert_eq!(search(&KEYS[..1]), 198);
}

#[test]
#[ignore = "slow"]
fn table_with_two_keys_behaves_like_a_map() {
    assert_eq!(search(&KEYS[..2]), 9_945);
}

/// A randomised test, because the exhaustive search has too few keys to produce long runs of removed rows.
#[test]
fn scans_that_skip_tombstones_miss_no_row() {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut state = State::empty();
    for round in 0..400 {
        let first = random.random_range(0..100);
        let steps: Vec<_> = match random.random_range(0..7) {
            _ if round % 40 == 0 => (0..140).map(Step::Write).chain([Step::Freeze]).collect(),
            0 | 1 => (first..first + 30).map(Step::Remove).collect(),
            2 | 3 => vec![Step::Write(first)],
            4 => vec![Step::Extract { last: first / 2, rows_max: 9, taken_from: first % 4 }],
            _ => vec![[Step::Freeze, Step::Finish, Step::Fail][usize::from(first) % 3]],
        };
        for step in steps {
            state = state.after(step).unwrap_or(state);
            state.path.clear();
        }

        state.check();
        let part = (Bound::Excluded(first), Bound::Included(first + 20));
        assert!(
            state
                .table
                .range_keys(part)
                .map(|key| *key)
                .eq(state.expected.range(part).map(|row| *row.0))
        );
    }
}

#[test]
#[ignore = "slow: seven minutes without --release"]
fn table_with_three_keys_behaves_like_a_map() {
    assert_eq!(search(&KEYS), 340_193);
}
