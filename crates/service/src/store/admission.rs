//! Refuses the requests that would not do what their clients have asked for. `mod.rs` executes the others.
//!
//! Only what a replica accepts depends on this file, and never what a record means. These are the rules:
//!
//! - A *collection write* (`Add`, `Insert`, `SetField` or a push) removes the values of other kinds that its
//!   dependencies cover. So a member records it only if it has applied these dependencies, and the key has
//!   no such value.
//! - The removal of an element does nothing if the key has only values of other kinds, and a query for
//!   elements finds none. A replica refuses both, because their success would mislead. A removal destroys
//!   nothing else, so it passes if its dependencies are missing.
//! - A deletion removes all of a counter's folded sum or none of it. So a member records none that may have
//!   seen only a part. `counters.rs` explains how it can tell.

use super::{
    Cursor, ElementPage, KeyRow, Store, StoreAnswer, StoreOp, StoreQuery, batch::ValueKind,
    elements::ElementCursor, pages::QueryView,
};
use crate::crdt::Data;
use chinwag_proto::{
    causal::Timestamp,
    service::{Admittance, Keys, Order, Service},
};
use std::collections::BTreeMap;

/// The cause and the remedy for a late deletion, after the name of its key or prefix.
const TOO_LATE: &str = "may have a counter that cannot be deleted or replaced as of such an old state. \
    Read it again, or add the negative amount";

/// The most bytes of a key that a message quotes, so that it fits into a short packet.
const QUOTED_BYTES_MAX: usize = 200;

/// A change that needs one kind of collection at its key.
#[derive(Clone, Copy)]
pub(super) struct CollectionUse<'a> {
    pub key: &'a str,
    kind: ValueKind,
    /// Whether the change removes an element. Otherwise it is a collection write.
    is_removal: bool,
}

/// A change that does not fit what an earlier change of its batch has written.
pub(super) struct Mismatch<'a> {
    /// The number of the change, counted from 1.
    number: usize,
    pub used: CollectionUse<'a>,
}

impl Store {
    /// Decides about an update, at a member that has applied the updates in `applied`.
    pub(super) fn admittance(
        &self,
        op: &StoreOp,
        prev: &Timestamp,
        applied: &Timestamp,
    ) -> Admittance {
        // Only a valid batch has limits on the work.
        if op.changes().len() > 1
            && let Err(reason) = Self::validate(op)
        {
            return Admittance::No(reason);
        }
        // The leader judges an ordered update.
        if Self::order(op) != Order::Causal {
            return Admittance::Yes;
        }

        let seen = match op {
            StoreOp::WithContext { context, .. } => &context.within(prev),
            _ => prev,
        };
        // An update that has seen nothing removes nothing.
        if seen.weight() == 0 && matches!(op, StoreOp::WithContext { .. }) {
            return Admittance::Yes;
        }

        let uses = uses_of_stored_values(op.changes()).unwrap_or_default();
        if applied.covers(prev) {
            if let Some(used) = uses.iter().find(|used| self.has_other_kind(&[], **used)) {
                return Admittance::No(used.explain());
            }
        } else if uses.iter().any(|used| !used.is_removal) {
            return Admittance::Wait;
        }

        let mut removed = op.changes().iter().filter_map(removed_keys).peekable();
        let is_late = removed.peek().is_some() && self.is_late(seen, applied);
        if is_late && let Some(keys) = removed.find(|keys| self.may_be_folded(*keys)) {
            return Admittance::No(format!("{} {TOO_LATE}", name(keys)));
        }
        Admittance::Yes
    }

    /// Returns the reason for a declined update, if the decision alone would give a wrong one.
    ///
    /// The leader's decision names only the key, so this looks at the key again. If it has changed since the
    /// decision, the result describes it as it is now.
    pub(super) fn cause_of_decline(&self, asked: &StoreOp, decided: &StoreOp) -> Option<String> {
        let StoreOp::Unexpected(key) = decided else { return None };
        // For the empty key, the decision equals the fence, which declines an update for other reasons.
        if key.is_empty() && self.decide(&[], asked) == *decided {
            return self.wrong_kind_in(asked, key).or_else(|| Self::refusal(decided));
        }
        self.wrong_kind_in(asked, key)
    }

    /// Returns the reason if a batch was declined because of the kind of value that this key has.
    fn wrong_kind_in(&self, asked: &StoreOp, key: &str) -> Option<String> {
        let StoreOp::Batch { conditions, changes } = asked else { return None };
        let mut uses = uses_of_stored_values(changes).ok()?;
        uses.retain(|used| used.key == key);
        let mismatch = uses.iter().find(|used| self.has_other_kind(&[], **used));

        let mut on_key = conditions.iter().filter(|condition| condition.key() == key).peekable();
        if on_key.peek().is_none() {
            return Some(mismatch.or(uses.first())?.explain());
        }
        // The leader tests the conditions first.
        if !on_key.all(|condition| self.holds(&[], condition)) {
            return None;
        }
        mismatch.map(|used| used.explain())
    }

    /// Refuses a query that has found no elements because its key has another kind of value.
    pub(super) fn check_answer(
        &self,
        query: &StoreQuery,
        answer: &StoreAnswer,
    ) -> Result<(), String> {
        use ValueKind::{List, Map, Set};

        // Only an empty answer can mislead, so any other saves the read of the key's main row.
        let (key, kinds, wanted) = match (query.view(), answer) {
            (QueryView::Element { key, .. }, StoreAnswer::Values(found)) if found.is_empty() => {
                (key, &[Set, Map][..], "set or map")
            }
            (QueryView::Length(key), StoreAnswer::Length(0)) => {
                (key, &[Set, Map, List][..], "set, map or list")
            }
            (QueryView::Elements(page, _), StoreAnswer::Elements(found))
                if found.total == 0 && page.reads_collection() =>
            {
                (&page.key, &[Set, Map, List][..], "set, map or list")
            }
            _ => return Ok(()),
        };

        if self.has_only_other_kinds(key, kinds) {
            return Err(lacks(key, wanted));
        }
        Ok(())
    }

