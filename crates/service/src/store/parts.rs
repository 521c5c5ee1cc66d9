//! Reads all data under a prefix with their deadlines, for an export. Unlike `pages.rs` and `elements.rs`, it
//! needs no further query for a large key, or for one whose elements expire.

use super::{
    Collections, Cursor, Direction, KeyRow, KeyStats, PAGE_BYTES, Page, Store, StoreValue,
    collection::{Name, Reader},
    counters::AdditionName,
    elements::{Element, ElementCursor},
    locks::PLACES_FROM_MS,
};
use crate::crdt::Place;
use serde::{Deserialize, Serialize};
use std::{iter, ops::Bound};

/// The bytes that a [`Part`] takes in an answer beside its key and its value, at most.
const PART_BYTES: usize = 32;

/// The bytes that the lengths of a short field and its text take in an answer.
const LENGTHS_BYTES: usize = 2;

/// Selects a page of the data under a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct PartPage {
    /// Selects only the keys with this prefix.
    pub prefix: String,
    /// The page starts after this cursor. Pass [`Parts::next`] of the previous page, or `None` at first.
    pub after: Option<PartCursor>,
}

/// The answer to a [`PartPage`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Parts {
    /// The parts, by ascending keys. A key continues on the next page only if it has filled this one alone.
    pub parts: Vec<Part>,
    /// Where the next page starts, unless this is the last one.
    pub next: Option<PartCursor>,
}

/// A text, bytes, an addition to a counter, or adjacent elements that expire together. The queue of a lock
/// has no parts. If a field has concurrent writes, each one that will show has a part, and the latest is
/// last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Part {
    /// The key.
    pub key: String,
    /// The value, or some of its elements.
    pub value: StoreValue,
    /// The time to live with which it was written, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The time at which it expires, in milliseconds since 1970. For an element of a set, it is that of
    /// the insertion which lasts longest.
    pub expires_ms: Option<u64>,
}

/// Points to the end of a page of parts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartCursor {
    key: String,
    /// The last element of the page, unless the key is complete.
    element: Option<Cursor>,
    /// How many more texts and bytes of the key may follow. Writers could otherwise replace large ones faster
    /// than the pages advance.
    values_left: u64,
}

impl Store {
    pub(super) fn parts(&self, page: &PartPage) -> Parts {
        let mut parts = Vec::new();
        let mut bytes = 0;
        let mut last_key = None;
        let mut readers = Readers::new(&self.collections);

        for (key, key_row) in self.visible_rows(page.keys(), Direction::Forward) {
            let after = page.after.as_ref().filter(|after| after.key == key);
            let mut own = KeyParts::new(&key, &key_row, after);
            let elements = self.elements_after(&key, &key_row, after, &mut readers);
            let rest = own.fill(elements, PAGE_BYTES.saturating_sub(bytes));

            // A key that does not fit begins the next page, so that a small one is never divided.
            if (rest.is_some() || bytes >= PAGE_BYTES)
                && let Some(key) = last_key
            {
                return Parts {
                    parts,
                    next: Some(PartCursor { key, element: None, values_left: 0 }),
                };
            }
            parts.append(&mut own.parts);
            if rest.is_some() {
                return Parts { parts, next: rest };
            }

            // Counting each key also limits a page that has only locks.
            bytes += own.bytes + key.len();
            last_key = Some(key);
        }
        Parts { parts, next: None }
    }

    /// Returns all that a key has after a cursor: its counter, set, map and list, and then its texts and
    /// bytes.
    fn elements_after<'a>(
        &'a self,
        key: &'a str,
        key_row: &'a KeyRow,
        after: Option<&PartCursor>,
        readers: &'a mut Readers<'_>,
    ) -> impl Iterator<Item = Element> {
        let cursor = after.and_then(|after| after.element.as_ref()).map(|cursor| &cursor.0);
        let (addition, element, rank) = match cursor {
            None => (Some(AdditionName::least()), None, None),
            Some(ElementCursor::Counter(name)) => (Some(*name), None, None),
            Some(ElementCursor::Set(_) | ElementCursor::Map(_) | ElementCursor::List(_)) => {
                (None, cursor, None)
            }
            Some(ElementCursor::Value(rank)) => (None, cursor, *rank),
        };

        let stats = key_row.stats.as_deref();
        let additions = stats.zip(addition).map(|(stats, after)| self.additions(key, stats, after));
        let elements: Box<dyn Iterator<Item = Element>> = match stats {
            None => Box::new(iter::empty()),
            Some(stats) if cursor.is_none() && self.tombstones.is_empty() => {
                Box::new(readers.elements(key, stats))
            }
            Some(stats) => {
                Box::new(self.collection_elements(key, stats, element, Direction::Forward))
            }
        };
        let values = key_row.concurrent_values(rank).filter(|value| {
            matches!(value.cursor, ElementCursor::Value(Some((time_ms, ..))) if time_ms < PLACES_FROM_MS)
        });
        additions.into_iter().flatten().chain(elements).chain(values)
    }
}

