//! The checks of a run with leases. They use the replies to clients, the answers of replicas and the true
//! time, and read no tick.

use chinwag_node::protocol::Replica;
use chinwag_proto::{Service, Timestamp};
use chinwag_services::{Blob, Condition, Store, StoreOp, StoreQuery, Version};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// The key of the lock.
pub(super) const LOCK: &str = "lock";

/// Two keys that every update changes together.
pub(super) const PAIR: [&str; 2] = ["pair/left", "pair/right"];

/// A key that changes only by writes with a condition on its version.
pub(super) const SETTING: &str = "setting";

/// The updates that have taken effect. Times are in microseconds of true time.
#[derive(Default)]
pub(super) struct Oracle {
    timed_writes: Vec<TimedWrite>,
    /// The holders that have sent a release.
    released: BTreeSet<String>,
    /// The granted updates of the lock, each with its position.
    grants: Vec<(u64, Grant)>,
    /// The version that each granted write of [`SETTING`] has named. `None` stands for the absent key.
    replaced: Vec<Option<Version>>,
    /// The value timestamp of each replica and the number of timed writes, at its last check.
    judged: BTreeMap<usize, (Timestamp, usize)>,
}

/// An acknowledged write with a duration.
struct TimedWrite {
    key: String,
    text: String,
    ts: Timestamp,
    /// The end of the duration, from the moment at which the client first sent the write.
    until: u64,
}

#[derive(Debug)]
enum Grant {
    Acquired { holder: String, replied_at: u64, until: u64 },
    Renewed { holder: String, until: u64 },
    Released { holder: String },
}

impl Oracle {
    /// Notes that a holder gives its lease up. The lock can be free from now on.
    pub fn on_release(&mut self, holder: &str) {
        self.released.insert(holder.into());
    }

    /// Notes an update that has taken effect, with the time from its first copy to its reply. Returns the
    /// name under which it is counted.
    pub fn on_granted(&mut self, op: &StoreOp, ts: Timestamp, open: Range<u64>) -> &'static str {
        let (condition, change) = match op {
            StoreOp::Batch { conditions, changes } => (conditions.first(), &changes[0]),
            op => (None, op),
        };
        let position = ts.ordered();
        let mut lease = None;
        if let StoreOp::Write { key, value: Blob::Text(text), ttl_ms: Some(ttl_ms) } = change {
            let until = open.start + ttl_ms * 1_000;
            self.timed_writes.push(TimedWrite { key: key.clone(), text: text.clone(), ts, until });
            lease = Some((text.clone(), until));
        }
        let (grant, kind) = match (condition, lease) {
            (Some(Condition::Absent(_)), Some((holder, until))) => {
                (Grant::Acquired { holder, replied_at: open.end, until }, "locks acquired")
            }
            (Some(_), Some((holder, until))) => {
                (Grant::Renewed { holder, until }, "leases renewed")
            }
            (Some(Condition::Equals { value, .. }), None) => {
                (Grant::Released { holder: value.clone() }, "locks released")
            }
            (Some(Condition::Absent(key)), None) if key == SETTING => {
                self.replaced.push(None);
                return "versions replaced";
            }
            (Some(Condition::Version { any_of, .. }), None) => {
                self.replaced.push(any_of.first().copied());
                return "versions replaced";
            }
            (None, Some(_)) => return "causal writes with a duration",
            (_, None) => return "changes of two keys",
        };
        self.grants.push((position, grant));
        kind
    }

    /// Returns the keys that have had a duration.
    pub fn timed_keys(&self) -> impl Iterator<Item = &str> {
        let keys: BTreeSet<_> = self.timed_writes.iter().map(|write| write.key.as_str()).collect();
        keys.into_iter()
    }

    /// Returns the property that the value of a replica violates.
    pub fn judge_replica(&mut self, index: usize, replica: &Replica, now: u64) -> Option<String> {
        let seen = (replica.value_ts().clone(), self.timed_writes.len());
        if self.judged.insert(index, seen.clone()) == Some(seen) {
            return None;
        }
        let store = replica.value().get::<Store>();
        let [left, right] = PAIR.map(|key| texts(store, key));
        if left != right {
            return Some(format!(
                "a batch takes effect whole or not at all: {left:?} and {right:?}"
            ));
        }
        let holders = texts(store, LOCK);
        if holders.len() > 1 {
            return Some(format!("a lock has one holder at each position: {holders:?}"));
        }
        // A later write of the same client has the same text, and a later end.
        let TimedWrite { key, text, until, .. } = self.timed_writes.iter().find(|write| {
            now < write.until
                && replica.value_ts().covers(&write.ts)
                && !self.released.contains(&write.text)
                && !texts(store, &write.key).contains(&write.text)
        })?;
        Some(format!("nothing expires early: {key} lacks {text:?} {} µs too soon", until - now))
    }

    /// Returns the property that the granted updates violate. All requests must have their replies.
    pub fn judge_grants(&mut self) -> Option<String> {
        let mut named = self.replaced.iter().enumerate();
        if let Some((_, twice)) = named.find(|(at, version)| self.replaced[..*at].contains(version))
        {
            return Some(format!("a conditional write replaces only its version: {twice:?} twice"));
        }
        self.grants.sort_by_key(|(position, _)| *position);
        let mut lease: Option<(&String, u64)> = None;
        for (position, grant) in &self.grants {
            let is_allowed = match grant {
                Grant::Acquired { replied_at, .. } => {
                    lease.is_none_or(|(_, end)| end <= *replied_at)
                }
                Grant::Renewed { holder, .. } | Grant::Released { holder } => {
                    lease.is_some_and(|(last, _)| last == holder)
                }
            };
            if !is_allowed {
                let what = format!("{grant:?} at position {position}, after {lease:?}");
                return Some(format!("a lock has one holder at each position: {what}"));
            }
            lease = match grant {
                Grant::Acquired { holder, until, .. } | Grant::Renewed { holder, until } => {
                    Some((holder, *until))
                }
                Grant::Released { .. } => None,
            };
        }
        None
    }
}

/// Returns the texts of a key.
pub(super) fn texts(store: &Store, key: &str) -> Vec<String> {
    let answer = store.answer(&StoreQuery::Get(key.into()));
    answer.texts().iter().map(|text| text.to_string()).collect()
}
