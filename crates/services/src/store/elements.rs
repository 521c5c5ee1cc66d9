//! Pages of the elements of one key: their selection, their cursor and their content.

use super::{
    Kind, PAGE_BYTES, Store, StoreValue, Tallies,
    collection::Name,
    counters::{AdditionName, LAST_ID},
    requests::PLACE_BYTES,
};
use crate::data::{Place, Rank, Timed};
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
    /// `None` is before the first of the concurrent texts and bytes.
    Value(Option<Rank>),
}

impl Cursor {
    /// Returns the cursor that selects the parts of a counter in the place of elements: the sum that never
    /// expires, and then each addition with a time to live.
    pub fn of_counter() -> Self {
        Self(Position::Counter(AdditionName::least()))
    }

    /// Returns the cursor that selects the concurrent texts and bytes in the place of elements. As text, it
    /// is `value:`.
    pub fn of_values() -> Self {
        Self(Position::Value(None))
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
        let Some(content) = self.content(key) else { return Elements::default() };
        let all = content.text.ranks().map(Some).zip(content.text.values());
        let values = all
            .filter(|(rank, _)| *rank > after)
            .map(|(rank, timed)| (Position::Value(rank), timed.value.clone().into(), timed.ttl_ms));
        Elements::take(values, limit, content.text.ranks().count() as u64)
    }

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
        let parts = sum.into_iter().chain(rows(Some(&start))).map(|(name, timed)| {
            (Position::Counter(name), StoreValue::Counter(timed.value), timed.ttl_ms)
        });
        Elements::take(parts, limit, counter.expiring_rows + u64::from(has_sum))
    }
}

/// A text is not a [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cursor looks like set:ELEMENT, map:FIELD or list:PLACE")]
pub struct NoCursor;

impl Elements {
    /// Fills a page from elements in ascending order, each as a value with its time to live. It reads one
    /// more than it takes.
    pub(super) fn take(
        mut elements: impl Iterator<Item = (Position, StoreValue, Option<u64>)>,
        limit: Option<u32>,
        total: u64,
    ) -> Self {
        let mut page = Self { total, ..Self::default() };
        let mut bytes = 0;
        for (position, value, ttl_ms) in elements.by_ref().take(limit.unwrap_or(u32::MAX) as usize)
        {
            bytes += position.bytes() + value.bytes() + ttl_ms.map_or(0, |ms| size_of_val(&ms));
            page.next = Some(Cursor(position));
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
        self.values.iter().map(|value| value.elements().unwrap_or(1)).sum()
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

impl Position {
    /// Returns the room in a page that [`StoreValue::bytes`] leaves out.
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
            Position::Set(element) => write!(f, "set:{element}"),
            Position::Map(field) => write!(f, "map:{field}"),
            Position::List(place) => write!(f, "list:{place}"),
            Position::Counter((ttl_ms, id)) => write!(f, "counter:{ttl_ms}:{id}"),
            Position::Value(None) => write!(f, "value:"),
            Position::Value(Some((time_ms, weight, id))) => {
                write!(f, "value:{time_ms}:{weight}:{id}")
            }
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
            Some(("value", "")) => Position::Value(None),
            Some(("value", rank)) => Position::Value(Some(parse_rank(rank).ok_or(NoCursor)?)),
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
        Position::deserialize(deserializer).map(Self)
    }
}