    /// Returns whether the key of a change has a value of another kind that stands in its way, after the
    /// earlier operations of the same proposal.
    pub(super) fn has_other_kind(&self, so_far: &[StoreOp], used: CollectionUse<'_>) -> bool {
        let CollectionUse { key, kind, is_removal } = used;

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

        // After a partition, a key can have several kinds. A removal leaves the others alone.
        if is_removal {
            return self.has_only_other_kinds(key, &[kind]);
        }
        self.has_kind(key, |stored| stored != kind)
    }

    /// Returns whether a key has a value, but none of these kinds.
    fn has_only_other_kinds(&self, key: &str, kinds: &[ValueKind]) -> bool {
        self.has_kind(key, |stored| !kinds.contains(&stored))
            && !self.has_kind(key, |stored| kinds.contains(&stored))
    }

    /// Returns whether a key has a value whose kind passes this test.
    fn has_kind(&self, key: &str, test: impl Fn(ValueKind) -> bool) -> bool {
        // The stored row is a shortcut, because the visible one must be counted again after a deletion.
        let has_kind = |row: &KeyRow| row.kinds().any(&test);
        self.keys.rows.get(key).is_some_and(|row| has_kind(&row))
            && self.visible_row(key).is_some_and(|row| has_kind(&row))
    }
}

impl<'a> CollectionUse<'a> {
    /// Returns what a change needs, or `None` if it works on a value of any kind.
    pub fn from_change(change: &'a StoreOp) -> Option<Self> {
        let key = change.key();
        if let Some(kind) = ValueKind::from_removal(change) {
            return Some(Self { key, kind, is_removal: true });
        }

        let kind = ValueKind::from_op(change).filter(|kind| *kind != ValueKind::Whole)?;
        Some(Self { key, kind, is_removal: false })
    }

    /// Returns the cause and the remedy if the key has another kind of value. It does not say which, because
    /// the client may lack the right to read the key.
    fn explain(self) -> String {
        match self.kind {
            ValueKind::Set if self.is_removal => lacks(self.key, "set"),
            ValueKind::Map if self.is_removal => lacks(self.key, "map"),
            ValueKind::List if self.is_removal => lacks(self.key, "list"),
            _ => format!(
                "{} has another kind of value. Delete it first, or use another key",
                name(Keys::One(self.key))
            ),
        }
    }
}

impl Mismatch<'_> {
    pub fn explain(&self) -> String {
        format!(
            "change {} of the batch does not fit {}, to which an earlier change gives another kind of \
             value. Correct the batch",
            self.number,
            name(Keys::One(self.used.key))
        )
    }
}

/// Returns the uses of collections by these changes, at the keys that they have not deleted or written
/// before.
///
/// Fails if a change does not fit what an earlier one of these changes has written.
pub(super) fn uses_of_stored_values(
    changes: &[StoreOp],
) -> Result<Vec<CollectionUse<'_>>, Mismatch<'_>> {
    let mut uses = Vec::new();
    // The kind that each changed key has by now, which is `None` after a deletion.
    let mut kinds = BTreeMap::<&str, Option<ValueKind>>::new();
    let mut deleted_prefixes = Vec::new();

    for (number, change) in (1..).zip(changes) {
        if let Some(prefix) = change.deleted_prefix() {
            kinds.retain(|key, _| !key.starts_with(prefix));
            deleted_prefixes.push(prefix);
        }

        if let Some(used) = CollectionUse::from_change(change) {
            match kinds.get(used.key) {
                Some(Some(earlier)) if *earlier != used.kind => {
                    return Err(Mismatch { number, used });
                }
                Some(_) => {}
                None if deleted_prefixes.iter().any(|prefix| used.key.starts_with(prefix)) => {}
                None => uses.push(used),
            }
        }

        // Most updates have one change, and should not allocate a map.
        if number < changes.len()
            && let Some(kind) = ValueKind::from_op(change)
        {
            kinds.insert(change.key(), (!change.deletes_whole()).then_some(kind));
        }
    }
    Ok(uses)
}

/// Returns the cause and the remedy for a query or a removal at a key without the `wanted` collection.
fn lacks(key: &str, wanted: &str) -> String {
    format!(
        "{} has another kind of value than a {wanted}. Read it with `get`",
        name(Keys::One(key))
    )
}

/// Returns `key "door"` or `the prefix "users/"`, for a message.
fn name(keys: Keys<'_>) -> String {
    let whole = keys.prefix();
    let quoted = &whole[..whole.floor_char_boundary(QUOTED_BYTES_MAX)];
    let omission = if quoted.len() < whole.len() { "..." } else { "" };

    match keys {
        Keys::One(_) => format!("key {quoted:?}{omission}"),
        Keys::Prefix(_) => format!("the prefix {quoted:?}{omission}"),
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

impl ElementPage {
    /// Returns whether the page is of a set, map or list, and not of a counter or of concurrent values.
    fn reads_collection(&self) -> bool {
        !matches!(self.after, Some(Cursor(ElementCursor::Counter(_) | ElementCursor::Value(_))))
    }
}
