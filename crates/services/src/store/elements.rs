//! Pages of the elements of one key: their selection, their cursor and their content.

use super::{
    Kind, PAGE_BYTES, Store, StoreValue, Tallies,
    collection::Name,
    counters::{AdditionName, LAST_ID},
};
use crate::data::{Place, Timed};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{fmt, str::FromStr};

/// Maximum number of parts of a counter in a page.
const COUNTER_PARTS_MAX: u32 = 1_000;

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
    /// The time to live of each element of this page, in milliseconds. Empty if none of them expires.
    pub ttls_ms: Vec<Option<u64>>,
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
    Counter(AdditionName),
}

impl Cursor {
    /// Returns the cursor that selects the parts of a counter in the place of elements: the sum that never
    /// expires, and then each addition with a time to live.
    pub fn of_counter() -> Self {
        Self(Position::Counter(AdditionName::least()))
    }
}

impl Store {
    /// Returns a page of the parts of a counter: see [`Cursor::of_counter`].
    pub(super) fn counter_parts(
        &self,
        key: &str,
        tallies: &Tallies,
        after: AdditionName,
        limit: Option<u32>,
    ) -> Elements {
        let Tallies { counter, folded, .. } = tallies;
        let rows = |after| {
            self.collections.counters.after(key, counter, after, self.marks.of(key, Kind::Counter))
        };
        let sum_name = (0, LAST_ID);
        let has_sum = counter.rows > counter.expiring_rows || folded.latest().is_some();
        let sum = (has_sum && after < sum_name).then(|| {
            let lasting = rows(None).take_while(|(name, _)| *name <= sum_name);
            let unfolded: i128 = lasting.map(|(_, addition)| addition.value).sum();
            let value = unfolded + folded.latest().map_or(0, |folded| folded.total);
            (sum_name, Timed { value, ttl_ms: None })
        });

        let start = after.max(sum_name);
        let mut parts = sum.into_iter().chain(rows(Some(&start))).peekable();
        let mut page =
            Elements { total: counter.expiring_rows + u64::from(has_sum), ..Elements::default() };
        while page.values.len() < limit.unwrap_or(u32::MAX).min(COUNTER_PARTS_MAX) as usize
            && let Some((name, Timed { value, ttl_ms })) = parts.next()
        {
            page.values.push(StoreValue::Counter(value));
            page.ttls_ms.push(ttl_ms);
            page.next = parts.peek().map(|_| Cursor(Position::Counter(name)));
        }
        page
    }
}

/// A text is not a [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cursor looks like set:ELEMENT, map:FIELD or list:PLACE")]
pub struct NoCursor;

impl Elements {
    /// Fills a page from elements in ascending order, each with its text. It reads one more than it takes.
    pub(super) fn take(
        mut elements: impl Iterator<Item = (Position, Timed<String>)>,
        limit: Option<u32>,
        total: u64,
    ) -> Self {
        let mut page = Self { total, ..Self::default() };
        let mut bytes = 0;
        for (position, Timed { value: text, ttl_ms }) in
            elements.by_ref().take(limit.unwrap_or(u32::MAX) as usize)
        {
            bytes += position.bytes() + text.len() + ttl_ms.map_or(0, |ms| size_of_val(&ms));
            page.next = Some(Cursor(position.clone()));
            page.push(position, text);
            page.ttls_ms.push(ttl_ms);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        if page.ttls_ms.iter().all(Option::is_none) {
            page.ttls_ms.clear();
        }
        if page.next.is_some() && elements.next().is_none() {
            page.next = None;
        }
        page
    }

    /// Returns the number of elements in this page.
    pub(super) fn count(&self) -> usize {
        self.values.iter().map(|value| value.elements().unwrap_or(1)).sum()
    }

    fn push(&mut self, position: Position, text: String) {
        match (self.values.last_mut(), position) {
            (Some(StoreValue::Set(set)), Position::Set(element)) => set.push(element),
            (Some(StoreValue::Map(map)), Position::Map(field)) => drop(map.insert(field, text)),
            (Some(StoreValue::List(list)), Position::List(place)) => list.push((place, text)),
            (_, Position::Set(element)) => self.values.push(StoreValue::Set(vec![element])),
            (_, Position::Map(field)) => self.values.push(StoreValue::Map([(field, text)].into())),
            (_, Position::List(place)) => self.values.push(StoreValue::List(vec![(place, text)])),
            (_, Position::Counter(_)) => unreachable!("a counter has its own pages"),
        }
    }
}

impl Position {
    fn bytes(&self) -> usize {
        match self {
            Self::Set(name) | Self::Map(name) => name.len(),
            Self::List(place) => Place::key_bytes(place.depth()),
            Self::Counter(name) => size_of_val(name),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Position::Set(element) => write!(f, "set:{element}"),
            Position::Map(field) => write!(f, "map:{field}"),
            Position::List(place) => write!(f, "list:{place}"),
            Position::Counter((ttl_ms, id)) => write!(f, "counter:{ttl_ms}:{id}"),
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
            Some(("counter", name)) => {
                let (ttl_ms, id) = name.split_once(':').ok_or(NoCursor)?;
                Position::Counter(ttl_ms.parse().ok().zip(id.parse().ok()).ok_or(NoCursor)?)
            }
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
