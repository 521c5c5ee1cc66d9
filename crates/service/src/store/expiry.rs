//! Finds and removes the store's values whose time to live has run out. A replica lists them in a causal
//! update, so that all replicas remove the same ones. Leases of locks expire by consensus instead, in
//! `locks.rs`.

use super::{
    Collections, Direction, ElementPage, KeyRow, Page, Store, StoreOp, StoreQuery,
    batch::ValueKind,
    counters::AdditionName,
    pages::{PageContent, QueryView},
    requests::entry_bytes,
};
use crate::crdt::{Expiry, Place};
use chinwag_proto::service::{AppliedUpdate, Keys, Recent};
use serde::{Deserialize, Serialize};

/// How many overdue rows of each kind a query of a prefix counts. If there are more, the next queries
/// continue.
const COUNTED_ROWS_MAX: usize = 5_000;

/// How many keys of a watched prefix a replica searches for overdue values, if their counts do not tell.
const SEARCHED_KEYS_MAX: usize = 5_000;

/// Identifies something that has expired under a key: its value, or one addition, element or field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Expired {
    /// The key.
    pub key: String,
    part: Part,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    /// The texts and bytes.
    Value,
    Addition(AdditionName),
    Element(String),
    Field(String),
    Place(Place),
}

impl Store {
    /// Returns the update that removes overdue rows, if there are any. Each kind of value has its own limit,
    /// so that a backlog of one kind does not delay the others.
    pub(super) fn next_expiry(&self, recent: Recent) -> Option<StoreOp> {
        let Collections { counters, sets, maps, lists } = &self.collections;
        let mut expired = Vec::new();
        let is_recent =
            |key: &String| self.keys.rows.get(key).is_some_and(|row| row.text.is_recent(recent));
        for key in self.deadlines.overdue(recent, is_recent) {
            expired.push(Expired { key, part: Part::Value });
        }
        expired.extend(expired_parts(counters.overdue(recent), Part::Addition));
        expired.extend(expired_parts(sets.overdue(recent), Part::Element));
        expired.extend(expired_parts(maps.overdue(recent), Part::Field));
        expired.extend(expired_parts(lists.overdue(recent), Part::Place));

        (!expired.is_empty()).then_some(StoreOp::Expire(Expiry { now_ms: recent.now_ms, expired }))
    }

    /// Returns whether a key that this query reads has an overdue value, element or addition.
    pub(super) fn has_overdue(&self, query: &StoreQuery, now_ms: u64) -> bool {
        match query.view() {
            // Any overdue element counts for a page of elements, because that has their total number.
            QueryView::Get(key)
            | QueryView::Lookup(key)
            | QueryView::Elements(ElementPage { key, .. }, _)
            | QueryView::Length(key)
            | QueryView::Element { key, .. } => self.has_overdue_in_key(key, now_ms),
            QueryView::Read(keys) => keys.iter().any(|key| self.has_overdue_in_key(key, now_ms)),
            QueryView::Page(content, page, direction) => {
                self.has_overdue_in_page(content, page, direction, now_ms)
            }
            // These come with their deadlines.
            QueryView::Parts(_) => false,
            // A subscriber has all pages.
            QueryView::Changes(prefix) => self.has_overdue_in_prefix(prefix, now_ms),
        }
    }

    fn has_overdue_in_key(&self, key: &str, now_ms: u64) -> bool {
        self.visible_row(key).is_some_and(|row| self.is_overdue(key, &row, now_ms))
    }

    /// Returns whether a key of a page has an overdue value. It reads no further than the answer does.
    fn has_overdue_in_page(
        &self,
        content: PageContent,
        page: &Page,
        direction: Direction,
        now_ms: u64,
    ) -> bool {
        self.count_overdue(now_ms, COUNTED_ROWS_MAX);
        if self.has_counted_overdue(Keys::Prefix(&page.prefix), now_ms) == Some(false) {
            return false;
        }

        match content {
            // This answer reads no values, and they can be large.
            PageContent::Keys => self.keys_in(page, direction).iter().any(|key| {
                self.has_counted_overdue(Keys::One(key), now_ms) != Some(false)
                    && self.has_overdue_in_key(key, now_ms)
            }),
            // The sizes of the values decide where these pages end.
            PageContent::Entries | PageContent::Items => {
                let entries = self.rows_in(page, direction).map(|(key, row)| {
                    let is_overdue = self.is_overdue(&key, &row, now_ms);
                    let values = self.values(&key, &row);
                    (entry_bytes(&(key, values)), is_overdue)
                });
                page.take(entries, |(bytes, _)| *bytes).iter().any(|(_, is_overdue)| *is_overdue)
            }
        }
    }

