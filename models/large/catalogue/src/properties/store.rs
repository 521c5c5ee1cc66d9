//! Properties of the key-value store: expiry, leases, conditions and batches.
//!
//! A *text* is one of the values of a key, or the name of a client in a lock's queue. A value with a time to
//! live is removed by an *expiry*, which any replica can issue. A lease is ended by a *tick*, an ordered
//! update from the leader. The *position* of an ordered update is its number in the total order.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties. A
//! *witness* is a situation that a model must reach.

use crate::{
    application::{Tag, Value, name},
    node::ModelReplicaState,
    store::{LOCK, PAIR, TTL_MS, texts},
    view::{Record, View},
};
use chinwag_service::store::{Blob, Condition, Store, StoreOp};

/// Unless an update replaces it, a text stays until its time to live has really passed, or forever if it has
/// none. A wrong clock may cause an early expiry only at a replica that can reach no peer.
/// See `docs/reference/properties.md#nothing-expires-early`.
pub fn nothing_expires_early(view: &View<'_>) -> bool {
    early_expiries(view).is_empty()
}

/// Describes the texts that have expired early.
pub fn early_expiries(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        if node.clock.as_ref().is_some_and(|clock| clock.has_expired_early) {
            found.push(format!(
                "{id:?} has removed a value by a clock that it could know to be wrong."
            ));
        }

        for (record, text, has_ttl) in missing_texts(node) {
            if !has_ttl || !applied(node).any(|later| may_end(view, later, record)) {
                let update = name(record.update.op.tag);
                found.push(format!("{id:?} lacks the text {text:?} of update {update} too soon."));
            }
        }
    }
    found
}

/// If the clocks keep running, every text with a time to live eventually disappears.
/// See `docs/reference/properties.md#every-deadline-eventually-passes`.
pub fn deadlines_pass(view: &View<'_>) -> bool {
    view.replicas.iter().filter(|(_, node)| node.clock.is_some()).all(|(_, node)| {
        let mut timed = node.records().filter_map(timed_write);
        timed.all(|(key, text)| !texts_at(node, key).contains(text))
    })
}

/// Clients hold a lock in the order in which they joined its queue. A renewal keeps the client's place and
/// fencing token, and only the guarded writes of the first client take effect.
/// See `docs/reference/properties.md#a-lock-has-one-holder-at-each-position`.
pub fn locks_have_one_holder(view: &View<'_>) -> bool {
    view.replicas.iter().filter(|(_, node)| store(node).is_some()).all(|(_, node)| {
        let record_of = |tag: &Tag| node.records().find(|record| record.update.op.tag == *tag);
        let mut queue = Vec::new();
        let are_allowed = node
            .order()
            .iter()
            .filter_map(record_of)
            .all(|record| apply_to_queue(&mut queue, record));

        are_allowed && queue.iter().map(|entry| entry.holder).eq(texts_at(node, LOCK))
    })
}

/// A client in the queue of the lock.
struct QueueEntry<'a> {
    holder: &'a str,
    /// The fencing token: the position at which the client joined the queue.
    fence: u64,
    /// The position of the last renewal.
    position: u64,
}

/// Applies a record to the queue of the lock. Returns `false` if the leader should have declined it.
fn apply_to_queue<'a>(queue: &mut Vec<QueueEntry<'a>>, record: &'a Record) -> bool {
    match operation(record) {
        Some(StoreOp::Lock { holder, fence, .. }) => {
            let position = record.ts.ordered();
            match (queue.iter_mut().find(|entry| entry.holder == holder), fence) {
                (None, None) => queue.push(QueueEntry { holder, fence: position, position }),
                (Some(entry), Some(fence)) if entry.fence == *fence => entry.position = position,
                _ => return false,
            }
        }
        Some(StoreOp::Unlock { holder, .. }) => queue.retain(|entry| entry.holder != holder),
        Some(StoreOp::Evict(all)) => {
            queue.retain(|entry| all.iter().all(|ended| ended.position != entry.position))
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
/// See `docs/reference/properties.md#a-batch-takes-effect-whole-or-not-at-all`.
pub fn batches_are_atomic(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| texts_at(node, PAIR[0]) == texts_at(node, PAIR[1]))
}

// ---- witnesses ----

/// A text has expired.
pub fn a_key_expires(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| missing_texts(node).next().is_some())
}

/// A replica has applied the renewal of a lease.
pub fn a_lease_is_renewed(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| {
        applied(node)
            .any(|record| matches!(operation(record), Some(StoreOp::Lock { fence: Some(_), .. })))
    })
}

/// A replica other than the first leader has proposed a tick.
pub fn a_second_leader_ticks(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(id, node)| {
        id.0 > 0 && node.clock.as_ref().is_some_and(|clock| !clock.ticks.is_empty())
    })
}

/// The queue of the lock has a second client.
pub fn a_client_waits_for_a_lock(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| texts_at(node, LOCK).len() > 1)
}

/// The leader has declined a conditional batch or a renewal.
pub fn an_update_is_declined(view: &View<'_>) -> bool {
    let is_declined = |record| matches!(operation(record), Some(StoreOp::Unexpected(_)));
    view.replicas.iter().any(|(_, node)| applied(node).any(is_declined))
}

/// A replica shows a batch of two changes.
pub fn a_batch_is_applied(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| !texts_at(node, PAIR[1]).is_empty())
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

/// Returns the key and the text of a write that has a time to live.
fn timed_write(record: &Record) -> Option<(&str, &String)> {
    write(record).filter(|(.., has_ttl)| *has_ttl).map(|(key, text, _)| (key, text))
}

/// Returns the key and the text of a write or a lock request, and whether it has a time to live.
fn write(record: &Record) -> Option<(&str, &String, bool)> {
    match operation(record)? {
        StoreOp::Lock { key, holder, .. } => Some((key, holder, true)),
        StoreOp::Write { key, value: Blob::Text(text), ttl_ms } => {
            Some((key, text, ttl_ms.is_some()))
        }
        _ => None,
    }
}

/// Returns whether a record would replace this text if it had seen it. A lock operation replaces only the
/// text of its own client.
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
fn missing_texts(node: &ModelReplicaState) -> impl Iterator<Item = (&Record, &String, bool)> {
    applied(node).filter_map(move |record| {
        let (key, text, has_ttl) = write(record)?;
        let copies = || applied(node).filter(|copy| copy.update.id == record.update.id);
        let is_replaced = applied(node).any(|later| {
            replaces(later, key, text) && copies().any(|copy| later.update.prev.covers(&copy.ts))
        });
        (!is_replaced && !texts_at(node, key).contains(text)).then_some((record, text, has_ttl))
    })
}

/// Returns whether `later` may remove a write that has a time to live. An expiry must have seen the write,
/// and a tick must have been proposed after the lease really ran out. If the view does not include the
/// replica that proposed the tick, the tick is assumed to be on time.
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

/// Returns the records of the store operations that a replica has applied.
pub(super) fn applied(node: &ModelReplicaState) -> impl Iterator<Item = &Record> {
    node.records().filter(|r| operation(r).is_some() && node.order().contains(&r.update.op.tag))
}

pub(crate) fn operation(record: &Record) -> Option<&StoreOp> {
    record.update.op.as_store_op()
}

pub(super) fn texts_at(node: &ModelReplicaState, key: &str) -> Vec<String> {
    store(node).map(|store| texts(store, key)).unwrap_or_default()
}

/// Returns the value of a replica in a model of the store, after its first update.
pub fn store(node: &ModelReplicaState) -> Option<&Store> {
    let Value::Store(store) = &node.state.durable.value().value else { return None };
    Some(store)
}
