//! Computes the changes for a subscriber that keeps a local copy of all keys under a prefix. The subscriber
//! first gets the keys page by page, and then only those that change.
//! `crates/node/src/replica/subscriptions/` decides when to send them.
//!
//! A *renewal* rewrites an expiring value with the same content and time to live, as a heartbeat does. The
//! store remembers recent renewals, so that subscribers need not be notified of them.

use super::{
    Direction, Item, PAGE_BYTES, Page, Store, StoreAnswer, StoreOp, StoreValue, Version,
    requests::abridged,
};
use chinwag_proto::{
    causal::RequestId,
    service::{Datum, Keys, Refresh, Service, StaleCopy},
    storage::encoding,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of renewals in each of the two generations of [`Renewals`]. A subscriber that lags further
/// behind merely receives some unchanged keys again.
const RENEWALS_MAX: usize = 32_768;

/// An upper bound on the size of an answer without its prefixes, keys and items, in bytes.
const ANSWER_OVERHEAD_BYTES: usize = 64;

/// The difference between a subscriber's copy of a prefix and the keys of the replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Changes {
    /// The prefixes whose keys the subscriber removes from its copy first.
    pub cleared: Vec<String>,
    /// The keys to remove next, because they no longer have a value.
    pub absent: Vec<String>,
    /// The keys to insert or replace last, with their current values, in ascending order.
    pub items: Vec<Item>,
}

impl Changes {
    /// Applies the changes to a copy.
    pub fn apply_to(self, copy: &mut BTreeMap<String, Item>) {
        for prefix in self.cleared {
            copy.extract_if(Page { prefix, ..Page::default() }.keys(Direction::Forward), |_, _| {
                true
            })
            .for_each(drop);
        }
        for key in &self.absent {
            copy.remove(key);
        }
        copy.extend(self.items.into_iter().map(|item| (item.key.clone(), item)));
    }

    /// Returns the size of the values that placeholders stand for, in bytes.
    #[doc(hidden)]
    pub fn omitted_bytes(&self) -> usize {
        let values = self.items.iter().flat_map(|item| &item.values);
        values.filter(|value| matches!(value, StoreValue::TooLarge(_))).map(StoreValue::bytes).sum()
    }
}

/// The recent renewals, each stored as a hash of the update's identifier and the key.
///
/// Replicas can differ here, because they apply concurrent updates in different orders.
#[derive(Clone, Default)]
pub(super) struct Renewals {
    newer: BTreeSet<u64>,
    older: BTreeSet<u64>,
}

impl Renewals {
    pub fn contains(&self, update: RequestId, key: &str) -> bool {
        [&self.newer, &self.older]
            .iter()
            .any(|all| !all.is_empty() && all.contains(&hash(update, key)))
    }

    fn insert(&mut self, update: RequestId, key: &str) {
        if self.newer.len() >= RENEWALS_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(hash(update, key));
    }
}

fn hash(update: RequestId, key: &str) -> u64 {
    Version::sum(key, [update]).0
}

impl Store {
    /// Returns the keys for which an update could turn out to be a renewal, each with a digest of its values
    /// before the update.
    pub(super) fn renewable<'a>(&self, op: &'a StoreOp) -> Vec<(&'a str, u64)> {
        if (self.deadlines.is_empty() && self.leases.is_empty()) || op.changes().is_empty() {
            return Vec::new();
        }

        let keys = Self::keys_of_update(op).into_iter().filter_map(|keys| match keys {
            Keys::One(key) => Some(key),
            Keys::Prefix(_) => None,
        });
        let with_digest = |key| Some((key, self.visible_row(key)?.digest_if_expiring()?));
        BTreeSet::from_iter(keys).into_iter().filter_map(with_digest).collect()
    }

    /// Remembers those of the [renewable](Store::renewable) keys that the update has not changed.
    pub(super) fn note_renewals(&mut self, update: RequestId, before: Vec<(&str, u64)>) {
        for (key, digest) in before {
            if self.visible_row(key).and_then(|key_row| key_row.digest_if_expiring())
                == Some(digest)
            {
                self.renewals.insert(update, key);
            }
        }
    }

    /// Returns the changes to the keys that the subscriber has received so far, followed by the next page if
    /// its copy is still incomplete.
    pub(super) fn refresh_prefix(&self, prefix: &str, copy: StaleCopy<'_>) -> Refresh<StoreAnswer> {
        let bytes_max = copy.bytes_max.saturating_sub(ANSWER_OVERHEAD_BYTES + prefix.len());
        let empty = DraftAnswer { store: self, changes: Changes::default(), bytes: 0, bytes_max };

        let mut draft = empty.clone();
        let last_key = if draft.add_changes(prefix, copy).is_some() {
            copy.last_key.and_then(|last| draft.add_page(prefix, Some(last.into())))
        } else {
            draft = empty;
            draft.changes.cleared.push(prefix.into());
            draft.add_page(prefix, None)
        };

        Refresh { answer: StoreAnswer::Changes(draft.changes), last_key }
    }
}

