//! A store of texts, counters, sets, maps and lists by key.

mod requests;

use requests::entry_bytes;
pub use requests::{PAGE_BYTES, Page, StoreAnswer, StoreOp, StoreQuery, StoreValue};

use super::data::{Data, List, Map, Place, Register, Set, Sum};
use crate::protocol::{AppliedUpdate, Encoding, Order, Service, Timestamp};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Bound};

/// A map from keys to values of five kinds: text, counter, set, map and list.
///
/// An operation needs no preparation: `Add` makes a counter, `Insert` makes a set. An operation of another
/// kind replaces the value that its client had seen. Clients that write at the same time lose nothing: texts
/// are kept beside each other until a client that has seen them writes again, and all other changes merge. A
/// key whose last element or text is deleted takes no memory.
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
/// store.apply(AppliedUpdate { op: &put("open"), id: id(1), prev: &nothing, ts: &ts1 });
/// store.apply(AppliedUpdate { op: &put("shut"), id: id(2), prev: &nothing, ts: &ts2 });
/// assert_eq!(store.answer(&get), values(&["open", "shut"]));
/// store.apply(AppliedUpdate { op: &put("ajar"), id: id(3), prev: &both, ts: &ts3 });
/// assert_eq!(store.answer(&get), values(&["ajar"]));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Store {
    /// Invariant: no content is empty.
    keys: BTreeMap<String, Content>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Content {
    text: Register<String>,
    /// The values of other kinds. They are boxed to save memory, because most keys have only a text.
    other: Option<Box<Other>>,
}

/// The values of a key other than texts. It has several only after concurrent operations of different kinds.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Other {
    counter: Sum,
    set: Set<String>,
    map: Map<String, Register<String>>,
    list: List<String>,
}

crate::impl_data!(Other { counter, set, map, list });

impl Service for Store {
    const NAME: &str = "kv";
    const VERSION: u32 = 2;
    const ENCODING: Encoding = Encoding::Compact;
    type Op = StoreOp;
    type Query = StoreQuery;
    type Answer = StoreAnswer;

    fn apply(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        let key = update.op.key();
        if !self.keys.contains_key(key) {
            self.keys.insert(key.to_owned(), Content::default());
        }
        let content = self.keys.get_mut(key).expect("it was inserted");
        content.apply(update);
        if content.text.is_empty() && content.other.is_none() {
            self.keys.remove(key);
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        // The key is missing if an update that covers the first timestamp has deleted it.
        let Some(content) = self.keys.get_mut(update.op.key()) else { return };
        content.text.merge_duplicate(update.id, update.ts);
        if let Some(other) = &mut content.other {
            other.merge_duplicate(update.id, update.ts);
        }
    }

    /// The store has no tombstones for `settled`, so it needs no copy.
    fn comparable(&self, _: &Timestamp) -> Option<impl Serialize> {
        Some(self)
    }

    fn concerns(op: &StoreOp, query: &StoreQuery) -> Option<bool> {
        match query {
            _ if matches!(op, StoreOp::Unexpected(_)) => Some(false),
            StoreQuery::Get(key) => Some(op.key() == key),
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
            StoreQuery::Get(key) => key,
            StoreQuery::Keys(page) | StoreQuery::Entries(page) => &page.prefix,
        }
    }

    fn is_store() -> bool {
        true
    }

    fn shortened(answer: &StoreAnswer) -> Option<StoreAnswer> {
        let StoreAnswer::Entries(entries) = answer else { return None };
        // A large entry always ends its page.
        let (last, others) = entries.split_last()?;
        let bytes = entry_bytes(last) - last.0.len();
        let mark = (last.0.clone(), vec![StoreValue::TooLarge(bytes as u64)]);
        Some(StoreAnswer::Entries([others, &[mark]].concat()))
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
            None => {
                let values = self.keys.get(key).map(Content::values).unwrap_or_default();
                values.iter().eq(&expected.clone().map(StoreValue::Text))
            }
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
                StoreAnswer::Values(self.keys.get(key).map(Content::values).unwrap_or_default())
            }
            StoreQuery::Keys(page) => {
                StoreAnswer::Keys(self.page(page, |key, _| key.clone(), String::len))
            }
            StoreQuery::Entries(page) => {
                let entry = |key: &String, content: &Content| (key.clone(), content.values());
                StoreAnswer::Entries(self.page(page, entry, entry_bytes))
            }
        }
    }
}

