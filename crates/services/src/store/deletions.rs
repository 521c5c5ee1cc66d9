//! Deletions of any size. An update frees the first rows itself, and leaves a *mark* for the others. Reads
//! leave out the changes that a mark hides, and later steps free them.
//!
//! A mark needs only the dependencies of its update. They cover no change that is applied later, so it makes
//! no difference when a row is freed, and writes need not look at the marks.

use super::{
    Collections, Content, Kind, Store, Tallies, collection::Name, counters::AdditionName,
    zones::Deleted,
};
use crate::data::{Data, Place, Register};
use chinwag_proto::{Datum, RequestId, Timestamp};
use serde::{Deserialize, Serialize, Serializer};
use std::{borrow::Cow, collections::BTreeMap, ops::Bound};

/// Maximum number of keys and prefixes with marks. Beyond it, a deletion frees all of its rows at once.
pub(super) const MARKS_MAX: usize = 16 << 10;

/// A row counts as one more for each this many bytes, because a step must read it.
const BYTES_PER_ROW: usize = 4 << 10;

/// The deletions whose rows are not all freed.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Marks {
    /// By prefix, each with the next key to free.
    prefixes: BTreeMap<String, Vec<Mark<String>>>,
    /// The deletions of the collections of one key.
    keys: BTreeMap<String, Vec<Mark<NextRows>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Mark<T> {
    /// The dependencies of the deletion.
    seen: Timestamp,
    next: T,
}

/// The next row to free in each collection of a key. `None` if there is none, or if the update keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct NextRows {
    counter: Option<AdditionName>,
    set: Option<String>,
    map: Option<String>,
    list: Option<Place>,
}

/// The work that a step may still do.
pub(super) struct Budget {
    rows: usize,
    /// The update whose own earlier changes are deleted too. No mark can tell these from its later ones, so
    /// such a step has no limit.
    own: Option<RequestId>,
}

/// The content of a store without its deleted rows, in which replicas with the same updates agree.
pub(super) struct Visible<'a>(pub &'a Store);

impl Store {
    /// Returns the budget for each of this number of changes in the update `id`.
    pub(super) fn budget(&self, id: RequestId, changes: usize) -> Budget {
        // A service that contains the store can apply several operations with one update.
        let own = self.last_update.filter(|last| *last == id);
        if own.is_some() || self.marks.prefixes.len() + self.marks.keys.len() >= MARKS_MAX {
            return Budget { rows: usize::MAX, own };
        }
        // The least budget frees small collections, so that a batch leaves few marks.
        Budget { rows: (self.limits.step_rows / changes).max(self.limits.step_rows / 64), own }
    }

    /// Deletes the changes that `seen` covers in all keys with this prefix.
    pub(super) fn delete_prefix(&mut self, prefix: &str, seen: &Timestamp, budget: &mut Budget) {
        self.free_prefix(prefix, Mark { seen: seen.clone(), next: prefix.into() }, budget);
    }

    /// Deletes the changes that `seen` covers in the collections of a key, except for one kind.
    pub(super) fn delete_collections(
        &mut self,
        key: &str,
        seen: &Timestamp,
        kept: Kind,
        budget: &mut Budget,
    ) {
        let next = NextRows {
            counter: (kept != Kind::Counter).then(Name::least),
            set: (kept != Kind::Set).then(Name::least),
            map: (kept != Kind::Map).then(Name::least),
            list: (kept != Kind::List).then(Name::least),
        };
        self.free_collections(key, Mark { seen: seen.clone(), next }, budget);
    }

    /// Frees the next rows of one mark. Returns whether there was a mark.
    pub(super) fn free_some_rows(&mut self) -> bool {
        let budget = &mut Budget { rows: self.limits.step_rows.max(1), own: None };
        if let Some((key, mark)) = take_mark(&mut self.marks.keys) {
            self.free_collections(&key, mark, budget);
        } else if let Some((prefix, mark)) = take_mark(&mut self.marks.prefixes) {
            self.free_prefix(&prefix, mark, budget);
        } else {
            return false;
        }
        true
    }

