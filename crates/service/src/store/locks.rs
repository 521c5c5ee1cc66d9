//! Fair locks with leases and fencing tokens. A lock is a key whose values form a queue. Each client that
//! wants the lock has a *place* in the queue: a text with its name, which lasts as long as the client renews
//! its lease. The first place holds the lock, so a client learns of its turn by watching the key.
//!
//! Places are added, renewed and released by ordered updates, so all replicas agree on the queue. A
//! *position* is the sequence number of an ordered update, and a client's fencing token is the position at
//! which it joined the queue. A *proposal* is a batch of ordered updates that the leader decides before it
//! applies any of them.

use super::{Blob, KeyRow, Store, StoreOp, batch::ValueKind};
use crate::crdt::{NEVER_MS, Register, Timed};
use chinwag_proto::service::{AppliedUpdate, Timeout};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of clients in the queue of one lock, including the holder.
pub const LOCK_QUEUE_MAX: usize = 1_000;

/// The start of the range of times that is reserved for places in a queue.
///
/// A register sorts its values by time. A place is stored with this time plus its fencing token, so it keeps
/// its rank when it is renewed, sorts after all ordinary values, and is ignored by ordinary expiry.
pub(super) const PLACES_FROM_MS: u64 = NEVER_MS;

/// No more evictions are added to an update once their keys add up to this size, in bytes.
const EVICTED_KEY_BYTES: usize = 4 << 10;

/// Removes a client whose lease has run out from the queue of a lock.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Eviction {
    /// The key of the lock.
    pub key: String,
    /// The position of the update that has added the place or renewed it last.
    pub position: u64,
}

/// The queue of a lock, as the leader sees it when it decides a request.
#[derive(Default)]
pub(super) struct LockQueue {
    /// Whether the key has an ordinary value, which keeps everybody waiting.
    is_blocked: bool,
    places: Vec<QueuePlace>,
}

struct QueuePlace {
    holder: Blob,
    /// The fencing token. `None` if the client has joined in the current proposal, whose positions are not
    /// known yet.
    fence: Option<u64>,
    ttl_ms: u64,
}

impl Store {
    /// Returns the timeouts of all places.
    pub(super) fn lease_timeouts(&self) -> Vec<Timeout> {
        // `take` stops the scan at the last live row, so that it need not step over removed rows after it.
        let rows = self.leases.range_keys(..).take(self.leases.len());
        rows.map(|row| Timeout { position: row.0, after_ms: row.1 }).collect()
    }

    /// Returns evictions for the due leases that have not been renewed, as many as fit into one update.
    pub(super) fn evictions(&self, due: &[Timeout]) -> Vec<Eviction> {
        let mut evictions = Vec::new();
        let mut bytes = 0;

        for &Timeout { position, after_ms } in due {
            let rows = (position, after_ms, String::new())..(position, after_ms + 1, String::new());
            for row in self.leases.range_keys(rows) {
                bytes += row.2.len();
                evictions.push(Eviction { key: row.into_owned().2, position });
            }
            if bytes >= EVICTED_KEY_BYTES {
                break;
            }
        }
        evictions
    }

    /// Removes the place that was last written at `position`. A place that was renewed since then stays.
    pub(super) fn evict(&mut self, Eviction { key, position }: &Eviction) {
        self.change(key, |KeyRow { text, .. }, _| {
            let is_evicted =
                |(time_ms, own): &(u64, u64)| *time_ms >= PLACES_FROM_MS && own == position;
            let place = text.times().zip(text.positions()).find(is_evicted);
            if let Some((evicted_ms, _)) = place {
                text.remove_if(|time_ms, _| time_ms == evicted_ms);
            }
        });
    }

