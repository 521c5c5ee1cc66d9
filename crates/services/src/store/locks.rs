//! Locks. The values of a lock's key are its queue: an expiring text for each client that wants the lock. The
//! first value is the holder, so a client learns of its turn by watching the key.
//!
//! Only ordered updates add, renew and release places, so all replicas have the same queue at each position.

use super::{Blob, Content, Store, StoreOp, batch::Kind};
use crate::data::{Register, Timed};
use chinwag_proto::AppliedUpdate;

/// Maximum number of clients in the queue of one lock, with its holder.
pub const LOCK_QUEUE_MAX: usize = 1_000;

/// A register ranks its values by their times. A place has this time plus its fencing number, so that it
/// keeps its rank when it is renewed, and comes after every ordinary value of the key.
pub(super) const PLACES_FROM_MS: u64 = 1 << 63;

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
                    let ttl_ms = timed.ttl_ms().unwrap_or_default();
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

/// Applies a decided `Lock` or `Unlock`. It does not depend on the present values, because replicas apply a
/// concurrent deletion before it or after it.
pub(super) fn apply(values: &mut Register<Timed<Blob>>, update: AppliedUpdate<'_, StoreOp>) {
    let (StoreOp::Lock { holder, .. } | StoreOp::Unlock { holder, .. }) = update.op else { return };
    values.remove_if(|time_ms, timed| time_ms >= PLACES_FROM_MS && timed.value.is_text(holder));
    if let StoreOp::Lock { ttl_ms, fence, .. } = update.op {
        let time_ms = PLACES_FROM_MS.saturating_add(fence.unwrap_or(update.ts.ordered()));
        let place = Timed::new(Blob::Text(holder.clone()), Some(*ttl_ms));
        values.add(AppliedUpdate { time_ms, ..update }, place);
    }
}