    /// Returns whether a key with this prefix may have an overdue value. If the counts do not tell, and the
    /// keys are too many to search, it says yes.
    fn has_overdue_in_prefix(&self, prefix: &str, now_ms: u64) -> bool {
        self.count_overdue(now_ms, COUNTED_ROWS_MAX);
        if let Some(is_found) = self.has_counted_overdue(Keys::Prefix(prefix), now_ms) {
            return is_found;
        }

        let page = Page { prefix: prefix.into(), ..Page::default() };
        let mut rows = self.rows_in(&page, Direction::Forward);
        let mut searched = rows.by_ref().take(SEARCHED_KEYS_MAX);
        let is_found = searched.any(|(key, row)| self.is_overdue(&key, &row, now_ms));
        if is_found || rows.next().is_none() {
            return is_found;
        }

        // A refusal would make the subscriber load all these keys again, so more counting is worth its cost.
        self.count_overdue(now_ms, self.limits.overdue_rows);
        self.has_counted_overdue(Keys::Prefix(prefix), now_ms).unwrap_or(true)
    }

    /// Counts the rows of each kind that have become overdue since the last query, up to a limit.
    fn count_overdue(&self, now_ms: u64, rows_max: usize) {
        let Collections { counters, sets, maps, lists } = &self.collections;
        self.deadlines.count(now_ms, rows_max);
        counters.deadlines().count(now_ms, rows_max);
        sets.deadlines().count(now_ms, rows_max);
        maps.deadlines().count(now_ms, rows_max);
        lists.deadlines().count(now_ms, rows_max);
    }

    /// Returns whether one of these keys has an overdue row of any kind, or `None` if the counts do not tell.
    /// A deleted row counts until it is freed.
    fn has_counted_overdue(&self, keys: Keys<'_>, now_ms: u64) -> Option<bool> {
        let Collections { counters, sets, maps, lists } = &self.collections;
        let by_kind = [
            self.deadlines.has_overdue(keys, now_ms),
            counters.deadlines().has_overdue(keys, now_ms),
            sets.deadlines().has_overdue(keys, now_ms),
            maps.deadlines().has_overdue(keys, now_ms),
            lists.deadlines().has_overdue(keys, now_ms),
        ];

        if by_kind.contains(&Some(true)) {
            Some(true)
        } else if by_kind.contains(&None) {
            None
        } else {
            Some(false)
        }
    }

    fn is_overdue(&self, key: &str, row: &KeyRow, now_ms: u64) -> bool {
        let Collections { counters, sets, maps, lists } = &self.collections;
        let hidden = |kind| self.tombstones.hiding(key, kind);

        row.text.is_overdue(now_ms)
            || row.stats.as_ref().is_some_and(|stats| {
                counters.has_overdue(key, &stats.counter, hidden(ValueKind::Counter), now_ms)
                    || sets.has_overdue(key, &stats.set, hidden(ValueKind::Set), now_ms)
                    || maps.has_overdue(key, &stats.map, hidden(ValueKind::Map), now_ms)
                    || lists.has_overdue(key, &stats.list, hidden(ValueKind::List), now_ms)
            })
    }

    pub(super) fn apply_expiry(&mut self, update: AppliedUpdate<'_, Expiry<Expired>>) {
        for Expired { key, part } in &update.op.expired {
            self.change(key, |key_row, Collections { counters, sets, maps, lists }| {
                match (part, &mut key_row.stats) {
                    (Part::Value, _) => key_row.text.expire(update),
                    (Part::Addition(name), Some(stats)) => {
                        counters.expire(update, key, &mut stats.counter, name)
                    }
                    (Part::Element(name), Some(stats)) => {
                        sets.expire(update, key, &mut stats.set, name)
                    }
                    (Part::Field(name), Some(stats)) => {
                        maps.expire(update, key, &mut stats.map, name)
                    }
                    (Part::Place(name), Some(stats)) => {
                        lists.expire(update, key, &mut stats.list, name)
                    }
                    (_, None) => {}
                }
            });
        }
    }
}

fn expired_parts<N>(rows: Vec<(String, N)>, part: fn(N) -> Part) -> impl Iterator<Item = Expired> {
    rows.into_iter().map(move |(key, name)| Expired { key, part: part(name) })
}
