//! Properties of the store: expiry, leases, conditions and batches.

use crate::{
    application::{Tag, Value, name},
    node::ReplicaNodeState,
    store::{LOCK, PAIR, TTL_MS, texts},
    view::{Record, View},
};
use chinwag_services::{Blob, Condition, Store, StoreOp};

/// A text that no update has replaced stays until its duration has passed in true time, or forever. Only a
/// replica that hears no peer may follow a wrong time of day.
/// See `docs/properties.md#nothing-expires-early`.
pub fn nothing_expires_early(view: &View<'_>) -> bool {
    early_expiries(view).is_empty()
}

/// Describes the texts that have expired early.
pub fn early_expiries(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        if m.clock.as_ref().is_some_and(|clock| clock.has_expired_early) {
            found.push(format!(
                "{id:?} has removed a value by a clock that it could know to be wrong."
            ));
        }
        for (record, text, has_duration) in missing_texts(m) {
            if !has_duration || !applied(m).any(|later| may_end(view, later, record)) {
                let update = name(record.update.op.tag);
                found.push(format!("{id:?} lacks the text {text:?} of update {update} too soon."));
            }
        }
    }
    found
}

/// When the clocks keep running, every text with a duration disappears.
/// See `docs/properties.md#every-deadline-eventually-passes`.
pub fn deadlines_pass(view: &View<'_>) -> bool {
    view.replicas.iter().filter(|(_, m)| m.clock.is_some()).all(|(_, m)| {
        let mut timed = m.records().filter_map(timed_write);
        timed.all(|(key, text)| !texts_at(m, key).contains(text))
    })
}

/// Clients hold a lock in the order in which they joined its queue. A renewal keeps the client's place and
/// fencing number, and only the guarded writes of the first client take effect.
/// See `docs/properties.md#a-lock-has-one-holder-at-each-position`.
pub fn locks_have_one_holder(view: &View<'_>) -> bool {
    view.replicas.iter().filter(|(_, m)| store(m).is_some()).all(|(_, m)| {
        let record_of = |tag: &Tag| m.records().find(|record| record.update.op.tag == *tag);
        let mut queue = Vec::new();
        let are_allowed =
            m.order().iter().filter_map(record_of).all(|record| apply_to_queue(&mut queue, record));

        are_allowed && queue.iter().map(|place| place.holder).eq(texts_at(m, LOCK))
    })
}

/// A client in the queue of the lock.
struct Place<'a> {
    holder: &'a str,
    fence: u64,
    /// The position of the last renewal.
    position: u64,
}

/// Applies a record to the queue of the lock. Returns `false` if the leader should not have decided so.
fn apply_to_queue<'a>(queue: &mut Vec<Place<'a>>, record: &'a Record) -> bool {
    match operation(record) {
        Some(StoreOp::Lock { holder, fence, .. }) => {
            let position = record.ts.ordered();
            match (queue.iter_mut().find(|place| place.holder == holder), fence) {
                (None, None) => queue.push(Place { holder, fence: position, position }),
                (Some(place), Some(fence)) if place.fence == *fence => place.position = position,
                _ => return false,
            }
        }
        Some(StoreOp::Unlock { holder, .. }) => queue.retain(|place| place.holder != holder),
        Some(StoreOp::Evict(all)) => {
            queue.retain(|place| all.iter().all(|ended| ended.position != place.position))
        }
        Some(StoreOp::Batch { conditions, .. }) => {
            if let [Condition::Holder { holder, .. }] = &conditions[..] {
                return queue.first().is_some_and(|first| first.holder == holder);
            }
        }
        _ => {}
    }
    true
}

/// Two keys that every update changes together always have the same texts.
/// See `docs/properties.md#a-batch-takes-effect-whole-or-not-at-all`.
pub fn batches_are_atomic(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| texts_at(m, PAIR[0]) == texts_at(m, PAIR[1]))
}

// ---- witnesses ----

/// A text has expired.
pub fn a_key_expires(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| missing_texts(m).next().is_some())
}

/// A replica has applied a renewal.
pub fn a_lease_is_renewed(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| {
        applied(m)
            .any(|record| matches!(operation(record), Some(StoreOp::Lock { fence: Some(_), .. })))
    })
}

/// Another replica than the first leader has made a tick.
pub fn a_second_leader_ticks(view: &View<'_>) -> bool {
    view.replicas
        .iter()
        .any(|(id, m)| id.0 > 0 && m.clock.as_ref().is_some_and(|clock| !clock.ticks.is_empty()))
}

