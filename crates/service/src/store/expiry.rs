//! Finds and removes the store's values whose time to live has run out. A replica lists them in a causal
//! update, so that all replicas remove the same ones. Leases of locks expire by consensus instead, in
//! `locks.rs`.

use super::{
    Collections, Direction, ElementPage, KeyRow, Page, Store, StoreOp, StoreQuery,
    batch::ValueKind, counters::AdditionName, pages::QueryView,
};
use crate::crdt::{Expiry, Place};
use chinwag_proto::service::{AppliedUpdate, Recent};
use serde::{Deserialize, Serialize};

/// How many keys of a watched prefix a replica searches for overdue values. It does so for each notification,
/// as long as it has many overdue values that it cannot remove.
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
        // The keys alone fill a page later than with their values, so these are no fewer.
        let in_page = |page: &Page, direction| {
            let rows = page.take(self.rows_in(page, direction), |(key, _)| key.len());
            rows.iter().any(|(key, row)| self.is_overdue(key, row, now_ms))
        };
        let in_key = |key: &String| {
            self.visible_row(key).is_some_and(|row| self.is_overdue(key, &row, now_ms))
        };

        match query.view() {
            QueryView::Get(key)
            | QueryView::Lookup(key)
            | QueryView::Elements(ElementPage { key, .. }, _)
            | QueryView::Length(key)
            | QueryView::Element { key, .. } => in_key(key),
            QueryView::Read(keys) => keys.iter().any(in_key),
            QueryView::Page(_, page, direction) => in_page(page, direction),
            // These come with their deadlines.
            QueryView::Parts(_) => false,
            // A subscriber has all pages.
            QueryView::Changes(prefix) => self.has_overdue_in_prefix(prefix, now_ms),
        }
    }

    /// Returns whether a key with this prefix may have an overdue value. If both the overdue rows and the
    /// keys are too many to search, it says yes.
    fn has_overdue_in_prefix(&self, prefix: &str, now_ms: u64) -> bool {
        let Collections { counters, sets, maps, lists } = &self.collections;
        let by_deadlines = [
            self.deadlines.has_overdue(now_ms, |key| key.starts_with(prefix)),
            counters.has_overdue_in_prefix(prefix, now_ms),
            sets.has_overdue_in_prefix(prefix, now_ms),
            maps.has_overdue_in_prefix(prefix, now_ms),
            lists.has_overdue_in_prefix(prefix, now_ms),
        ];
        if by_deadlines.contains(&Some(true)) {
            return true;
        }
        if !by_deadlines.contains(&None) {
            return false;
        }

        let page = Page { prefix: prefix.into(), ..Page::default() };
        let mut rows = self.rows_in(&page, Direction::Forward);
        let mut searched = rows.by_ref().take(SEARCHED_KEYS_MAX);
        searched.any(|(key, row)| self.is_overdue(&key, &row, now_ms)) || rows.next().is_some()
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
