//! The store's [`StoreHooks`]. `mod.rs` implements the trait `Service`.

use super::{PAGE_BYTES, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue, requests::abridged};
use crate::crdt::Expiry;
use chinwag_proto::{
    causal::Timestamp,
    service::{Keys, Refresh, StaleCopy, StoreHooks},
};

pub(super) const HOOKS: StoreHooks<Store> = StoreHooks {
    replaces_latest: true,
    has_seen_enough,
    context,
    admits: Store::admittance,
    must_follow,
    cause_of_decline: Store::cause_of_decline,
    check_answer: Store::check_answer,
    shortened,
    validate_subscription,
    narrow,
    refresh,
    has_left_unchanged: |store, update, key| store.renewals.contains(update, key),
};

/// Returns `true` only for plain writes and deletions whose `prev` covers all values of their keys.
/// Prefixes and collections can have too many rows to check, and the place of a new list element depends
/// on all of `prev`.
fn has_seen_enough(store: &Store, op: &StoreOp, prev: &Timestamp) -> bool {
    if matches!(op, StoreOp::WithContext { .. }) {
        return false;
    }

    op.changes().iter().all(|change| {
        let (StoreOp::Put { key, .. } | StoreOp::Write { key, .. } | StoreOp::Delete(key)) = change
        else {
            return false;
        };
        let row = store.keys.rows.get(key);
        row.is_none_or(|row| row.stats.is_none() && row.text.is_seen_by(prev))
    })
}

fn context(op: &StoreOp) -> Option<&Timestamp> {
    if let StoreOp::WithContext { context, .. } = op { Some(context.ts()) } else { None }
}

fn must_follow(op: &StoreOp, earlier: &StoreOp) -> bool {
    earlier.changes().iter().any(|change| op.is_undecidable_after(change))
}

fn shortened(answer: &StoreAnswer) -> Option<StoreAnswer> {
    let shortened = |value: &StoreValue| match value.element_count() {
        Some(_) => StoreValue::TooLarge(value.bytes() as u64),
        None => value.clone(),
    };

    match answer {
        StoreAnswer::Value(value) => Some(StoreAnswer::Value(value.as_ref().map(shortened))),
        StoreAnswer::Values(values) => {
            // An answer always has room for one page plus one value, so the latest value is not counted.
            let earlier = values.iter().rev().skip(1);
            let texts =
                earlier.filter(|value| matches!(value, StoreValue::Text(_) | StoreValue::Bytes(_)));
            if texts.map(StoreValue::bytes).sum::<usize>() >= PAGE_BYTES {
                return Some(StoreAnswer::Values(abridged(values)));
            }
            Some(StoreAnswer::Values(values.iter().map(shortened).collect()))
        }
        StoreAnswer::Entries(entries) => {
            // A large entry always ends its page.
            let ((key, values), others) = entries.split_last()?;
            Some(StoreAnswer::Entries([others, &[(key.clone(), abridged(values))]].concat()))
        }
        StoreAnswer::Items(items) => {
            let mut items = items.clone();
            let mut large =
                items.iter_mut().filter(|item| !item.is_plain() && item.bytes() >= PAGE_BYTES);

            // Only one large value is sure to fit, so the other large items get placeholders.
            let first = large.next()?;
            first.values = abridged(&first.values);
            for item in large {
                *item = item.with_placeholder();
            }
            Some(StoreAnswer::Items(items))
        }
        StoreAnswer::Keys(_)
        | StoreAnswer::Elements(_)
        | StoreAnswer::Changes(_)
        | StoreAnswer::Length(_)
        | StoreAnswer::Parts(_) => None,
    }
}

fn validate_subscription(query: &StoreQuery) -> Result<(), String> {
    if query.page().is_some() || matches!(query, StoreQuery::Parts(_)) {
        return Err(
            "a watch of `keys`, `entries`, `scan` or `parts` would show only one page: watch `changes` \
             of the prefix, which has all keys"
                .into(),
        );
    }
    Ok(())
}

fn narrow(op: &StoreOp, query: &StoreQuery) -> Option<StoreOp> {
    let parts = |change: &StoreOp| {
        let part = |read: Keys<'_>| match change.changed_keys() {
            Keys::Prefix(_) => StoreOp::Delete(read.prefix().into()),
            Keys::One(_) => change.clone(),
        };
        query.keys_read_among(change.changed_keys()).into_iter().map(part).collect::<Vec<_>>()
    };
    let batch = |changes| StoreOp::Batch { conditions: Vec::new(), changes };
    let is_read = |key: &str| !query.keys_read_among(Keys::One(key)).is_empty();

    match op {
        StoreOp::Expire(expiry) => {
            let expired =
                expiry.expired.iter().filter(|entry| is_read(&entry.key)).cloned().collect();
            Some(StoreOp::Expire(Expiry { expired, ..*expiry }))
        }
        StoreOp::Evict(all) => {
            Some(StoreOp::Evict(all.iter().filter(|entry| is_read(&entry.key)).cloned().collect()))
        }
        StoreOp::Batch { changes, .. } | StoreOp::WithContext { changes, .. } => {
            Some(batch(changes.iter().flat_map(parts).collect()))
        }
        StoreOp::DeletePrefix(_) | StoreOp::DeleteAll => match <[_; 1]>::try_from(parts(op)) {
            Ok([only]) => Some(only),
            Err(changes) => Some(batch(changes)),
        },
        _ => None,
    }
}

fn refresh(store: &Store, query: &StoreQuery, copy: StaleCopy<'_>) -> Option<Refresh<StoreAnswer>> {
    let StoreQuery::Changes(prefix) = query else { return None };
    Some(store.refresh_prefix(prefix, copy))
}
