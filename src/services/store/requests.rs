//! The operations, queries and answers of the store.

use super::{ElementPage, Elements};
use crate::services::data::Place;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An update of a [`Store`](super::Store).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum StoreOp {
    /// Writes a text.
    Put {
        /// The key.
        key: String,
        /// The new text.
        value: String,
    },
    /// Deletes everything under this key that the client had seen.
    Delete(String),
    /// Adds to a counter.
    Add {
        /// The key of the counter.
        key: String,
        /// The number to add, which may be negative.
        amount: i64,
    },
    /// Adds an element to a set.
    Insert {
        /// The key of the set.
        key: String,
        /// The new element.
        element: String,
    },
    /// Removes an element from a set.
    Remove {
        /// The key of the set.
        key: String,
        /// The element.
        element: String,
    },
    /// Writes a field of a map. Of concurrent writes, the answer shows the same one everywhere.
    SetField {
        /// The key of the map.
        key: String,
        /// The name of the field.
        field: String,
        /// The new text.
        value: String,
    },
    /// Deletes a field of a map.
    DeleteField {
        /// The key of the map.
        key: String,
        /// The name of the field.
        field: String,
    },
    /// Adds an element at the end of a list.
    Push {
        /// The key of the list.
        key: String,
        /// The new element.
        value: String,
    },
    /// Adds an element between two others of a list.
    PushBetween {
        /// The key of the list.
        key: String,
        /// The new element.
        value: String,
        /// The place of the element before it, or none for the beginning.
        after: Option<Box<Place>>,
        /// The place of the element behind it, or none for the end.
        before: Option<Box<Place>>,
    },
    /// Removes an element from a list.
    Pull {
        /// The key of the list.
        key: String,
        /// The place of the element, as the answer shows it.
        place: Box<Place>,
    },
    /// Changes a text only if the key has the expected value.
    ///
    /// Of several clients that do this at the same time, one succeeds. The operation needs a majority of the
    /// replicas: see [`Order::Forced`](crate::protocol::Order::Forced).
    CompareAndSet {
        /// The key.
        key: String,
        /// The only text that the key may have now. `None`: it must have no value.
        #[serde(default)]
        expected: Option<String>,
        /// The new text. `None` deletes the key.
        #[serde(default)]
        value: Option<String>,
    },
    /// The refusal of a [`StoreOp::CompareAndSet`] for this key. It changes nothing.
    Unexpected(String),
}

impl StoreOp {
    /// Returns the key that the operation changes.
    pub fn key(&self) -> &str {
        match self {
            Self::Delete(key)
            | Self::Unexpected(key)
            | Self::CompareAndSet { key, .. }
            | Self::Put { key, .. }
            | Self::Add { key, .. }
            | Self::Insert { key, .. }
            | Self::Remove { key, .. }
            | Self::SetField { key, .. }
            | Self::DeleteField { key, .. }
            | Self::Push { key, .. }
            | Self::PushBetween { key, .. }
            | Self::Pull { key, .. } => key,
        }
    }
}

/// A query of a [`Store`](super::Store).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreQuery {
    /// The values of this key. [`StoreValue::TooLarge`] replaces a set, map or list that has more than 65,536
    /// elements or does not fit into an answer.
    Get(String),
    /// The keys of a page.
    Keys(Page),
    /// The keys of a page, with their values.
    Entries(Page),
    /// A page of the set, map or list of one key, and the number of all its elements.
    Elements(ElementPage),
    /// One element of a set or one field of a map. The answer has the values of the key without all other
    /// elements, and so is empty if there is no such element.
    Element {
        /// The key of the set or map.
        key: String,
        /// The element, or the name of the field.
        name: String,
    },
}