    /// Returns the row of a key, as far as no mark hides it.
    pub(super) fn content(&self, key: &str) -> Option<Cow<'_, Content>> {
        self.visible(key, self.keys.rows.get(key)?)
    }

    /// Returns the keys in a range, each with its [`Store::content`].
    pub(super) fn contents(
        &self,
        keys: (Bound<String>, Bound<String>),
    ) -> impl Iterator<Item = (String, Cow<'_, Content>)> {
        let deleted = |key: &String| {
            let marks = self.marks.of_prefixes(key);
            marks.map(|(prefix, seen)| Deleted { seen, end: end_of_prefix(prefix) }).collect()
        };
        self.keys.search(keys, deleted, |key, row| self.visible(key, row))
    }

    fn visible<'a>(&self, key: &str, row: Cow<'a, Content>) -> Option<Cow<'a, Content>> {
        let hidden = self.marks.of(key, Kind::Whole);
        if hidden.is_empty() && !self.marks.keys.contains_key(key) {
            return Some(row);
        }
        let mut content = row.into_owned();
        hidden.iter().for_each(|seen| content.text.forget(seen));
        if let Some(tallies) = &mut content.tallies {
            let Collections { counters, sets, maps, lists } = &self.collections;
            let Tallies { counter, folded, set, map, list } = &mut **tallies;
            hidden.iter().for_each(|seen| folded.forget(seen));
            counters.recount(key, counter, self.marks.of(key, Kind::Counter));
            sets.recount(key, set, self.marks.of(key, Kind::Set));
            maps.recount(key, map, self.marks.of(key, Kind::Map));
            lists.recount(key, list, self.marks.of(key, Kind::List));
        }
        content.drop_empty_tallies();
        (!content.is_empty()).then_some(Cow::Owned(content))
    }

    fn free_prefix(&mut self, prefix: &str, mut mark: Mark<String>, budget: &mut Budget) {
        let end = end_of_prefix(prefix).map_or(Bound::Unbounded, Bound::Excluded);
        let range = (Bound::Included(mark.next.clone()), end);
        let keys = self.keys.rows.range_keys(range.clone()).map(Cow::into_owned);
        let keys: Vec<_> = keys.take(budget.rows.saturating_add(1)).collect();
        for key in keys {
            if !budget.take_row(key.len()) {
                mark.next = key;
                add_mark(&mut self.marks.prefixes, prefix, mark);
                // This search lets the table note the freed range, which each listing would pass otherwise.
                self.keys.rows.range_keys(range).next();
                return;
            }
            self.delete_collections(&key, &mark.seen, Kind::Whole, budget);
            self.change(&key, |content, _| {
                budget.charge(content.text.values().map(|timed| timed.value.len()).sum());
                budget.delete(&mut content.text, &mark.seen);
            });
        }
    }

    fn free_collections(&mut self, key: &str, mut mark: Mark<NextRows>, budget: &mut Budget) {
        let Mark { seen, next } = &mut mark;
        let mut rest = NextRows::default();
        self.change(key, |content, Collections { counters, sets, maps, lists }| {
            let Some(tallies) = &mut content.tallies else { return };
            if next.counter.is_some() {
                tallies.folded.forget(seen);
            }
            rest = NextRows {
                counter: counters.free(
                    key,
                    &mut tallies.counter,
                    seen,
                    next.counter.take(),
                    budget,
                ),
                set: sets.free(key, &mut tallies.set, seen, next.set.take(), budget),
                map: maps.free(key, &mut tallies.map, seen, next.map.take(), budget),
                list: lists.free(key, &mut tallies.list, seen, next.list.take(), budget),
            };
        });
        if rest != NextRows::default() {
            add_mark(&mut self.marks.keys, key, Mark { next: rest, ..mark });
        }
    }
}

impl Marks {
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.keys.is_empty()
    }

    /// Returns the dependencies of the deletions that hide changes of this kind in a key.
    pub fn of<'a>(&'a self, key: &str, kind: Kind) -> Vec<&'a Timestamp> {
        let is_left = |Mark { next, .. }: &&Mark<NextRows>| match kind {
            Kind::Whole => false,
            Kind::Counter => next.counter.is_some(),
            Kind::Set => next.set.is_some(),
            Kind::Map => next.map.is_some(),
            Kind::List => next.list.is_some(),
        };
        let own = self.keys.get(key).into_iter().flatten().filter(is_left).map(|mark| &mark.seen);
        own.chain(self.of_prefixes(key).map(|(_, seen)| seen)).collect()
    }

    /// Returns the marked prefixes of a key, each with the dependencies of a deletion.
    fn of_prefixes<'a>(&'a self, key: &str) -> impl Iterator<Item = (&'a str, &'a Timestamp)> {
        let mut found = Vec::new();
        let mut last = Bound::Included(key);
        while let Some((prefix, marks)) =
            self.prefixes.range::<str, _>((Bound::Unbounded, last)).next_back()
        {
            if key.starts_with(prefix) {
                found.extend(marks.iter().map(|mark| (prefix.as_str(), &mark.seen)));
                last = Bound::Excluded(prefix);
            } else {
                // A shorter prefix of the key is also one of this text.
                let common = key.bytes().zip(prefix.bytes()).take_while(|(a, b)| a == b).count();
                last = Bound::Included(&key[..key.floor_char_boundary(common)]);
            }
        }
        found.into_iter()
    }
}

