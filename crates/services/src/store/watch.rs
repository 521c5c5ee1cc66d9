//! Finds the changes for a subscriber that keeps a copy of a prefix, and remembers the renewals. The replica
//! decides when a subscriber gets them.

use super::{Item, PAGE_BYTES, Page, Store, StoreAnswer, StoreOp, Version, abridged};
use chinwag_proto::{Datum, Keys, Refresh, RequestId, Service, StaleCopy, encoding};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The store remembers at least this number of renewals, and at most twice as many. A subscriber that is
/// further behind gets the keys of the older ones again.
const RENEWALS_MAX: usize = 32_768;

/// The size of an answer without its prefixes, keys and items, at most, in bytes.
const OUTLINE_BYTES: usize = 64;

/// The difference between a subscriber's copy of a prefix and the keys of the replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Changes {
    /// First, the copy loses all keys that begin with one of these prefixes.
    pub cleared: Vec<String>,
    /// Then it loses these keys, which have no value.
    pub absent: Vec<String>,
    /// Then it gets these keys with their present values, in ascending order.
    pub items: Vec<Item>,
}

impl Changes {
    /// Applies the changes to a copy.
    pub fn apply_to(self, copy: &mut BTreeMap<String, Item>) {
        for prefix in self.cleared {
            copy.extract_if(Page { prefix, ..Page::default() }.keys(), |_, _| true).for_each(drop);
        }
        for key in &self.absent {
            copy.remove(key);
        }
        copy.extend(self.items.into_iter().map(|item| (item.key.clone(), item)));
    }
}

/// The recent updates that have left the item of a key as it was, each as a hash of the update and the key.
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
    /// Returns the keys that an update may only renew, each with a digest of its item before the update.
    pub(super) fn renewable<'a>(&self, op: &'a StoreOp) -> Vec<(&'a str, u64)> {
        if self.deadlines.is_empty() && self.leases.is_empty() || op.changes().is_empty() {
            return Vec::new();
        }
        let keys = Self::keys_of_update(op).into_iter().filter_map(|keys| match keys {
            Keys::One(key) => Some(key),
            Keys::Prefix(_) => None,
        });
        let with_digest = |key| Some((key, self.content(key)?.digest_if_expiring()?));
        BTreeSet::from_iter(keys).into_iter().filter_map(with_digest).collect()
    }

    /// Remembers those of the [renewable](Store::renewable) keys that the update has not changed.
    pub(super) fn note_renewals(&mut self, update: RequestId, before: Vec<(&str, u64)>) {
        for (key, digest) in before {
            if self.content(key).and_then(|content| content.digest_if_expiring()) == Some(digest) {
                self.renewals.insert(update, key);
            }
        }
    }

    /// Returns the changes of the keys that the copy has reached, and its next page if it is incomplete.
    pub(super) fn refresh_prefix(&self, prefix: &str, copy: StaleCopy<'_>) -> Refresh<StoreAnswer> {
        let bytes_max = copy.bytes_max.saturating_sub(OUTLINE_BYTES + prefix.len());
        let empty = Draft { store: self, changes: Changes::default(), bytes: 0, bytes_max };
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
struct Draft<'a> {
    store: &'a Store,
    changes: Changes,
    /// The encoded size of the changes.
    bytes: usize,
    bytes_max: usize,
}

impl Draft<'_> {
    /// Adds the changed keys. Returns `None` if the copy must begin again, because all keys have changed or
    /// the changes do not fit.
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
            self.take_room(size(&part.to_owned()))?;
            self.changes.cleared.push(part.into());
            // A deletion leaves the values that its client had not seen.
            let left = self.store.contents(Page { prefix: part.into(), ..Page::default() }.keys());
            for (key, _) in left.take_while(|(key, _)| is_copied(key)) {
                self.take_room(key.len())?;
                keys.insert(key);
            }
        }
        for key in keys {
            if let Some(content) = self.store.content(&key) {
                let (item, bytes) = self.fitted(self.store.item(&key, &content));
                self.take_room(bytes)?;
                self.changes.items.push(item);
            } else {
                self.take_room(size(&key))?;
                self.changes.absent.push(key);
            }
        }
        let position_bytes = copy.last_key.map_or(0, |key| 2 * key.len());
        (self.bytes + position_bytes <= self.bytes_max).then_some(())
    }

    /// Adds a page of the keys behind `after`. Returns the last key of the copy if further keys follow.
    fn add_page(&mut self, prefix: &str, mut after: Option<String>) -> Option<String> {
        let page = Page { prefix: prefix.into(), after: after.clone(), limit: None };
        let (store, start) = (self.store, self.bytes);
        for (key, content) in store.contents(page.keys()) {
            if self.bytes - start >= PAGE_BYTES {
                return after;
            }
            let (item, bytes) = self.fitted(store.item(&key, &content));
            if self.bytes > 0 && self.bytes + bytes + 2 * key.len() > self.bytes_max {
                return after;
            }
            self.bytes += bytes;
            self.changes.items.push(item);
            after = Some(key);
        }
        None
    }

    /// Returns the item with its size. A mark replaces the values that no answer has room for.
    fn fitted(&self, mut item: Item) -> (Item, usize) {
        let room = self.bytes_max.saturating_sub(2 * item.key.len());
        let mut bytes = size(&item);

        if bytes > room {
            item.values = abridged(&item.values);
            if size(&item) > room {
                item = item.marked();
            }
            bytes = size(&item);
        }
        (item, bytes)
    }

    fn take_room(&mut self, bytes: usize) -> Option<()> {
        self.bytes += bytes;
        (self.bytes <= self.bytes_max).then_some(())
    }
}

fn size(part: &impl Datum) -> usize {
    encoding::size::<Store, _>(part).expect("the parts of an answer can be encoded")
}
