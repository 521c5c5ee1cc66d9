//! A store of texts, counters, sets, maps and lists by key. This file has the row of each key, and
//! `collection.rs` has the rows of additions and elements.

mod collection;
mod elements;
mod requests;
#[cfg(test)]
mod tests;

pub use elements::{Cursor, ElementPage, Elements, NoCursor};
pub use requests::{PAGE_BYTES, Page, StoreAnswer, StoreOp, StoreQuery, StoreValue};

use super::data::{Data, Place, Register};
use crate::{
    protocol::{AppliedUpdate, Encoding, Order, RequestId, Service, Timestamp},
    types::{KEY_BYTES_MAX, Table, Tables},
};
use collection::{Collection, Tally};
use elements::Position;
use requests::entry_bytes;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, ops::Bound};

/// Maximum size of a key, an element of a set or the name of a field, in bytes.
const NAME_BYTES_MAX: usize = 16 << 10;

/// Maximum number of steps in a place of a list.
const PLACE_DEPTH_MAX: usize = 1_024;

const _: () = assert!(2 * (NAME_BYTES_MAX + 1) <= KEY_BYTES_MAX);
const _: () = assert!(NAME_BYTES_MAX + 1 + Place::key_bytes(PLACE_DEPTH_MAX) <= KEY_BYTES_MAX);

/// Maximum number of elements of a collection that a query reads whole.
const WHOLE_ELEMENTS_MAX: u64 = 1 << 16;

/// Maximum size of a collection that a query reads whole, in bytes. No setting allows a larger answer.
const WHOLE_BYTES_MAX: i128 = (32 << 20) + (16 << 10);

/// A map from keys to values of five kinds: text, counter, set, map and list.
///
/// An operation needs no preparation: `Add` makes a counter, `Insert` makes a set. An operation of another
/// kind replaces the value that its client had seen. Clients that write at the same time lose nothing: texts
/// are kept beside each other until a client that has seen them writes again, and all other changes merge. A
/// key whose last element or text is deleted takes no memory.
///
/// Each addition and each element has its own row in a [`Table`], so an operation does not read the other
/// elements of its key, unless it deletes or replaces them. Keys, elements of sets and names of fields can
/// have 16 KiB.
///
/// ```
/// # use chinwag::{*, services::{Store, StoreOp, StoreQuery, StoreAnswer, StoreValue}};
/// # let id = |number| RequestId::in_model(0, number);
/// # let put = |value: &str| StoreOp::Put { key: "door".into(), value: value.into() };
/// # let get = StoreQuery::Get("door".into());
/// # let values = |v: &[&str]| StoreAnswer::Values(v.iter().map(|v| StoreValue::from(*v)).collect());
/// let [nothing, ts1, ts2, both, ts3] =
///     [[0, 0], [1, 0], [0, 1], [1, 1], [2, 1]].map(Timestamp::from_iter);
///
/// let mut store = Store::default();
/// store.apply(AppliedUpdate { op: &put("open"), id: id(1), prev: &nothing, ts: &ts1, time_ms: 0 });
/// store.apply(AppliedUpdate { op: &put("shut"), id: id(2), prev: &nothing, ts: &ts2, time_ms: 0 });
/// assert_eq!(store.answer(&get), values(&["open", "shut"]));
/// store.apply(AppliedUpdate { op: &put("ajar"), id: id(3), prev: &both, ts: &ts3, time_ms: 0 });
/// assert_eq!(store.answer(&get), values(&["ajar"]));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Store {
    /// Invariant: no content is empty.
    keys: Table<String, Content>,
    collections: Collections,
}

/// The row of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Content {
    text: Register<String>,
    /// `None` if the key has no rows in collections. Boxed, because most keys have only a text.
    tallies: Option<Box<Tallies>>,
}

/// The rows of one key in each collection. It has several kinds only after concurrent operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Tallies {
    counter: Tally,
    set: Tally,
    map: Tally,
    list: Tally,
}

