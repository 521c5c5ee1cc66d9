//! Properties of the key-value store: expiry, leases, conditions and batches.
//!
//! A *text* is one of the values of a key, or the name of a client in a lock's queue. A value with a time to
//! live is removed by an *expiry*, which any replica can issue. A lease is ended by a *tick*, an ordered
//! update from the leader. The *position* of an ordered update is its number in the total order.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties. A
//! *witness* is a situation that a model must reach.

use super::reason::{Verdict, join, list, update};
use crate::{
    application::{Tag, Value, name},
    node::{ModelReplicaState, READINGS},
    store::{LOCK, PAIR, TTL_MS, texts},
    view::{Record, View},
};
use chinwag_service::store::{Blob, Condition, Store, StoreOp};

/// Unless an update replaces it, a text stays until its time to live has really passed, or forever if it has
/// none. One wrong clock causes no early expiry, and neither do two among five.
/// See `docs/reference/properties.md#nothing-expires-early`.
pub fn nothing_expires_early(view: &View<'_>) -> Verdict {
    for (id, node) in &view.replicas {
        let rm = view.name_of(node);
        if let Some(reading) = node.clock.as_ref().and_then(|clock| clock.early_reading) {
            let is_expiry = |r: &&Record| matches!(operation(r), Some(StoreOp::Expire(_)));
            let own = node.records().filter(|record| record.origin == *id).filter(is_expiry);
            let text = format!(
                "{rm} has issued {}, although values live until {TTL_MS} ms. It could know that this may \
                 be too early: {}.",
                list(own.last().map(|record| &record.update.op)),
                READINGS[usize::from(reading)]
            );
            return Err(text.into());
        }

        for (record, text, has_ttl) in missing_texts(node) {
            let key = operation(record).map(StoreOp::key).unwrap_or_default();
            ensure!(
                has_ttl && applied(node).any(|later| may_end(view, later, record)),
                "{rm} has lost the text {text:?} that {} wrote to the key {key:?}. No update has \
                 replaced it, and {}.",
                update(record),
                why_it_must_stay(view, record, has_ttl)
            );
        }
    }
    Ok(())
}

/// Says why a write that nothing has replaced must not have disappeared.
fn why_it_must_stay(view: &View<'_>, write: &Record, has_ttl: bool) -> String {
    if !has_ttl {
        return "it has no time to live".to_owned();
    }
    if !is_lease(write) {
        return "no expiry has seen it".to_owned();
    }

    for (_, maker) in view.every_replica() {
        let mut ticks = maker.clock.iter().flat_map(|clock| &clock.ticks);
        if let Some((tick, ages)) = ticks.find(|(tick, _)| evicts(tick, write)) {
            return format!(
                "{} has ended this lease of {TTL_MS} ms with the tick {} when only {} ms had surely passed",
                view.name_of(maker),
                name(tick.update.op.tag),
                ages.get(&write.update.op.tag).copied().unwrap_or(0)
            );
        }
    }
    "no tick has ended this lease".to_owned()
}

/// If the clocks keep running, every text with a time to live eventually disappears.
/// See `docs/reference/properties.md#every-deadline-eventually-passes`.
pub fn deadlines_pass(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas().filter(|(_, node)| node.clock.is_some()) {
        for record in node.records() {
            let Some((key, text)) = timed_write(record) else { continue };
            ensure!(
                !texts_at(node, key).contains(text),
                "{rm} keeps the text {text:?} at the key {key:?} forever, although {} gave it a time to \
                 live of {TTL_MS} ms.",
                update(record)
            );
        }
    }
    Ok(())
}

/// Clients hold a lock in the order in which they joined its queue. A renewal keeps the client's place and
/// fencing token, and only the guarded writes of the first client take effect.
/// See `docs/reference/properties.md#a-lock-has-one-holder-at-each-position`.
pub fn locks_have_one_holder(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas().filter(|(_, node)| store(node).is_some()) {
        let record_of = |tag: &Tag| node.records().find(|record| record.update.op.tag == *tag);
        let mut queue = Vec::new();
        for record in node.order().iter().filter_map(record_of) {
            ensure!(
                apply_to_queue(&mut queue, record),
                "{rm} has applied {:?}, which had to be declined, because the queue of the lock had {}.",
                record.update.op,
                join(
                    queue
                        .iter()
                        .map(|entry| format!("{} with the token {}", entry.holder, entry.fence))
                )
            );
        }

        let holders = || queue.iter().map(|entry| entry.holder);
        ensure!(
            holders().eq(texts_at(node, LOCK)),
            "{rm} has {} in the queue of the lock, but after {} it should have {}.",
            list(texts_at(node, LOCK)),
            list(node.operations()),
            list(holders())
        );
    }
    Ok(())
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
pub fn batches_are_atomic(view: &View<'_>) -> Verdict {
    let [left, right] = PAIR;
    for (rm, node) in view.named_replicas() {
        ensure!(
            texts_at(node, left) == texts_at(node, right),
            "{rm} has {} at the key {left:?}, but {} at {right:?}. It has applied {}, and each of these \
             changes both keys.",
            list(texts_at(node, left)),
            list(texts_at(node, right)),
            list(node.operations())
        );
    }
    Ok(())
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
        _ if evicts(later, write) => {
            let clocks = view.every_replica().filter_map(|(_, maker)| maker.clock.as_ref());
            let mut made = clocks.flat_map(|clock| &clock.ticks).filter(|(own, _)| own == later);
            made.all(|(_, ages)| ages.get(&write.update.op.tag) == Some(&TTL_MS))
        }
        _ => false,
    }
}

/// Returns whether `later` is a tick that ends the lease of `write`.
fn evicts(later: &Record, write: &Record) -> bool {
    let Some(StoreOp::Evict(all)) = operation(later) else { return false };
    all.iter().any(|one| one.position == write.ts.ordered())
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
