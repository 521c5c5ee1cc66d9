//! Simplifies a batch before `mod.rs` applies it, so that it scans each collection at most once.
//!
//! A *change* is one operation of the batch. A change of one kind replaces the key's values of all other
//! kinds: a `Put`, for example, clears a set under the same key. Without this step, each of a thousand
//! changes to one key would scan all elements that survive because the client has not seen them.

use super::StoreOp;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

/// The kind of value that a change writes. It replaces the values of other kinds that its client had seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueKind {
    /// The value is replaced as a whole: by a text, by bytes, or by nothing in a deletion.
    Whole,
    Counter,
    Set,
    Map,
    List,
}

impl ValueKind {
    /// Returns the kind that an operation writes, or `None` if it does not replace the values of a single
    /// key.
    pub fn from_op(op: &StoreOp) -> Option<Self> {
        match op {
            StoreOp::Put { .. }
            | StoreOp::Write { .. }
            | StoreOp::Delete(_)
            | StoreOp::CompareAndSet { .. } => Some(Self::Whole),
            StoreOp::Add { .. } => Some(Self::Counter),
            StoreOp::Insert { .. } => Some(Self::Set),
            StoreOp::SetField { .. } => Some(Self::Map),
            StoreOp::Push { .. } | StoreOp::PushBetween { .. } => Some(Self::List),
            StoreOp::Remove { .. }
            | StoreOp::DeleteField { .. }
            | StoreOp::Pull { .. }
            | StoreOp::DeletePrefix(_)
            | StoreOp::DeleteAll
            | StoreOp::Batch { .. }
            | StoreOp::WithContext { .. }
            | StoreOp::Lock { .. }
            | StoreOp::Unlock { .. }
            | StoreOp::Expire(_)
            | StoreOp::Evict(_)
            | StoreOp::BeginFolds
            | StoreOp::Fold(_)
            | StoreOp::Unexpected(_) => None,
        }
    }

    /// Returns the kind of collection from which an operation removes one element, if it does.
    pub fn from_removal(op: &StoreOp) -> Option<Self> {
        match op {
            StoreOp::Remove { .. } => Some(Self::Set),
            StoreOp::DeleteField { .. } => Some(Self::Map),
            StoreOp::Pull { .. } => Some(Self::List),
            _ => None,
        }
    }
}

/// Returns whether both changes push to the end of the same list.
pub(super) fn append_to_same_list(one: &StoreOp, next: &StoreOp) -> bool {
    matches!((one, next), (StoreOp::Push { .. }, StoreOp::Push { .. })) && one.key() == next.key()
}

/// Returns an equivalent list of changes, in which each key has at most one change of [`ValueKind::Whole`],
/// followed by changes of a single other kind.
///
/// A change is paired with its kind if it must clear the key's other collections. That is only needed for the
/// first such change of each key.
pub(super) fn reduce(changes: &[StoreOp]) -> Vec<(Cow<'_, StoreOp>, Option<ValueKind>)> {
    // Walk backwards, and drop the changes that a later one overwrites.
    let mut later_kinds = BTreeMap::new();
    let mut kept = Vec::new();
    let mut later_prefixes = Vec::new();
    for change in changes.iter().rev() {
        // A prefix deletion removes only the changes of earlier updates, so this update's own earlier changes
        // under the prefix must be dropped here.
        if later_prefixes.iter().any(|prefix| change.key().starts_with(prefix)) {
            continue;
        }
        later_prefixes.extend(change.deleted_prefix());

        let Some(kind) = ValueKind::from_op(change) else {
            kept.push((Cow::Borrowed(change), change.key()));
            continue;
        };
        let key = change.key();
        let (change, kind) = match later_kinds.get(key) {
            Some(ValueKind::Whole) => continue,
            // This change clears all other kinds, and the later change clears this kind, so this one amounts
            // to a deletion.
            Some(later) if kind != *later && kind != ValueKind::Whole => {
                (Cow::Owned(StoreOp::Delete(key.into())), ValueKind::Whole)
            }
            _ => (Cow::Borrowed(change), kind),
        };
        later_kinds.insert(key, kind);
        kept.push((change, key));
    }

    let mut cleared = BTreeSet::new();
    let mut reduced = Vec::new();
    for (change, key) in kept.into_iter().rev() {
        let kind = match ValueKind::from_op(&change) {
            Some(kind) if cleared.insert(key) => Some(kind),
            _ => None,
        };
        reduced.push((change, kind));
    }
    reduced
}
