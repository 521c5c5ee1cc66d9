//! Reduces the changes of a batch, so that it reads each collection at most once. Otherwise a thousand
//! changes of one key would each pass all elements that their client has not seen. `mod.rs` applies the
//! result.

use super::StoreOp;
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

/// The kind of value that a change leaves in the place of the values that its client had seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A text, bytes or nothing.
    Whole,
    Counter,
    Set,
    Map,
    List,
}

impl Kind {
    /// Returns `None` for an operation that replaces no value of a single key.
    pub fn of(op: &StoreOp) -> Option<Self> {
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
}

/// Returns changes with the same effect, in which each key has at most one change of [`Kind::Whole`], and
/// then changes of one other kind. Only the first of them comes with its kind, because it leaves no
/// collection for the others to clear.
pub(super) fn reduce(changes: &[StoreOp]) -> Vec<(Cow<'_, StoreOp>, Option<Kind>)> {
    let mut later_kinds = BTreeMap::new();
    let mut kept = Vec::new();
    let mut later_prefixes = Vec::new();
    for change in changes.iter().rev() {
        // A deletion removes only the changes of earlier updates, so none of this update may precede it.
        if later_prefixes.iter().any(|prefix| change.key().starts_with(prefix)) {
            continue;
        }
        later_prefixes.extend(change.deleted_prefix());
        let Some(kind) = Kind::of(change) else {
            kept.push((Cow::Borrowed(change), change.key()));
            continue;
        };
        let key = change.key();
        let (change, kind) = match later_kinds.get(key) {
            Some(Kind::Whole) => continue,
            // Each of two kinds removes the values of the other.
            Some(later) if kind != *later && kind != Kind::Whole => {
                (Cow::Owned(StoreOp::Delete(key.into())), Kind::Whole)
            }
            _ => (Cow::Borrowed(change), kind),
        };
        later_kinds.insert(key, kind);
        kept.push((change, key));
    }
    let mut cleared = BTreeSet::new();
    let mut reduced = Vec::new();
    for (change, key) in kept.into_iter().rev() {
        let kind = match Kind::of(&change) {
            Some(kind) if cleared.insert(key) => Some(kind),
            _ => None,
        };
        reduced.push((change, kind));
    }
    reduced
}
