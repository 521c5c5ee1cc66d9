//! Pages of the elements of one key: their selection, their cursor and their content.

use super::{PAGE_BYTES, StoreValue};
use crate::data::Place;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{fmt, str::FromStr};

/// Selects elements of the set, map or list under one key, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ElementPage {
    /// The key.
    pub key: String,
    /// Only elements behind this cursor: [`Elements::next`] of the page before, if there was one.
    #[serde(default)]
    pub after: Option<Cursor>,
    /// At most this number of elements. An answer also ends with the element that reaches [`PAGE_BYTES`].
    #[serde(default)]
    pub limit: Option<u32>,
}

/// The answer to an [`ElementPage`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Elements {
    /// A part of the set, the map or the list. After concurrent updates of different kinds, a key has several
    /// of them, which follow each other in this order.
    pub values: Vec<StoreValue>,
    /// The number of all elements of the key, on all pages.
    pub total: u64,
    /// The cursor of the last element of this page, if further elements follow it.
    pub next: Option<Cursor>,
}

/// A position among the elements of a key. It stays valid if its element is removed.
///
/// As text, and so in JSON, a cursor is `set:ELEMENT`, `map:FIELD` or `list:PLACE`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cursor(pub(super) Position);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Position {
    Set(String),
    Map(String),
    List(Place),
}

/// A text is not a [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cursor looks like set:ELEMENT, map:FIELD or list:PLACE")]
pub struct NoCursor;

impl Elements {
    /// Fills a page from elements in ascending order, each with its text. It reads one more than it takes.
    pub(super) fn take(
        mut elements: impl Iterator<Item = (Position, String)>,
        limit: Option<u32>,
        total: u64,
    ) -> Self {
        let mut page = Self { total, ..Self::default() };
        let mut bytes = 0;
        for (position, text) in elements.by_ref().take(limit.unwrap_or(u32::MAX) as usize) {
            bytes += position.bytes() + text.len();
            page.next = Some(Cursor(position.clone()));
            page.push(position, text);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        if page.next.is_some() && elements.next().is_none() {
            page.next = None;
        }
        page
    }

    /// Returns the number of elements in this page.
    pub(super) fn count(&self) -> usize {
        self.values.iter().filter_map(StoreValue::elements).sum()
    }

    fn push(&mut self, position: Position, text: String) {
        match (self.values.last_mut(), position) {
            (Some(StoreValue::Set(set)), Position::Set(element)) => set.push(element),
            (Some(StoreValue::Map(map)), Position::Map(field)) => drop(map.insert(field, text)),
            (Some(StoreValue::List(list)), Position::List(place)) => list.push((place, text)),
            (_, Position::Set(element)) => self.values.push(StoreValue::Set(vec![element])),
            (_, Position::Map(field)) => self.values.push(StoreValue::Map([(field, text)].into())),
            (_, Position::List(place)) => self.values.push(StoreValue::List(vec![(place, text)])),
        }
    }
}

impl Position {
    fn bytes(&self) -> usize {
        match self {
            Self::Set(name) | Self::Map(name) => name.len(),
            Self::List(place) => Place::key_bytes(place.depth()),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Position::Set(element) => write!(f, "set:{element}"),
            Position::Map(field) => write!(f, "map:{field}"),
            Position::List(place) => write!(f, "list:{place}"),
        }
    }
}

impl FromStr for Cursor {
    type Err = NoCursor;

    fn from_str(text: &str) -> Result<Self, NoCursor> {
        Ok(Self(match text.split_once(':') {
            Some(("set", element)) => Position::Set(element.to_owned()),
            Some(("map", field)) => Position::Map(field.to_owned()),
            Some(("list", place)) => Position::List(place.parse().map_err(|_| NoCursor)?),
            _ => return Err(NoCursor),
        }))
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(self);
        }
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer)?.parse().map_err(de::Error::custom);
        }
        Position::deserialize(deserializer).map(Self)
    }
}
