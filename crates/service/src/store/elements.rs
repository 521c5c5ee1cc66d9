//! Pagination within one key, for a set, map or list that is too large for one answer. The same cursors page
//! through a key's concurrent values and a counter's additions. Pages of keys are defined in `requests.rs`.

use super::{
    KeyStats, PAGE_BYTES, Store, StoreValue, ValueKind,
    collection::Name,
    counters::{AdditionName, LAST_ID},
    requests::PLACE_BYTES,
};
use crate::crdt::{Place, Rank, Timed};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{fmt, str::FromStr};

/// Selects elements of the set, map or list under one key, in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ElementPage {
    /// The key.
    pub key: String,
    /// The page starts after this cursor. Pass [`Elements::next`] of the previous page, or `None` at first.
    #[serde(default)]
    pub after: Option<Cursor>,
    /// The maximum number of elements. A page also ends once its size reaches [`PAGE_BYTES`].
    #[serde(default)]
    pub limit: Option<u32>,
}

/// The answer to an [`ElementPage`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Elements {
    /// The elements of this page. After concurrent updates of different kinds, a key can hold a set, a map
    /// and a list side by side, and they are returned in that order.
    pub values: Vec<StoreValue>,
    /// The number of all elements of the key, on all pages.
    pub total: u64,
    /// The cursor of the last element of this page, if further elements follow it.
    pub next: Option<Cursor>,
    /// The time to live of each element of this page, in milliseconds. Empty if none of them expires.
    pub ttls_ms: Vec<Option<u64>>,
}

/// Points to an element of a key, so that the next page can start after it. A cursor stays valid if its
/// element is removed.
///
/// As text, and so in JSON, a cursor is `set:ELEMENT`, `map:FIELD` or `list:PLACE`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cursor(pub(super) ElementCursor);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum ElementCursor {
    Set(String),
    Map(String),
    List(Place),
    Counter(AdditionName),
    /// `None` is before the first of the concurrent texts and bytes.
    Value(Option<Rank>),
}

impl Cursor {
    /// Returns a cursor for paging through a counter instead of elements. The first part is the sum of the
    /// additions that never expire, and each addition with a time to live follows separately.
    pub fn before_counter() -> Self {
        Self(ElementCursor::Counter(AdditionName::least()))
    }

    /// Returns a cursor for paging through a key's concurrent texts and bytes instead of its elements. As
    /// text, it is `value:`.
    pub fn before_values() -> Self {
        Self(ElementCursor::Value(None))
    }
}

impl Store {
    /// Returns a page of the concurrent texts and bytes of a key.
    pub(super) fn concurrent_values(
        &self,
        key: &str,
        after: Option<Rank>,
        limit: Option<u32>,
    ) -> Elements {
        let Some(key_row) = self.visible_row(key) else { return Elements::default() };
        let all = key_row.text.ranks().map(Some).zip(key_row.text.values());
        let values = all.filter(|(rank, _)| *rank > after).map(|(rank, timed)| {
            (ElementCursor::Value(rank), timed.value.clone().into(), timed.ttl_ms)
        });
        Elements::fill(values, limit, key_row.text.ranks().count() as u64)
    }

    /// Returns a page of the parts of a counter: see [`Cursor::before_counter`].
    pub(super) fn counter_parts(
        &self,
        key: &str,
        stats: &KeyStats,
        after: AdditionName,
        limit: Option<u32>,
    ) -> Elements {
        let KeyStats { counter, folded, .. } = stats;
        let rows = |after| {
            self.collections.counters.values_after(
                key,
                counter,
                after,
                self.tombstones.hiding(key, ValueKind::Counter),
            )
        };

        // This name sorts after all additions that never expire, and before all that do.
        let sum_name = (0, LAST_ID);
        let has_sum = counter.rows > counter.expiring_rows || folded.latest().is_some();
        let sum = (has_sum && after < sum_name).then(|| {
            let lasting = rows(None).take_while(|(name, _)| *name <= sum_name);
            let unfolded: i128 = lasting.map(|(_, addition)| addition.value).sum();
            let value = unfolded + folded.latest().map_or(0, |folded| folded.total);
            (sum_name, Timed { value, ttl_ms: None })
        });

        let start = after.max(sum_name);
        let parts = sum.into_iter().chain(rows(Some(&start))).map(|(name, timed)| {
            (ElementCursor::Counter(name), StoreValue::Counter(timed.value), timed.ttl_ms)
        });
        Elements::fill(parts, limit, counter.expiring_rows + u64::from(has_sum))
    }
}