    /// Returns the queue of a key after the earlier operations of the same proposal.
    pub(super) fn queue(&self, so_far: &[StoreOp], key: &str) -> LockQueue {
        let mut queue =
            self.visible_row(key).map_or_else(LockQueue::default, |row| LockQueue::new(&row));

        let changes = so_far.iter().flat_map(StoreOp::changes);
        for change in changes.filter(|change| change.changed_keys().contains(key)) {
            match change {
                StoreOp::Lock { holder, ttl_ms, fence: None, .. } => {
                    let holder = Blob::Text(holder.clone());
                    queue.places.push(QueuePlace { holder, fence: None, ttl_ms: *ttl_ms });
                }
                StoreOp::Lock { ttl_ms, fence, .. } => {
                    let renewed = queue.places.iter_mut().filter(|place| place.fence == *fence);
                    renewed.for_each(|place| place.ttl_ms = *ttl_ms);
                }
                StoreOp::Unlock { holder, .. } => {
                    queue.places.retain(|place| !place.holder.is_text(holder));
                }
                _ if change.deletes_whole() => queue = LockQueue::default(),
                _ if ValueKind::from_op(change).is_some() => {
                    queue = LockQueue { is_blocked: true, places: Vec::new() };
                }
                _ => {}
            }
        }
        queue
    }
}

impl LockQueue {
    fn new(key_row: &KeyRow) -> Self {
        let mut queue = Self { is_blocked: key_row.stats.is_some(), places: Vec::new() };
        for (time_ms, timed) in key_row.text.times().zip(key_row.text.values()) {
            match time_ms.checked_sub(PLACES_FROM_MS) {
                None => queue.is_blocked = true,
                fence => {
                    let ttl_ms = timed.ttl_ms.unwrap_or_default();
                    queue.places.push(QueuePlace { holder: timed.value.clone(), fence, ttl_ms });
                }
            }
        }
        queue
    }

    pub fn is_held_by(&self, holder: &str) -> bool {
        !self.is_blocked && self.places.first().is_some_and(|first| first.holder.is_text(holder))
    }

    /// Returns the operation that takes effect for a `Lock` or an `Unlock`, or `None` to decline it.
    pub fn decide(&self, op: &StoreOp) -> Option<StoreOp> {
        let mut decided = op.clone();
        let place_of = |holder: &str| self.places.iter().find(|place| place.holder.is_text(holder));

        let is_granted = match &mut decided {
            StoreOp::Lock { holder, ttl_ms, fence, .. } => match place_of(holder) {
                None => fence.is_none() && self.places.len() < LOCK_QUEUE_MAX,
                // A client that sends a fencing token believes that it holds the lock. Decline if it is
                // wrong.
                Some(place) if fence.is_some() => *fence == place.fence && self.is_held_by(holder),
                Some(place) => {
                    // A delayed request that the client sent while waiting must not shorten its current
                    // lease.
                    *ttl_ms = place.ttl_ms.max(*ttl_ms);
                    *fence = place.fence;
                    fence.is_some()
                }
            },
            StoreOp::Unlock { holder, .. } => place_of(holder).is_some(),
            _ => true,
        };

        is_granted.then_some(decided)
    }
}

/// Returns the timeout of each place among the values of a key.
pub(super) fn leases(values: &Register<Timed<Blob>>) -> BTreeSet<Timeout> {
    let mut leases = BTreeSet::new();
    for ((time_ms, position), timed) in values.times().zip(values.positions()).zip(values.values())
    {
        if time_ms >= PLACES_FROM_MS {
            leases.insert(Timeout { position, after_ms: timed.ttl_ms.unwrap_or_default() });
        }
    }
    leases
}

/// Applies a `Lock` or `Unlock` that the leader has granted. The effect must not depend on the current
/// values, because replicas can apply a concurrent deletion before or after it.
pub(super) fn apply(values: &mut Register<Timed<Blob>>, update: AppliedUpdate<'_, StoreOp>) {
    let (StoreOp::Lock { holder, .. } | StoreOp::Unlock { holder, .. }) = update.op else { return };
    values.remove_if(|time_ms, timed| time_ms >= PLACES_FROM_MS && timed.value.is_text(holder));

    if let StoreOp::Lock { ttl_ms, fence, .. } = update.op {
        let time_ms = PLACES_FROM_MS.saturating_add(fence.unwrap_or(update.ts.ordered()));
        let place = Timed { value: Blob::Text(holder.clone()), ttl_ms: Some(*ttl_ms) };
        values.add(AppliedUpdate { time_ms, ..update }, place);
    }
}
