//! Finds the subscribers that an update can affect, without visiting the others. `builder.rs` decides whether
//! they get a notification.
//!
//! Idle subscribers are indexed by the key prefix that their query reads. When an update enters the *feed*,
//! the replica's buffer of recently applied updates, the matching subscribers move to a queue. A subscriber's
//! *cursor* says how far it has read the feed.

use crate::{
    protocol::{ErasedQuery, ErasedService, ProcessedRecord},
    wire::Cursor,
};
use chinwag_proto::{
    causal::Timestamp,
    service::{Keys, Service, ServicePanic},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    ops::Bound,
    time::Duration,
};

/// Longer prefixes are truncated to this number of bytes, because an update needs one lookup for each
/// distinct prefix length in the index. A shorter prefix is safe, because it matches more keys.
const PREFIX_BYTES_MAX: usize = 256;

/// Subscribers with their cursors, and the order in which the replica serves them.
pub(super) struct Schedule<Id, T> {
    entries: BTreeMap<Id, Entry<T>>,
    /// Exactly the subscribers in [`WaitState::Queued`], oldest first.
    queue: VecDeque<Id>,
    /// Exactly the subscribers in [`WaitState::Idle`].
    idle: PrefixIndex<Id>,
    /// Exactly the subscribers in [`WaitState::Ahead`].
    ahead: BTreeSet<Id>,
    /// Exactly the subscribers in [`WaitState::Paused`], each with the end of its pause.
    paused: BTreeSet<(Duration, Id)>,
}

/// The event for which a subscriber waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitState {
    /// The subscriber waits for its turn, because a notification may be due.
    Queued,
    /// The subscriber waits for an update with its prefix. Its true cursor is the end of the feed, because no
    /// update after its stored cursor has concerned it.
    Idle,
    /// The subscriber waits for any record, because it has seen updates that this replica lacks.
    Ahead,
    /// The subscriber waits until this time, because its last answer was large. A notification may be due.
    Paused(Duration),
}

/// The common prefix of all keys that a query reads.
pub(super) struct Prefix(Box<[u8]>);

struct Entry<T> {
    subscriber: T,
    from: Cursor,
    prefix: Prefix,
    state: WaitState,
}

impl Prefix {
    /// Returns the prefix of a query. If the service panics, returns the empty prefix, which matches every
    /// update.
    pub fn from_query(query: &ErasedQuery, panics: &mut Vec<ServicePanic>) -> Self {
        let keys =
            ServicePanic::catch("keys_of_query", query, || ErasedService::keys_of_query(query));
        let keys = keys.map_err(|panic| panics.push(panic)).unwrap_or_default();

        let common = keys.into_iter().map(truncated_prefix).reduce(common_prefix);
        Self(common.unwrap_or_default().into())
    }
}

fn common_prefix<'a>(one: &'a [u8], other: &'a [u8]) -> &'a [u8] {
    let length = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    &one[..length]
}

fn truncated_prefix(keys: Keys<'_>) -> &[u8] {
    let prefix = keys.prefix().as_bytes();
    &prefix[..prefix.len().min(PREFIX_BYTES_MAX)]
}

/// Returns the keys that these records can have changed, ignoring duplicates. If the service panics on an
/// update, that update counts as changing all keys.
pub(super) fn changed_keys<'a>(
    processed: &'a [ProcessedRecord],
    panics: &mut Vec<ServicePanic>,
) -> Vec<Keys<'a>> {
    let mut keys = Vec::new();
    for ProcessedRecord { record, is_first } in processed {
        if *is_first && !record.is_void {
            let op = &record.update.op;
            let found =
                ServicePanic::catch("keys_of_update", op, || ErasedService::keys_of_update(op));
            keys.extend(found.map_err(|panic| panics.push(panic)).unwrap_or(vec![Keys::ALL]));
        }
    }
    keys
}