/// An answer that is being filled.
#[derive(Clone)]
struct DraftAnswer<'a> {
    store: &'a Store,
    changes: Changes,
    /// The encoded size of the changes.
    bytes: usize,
    bytes_max: usize,
}

impl DraftAnswer<'_> {
    /// Adds the changed keys. Returns `None` if the subscriber must start its copy over, because the whole
    /// prefix has changed or the changes do not fit into one answer.
    fn add_changes(&mut self, prefix: &str, copy: StaleCopy<'_>) -> Option<()> {
        let is_copied = |key: &str| copy.last_key.is_none_or(|last| key <= last);
        let (mut keys, mut prefixes) = (BTreeSet::new(), BTreeSet::new());
        for changed in
            copy.changed.iter().filter_map(|keys| keys.intersection(Keys::Prefix(prefix)))
        {
            match changed {
                Keys::Prefix(all) if all == prefix => return None,
                Keys::Prefix(part) => _ = prefixes.insert(part),
                Keys::One(key) if is_copied(key) => _ = keys.insert(key.to_owned()),
                Keys::One(_) => {}
            }
        }

        for part in prefixes {
            if self.changes.cleared.last().is_some_and(|wider| part.starts_with(wider)) {
                continue;
            }
            self.reserve(encoded_size(&part.to_owned()))?;
            self.changes.cleared.push(part.into());

            // A deletion leaves the values that its client had not seen.
            let survivors = self
                .store
                .rows_in(&Page { prefix: part.into(), ..Page::default() }, Direction::Forward);
            for (key, _) in survivors.take_while(|(key, _)| is_copied(key)) {
                self.reserve(key.len())?;
                keys.insert(key);
            }
        }

        for key in keys {
            if let Some(key_row) = self.store.visible_row(&key) {
                let (item, bytes) = self.fit_item(self.store.item(&key, &key_row));
                self.reserve(bytes)?;
                self.changes.items.push(item);
            } else {
                self.reserve(encoded_size(&key))?;
                self.changes.absent.push(key);
            }
        }

        // Leave room for the subscriber's cursor, which contains the last key.
        let cursor_bytes = copy.last_key.map_or(0, |key| 2 * key.len());
        (self.bytes + cursor_bytes <= self.bytes_max).then_some(())
    }

    /// Adds a page of the keys that follow `after`. Returns the key after which the next page starts, or
    /// `None` if the copy is now complete.
    fn add_page(&mut self, prefix: &str, mut after: Option<String>) -> Option<String> {
        let page = Page { prefix: prefix.into(), after: after.clone(), limit: None };
        let (store, start) = (self.store, self.bytes);

        // A large value that keeps changing travels with every page. So the page grows with the changes, and
        // these make up at most half of a load.
        let page_bytes = PAGE_BYTES.max(start);

        for (key, key_row) in store.rows_in(&page, Direction::Forward) {
            if self.bytes - start >= page_bytes {
                return after;
            }
            let (item, bytes) = self.fit_item(store.item(&key, &key_row));
            if self.bytes > 0 && self.bytes + bytes + 2 * key.len() > self.bytes_max {
                return after;
            }

            self.bytes += bytes;
            self.changes.items.push(item);
            after = Some(key);
        }
        None
    }

    /// Returns the item with its encoded size in bytes. A placeholder replaces values that would not fit even
    /// into an empty answer.
    fn fit_item(&self, mut item: Item) -> (Item, usize) {
        let room = self.bytes_max.saturating_sub(2 * item.key.len());
        let mut bytes = encoded_size(&item);

        if bytes > room {
            item.values = abridged(&item.values);
            if encoded_size(&item) > room {
                item = item.with_placeholder();
            }
            bytes = encoded_size(&item);
        }
        (item, bytes)
    }

    /// Adds to the size of the answer. Returns `None` if the answer is now too large.
    fn reserve(&mut self, bytes: usize) -> Option<()> {
        self.bytes += bytes;
        (self.bytes <= self.bytes_max).then_some(())
    }
}

fn encoded_size(part: &impl Datum) -> usize {
    encoding::size::<Store, _>(part).expect("the parts of an answer can be encoded")
}