impl Store {
    fn page<T>(
        &self,
        Page { prefix, after, limit }: &Page,
        entry: impl Fn(&String, &Content) -> T,
        size: impl Fn(&T) -> usize,
    ) -> Vec<T> {
        // Ignore `after` if it is before the prefix.
        let start = match after {
            Some(after) if after >= prefix => Bound::Excluded(after.as_str()),
            _ => Bound::Included(prefix.as_str()),
        };
        let entries = self.keys.range::<str, _>((start, Bound::Unbounded));
        let entries = entries.take_while(|(key, _)| key.starts_with(prefix));
        let limit = limit.map_or(usize::MAX, |limit| limit as usize);
        let mut bytes = 0;
        let mut page = Vec::new();
        for (key, content) in entries.take(limit) {
            let next = entry(key, content);
            bytes += size(&next);
            page.push(next);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        page
    }
}

impl Content {
    fn apply(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        match update.op {
            StoreOp::Put { value, .. } => {
                self.clear(update);
                self.text.set(update, value.clone());
            }
            StoreOp::Delete(_) => self.clear(update),
            StoreOp::CompareAndSet { value, .. } => {
                self.clear(update);
                for value in value.iter() {
                    self.text.set(update, value.clone());
                }
            }
            StoreOp::Unexpected(_) => {}
            StoreOp::Add { amount, .. } => {
                self.only(update, |other| &mut other.counter).add(update, *amount);
            }
            StoreOp::Insert { element, .. } => {
                self.only(update, |other| &mut other.set).entry(update, element.clone());
            }
            StoreOp::Remove { element, .. } => {
                if let Some(other) = &mut self.other {
                    other.set.remove(update, element);
                }
            }
            StoreOp::SetField { field, value, .. } => {
                let map = self.only(update, |other| &mut other.map);
                map.entry(update, field.clone()).set(update, value.clone());
            }
            StoreOp::DeleteField { field, .. } => {
                if let Some(other) = &mut self.other {
                    other.map.remove(update, field);
                }
            }
            StoreOp::Push { value, .. } => {
                self.only(update, |other| &mut other.list).push(update, value.clone());
            }
            StoreOp::PushBetween { value, after, before, .. } => {
                let list = self.only(update, |other| &mut other.list);
                list.insert(update, after.as_deref(), before.as_deref(), value.clone());
            }
            StoreOp::Pull { place, .. } => {
                if let Some(other) = &mut self.other {
                    other.list.remove(update, place);
                }
            }
        }
        self.other.take_if(|other| other.is_empty());
    }

    fn clear(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        self.text.clear(update);
        if let Some(other) = &mut self.other {
            other.clear(update);
        }
    }

    /// Returns the part of one kind for writing. Removes the values of other kinds that the client had seen.
    fn only<T: Data>(
        &mut self,
        update: AppliedUpdate<'_, StoreOp>,
        kind: fn(&mut Other) -> &mut T,
    ) -> &mut T {
        let kept = self.other.as_mut().map(|other| std::mem::take(kind(other)));
        self.clear(update);
        let part = kind(self.other.get_or_insert_default());
        *part = kept.unwrap_or_default();
        part
    }

    fn values(&self) -> Vec<StoreValue> {
        let other = self.other.iter().flat_map(|other| other.values());
        let texts = self.text.values().cloned().map(StoreValue::Text);
        other.chain(texts).collect()
    }
}

impl Other {
    fn values(&self) -> impl Iterator<Item = StoreValue> {
        let Self { counter, set, map, list } = self;
        let field = |(name, text): (&String, &Register<String>)| {
            Some((name.clone(), text.latest()?.clone()))
        };
        let item = |(place, text): (&Place, &Register<String>)| {
            Some((place.clone(), text.latest()?.clone()))
        };
        let kinds = [
            (!counter.is_empty()).then(|| StoreValue::Counter(counter.get())),
            (!set.is_empty()).then(|| {
                StoreValue::Set(set.iter().map(|(element, ())| element.clone()).collect())
            }),
            (!map.is_empty()).then(|| StoreValue::Map(map.iter().filter_map(field).collect())),
            (!list.is_empty()).then(|| StoreValue::List(list.iter().filter_map(item).collect())),
        ];
        kinds.into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{ClientId, RequestId, Serial};

    #[test]
    fn long_list_of_keys_comes_in_pages() {
        let mut store = Store::default();
        let nothing = Timestamp::zero(1);
        let key = |number| format!("{}{number:05}", if number < 9_000 { "a" } else { "b" });
        for number in 0..10_000 {
            let serial = Serial { incarnation: 0, number };
            let id = RequestId { front_end: ClientId(0), serial };
            let op = StoreOp::Put { key: key(number), value: String::new() };
            let ts = Timestamp::from_iter([number + 1]);
            store.apply(AppliedUpdate { op: &op, id, prev: &nothing, ts: &ts });
        }

        let pages = |query: fn(Page) -> StoreQuery, limit| {
            let mut next = Some(query(Page { prefix: "a".into(), after: None, limit }));
            std::iter::from_fn(|| {
                let query = next.take()?;
                let answer = store.answer(&query);
                next = query.next_page(&answer);
                Some(match answer {
                    StoreAnswer::Keys(keys) => keys,
                    StoreAnswer::Entries(entries) => {
                        entries.into_iter().map(|(key, _)| key).collect()
                    }
                    StoreAnswer::Values(_) => panic!("{answer:?}"),
                })
            })
            .collect::<Vec<_>>()
        };
        for query in [StoreQuery::Keys, StoreQuery::Entries] {
            for (limit, pages_needed, count) in
                [(None, 2, 9_000), (Some(7_000), 2, 7_000), (Some(3), 1, 3)]
            {
                let found = pages(query, limit);
                assert_eq!(found.len(), pages_needed);
                assert_eq!(found.concat(), (0..count).map(key).collect::<Vec<_>>());
            }
        }
    }
}
