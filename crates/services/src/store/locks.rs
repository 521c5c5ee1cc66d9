//! Locks. The values of a lock's key are its queue: an expiring text for each client that wants the lock. The
//! first value is the holder, so a client learns of its turn by watching the key.
//!
//! Only ordered updates add, renew and release places, so all replicas have the same queue at each position.

use super::{Blob, Content, Store, StoreOp, batch::Kind};
use crate::data::{NEVER_MS, Register, Timed};
use chinwag_proto::{AppliedUpdate, Timeout};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of clients in the queue of one lock, with its holder.
pub const LOCK_QUEUE_MAX: usize = 1_000;

/// A register ranks its values by their times. A place has this time plus its fencing number, so that it
/// keeps its rank when it is renewed, comes after every ordinary value of the key, and has no deadline.
pub(super) const PLACES_FROM_MS: u64 = NEVER_MS;

/// One update ends leases until their keys reach this size, in bytes.
const EVICTED_KEY_BYTES: usize = 4 << 10;

/// The end of a place in the queue of a lock.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Eviction {
    /// The key of the lock.
    pub key: String,
    /// The position of the update that has added the place or renewed it last.
    pub position: u64,
}

/// The values of a key, for a decision.
#[derive(Default)]
pub(super) struct Queue {
    /// Whether the key has an ordinary value, which keeps everybody waiting.
    is_blocked: bool,
    places: Vec<Place>,
}

struct Place {
    holder: Blob,
    /// `None` if the client has joined in the same proposal, whose positions are not known yet.
    fence: Option<u64>,
    ttl_ms: u64,
}

impl Store {
    /// Returns the timeouts of all places.
    pub(super) fn lease_timeouts(&self) -> Vec<Timeout> {
        // The limit spares the search the removed rows behind the last one.
        let rows = self.leases.range_keys(..).take(self.leases.len());
        rows.map(|row| Timeout { position: row.0, after_ms: row.1 }).collect()
    }

    /// Returns the first places that still have one of these timeouts.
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

    pub(super) fn evict(&mut self, Eviction { key, position }: &Eviction) {
        self.change(key, |Content { text, .. }, _| {
            let is_evicted =
                |(time_ms, own): &(u64, u64)| *time_ms >= PLACES_FROM_MS && own == position;
            let place = text.times().zip(text.positions()).find(is_evicted);
            if let Some((evicted_ms, _)) = place {
                text.remove_if(|time_ms, _| time_ms == evicted_ms);
            }
        });
    }

    /// Returns the queue of a key after the earlier operations of the same proposal.
    pub(super) fn queue(&self, so_far: &[StoreOp], key: &str) -> Queue {
        let mut queue = self.content(key).map_or_else(Queue::default, |row| Queue::of(&row));
        let changes = so_far.iter().flat_map(StoreOp::changes);
        for change in changes.filter(|change| change.changed_keys().contains(key)) {
            match change {
                StoreOp::Lock { holder, ttl_ms, fence: None, .. } => {
                    let holder = Blob::Text(holder.clone());
                    queue.places.push(Place { holder, fence: None, ttl_ms: *ttl_ms });
                }
                StoreOp::Lock { ttl_ms, fence, .. } => {
                    let renewed = queue.places.iter_mut().filter(|place| place.fence == *fence);
                    renewed.for_each(|place| place.ttl_ms = *ttl_ms);
                }
                StoreOp::Unlock { holder, .. } => {
                    queue.places.retain(|place| !place.holder.is_text(holder));
                }
                _ if Kind::of(change).is_some() || change.deleted_prefix().is_some() => {
                    queue = Queue { is_blocked: true, places: Vec::new() };
                }
                _ => {}
            }
        }
        queue
    }
}

impl Queue {
    fn of(content: &Content) -> Self {
        let mut queue = Self { is_blocked: content.tallies.is_some(), places: Vec::new() };
        for (time_ms, timed) in content.text.times().zip(content.text.values()) {
            match time_ms.checked_sub(PLACES_FROM_MS) {
                None => queue.is_blocked = true,
                fence => {
                    let ttl_ms = timed.ttl_ms.unwrap_or_default();
                    queue.places.push(Place { holder: timed.value.clone(), fence, ttl_ms });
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
                // A client that wrongly takes itself for the holder must learn of it.
                Some(place) if fence.is_some() => *fence == place.fence && self.is_held_by(holder),
                Some(place) => {
                    // A late request from the wait must not shorten the lease that its client has by now.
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

/// Applies a decided `Lock` or `Unlock`. It does not depend on the present values, because replicas apply a
/// concurrent deletion before it or after it.
pub(super) fn apply(values: &mut Register<Timed<Blob>>, update: AppliedUpdate<'_, StoreOp>) {
    let (StoreOp::Lock { holder, .. } | StoreOp::Unlock { holder, .. }) = update.op else { return };
    values.remove_if(|time_ms, timed| time_ms >= PLACES_FROM_MS && timed.value.is_text(holder));
    if let StoreOp::Lock { ttl_ms, fence, .. } = update.op {
        let time_ms = PLACES_FROM_MS.saturating_add(fence.unwrap_or(update.ts.ordered()));
        let place = Timed { value: Blob::Text(holder.clone()), ttl_ms: Some(*ttl_ms) };
        values.add(AppliedUpdate { time_ms, ..update }, place);
    }
}
