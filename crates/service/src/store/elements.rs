//! Pagination within one key, for a set, map or list that is too large for one answer. The same cursors page
//! through a key's concurrent values and a counter's additions. Pages of keys are defined in `pages.rs`.

use super::{
    Collections, Direction, KeyRow, KeyStats, PAGE_BYTES, Store, StoreValue, ValueKind,
    collection::{Name, NamedRow},
    counters::{AdditionName, LAST_ID},
    requests::PLACE_BYTES,
};
use crate::crdt::{Place, Rank, Register, Timed};
use chinwag_proto::service::Datum;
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
    /// and a list side by side, and they are returned in that order. A backward page has the reverse order,
    /// and a map of its own for each field.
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
    /// additions that never expire, and each addition with a time to live follows separately. These pages
    /// always go forward.
    pub fn before_counter() -> Self {
        Self(ElementCursor::Counter(AdditionName::least()))
    }

    /// Returns a cursor for paging through a key's concurrent texts and bytes instead of its elements. As
    /// text, it is `value:`. These pages always go forward.
    pub fn before_values() -> Self {
        Self(ElementCursor::Value(None))
    }
}

/// One element, addition or concurrent value of a key.
pub(super) struct Element {
    pub cursor: ElementCursor,
    pub value: StoreValue,
    pub ttl_ms: Option<u64>,
    /// The time at which it expires, in milliseconds since 1970.
    pub deadline_ms: Option<u64>,
    /// The concurrent writes of a field that show once this one has expired. The last of them shows first.
    pub beneath: Vec<Element>,
}

impl ElementPage {
    /// Returns the page that continues after this answer, unless it is complete or has reached the limit.
    pub(super) fn next(self, answer: &Elements) -> Option<Self> {
        let after = Some(answer.next.clone()?);
        let limit = self.limit.map(|limit| limit.saturating_sub(answer.count() as u32));
        (limit != Some(0)).then_some(Self { after, limit, ..self })
    }
}

impl Store {
    pub(super) fn elements(&self, page: &ElementPage, direction: Direction) -> Elements {
        let ElementPage { key, after, limit } = page;
        let Some(key_row) = self.visible_row(key) else { return Elements::default() };
        let stats = key_row.stats.clone().unwrap_or_default();

        // These two are few or are read by exports, so they go forward in any case.
        match after.as_ref().map(|cursor| &cursor.0) {
            Some(ElementCursor::Counter(name)) => {
                let total = stats.counter.expiring_rows + u64::from(stats.has_lasting_sum());
                Elements::fill(
                    self.additions(key, &stats, *name),
                    *limit,
                    total,
                    Direction::Forward,
                )
            }
            Some(ElementCursor::Value(rank)) => {
                let total = key_row.text.ranks().count() as u64;
                Elements::fill(key_row.concurrent_values(*rank), *limit, total, Direction::Forward)
            }
            after => {
                let elements = self.collection_elements(key, &stats, after, direction);
                Elements::fill(elements, *limit, stats.element_count(), direction)
            }
        }
    }

    /// Returns the elements of the set, the map and the list of a key that follow a cursor.
    pub(super) fn collection_elements<'a>(
        &'a self,
        key: &str,
        stats: &KeyStats,
        after: Option<&ElementCursor>,
        direction: Direction,
    ) -> impl Iterator<Item = Element> + use<'a> {
        let Collections { sets, maps, lists, .. } = &self.collections;
        let hidden = |kind| self.tombstones.hiding(key, kind);

        // The kinds are numbered in their order. A cursor has passed those before its own.
        let (own_kind, in_set, in_map, in_list) = match after {
            None => (None, None, None, None),
            Some(ElementCursor::Set(element)) => (Some(0), Some(element), None, None),
            Some(ElementCursor::Map(field)) => (Some(1), None, Some(field), None),
            Some(ElementCursor::List(place)) => (Some(2), None, None, Some(place)),
            Some(ElementCursor::Counter(_) | ElementCursor::Value(_)) => {
                (Some(3), None, None, None)
            }
        };

        let set = sets.rows_after(key, &stats.set, in_set, direction, hidden(ValueKind::Set));
        let map = maps.rows_after(key, &stats.map, in_map, direction, hidden(ValueKind::Map));
        let list = lists.rows_after(key, &stats.list, in_list, direction, hidden(ValueKind::List));

        let mut kinds: Vec<Box<dyn Iterator<Item = Element>>> = vec![
            Box::new(set.filter_map(Element::in_set)),
            Box::new(map.filter_map(Element::in_map)),
            Box::new(list.filter_map(Element::in_list)),
        ];
        match direction {
            Direction::Forward => drop(kinds.drain(..own_kind.unwrap_or(0))),
            Direction::Backward => {
                kinds.truncate(own_kind.unwrap_or(3) + 1);
                kinds.reverse();
            }
        }
        kinds.into_iter().flatten()
    }

    /// Returns the parts of a counter that follow `after`: see [`Cursor::before_counter`].
    pub(super) fn additions<'a>(
        &'a self,
        key: &str,
        stats: &KeyStats,
        after: AdditionName,
    ) -> impl Iterator<Item = Element> + use<'a> {
        let KeyStats { counter, folded, .. } = stats;
        let counters = &self.collections.counters;
        let hidden = || self.tombstones.hiding(key, ValueKind::Counter);

        // This name sorts after all additions that never expire, and before all that do.
        let sum_name = (0, LAST_ID);
        let sum = (stats.has_lasting_sum() && after < sum_name).then(|| {
            let lasting =
                counters.values(key, counter, hidden()).take_while(|(name, _)| *name <= sum_name);
            let unfolded: i128 = lasting.map(|(_, amount)| amount).sum();
            let value =
                StoreValue::Counter(unfolded + folded.latest().map_or(0, |folded| folded.total));
            Element {
                cursor: ElementCursor::Counter(sum_name),
                value,
                ttl_ms: None,
                deadline_ms: None,
                beneath: Vec::new(),
            }
        });

        let rows = counters.rows_after(
            key,
            counter,
            Some(&after.max(sum_name)),
            Direction::Forward,
            hidden(),
        );
        let expiring = rows.filter_map(|(name, row)| {
            Element::from_row(ElementCursor::Counter(name), &row, StoreValue::Counter)
        });
        sum.into_iter().chain(expiring)
    }
}

