//! Refuses the updates that would not do what their clients have asked for. `mod.rs` applies the others.
//!
//! Only what a member accepts depends on this file, and never what a record means. There are two rules:
//!
//! - A *collection write* (`Add`, `Insert`, `SetField` or a push) removes the values of other kinds that its
//!   dependencies cover. So a member records it only if it has applied these dependencies, and the key has
//!   no such value.
//! - A deletion removes all of a counter's folded sum or none of it. So a member records none that may have
//!   seen only a part. `counters.rs` explains how it can tell.

use super::{KeyRow, Store, StoreOp, batch::ValueKind};
use crate::crdt::Data;
use chinwag_proto::{
    causal::Timestamp,
    service::{Admittance, Keys, Service},
};
use std::collections::BTreeMap;

/// The cause and the remedy for a write of another kind, after the name of its key.
const OTHER_KIND: &str = "has another kind of value. Delete it first, or use another key";

/// The cause and the remedy for a late deletion, after the name of its key or prefix.
const TOO_LATE: &str = "may have a counter that cannot be deleted or replaced as of such an old state. \
    Read it again, or add the negative amount";

/// The most keys that a message names.
const NAMES_MAX: usize = 5;

/// A collection write, and the kind that it writes.
#[derive(Clone, Copy)]
pub(super) struct CollectionWrite<'a> {
    pub key: &'a str,
    pub kind: ValueKind,
}

impl Store {
    /// Decides about a valid causal update, at a member that has applied the updates in `applied`.
    pub(super) fn admittance(
        &self,
        op: &StoreOp,
        prev: &Timestamp,
        applied: &Timestamp,
    ) -> Admittance {
        let seen = match op {
            StoreOp::WithContext { context, .. } => &context.within(prev),
            _ => prev,
        };
        // An update that has seen nothing removes nothing.
        if seen.weight() == 0 && matches!(op, StoreOp::WithContext { .. }) {
            return Admittance::Yes;
        }

        let Ok(writes) = writes_on_stored_values(op.changes()) else { return Admittance::No };
        if !writes.is_empty() && !applied.covers(prev) {
            return Admittance::Wait;
        }
        if writes.iter().any(|write| self.has_other_kind(&[], *write)) {
            return Admittance::No;
        }

        let mut removed = op.changes().iter().filter_map(removed_keys).peekable();
        let is_late = removed.peek().is_some() && self.is_late(seen, applied);
        if is_late && removed.any(|keys| self.may_be_folded(keys)) {
            return Admittance::No;
        }
        Admittance::Yes
    }

    /// Returns whether the key of a write has a value of another kind, after the earlier operations of the
    /// same proposal.
    pub(super) fn has_other_kind(&self, so_far: &[StoreOp], write: CollectionWrite<'_>) -> bool {
        let CollectionWrite { key, kind } = write;

        // An ordered write or deletion replaces all that the leader has, so the last one decides.
        for change in so_far.iter().flat_map(StoreOp::changes).rev() {
            if !change.changed_keys().contains(key) {
                continue;
            }
            if change.deletes_whole() {
                return false;
            }
            if let Some(written) = ValueKind::from_op(change) {
                return written != kind;
            }
        }

        // The stored row is a shortcut, because the visible one must be counted again after a deletion.
        let has_other = |row: &KeyRow| row.kinds().any(|stored| stored != kind);
        self.keys.rows.get(key).is_some_and(|row| has_other(&row))
            && self.visible_row(key).is_some_and(|row| has_other(&row))
    }
}