/// The queue of the lock has a second client.
pub fn a_client_waits_for_a_lock(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| texts_at(m, LOCK).len() > 1)
}

/// The leader has declined a conditional batch or a renewal.
pub fn an_update_is_declined(view: &View<'_>) -> bool {
    let is_declined = |record| matches!(operation(record), Some(StoreOp::Unexpected(_)));
    view.replicas.iter().any(|(_, m)| applied(m).any(is_declined))
}

/// A replica shows a batch of two changes.
pub fn a_batch_is_applied(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| !texts_at(m, PAIR[1]).is_empty())
}

// ---- records and values ----

/// Returns whether a leader has made this record to end leases.
pub fn is_tick(record: &Record) -> bool {
    matches!(operation(record), Some(StoreOp::Evict(_)))
}

/// Returns whether a record begins or renews a lease.
pub fn is_lease(record: &Record) -> bool {
    matches!(operation(record), Some(StoreOp::Lock { .. }))
}

/// Returns the key and the text of a write with a duration.
fn timed_write(record: &Record) -> Option<(&str, &String)> {
    write(record).filter(|(.., has_duration)| *has_duration).map(|(key, text, _)| (key, text))
}

/// Returns the key and the text of a write of the presence or the lock, and whether it has a duration.
fn write(record: &Record) -> Option<(&str, &String, bool)> {
    match operation(record)? {
        StoreOp::Lock { key, holder, .. } => Some((key, holder, true)),
        StoreOp::Write { key, value: Blob::Text(text), ttl_ms } => {
            Some((key, text, ttl_ms.is_some()))
        }
        _ => None,
    }
}

/// Returns whether a record replaces a text that it has seen. In a lock, it replaces only its client's place.
fn replaces(record: &Record, key: &str, text: &str) -> bool {
    match operation(record) {
        Some(op @ (StoreOp::Lock { holder, .. } | StoreOp::Unlock { holder, .. })) => {
            op.key() == key && holder == text
        }
        Some(op @ StoreOp::Write { .. }) => op.key() == key,
        _ => false,
    }
}

/// Returns the applied writes whose texts are missing, although no write has replaced them.
fn missing_texts(m: &ReplicaNodeState) -> impl Iterator<Item = (&Record, &String, bool)> {
    applied(m).filter_map(move |record| {
        let (key, text, has_duration) = write(record)?;
        let copies = || applied(m).filter(|copy| copy.update.id == record.update.id);
        let is_replaced = applied(m).any(|later| {
            replaces(later, key, text) && copies().any(|copy| later.update.prev.covers(&copy.ts))
        });
        (!is_replaced && !texts_at(m, key).contains(text)).then_some((record, text, has_duration))
    })
}

/// Returns whether `later` may remove a write with a duration: as an expiry that has seen it, or as a tick
/// after the true time of its lease. A view without the maker of a tick cannot tell, and assumes the best.
fn may_end(view: &View<'_>, later: &Record, write: &Record) -> bool {
    match operation(later) {
        Some(StoreOp::Expire(_)) => !is_lease(write) && later.update.prev.covers(&write.ts),
        Some(StoreOp::Evict(all)) if all.iter().any(|one| one.position == write.ts.ordered()) => {
            let clocks = view.every_replica().filter_map(|(_, maker)| maker.clock.as_ref());
            let mut made = clocks.flat_map(|clock| &clock.ticks).filter(|(own, _)| own == later);
            made.all(|(_, ages)| ages.get(&write.update.op.tag) == Some(&TTL_MS))
        }
        _ => false,
    }
}

/// Returns the records of the updates of the store that a replica has applied.
pub(super) fn applied(m: &ReplicaNodeState) -> impl Iterator<Item = &Record> {
    m.records().filter(|r| operation(r).is_some() && m.order().contains(&r.update.op.tag))
}

pub(crate) fn operation(record: &Record) -> Option<&StoreOp> {
    record.update.op.of_store()
}

pub(super) fn texts_at(m: &ReplicaNodeState, key: &str) -> Vec<String> {
    store(m).map(|store| texts(store, key)).unwrap_or_default()
}

/// Returns the value of a replica in a model of the store, after its first update.
pub fn store(m: &ReplicaNodeState) -> Option<&Store> {
    let Value::Store(store) = &m.state.replica.value().value else { return None };
    Some(store)
}