impl StoreQuery {
    /// Returns the query for the rest of a page that was too long for one answer.
    pub fn next_page(&self, answer: &StoreAnswer) -> Option<Self> {
        let (count, last, bytes) = match answer {
            StoreAnswer::Values(_) => return None,
            StoreAnswer::Elements(elements) => return self.next_elements(elements),
            StoreAnswer::Keys(keys) => {
                (keys.len(), keys.last()?, keys.iter().map(String::len).sum::<usize>())
            }
            StoreAnswer::Entries(all) => {
                (all.len(), &all.last()?.0, all.iter().map(entry_bytes).sum())
            }
        };
        let next = |page: &Page| {
            let limit = page.limit.map(|limit| limit.saturating_sub(count as u32));
            let is_cut_off = bytes >= PAGE_BYTES && limit != Some(0);
            is_cut_off.then(|| Page {
                prefix: page.prefix.clone(),
                after: Some(last.clone()),
                limit,
            })
        };
        match self {
            Self::Get(_) | Self::Elements(_) | Self::Element { .. } => None,
            Self::Keys(page) => next(page).map(Self::Keys),
            Self::Entries(page) => next(page).map(Self::Entries),
        }
    }

    fn next_elements(&self, elements: &Elements) -> Option<Self> {
        let Self::Elements(ElementPage { key, limit, .. }) = self else { return None };
        let after = Some(elements.next.clone()?);
        let limit = limit.map(|limit| limit.saturating_sub(elements.count() as u32));
        (limit != Some(0)).then(|| Self::Elements(ElementPage { key: key.clone(), after, limit }))
    }
}

/// Selects keys in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Page {
    /// Only keys that begin with this.
    pub prefix: String,
    /// Only keys behind this one: the last key of the page before, if there was one.
    pub after: Option<String>,
    /// At most this number of keys. An answer also ends with the key that reaches [`PAGE_BYTES`].
    pub limit: Option<u32>,
}

/// A page ends with the entry that reaches this size, so that it fits into an answer.
pub const PAGE_BYTES: usize = 32 << 10;

/// The result of a [`StoreQuery`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreAnswer {
    /// Nothing if the key has no value, and several values after concurrent writes. The last one had seen the
    /// most updates.
    Values(Vec<StoreValue>),
    /// The keys, in ascending order.
    Keys(Vec<String>),
    /// The keys with their values, in ascending order.
    Entries(Vec<(String, Vec<StoreValue>)>),
    /// A page of the elements of one key.
    Elements(Elements),
}

impl StoreAnswer {
    /// Returns the texts among the values of a key.
    pub fn texts(&self) -> Vec<&str> {
        let Self::Values(values) = self else { return Vec::new() };
        let texts = values.iter().filter_map(|value| match value {
            StoreValue::Text(text) => Some(text.as_str()),
            _ => None,
        });
        texts.collect()
    }
}

/// A value of a [`Store`](super::Store).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreValue {
    /// One text.
    Text(String),
    /// The sum of all additions.
    Counter(i128),
    /// The elements, ascending.
    Set(Vec<String>),
    /// The fields by name.
    Map(BTreeMap<String, String>),
    /// The elements in their order, each with its place.
    List(Vec<(Place, String)>),
    /// Stands for values that are too large for one answer: their size in bytes. [`StoreQuery::Elements`]
    /// reads a set, map or list in pages.
    TooLarge(u64),
}

impl<T: Into<String>> From<T> for StoreValue {
    fn from(text: T) -> Self {
        Self::Text(text.into())
    }
}

impl StoreValue {
    /// Returns the number of elements of a set, map or list.
    pub(super) fn elements(&self) -> Option<usize> {
        match self {
            Self::Text(_) | Self::Counter(_) | Self::TooLarge(_) => None,
            Self::Set(elements) => Some(elements.len()),
            Self::Map(fields) => Some(fields.len()),
            Self::List(items) => Some(items.len()),
        }
    }

    /// About how many bytes the complete value takes in an answer.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Counter(_) => 8,
            Self::TooLarge(bytes) => usize::try_from(*bytes).unwrap_or(PAGE_BYTES),
            Self::Set(elements) => elements.iter().map(String::len).sum(),
            Self::Map(fields) => {
                fields.iter().map(|(field, value)| field.len() + value.len()).sum()
            }
            Self::List(items) => items.iter().map(|(_, text)| PLACE_BYTES + text.len()).sum(),
        }
    }
}

pub(super) fn entry_bytes((key, values): &(String, Vec<StoreValue>)) -> usize {
    key.len() + values.iter().map(StoreValue::bytes).sum::<usize>()
}

/// A place in a list takes about this much.
pub(super) const PLACE_BYTES: usize = 20;
