//! Generates the users' updates of the store, and checks expiry, locks, conditions and batches. The checks
//! rely on replies, the replicas' values and the simulator's true time, and not on the store's own
//! timekeeping.
//!
//! A *tag* is the number of an update within the run.

use crate::{
    end_to_end::ledger::Tags,
    outcome::{Counts, Feature},
    plan::Plan,
};
use chinwag_model_catalogue::store::{LOCK, PAIR, PRESENCE, SETTING, texts, write};
use chinwag_proto::{node::CLOCK_TOLERANCE_MS, service::Service};
use chinwag_service::store::{Blob, Condition, Store, StoreAnswer, StoreOp, StoreQuery, Version};
use std::collections::{BTreeMap, BTreeSet};

/// Remembers the updates of the store that have taken effect. Times are in microseconds of true time.
#[derive(Default)]
pub struct StoreOracle {
    /// By how much a value may expire early. Zero unless the plan disturbs a clock. Locks never may.
    early_max: u64,
    timed_writes: Vec<TimedWrite>,
    /// The holders that have sent a release.
    released: BTreeSet<String>,
    /// For each successful conditional write of [`SETTING`], the version that it required. `None` means that
    /// it required the key to be absent.
    replaced: BTreeMap<u32, Option<Version>>,
    /// The version of [`SETTING`] at the replica that was checked last.
    version: Option<Version>,
}

/// An acknowledged write with a time to live.
struct TimedWrite {
    tag: u32,
    key: String,
    text: String,
    /// The earliest time at which the value may expire, counted from when the client first sent the write.
    until: u64,
}

impl StoreOracle {
    pub(super) fn new(plan: &Plan) -> Self {
        // A member goes by a clock that agrees with a right one, and it reads a peer's clock with an error of
        // up to half the round trip, which is limited by the same tolerance.
        let has_wrong_clock = plan.faults.iter().any(|fault| fault.kind().disturbs_time_of_day());
        let early_max = if has_wrong_clock { CLOCK_TOLERANCE_MS * 1_500 } else { 0 };
        Self { early_max, ..Self::default() }
    }

    /// Returns the operation for the update with the number `tag`, cycling through the kinds of operation.
    pub(super) fn new_op(&self, tag: u32, ttl_ms: u64) -> StoreOp {
        let changes = PAIR.map(|key| write(key, &tag.to_string(), None)).to_vec();
        match tag % 9 {
            0 | 3 | 6 => write(&format!("{PRESENCE}/{}", tag % 2), "here", Some(ttl_ms)),
            1 | 7 => StoreOp::Batch { conditions: Vec::new(), changes },
            2 => StoreOp::DeletePrefix("pair/".into()),
            8 => StoreOp::Batch { conditions: vec![Condition::Absent(PAIR[0].into())], changes },
            // The text stays the same, so only the version shows that another user has written.
            _ => {
                let condition = match self.version {
                    Some(version) => {
                        Condition::Version { key: SETTING.into(), any_of: vec![version] }
                    }
                    None => Condition::Absent(SETTING.into()),
                };
                StoreOp::Batch {
                    conditions: vec![condition],
                    changes: vec![write(SETTING, "on", None)],
                }
            }
        }
    }

    /// Notes an update of the lock. After a release is sent, the lock can be free at any time.
    pub(super) fn on_sent(&mut self, op: &StoreOp) {
        if let StoreOp::Unlock { holder, .. } = op {
            self.released.insert(holder.clone());
        }
    }

    /// Notes an update that has taken effect.
    pub(super) fn on_granted(&mut self, counts: &mut Counts, tag: u32, op: &StoreOp, sent_at: u64) {
        if matches!(op, StoreOp::Batch { changes, .. } if changes.len() > 1) {
            counts.add(Feature::Batch);
        }

        match first_condition_and_change(op) {
            (
                _,
                StoreOp::Write { key, value: Blob::Text(text), ttl_ms: Some(ttl_ms) }
                | StoreOp::Lock { key, holder: text, ttl_ms, .. },
            ) => {
                let early_max = if key == LOCK { 0 } else { self.early_max };
                let until = (sent_at + ttl_ms * 1_000).saturating_sub(early_max);
                self.timed_writes.push(TimedWrite {
                    tag,
                    key: key.clone(),
                    text: text.clone(),
                    until,
                });
            }
            (Some(Condition::Absent(key)), _) if key == SETTING => {
                self.replaced.insert(tag, None);
            }
            (Some(Condition::Version { any_of, .. }), _) => {
                self.replaced.insert(tag, any_of.first().copied());
            }
            _ => {}
        }
    }

    /// Checks the store of a replica that has applied these updates.
    pub(super) fn check(&mut self, now: u64, store: &Store, applied: &Tags) -> Result<(), String> {
        if let StoreAnswer::Items(items) = store.answer(&StoreQuery::Read(vec![SETTING.into()])) {
            self.version = items.first().map(|item| item.version);
        }

        let [left, right] = PAIR.map(|key| texts(store, key));
        if left != right {
            return Err(format!(
                "a batch takes effect whole or not at all: {left:?} and {right:?}"
            ));
        }

        let mut replaced_versions = BTreeSet::new();
        if self
            .replaced
            .iter()
            .any(|(tag, version)| applied.contains(*tag) && !replaced_versions.insert(version))
        {
            return Err("a conditional write replaces only its version".into());
        }

        // Overwriting does not disturb this check, because the later write has the same text and expires
        // later.
        for TimedWrite { tag, key, text, until } in &self.timed_writes {
            let must_last = now < *until && applied.contains(*tag) && !self.released.contains(text);
            if must_last && !texts(store, key).contains(text) {
                return Err(format!(
                    "nothing expires early: {key} lacks {text:?} {} µs too soon",
                    until - now
                ));
            }
        }
        Ok(())
    }
}

/// Returns whether all keys with a time to live have expired.
pub(super) fn has_expired(store: &Store) -> bool {
    let keys = [LOCK.into(), format!("{PRESENCE}/0"), format!("{PRESENCE}/1")];
    keys.iter().all(|key| texts(store, key).is_empty())
}

/// Returns the first condition and the first change of an update.
fn first_condition_and_change(op: &StoreOp) -> (Option<&Condition>, &StoreOp) {
    match op {
        StoreOp::Batch { conditions, changes } => (conditions.first(), &changes[0]),
        op => (None, op),
    }
}