impl KeyStats {
    fn has_lasting_sum(&self) -> bool {
        self.foldable_rows() > 0 || self.folded.latest().is_some()
    }
}

impl KeyRow {
    /// Returns the concurrent texts and bytes that follow `after`.
    pub(super) fn concurrent_values(&self, after: Option<Rank>) -> impl Iterator<Item = Element> {
        let all =
            self.text.ranks().map(Some).zip(self.text.values()).zip(self.text.value_deadlines());
        all.filter(move |((rank, _), _)| *rank > after).map(|((rank, timed), deadline_ms)| {
            Element {
                cursor: ElementCursor::Value(rank),
                value: timed.value.clone().into(),
                ttl_ms: timed.ttl_ms,
                deadline_ms,
                beneath: Vec::new(),
            }
        })
    }
}

impl Element {
    pub fn in_set((element, row): NamedRow<'_, String, ()>) -> Option<Self> {
        let cursor = ElementCursor::Set(element.clone());
        let latest = Self::from_row(cursor, &row, |()| StoreValue::Set(vec![element]))?;

        // An element of a set lasts as long as any of its concurrent insertions.
        Some(Self { deadline_ms: row.last_deadline_ms(), ..latest })
    }

    pub fn in_map((field, row): NamedRow<'_, String, String>) -> Option<Self> {
        let beneath = Self::beneath(&field, &row);
        let cursor = ElementCursor::Map(field.clone());
        let latest = Self::from_row(cursor, &row, |text| StoreValue::Map([(field, text)].into()))?;
        Some(Self { beneath, ..latest })
    }

    pub fn in_list((place, row): NamedRow<'_, Place, String>) -> Option<Self> {
        let cursor = ElementCursor::List(place.clone());
        Self::from_row(cursor, &row, |text| StoreValue::List(vec![(place, text)]))
    }

    /// Returns the latest value of a row.
    fn from_row<T: Datum>(
        cursor: ElementCursor,
        row: &Register<Timed<T>>,
        convert: impl FnOnce(T) -> StoreValue,
    ) -> Option<Self> {
        let Timed { value, ttl_ms } = row.latest()?.clone();
        Some(Self {
            cursor,
            value: convert(value),
            ttl_ms,
            deadline_ms: row.value_deadlines().last().flatten(),
            beneath: Vec::new(),
        })
    }

    /// Returns the earlier writes of a field that outlive all later ones.
    fn beneath(field: &str, row: &Register<Timed<String>>) -> Vec<Self> {
        let mut beneath: Vec<Self> = Vec::new();
        let mut writes = row.values().zip(row.value_deadlines()).peekable();

        while let Some((timed, deadline_ms)) = writes.next() {
            // A write that this one outlives never shows.
            let end_ms = deadline_ms.unwrap_or(u64::MAX);
            beneath.retain(|earlier| earlier.deadline_ms.unwrap_or(u64::MAX) > end_ms);

            if writes.peek().is_some() {
                beneath.push(Self {
                    cursor: ElementCursor::Map(field.into()),
                    value: StoreValue::Map([(field.into(), timed.value.clone())].into()),
                    ttl_ms: timed.ttl_ms,
                    deadline_ms,
                    beneath: Vec::new(),
                });
            }
        }
        beneath
    }

    /// Returns the bytes that it takes in a page.
    pub fn bytes(&self) -> usize {
        self.cursor.bytes() + self.value.bytes() + self.ttl_ms.map_or(0, |ms| size_of_val(&ms))
    }
}

impl StoreValue {
    /// Adds the elements of a collection of the same kind. Returns any other value.
    pub(super) fn extend(&mut self, more: Self) -> Option<Self> {
        match (self, more) {
            (Self::Set(set), Self::Set(more)) => set.extend(more),
            (Self::Map(map), Self::Map(more)) => map.extend(more),
            (Self::List(list), Self::List(more)) => list.extend(more),
            (_, other) => return Some(other),
        }
        None
    }
}

/// The error for a string that cannot be parsed as a [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a cursor looks like set:ELEMENT, map:FIELD or list:PLACE")]
pub struct NoCursor;

impl Elements {
    /// Fills a page. Reads one extra element to find out whether another page follows.
    fn fill(
        mut elements: impl Iterator<Item = Element>,
        limit: Option<u32>,
        total: u64,
        direction: Direction,
    ) -> Self {
        let mut page = Self { total, ..Self::default() };
        let mut bytes = 0;
        for element in elements.by_ref().take(limit.unwrap_or(u32::MAX) as usize) {
            bytes += element.bytes();
            page.next = Some(Cursor(element.cursor));
            page.push(element.value, direction);
            page.ttls_ms.push(element.ttl_ms);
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

    fn push(&mut self, value: StoreValue, direction: Direction) {
        // A map would sort its fields again.
        let is_separate = direction == Direction::Backward && matches!(value, StoreValue::Map(_));
        let rest = match self.values.last_mut() {
            Some(last) if !is_separate => last.extend(value),
            _ => Some(value),
        };
        self.values.extend(rest);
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
