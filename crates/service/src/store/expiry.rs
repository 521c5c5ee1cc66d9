//! Finds and removes the store's values whose time to live has run out. A replica lists them in a causal
//! update, so that all replicas remove the same ones. Leases of locks expire by consensus instead, in
//! `locks.rs`.

use super::{Collections, Store, StoreOp, counters::AdditionName};
use crate::crdt::{Expiry, Place};
use chinwag_proto::service::AppliedUpdate;
use serde::{Deserialize, Serialize};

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
    pub(super) fn next_expiry(&self, now_ms: u64) -> Option<StoreOp> {
        let Collections { counters, sets, maps, lists } = &self.collections;
        let mut expired = Vec::new();
        for key in self.deadlines.overdue(now_ms) {
            expired.push(Expired { key, part: Part::Value });
        }
        expired.extend(expired_parts(counters.overdue(now_ms), Part::Addition));
        expired.extend(expired_parts(sets.overdue(now_ms), Part::Element));
        expired.extend(expired_parts(maps.overdue(now_ms), Part::Field));
        expired.extend(expired_parts(lists.overdue(now_ms), Part::Place));

        (!expired.is_empty()).then_some(StoreOp::Expire(Expiry { now_ms, expired }))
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