/// The values of all keys other than texts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Collections {
    counters: Collection<RequestId, i128>,
    sets: Collection<String, ()>,
    maps: Collection<String, String>,
    lists: Collection<Place, String>,
}

impl Service for Store {
    const NAME: &str = "kv";
    const VERSION: u32 = 3;
    const ENCODING: Encoding = Encoding::Compact;
    type Op = StoreOp;
    type Query = StoreQuery;
    type Answer = StoreAnswer;

    /// Accepts every removal, because removing a name that is too long changes nothing.
    fn validate(op: &StoreOp) -> Result<(), String> {
        if op.is_removal() {
            return Ok(());
        }
        check_name("key", op.key())?;
        match op {
            StoreOp::Insert { element, .. } => check_name("element", element),
            StoreOp::SetField { field, .. } => check_name("name of the field", field),
            StoreOp::PushBetween { after, before, .. } => {
                after.iter().chain(before).try_for_each(|place| check_neighbour(place))
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        let key = update.op.key();
        let content = match update.op {
            StoreOp::Unexpected(_) => None,
            op if op.is_removal() => self.keys.get_mut(key),
            _ => Some(self.keys.or_default(key.to_owned())),
        };
        let Some(content) = content else { return };
        content.apply(update, &mut self.collections);
        if content.text.is_empty() && content.tallies.is_none() {
            self.keys.remove(key);
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        let Collections { counters, sets, maps, lists } = &mut self.collections;
        match update.op {
            StoreOp::Put { key, .. } | StoreOp::CompareAndSet { key, .. } => {
                // The key is missing if an update that covers the first timestamp has deleted it.
                if let Some(content) = self.keys.get_mut(key) {
                    content.text.merge_duplicate(update.id, update.ts);
                }
            }
            StoreOp::Add { key, .. } => counters.merge_duplicate(update, key, &update.id),
            StoreOp::Insert { key, element } => sets.merge_duplicate(update, key, element),
            StoreOp::SetField { key, field, .. } => maps.merge_duplicate(update, key, field),
            StoreOp::Push { key, .. } | StoreOp::PushBetween { key, .. } => {
                let (first, next) = first_place(update);
                for place in lists.run(key, &first, next, update.id) {
                    lists.merge_duplicate(update, key, &place);
                }
            }
            StoreOp::Delete(_)
            | StoreOp::Remove { .. }
            | StoreOp::DeleteField { .. }
            | StoreOp::Pull { .. }
            | StoreOp::Unexpected(_) => {}
        }
    }

    fn tables(&mut self, tables: &mut Tables<'_>) {
        let Collections { counters, sets, maps, lists } = &mut self.collections;
        tables.add("keys", &mut self.keys);
        counters.add_to(tables, "counters");
        sets.add_to(tables, "sets");
        maps.add_to(tables, "maps");
        lists.add_to(tables, "lists");
    }

    /// A name that is too long cannot be stored, so its removal would only fill the log.
    fn frees_space(op: &StoreOp) -> bool {
        let name = match op {
            StoreOp::Remove { element: name, .. } | StoreOp::DeleteField { field: name, .. } => {
                name
            }
            _ => op.key(),
        };
        op.is_removal() && op.key().len().max(name.len()) <= NAME_BYTES_MAX
    }

    /// The store has no tombstones for `settled`, so it needs no copy.
    fn comparable(&self, _: &Timestamp) -> Option<impl Serialize> {
        Some(self)
    }

    fn concerns(op: &StoreOp, query: &StoreQuery) -> Option<bool> {
        match query {
            _ if matches!(op, StoreOp::Unexpected(_)) => Some(false),
            StoreQuery::Get(key)
            | StoreQuery::Elements(ElementPage { key, .. })
            | StoreQuery::Element { key, .. } => Some(op.key() == key),
            StoreQuery::Keys(page) | StoreQuery::Entries(page) => {
                let Page { prefix, after, .. } = page;
                let is_listed = op.key().starts_with(prefix)
                    && after.as_ref().is_none_or(|after| op.key() > after.as_str());
                // Comparing answers would miss the keys after the first page.
                Some(is_listed)
            }
        }
    }

    fn key_of_update(op: &StoreOp) -> &str {
        op.key()
    }

    fn prefix_of_query(query: &StoreQuery) -> &str {
        match query {
            StoreQuery::Get(key)
            | StoreQuery::Elements(ElementPage { key, .. })
            | StoreQuery::Element { key, .. } => key,
            StoreQuery::Keys(page) | StoreQuery::Entries(page) => &page.prefix,
        }
    }

    fn is_store() -> bool {
        true
    }

    fn shortened(answer: &StoreAnswer) -> Option<StoreAnswer> {
        match answer {
            StoreAnswer::Values(values) => {
                let shortened = |value: &StoreValue| match value.elements() {
                    Some(_) => StoreValue::TooLarge(value.bytes() as u64),
                    None => value.clone(),
                };
                let has_elements = values.iter().any(|value| value.elements().is_some());
                has_elements.then(|| StoreAnswer::Values(values.iter().map(shortened).collect()))
            }
            StoreAnswer::Entries(entries) => {
                // A large entry always ends its page.
                let (last, others) = entries.split_last()?;
                let bytes = entry_bytes(last) - last.0.len();
                let mark = (last.0.clone(), vec![StoreValue::TooLarge(bytes as u64)]);
                Some(StoreAnswer::Entries([others, &[mark]].concat()))
            }
            StoreAnswer::Keys(_) | StoreAnswer::Elements(_) => None,
        }
    }

    fn order(op: &StoreOp) -> Order {
        match op {
            StoreOp::CompareAndSet { .. } | StoreOp::Unexpected(_) => Order::Forced,
            _ => Order::Causal,
        }
    }

    fn decide(&self, so_far: &[StoreOp], op: &StoreOp) -> StoreOp {
        let StoreOp::CompareAndSet { key, expected, .. } = op else { return op.clone() };
        let last = so_far.iter().rev().find_map(|earlier| match earlier {
            StoreOp::CompareAndSet { key: same, value, .. } if same == key => Some(value),
            _ => None,
        });
        let is_expected = match last {
            Some(value) => value == expected,
            None => self.keys.get(key).map_or(expected.is_none(), |content| {
                content.tallies.is_none() && content.text.values().eq(expected)
            }),
        };
        if is_expected { op.clone() } else { StoreOp::Unexpected(key.clone()) }
    }

    fn refusal(decided: &StoreOp) -> Option<String> {
        let StoreOp::Unexpected(key) = decided else { return None };
        Some(format!("key {key:?} does not match the condition: query it for its current state"))
    }

    fn fence() -> Option<StoreOp> {
        Some(StoreOp::Unexpected(String::new()))
    }

    fn answer(&self, query: &StoreQuery) -> StoreAnswer {
        match query {
            StoreQuery::Get(key) => {
                let values = self.keys.get(key).map(|content| self.values(key, &content));
                StoreAnswer::Values(values.unwrap_or_default())
            }
            StoreQuery::Keys(page) => {
                let keys = self.keys.range_keys(page.keys()).map(Cow::into_owned);
                let keys = keys.take_while(|key| key.starts_with(&page.prefix));
                StoreAnswer::Keys(page.take(keys, String::len))
            }
            StoreQuery::Entries(page) => {
                let rows = self.keys.range(page.keys());
                let rows = rows.take_while(|(key, _)| key.starts_with(&page.prefix));
                let entries = rows.map(|(key, row)| (key.to_string(), self.values(&key, &row)));
                StoreAnswer::Entries(page.take(entries, entry_bytes))
            }
            StoreQuery::Elements(page) => StoreAnswer::Elements(self.elements(page)),
            StoreQuery::Element { key, name } => {
                let Collections { sets, maps, .. } = &self.collections;
                let element = sets.get(key, name).map(|()| StoreValue::Set(vec![name.clone()]));
                let field = maps.get(key, name).map(|text| [(name.clone(), text)].into());
                StoreAnswer::Values(element.into_iter().chain(field.map(StoreValue::Map)).collect())
            }
        }
    }
}

impl Page {
    /// Returns the range in which the page begins. It ignores `after` if that is before the prefix.
    fn keys(&self) -> (Bound<String>, Bound<String>) {
        let start = match &self.after {
            Some(after) if *after >= self.prefix => Bound::Excluded(after.clone()),
            _ => Bound::Included(self.prefix.clone()),
        };
        (start, Bound::Unbounded)
    }

    /// Returns the first entries, up to the limit or to the one that fills the page.
    fn take<T>(&self, entries: impl Iterator<Item = T>, size: impl Fn(&T) -> usize) -> Vec<T> {
        let mut bytes = 0;
        let mut page = Vec::new();
        for entry in entries.take(self.limit.map_or(usize::MAX, |limit| limit as usize)) {
            bytes += size(&entry);
            page.push(entry);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        page
    }
}

impl StoreOp {
    fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::Delete(_) | Self::Remove { .. } | Self::DeleteField { .. } | Self::Pull { .. }
        )
    }
}

impl Store {
    fn values(&self, key: &str, content: &Content) -> Vec<StoreValue> {
        let texts = content.text.values().cloned().map(StoreValue::Text);
        let Some(tallies) = &content.tallies else { return texts.collect() };
        let Tallies { counter, set, map, list } = &**tallies;
        let Collections { sets, maps, lists, .. } = &self.collections;
        let elements = || sets.after(key, set, None).map(|(element, ())| element);
        let kinds = [
            (counter.rows > 0).then_some(StoreValue::Counter(counter.total)),
            whole(set, || StoreValue::Set(elements().collect())),
            whole(map, || StoreValue::Map(maps.after(key, map, None).collect())),
            whole(list, || StoreValue::List(lists.after(key, list, None).collect())),
        ];
        kinds.into_iter().flatten().chain(texts).collect()
    }

    fn elements(&self, ElementPage { key, after, limit }: &ElementPage) -> Elements {
        let tallies = self.keys.get(key).and_then(|content| content.tallies.clone());
        let Tallies { set, map, list, .. } = &*tallies.unwrap_or_default();
        let Collections { sets, maps, lists, .. } = &self.collections;
        // `None` skips a kind, and `Some(None)` reads it from its beginning.
        let (in_set, in_map, in_list) = match after.as_ref().map(|cursor| &cursor.0) {
            None => (Some(None), Some(None), None),
            Some(Position::Set(element)) => (Some(Some(element)), Some(None), None),
            Some(Position::Map(field)) => (None, Some(Some(field)), None),
            Some(Position::List(place)) => (None, None, Some(place)),
        };
        let elements = in_set.into_iter().flat_map(|after| sets.after(key, set, after));
        let fields = in_map.into_iter().flat_map(|after| maps.after(key, map, after));
        let items = lists.after(key, list, in_list);
        let all = elements
            .map(|(element, ())| (Position::Set(element), String::new()))
            .chain(fields.map(|(field, text)| (Position::Map(field), text)))
            .chain(items.map(|(place, text)| (Position::List(place), text)));
        Elements::take(all, *limit, set.rows + map.rows + list.rows)
    }
}

impl Content {
    fn apply(&mut self, update: AppliedUpdate<'_, StoreOp>, collections: &mut Collections) {
        match update.op {
            StoreOp::Put { value, .. } | StoreOp::CompareAndSet { value: Some(value), .. } => {
                self.clear(update, collections);
                self.text.set(update, value.clone());
            }
            StoreOp::Delete(_) | StoreOp::CompareAndSet { value: None, .. } => {
                self.clear(update, collections);
            }
            StoreOp::Unexpected(_) => {}
            StoreOp::Add { key, amount } => {
                let tally = self.only(update, collections, |tallies| &mut tallies.counter);
                let sum = |earlier: Option<&i128>| earlier.unwrap_or(&0) + i128::from(*amount);
                collections.counters.write(update, key, tally, &update.id, sum);
            }
            StoreOp::Insert { key, element } => {
                let tally = self.only(update, collections, |tallies| &mut tallies.set);
                collections.sets.write(update, key, tally, element, |_| ());
            }
            StoreOp::SetField { key, field, value } => {
                let tally = self.only(update, collections, |tallies| &mut tallies.map);
                collections.maps.write(update, key, tally, field, |_| value.clone());
            }
            StoreOp::Push { key, value } | StoreOp::PushBetween { key, value, .. } => {
                let tally = self.only(update, collections, |tallies| &mut tallies.list);
                let (first, next) = first_place(update);
                let last = collections.lists.run(key, &first, next, update.id).pop();
                let place = last.map_or(first, |last| Place::between(Some(&last), next, update.id));
                collections.lists.write(update, key, tally, &place, |_| value.clone());
            }
            StoreOp::Remove { key, element } => {
                let Some(tallies) = &mut self.tallies else { return };
                collections.sets.remove(update, key, &mut tallies.set, element);
            }
            StoreOp::DeleteField { key, field } => {
                let Some(tallies) = &mut self.tallies else { return };
                collections.maps.remove(update, key, &mut tallies.map, field);
            }
            StoreOp::Pull { key, place } => {
                let Some(tallies) = &mut self.tallies else { return };
                collections.lists.remove(update, key, &mut tallies.list, place);
            }
        }
        self.tallies.take_if(|tallies| **tallies == Tallies::default());
    }

    /// Removes the values that the client had seen. It reads no collection whose tally is zero.
    fn clear(&mut self, update: AppliedUpdate<'_, StoreOp>, collections: &mut Collections) {
        self.text.clear(update);
        let Some(tallies) = &mut self.tallies else { return };
        let key = update.op.key();
        collections.counters.clear(update, key, &mut tallies.counter);
        collections.sets.clear(update, key, &mut tallies.set);
        collections.maps.clear(update, key, &mut tallies.map);
        collections.lists.clear(update, key, &mut tallies.list);
    }

    /// Returns the tally of one kind for writing. Removes the values of other kinds that the client had seen.
    fn only(
        &mut self,
        update: AppliedUpdate<'_, StoreOp>,
        collections: &mut Collections,
        kind: fn(&mut Tallies) -> &mut Tally,
    ) -> &mut Tally {
        let kept = self.tallies.as_mut().map(|tallies| std::mem::take(kind(tallies)));
        self.clear(update, collections);
        let tally = kind(self.tallies.get_or_insert_default());
        *tally = kept.unwrap_or_default();
        tally
    }
}

/// Returns the place for the first element that an update pushes, and the place of the element behind it.
fn first_place(update: AppliedUpdate<'_, StoreOp>) -> (Place, Option<&Place>) {
    let StoreOp::PushBetween { after, before, .. } = update.op else {
        return (Place::end(update), None);
    };
    (Place::between(after.as_deref(), before.as_deref(), update.id), before.as_deref())
}

/// Reads a collection, unless it is empty or too large for one answer.
fn whole(tally: &Tally, read: impl FnOnce() -> StoreValue) -> Option<StoreValue> {
    if tally.rows > WHOLE_ELEMENTS_MAX || tally.total > WHOLE_BYTES_MAX {
        return Some(StoreValue::TooLarge(tally.total as u64));
    }
    (tally.rows > 0).then(read)
}

fn check_name(role: &str, name: &str) -> Result<(), String> {
    let bytes = name.len();
    if bytes <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "the {role} has {bytes} bytes, and the store allows {NAME_BYTES_MAX}: use a shorter one"
    ))
}

fn check_neighbour(place: &Place) -> Result<(), String> {
    let depth = place.depth();
    if depth < PLACE_DEPTH_MAX {
        return Ok(());
    }
    Err(format!(
        "the place of a neighbour has {depth} steps, and the store allows fewer than {PLACE_DEPTH_MAX}: \
         insert elsewhere, or write the list again"
    ))
}
