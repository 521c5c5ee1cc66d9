//! Finds and removes the overdue values of all kinds. `locks.rs` ends leases.

use super::{Collections, Store, StoreOp, counters::AdditionName};
use crate::data::{Expiry, Place};
use chinwag_proto::AppliedUpdate;
use serde::{Deserialize, Serialize};

/// A part of a key that has overdue values.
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
    /// Returns the update for the first overdue rows of each kind, so that no kind delays another one.
    pub(super) fn next_expiry(&self, now_ms: u64) -> Option<StoreOp> {
        let Collections { counters, sets, maps, lists } = &self.collections;
        let mut expired = Vec::new();
        for key in self.deadlines.overdue(now_ms) {
            expired.push(Expired { key, part: Part::Value });
        }
        expired.extend(parts(counters.overdue(now_ms), Part::Addition));
        expired.extend(parts(sets.overdue(now_ms), Part::Element));
        expired.extend(parts(maps.overdue(now_ms), Part::Field));
        expired.extend(parts(lists.overdue(now_ms), Part::Place));

        (!expired.is_empty()).then_some(StoreOp::Expire(Expiry { now_ms, expired }))
    }

    pub(super) fn apply_expiry(&mut self, update: AppliedUpdate<'_, Expiry<Expired>>) {
        for Expired { key, part } in &update.op.expired {
            self.change(key, |content, Collections { counters, sets, maps, lists }| {
                match (part, &mut content.tallies) {
                    (Part::Value, _) => content.text.expire(update),
                    (Part::Addition(name), Some(all)) => {
                        counters.expire(update, key, &mut all.counter, name)
                    }
                    (Part::Element(name), Some(all)) => {
                        sets.expire(update, key, &mut all.set, name)
                    }
                    (Part::Field(name), Some(all)) => maps.expire(update, key, &mut all.map, name),
                    (Part::Place(name), Some(all)) => {
                        lists.expire(update, key, &mut all.list, name)
                    }
                    (_, None) => {}
                }
            });
        }
    }
}

fn parts<N>(rows: Vec<(String, N)>, part: fn(N) -> Part) -> impl Iterator<Item = Expired> {
    rows.into_iter().map(move |(key, name)| Expired { key, part: part(name) })
}