impl<Id: Copy + Ord, T> Schedule<Id, T> {
    pub fn new() -> Self {
        let (entries, queue, ahead, paused) = Default::default();
        let idle = PrefixIndex { ids: BTreeMap::new(), lengths: BTreeMap::new() };
        Self { entries, queue, idle, ahead, paused }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether a subscriber waits for its turn.
    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns when the first pause ends.
    pub fn first_pause_end(&self) -> Option<Duration> {
        self.paused.first().map(|(end, _)| *end)
    }

    pub fn get(&self, id: Id) -> Option<&T> {
        self.entries.get(&id).map(|entry| &entry.subscriber)
    }

    /// Returns a subscriber, and its cursor if a notification may be due.
    pub fn get_mut(&mut self, id: Id) -> Option<(&mut T, Option<&mut Cursor>)> {
        let Entry { subscriber, from, state, .. } = self.entries.get_mut(&id)?;
        let may_be_due = matches!(state, WaitState::Queued | WaitState::Paused(_));
        Some((subscriber, may_be_due.then_some(from)))
    }

    /// Returns the subscriber with the next higher identifier, or else the first one.
    pub fn next_after(&mut self, id: Id) -> Option<(Id, &mut T)> {
        let later = self.entries.range((Bound::Excluded(id), Bound::Unbounded));
        let id = *later.chain(&self.entries).next()?.0;
        Some((id, &mut self.entries.get_mut(&id)?.subscriber))
    }

    /// Queues a subscriber. If it replaces a queued one, it takes over its turn.
    pub fn enqueue(&mut self, id: Id, subscriber: T, from: Cursor, prefix: Prefix) {
        let entry = Entry { subscriber, from, prefix, state: WaitState::Queued };
        if let Some(earlier) = self.entries.insert(id, entry) {
            match earlier.state {
                WaitState::Queued => return,
                WaitState::Idle => self.idle.remove(&earlier.prefix.0, id),
                WaitState::Ahead => _ = self.ahead.remove(&id),
                WaitState::Paused(end) => _ = self.paused.remove(&(end, id)),
            }
        }
        self.queue.push_back(id);
    }

    /// Adds a subscriber with a new identifier, whose cursor is the end of the feed.
    pub fn insert_idle(&mut self, id: Id, subscriber: T, from: Cursor, prefix: Prefix) {
        self.idle.insert(&prefix.0, id);
        let earlier =
            self.entries.insert(id, Entry { subscriber, from, prefix, state: WaitState::Idle });
        assert!(earlier.is_none(), "two subscribers have the same identifier");
    }

    /// Queues the subscribers that updates of these keys can concern. `reached` is the end of the feed before
    /// these updates.
    pub fn wake_for(&mut self, keys: &[Keys<'_>], reached: &Timestamp) {
        if keys.contains(&Keys::ALL) {
            return self.wake_all(reached);
        }

        for key in keys {
            for id in self.idle.take_matching(*key) {
                self.push(id, reached);
            }
        }

        for id in mem::take(&mut self.ahead) {
            self.push(id, reached);
        }
    }

    /// Queues all subscribers. `reached` is the end of the feed before the change that can concern them.
    pub fn wake_all(&mut self, reached: &Timestamp) {
        let paused = mem::take(&mut self.paused).into_iter().map(|(_, id)| id);
        for id in self.idle.take_all().chain(mem::take(&mut self.ahead)).chain(paused) {
            self.push(id, reached);
        }
    }

    /// Queues one subscriber, unless it is queued already. `reached` is the end of the feed.
    pub fn wake(&mut self, id: Id, reached: &Timestamp) {
        let Some(entry) = self.entries.get(&id) else { return };
        match entry.state {
            WaitState::Queued => return,
            WaitState::Idle => self.idle.remove(&entry.prefix.0, id),
            WaitState::Ahead => _ = self.ahead.remove(&id),
            WaitState::Paused(end) => _ = self.paused.remove(&(end, id)),
        }
        self.push(id, reached);
    }

    /// Queues the subscribers whose pause has ended. `reached` is the end of the feed.
    pub fn end_pauses(&mut self, now: Duration, reached: &Timestamp) {
        while let Some(&(end, id)) = self.paused.first()
            && end <= now
        {
            self.wake(id, reached);
        }
    }

    /// Serves the first queued subscriber, if there is one. `serve` returns the subscriber's next state, or
    /// `None` to remove it.
    pub fn serve_next(&mut self, serve: impl FnOnce(&mut T, &mut Cursor) -> Option<WaitState>) {
        let Some(id) = self.queue.pop_front() else { return };
        let entry = self.entries.get_mut(&id).expect("a queued subscriber has an entry");
        assert_eq!(entry.state, WaitState::Queued, "a subscriber in the queue is not due");

        let Some(state) = serve(&mut entry.subscriber, &mut entry.from) else {
            self.entries.remove(&id);
            return;
        };

        entry.state = state;
        match state {
            WaitState::Queued => self.queue.push_back(id),
            WaitState::Idle => self.idle.insert(&entry.prefix.0, id),
            WaitState::Ahead => _ = self.ahead.insert(id),
            WaitState::Paused(end) => _ = self.paused.insert((end, id)),
        }
    }

    /// Removes the subscribers for which `keeps` returns false.
    pub fn retain(&mut self, mut keeps: impl FnMut(&mut T) -> bool) {
        self.entries.retain(|id, entry| {
            let is_kept = keeps(&mut entry.subscriber);
            if !is_kept && entry.state == WaitState::Idle {
                self.idle.remove(&entry.prefix.0, *id);
            }
            is_kept
        });

        self.queue.retain(|id| self.entries.contains_key(id));
        self.ahead.retain(|id| self.entries.contains_key(id));
        self.paused.retain(|(_, id)| self.entries.contains_key(id));
    }

    /// Queues a subscriber that the caller has taken from `idle`, `ahead` or `paused`.
    fn push(&mut self, id: Id, reached: &Timestamp) {
        let entry = self.entries.get_mut(&id).expect("a waiting subscriber has an entry");
        assert_ne!(entry.state, WaitState::Queued, "a subscriber would be queued twice");

        if entry.state == WaitState::Idle
            && let Cursor::ResumePoint(point) = &mut entry.from
        {
            // Advance the cursor, because the feed may no longer reach back to it. This skips nothing, since
            // no update has matched the subscriber while it was idle.
            point.ts.clone_from(reached);
        }

        entry.state = WaitState::Queued;
        self.queue.push_back(id);
    }
}

/// An index from key prefixes to the subscribers that watch them.
struct PrefixIndex<Id> {
    /// The subscribers of each prefix. No set is empty.
    ids: BTreeMap<Box<[u8]>, BTreeSet<Id>>,
    /// The number of prefixes in `ids` with each length in bytes. No number is zero.
    lengths: BTreeMap<usize, usize>,
}

impl<Id: Copy + Ord> PrefixIndex<Id> {
    fn insert(&mut self, prefix: &[u8], id: Id) {
        if let Some(ids) = self.ids.get_mut(prefix) {
            ids.insert(id);
            return;
        }
        self.ids.insert(prefix.into(), BTreeSet::from([id]));
        *self.lengths.entry(prefix.len()).or_default() += 1;
    }

    fn remove(&mut self, prefix: &[u8], id: Id) {
        let ids = self.ids.get_mut(prefix).expect("an idle subscriber is in the index");
        ids.remove(&id);
        if ids.is_empty() {
            self.take(prefix);
        }
    }

    /// Removes and returns the subscribers whose prefix matches at least one key in `keys`.
    fn take_matching(&mut self, keys: Keys<'_>) -> Vec<Id> {
        let start = truncated_prefix(keys);
        let shorter = self.lengths.range(..=start.len()).map(|(length, _)| &start[..*length]);
        let mut found: Vec<Box<[u8]>> =
            shorter.filter(|prefix| self.ids.contains_key(*prefix)).map(Box::from).collect();

        if let Keys::Prefix(_) = keys {
            let later = self.ids.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
            let later = later.map(|(prefix, _)| prefix);
            found.extend(later.take_while(|prefix| prefix.starts_with(start)).cloned());
        }

        found.iter().flat_map(|prefix| self.take(prefix)).collect()
    }

    fn take_all(&mut self) -> impl Iterator<Item = Id> + use<Id> {
        self.lengths.clear();
        mem::take(&mut self.ids).into_values().flatten()
    }

    fn take(&mut self, prefix: &[u8]) -> BTreeSet<Id> {
        let count = self.lengths.get_mut(&prefix.len()).expect("every prefix is counted");
        *count -= 1;
        if *count == 0 {
            self.lengths.remove(&prefix.len());
        }
        self.ids.remove(prefix).expect("the caller has found the prefix")
    }
}