/// Returns the collection writes among these changes whose keys they have not deleted or written before.
///
/// Fails with the reason if a write would destroy what an earlier one of these changes has written.
pub(super) fn writes_on_stored_values(
    changes: &[StoreOp],
) -> Result<Vec<CollectionWrite<'_>>, String> {
    let mut writes = Vec::new();
    // The kind that each changed key has by now, which is `None` after a deletion.
    let mut kinds = BTreeMap::<&str, Option<ValueKind>>::new();
    let mut deleted_prefixes = Vec::new();

    for (number, change) in (1..).zip(changes) {
        if let Some(prefix) = change.deleted_prefix() {
            kinds.retain(|key, _| !key.starts_with(prefix));
            deleted_prefixes.push(prefix);
        }
        let Some(kind) = ValueKind::from_op(change) else { continue };
        let key = change.key();

        match kinds.get(key) {
            _ if kind == ValueKind::Whole => {}
            Some(Some(earlier)) if *earlier != kind => {
                return Err(format!(
                    "change {number} of the batch: by then, key {key:?} {OTHER_KIND}"
                ));
            }
            Some(_) => {}
            None if deleted_prefixes.iter().any(|prefix| key.starts_with(prefix)) => {}
            None => writes.push(CollectionWrite { key, kind }),
        }

        // Most updates have one change, and should not allocate a map.
        if number < changes.len() {
            kinds.insert(key, (!change.deletes_whole()).then_some(kind));
        }
    }
    Ok(writes)
}

/// Returns what [`Store::admittance`] can find wrong with an update. The client does not learn which rule or
/// which key it was, so the text names all that are possible.
pub(super) fn possible_causes(op: &StoreOp) -> Option<String> {
    let writes = writes_on_stored_values(op.changes()).ok()?;
    let written: Vec<_> = writes.iter().map(|write| Keys::One(write.key)).collect();
    let removed: Vec<_> = op.changes().iter().filter_map(removed_keys).collect();

    let mut causes = Vec::new();
    for (keys, cause) in [(written, OTHER_KIND), (removed, TOO_LATE)] {
        match keys[..] {
            [] => {}
            [Keys::One(key)] => causes.push(format!("key {key:?} {cause}")),
            [Keys::Prefix(prefix)] => causes.push(format!("the prefix {prefix:?} {cause}")),
            [_, _, ..] => causes.push(format!("one of {} {cause}", first_names(&keys))),
        }
    }
    (!causes.is_empty()).then(|| causes.join(". Or else, "))
}

/// Returns the names of the first of these keys and prefixes, for a message.
fn first_names(all: &[Keys<'_>]) -> String {
    let names = all.iter().take(NAMES_MAX).map(|keys| format!("{:?}", keys.prefix()));
    let names = names.collect::<Vec<_>>().join(", ");

    match all.len().saturating_sub(NAMES_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}

/// Returns a better reason for a declined batch, if it has a collection write of the key that `reason` names.
/// The leader's decision is the same for another kind as for a false condition.
pub(super) fn declined_for_kind(op: &StoreOp, reason: &str) -> Option<String> {
    let StoreOp::Batch { conditions, changes } = op else { return None };
    let is_named = |key: &&str| {
        Store::refusal(&StoreOp::Unexpected((*key).into())).is_some_and(|text| text == reason)
    };
    let key =
        writes_on_stored_values(changes).ok()?.iter().map(|write| write.key).find(is_named)?;

    if conditions.iter().any(|condition| condition.key() == key) {
        Some(format!("{reason}. Or else, it {OTHER_KIND}"))
    } else {
        Some(format!("key {key:?} {OTHER_KIND}"))
    }
}

/// Returns the keys whose counters a change removes.
fn removed_keys(change: &StoreOp) -> Option<Keys<'_>> {
    let removes =
        change.deleted_prefix().is_some() || ValueKind::from_op(change) == Some(ValueKind::Whole);
    removes.then(|| change.changed_keys())
}

impl StoreOp {
    /// Returns whether this change leaves its key, or all keys with its prefix, without a value.
    pub(super) fn deletes_whole(&self) -> bool {
        self.deleted_prefix().is_some()
            || matches!(self, Self::Delete(_) | Self::CompareAndSet { value: None, .. })
    }
}

impl KeyRow {
    /// Returns the kinds of the key's values. The queue of a lock consists of texts.
    fn kinds(&self) -> impl Iterator<Item = ValueKind> {
        let collections = self.stats.iter().flat_map(|stats| {
            [
                (ValueKind::Counter, stats.counter.rows > 0 || !stats.folded.is_empty()),
                (ValueKind::Set, stats.set.rows > 0),
                (ValueKind::Map, stats.map.rows > 0),
                (ValueKind::List, stats.list.rows > 0),
            ]
        });
        let all = collections.chain([(ValueKind::Whole, !self.text.is_empty())]);
        all.filter(|(_, is_present)| *is_present).map(|(kind, _)| kind)
    }
}