/// The error for a string that cannot be parsed as a [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cursor looks like set:ELEMENT, map:FIELD or list:PLACE")]
pub struct NoCursor;

impl Elements {
    /// Fills a page from ascending elements, each given as its cursor, value and time to live. Reads one
    /// extra element to find out whether another page follows.
    pub(super) fn fill(
        mut elements: impl Iterator<Item = (ElementCursor, StoreValue, Option<u64>)>,
        limit: Option<u32>,
        total: u64,
    ) -> Self {
        let mut page = Self { total, ..Self::default() };
        let mut bytes = 0;
        for (cursor, value, ttl_ms) in elements.by_ref().take(limit.unwrap_or(u32::MAX) as usize) {
            bytes += cursor.bytes() + value.bytes() + ttl_ms.map_or(0, |ms| size_of_val(&ms));
            page.next = Some(Cursor(cursor));
            page.push(value);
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
        self.values.iter().map(|value| value.element_count().unwrap_or(1)).sum()
    }

    fn push(&mut self, value: StoreValue) {
        match (self.values.last_mut(), value) {
            (Some(StoreValue::Set(set)), StoreValue::Set(more)) => set.extend(more),
            (Some(StoreValue::Map(map)), StoreValue::Map(more)) => map.extend(more),
            (Some(StoreValue::List(list)), StoreValue::List(more)) => list.extend(more),
            (_, value) => self.values.push(value),
        }
    }
}

impl ElementCursor {
    /// Returns the bytes that this element takes in a page in addition to [`StoreValue::bytes`].
    fn bytes(&self) -> usize {
        match self {
            Self::Set(_) | Self::Map(_) => 0,
            Self::List(place) => Place::key_bytes(place.depth()).saturating_sub(PLACE_BYTES),
            Self::Counter(_) | Self::Value(_) => size_of::<StoreValue>(),
        }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            ElementCursor::Set(element) => write!(f, "set:{element}"),
            ElementCursor::Map(field) => write!(f, "map:{field}"),
            ElementCursor::List(place) => write!(f, "list:{place}"),
            ElementCursor::Counter((ttl_ms, id)) => write!(f, "counter:{ttl_ms}:{id}"),
            ElementCursor::Value(None) => write!(f, "value:"),
            ElementCursor::Value(Some((time_ms, weight, id))) => {
                write!(f, "value:{time_ms}:{weight}:{id}")
            }
        }
    }
}

impl FromStr for Cursor {
    type Err = NoCursor;

    fn from_str(text: &str) -> Result<Self, NoCursor> {
        Ok(Self(match text.split_once(':') {
            Some(("set", element)) => ElementCursor::Set(element.to_owned()),
            Some(("map", field)) => ElementCursor::Map(field.to_owned()),
            Some(("list", place)) => ElementCursor::List(place.parse().map_err(|_| NoCursor)?),
            Some(("counter", name)) => {
                let (ttl_ms, id) = name.split_once(':').ok_or(NoCursor)?;
                ElementCursor::Counter(ttl_ms.parse().ok().zip(id.parse().ok()).ok_or(NoCursor)?)
            }
            Some(("value", "")) => ElementCursor::Value(None),
            Some(("value", rank)) => ElementCursor::Value(Some(parse_rank(rank).ok_or(NoCursor)?)),
            _ => return Err(NoCursor),
        }))
    }
}

fn parse_rank(text: &str) -> Option<Rank> {
    let (time_ms, rest) = text.split_once(':')?;
    let (weight, id) = rest.split_once(':')?;
    Some((time_ms.parse().ok()?, weight.parse().ok()?, id.parse().ok()?))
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
        ElementCursor::deserialize(deserializer).map(Self)
    }
}