impl Budget {
    /// Returns whether the step may read a further row, and counts it with its size in bytes.
    pub fn take_row(&mut self, bytes: usize) -> bool {
        let Some(rest) = self.rows.checked_sub(1) else { return false };
        self.rows = rest;
        self.charge(bytes);
        true
    }

    /// Returns whether [`Budget::delete`] would change a row.
    pub fn concerns<T: Datum>(&self, row: &Register<T>, seen: &Timestamp) -> bool {
        row.has_change_seen_by(seen) || self.own.is_some_and(|id| row.has_change_of(id))
    }

    /// Deletes the changes of a row that `seen` covers.
    pub fn delete<T: Datum>(&self, row: &mut Register<T>, seen: &Timestamp) {
        if let Some(id) = self.own {
            row.merge_duplicate(id, seen);
        }
        row.forget(seen);
    }

    fn charge(&mut self, bytes: usize) {
        self.rows = self.rows.saturating_sub(bytes / BYTES_PER_ROW);
    }
}

/// An arbitrary total order, for sorting only.
impl<T: Ord> Ord for Mark<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.seen.total_cmp(&other.seen).then_with(|| self.next.cmp(&other.next))
    }
}

impl<T: Ord> PartialOrd for Mark<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Writes a map from each key to its row and the rows of its collections.
impl Serialize for Visible<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Store { collections: Collections { counters, sets, maps, lists }, marks, .. } = self.0;
        let entries =
            self.0.contents((Bound::Unbounded, Bound::Unbounded)).map(|(key, content)| {
                let rows = content.tallies.as_ref().map(|tallies| {
                    (
                        counters.serialized(&key, &tallies.counter, marks.of(&key, Kind::Counter)),
                        sets.serialized(&key, &tallies.set, marks.of(&key, Kind::Set)),
                        maps.serialized(&key, &tallies.map, marks.of(&key, Kind::Map)),
                        lists.serialized(&key, &tallies.list, marks.of(&key, Kind::List)),
                    )
                });
                (key, (content, rows))
            });
        serializer.collect_map(entries)
    }
}

/// Returns the least text after all those with this prefix, if there is one.
pub(super) fn end_of_prefix(prefix: &str) -> Option<String> {
    let mut end = prefix.trim_end_matches(char::MAX).to_owned();
    let next = (end.pop()?..=char::MAX).nth(1)?;
    end.push(next);
    Some(end)
}

/// Adds a mark. It replaces each one that hides no further change, so a repeated deletion takes no space.
fn add_mark<T: Rest>(marks: &mut BTreeMap<String, Vec<Mark<T>>>, name: &str, mark: Mark<T>) {
    let marks = marks.entry(name.into()).or_default();
    marks.retain(|old| !(mark.seen.covers(&old.seen) && mark.next.includes(&old.next)));
    marks.push(mark);
}

fn take_mark<T>(marks: &mut BTreeMap<String, Vec<Mark<T>>>) -> Option<(String, Mark<T>)> {
    let mut first = marks.first_entry()?;
    let mark = first.get_mut().pop()?;
    let name = if first.get().is_empty() { first.remove_entry().0 } else { first.key().clone() };
    Some((name, mark))
}

/// The rows that a deletion has still to free.
trait Rest {
    /// Returns whether these rows include the others.
    fn includes(&self, other: &Self) -> bool;
}

impl Rest for String {
    fn includes(&self, other: &Self) -> bool {
        self <= other
    }
}

impl Rest for NextRows {
    fn includes(&self, other: &Self) -> bool {
        fn includes<N: Ord>(own: &Option<N>, other: &Option<N>) -> bool {
            other.is_none() || own.is_some() && own <= other
        }
        includes(&self.counter, &other.counter)
            && includes(&self.set, &other.set)
            && includes(&self.map, &other.map)
            && includes(&self.list, &other.list)
    }
}