impl PartPage {
    /// Returns the keys from the start of the page to the end of its prefix.
    fn keys(&self) -> (Bound<String>, Bound<String>) {
        let after = self.after.as_ref();
        let page = Page {
            prefix: self.prefix.clone(),
            after: after.map(|after| after.key.clone()),
            limit: None,
        };
        match page.keys(Direction::Forward) {
            (Bound::Excluded(key), end) if after.is_some_and(|after| after.element.is_some()) => {
                (Bound::Included(key), end)
            }
            keys => keys,
        }
    }
}

/// Reads the elements of the consecutive keys of a page.
struct Readers<'a> {
    sets: Reader<'a, String, ()>,
    maps: Reader<'a, String, String>,
    lists: Reader<'a, Place, String>,
}

impl<'a> Readers<'a> {
    fn new(Collections { sets, maps, lists, .. }: &'a Collections) -> Self {
        Self { sets: Reader::new(sets), maps: Reader::new(maps), lists: Reader::new(lists) }
    }

    fn elements(&mut self, key: &str, stats: &KeyStats) -> impl Iterator<Item = Element> {
        let set = self.sets.rows(key, &stats.set).filter_map(Element::in_set);
        let map = self.maps.rows(key, &stats.map).filter_map(Element::in_map);
        let list = self.lists.rows(key, &stats.list).filter_map(Element::in_list);
        set.chain(map).chain(list)
    }
}

/// The parts of one key in a page.
struct KeyParts<'a> {
    key: &'a str,
    parts: Vec<Part>,
    bytes: usize,
    values_left: u64,
}

impl<'a> KeyParts<'a> {
    fn new(key: &'a str, key_row: &KeyRow, after: Option<&PartCursor>) -> Self {
        let values_left = match after {
            Some(PartCursor {
                element: Some(Cursor(ElementCursor::Value(_))),
                values_left,
                ..
            }) => *values_left,
            _ => key_row.text.ranks().count() as u64,
        };
        Self { key, parts: Vec::new(), bytes: 0, values_left }
    }

    /// Adds elements until they take `room` bytes. Returns the cursor of the last one if more follow.
    fn fill(&mut self, elements: impl Iterator<Item = Element>, room: usize) -> Option<PartCursor> {
        let mut last = None;
        for element in elements {
            let is_value = matches!(element.cursor, ElementCursor::Value(_));
            if is_value && self.values_left == 0 {
                break;
            }
            if self.bytes >= room && last.is_some() {
                return Some(PartCursor {
                    key: self.key.into(),
                    element: last,
                    values_left: self.values_left,
                });
            }

            self.values_left -= u64::from(is_value);
            last = Some(Cursor(self.push(element)));
        }
        None
    }

    /// Adds an element, after those beneath it. Returns its cursor.
    fn push(&mut self, element: Element) -> ElementCursor {
        self.bytes += element.bytes() + LENGTHS_BYTES;
        let Element { cursor, value, ttl_ms, deadline_ms: expires_ms, beneath } = element;
        let ttl_ms = expires_ms.and(ttl_ms);
        for earlier in beneath {
            self.push(earlier);
        }

        let rest = match self.parts.last_mut() {
            Some(last) if (last.ttl_ms, last.expires_ms) == (ttl_ms, expires_ms) => {
                last.value.extend(value)
            }
            _ => Some(value),
        };
        if let Some(value) = rest {
            self.bytes += self.key.len() + PART_BYTES;
            self.parts.push(Part { key: self.key.into(), value, ttl_ms, expires_ms });
        }
        cursor
    }
}
