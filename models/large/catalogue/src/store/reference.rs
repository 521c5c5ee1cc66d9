//! A simple reference implementation of the store, with which the models compare the real one. `sequences.rs`
//! runs many operations on both.
//!
//! The reference store keeps a list of writes for each key, and applies one change at a time. It has no
//! indexes, statistics or optimisations. An update removes only writes that it has *seen*, which are those
//! that its dependencies cover. If each update has seen all earlier ones, this is an ordinary sequential
//! store.
//!
//! The leader *decides* an ordered operation before it proposes it: it evaluates the conditions, and
//! *declines* the operation by turning it into `StoreOp::Unexpected` if one fails. A *change* is one
//! operation in a batch.

use super::words;
use crate::properties::reason::join;
use chinwag_proto::{
    causal::{ReplicaId, RequestId, Timestamp},
    service::{AppliedUpdate, Keys, Recent, Service, Timeout},
};
use chinwag_service::{
    crdt::{Expiry, Place},
    store::{
        Blob, Condition, Eviction, Expired, Item, Page, Store, StoreAnswer, StoreOp, StoreQuery,
        StoreValue, Version,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem::discriminant,
};

/// Maximum number of keys that one expiry update removes.
pub(super) const EXPIRY_KEYS_MAX: usize = 200;

/// The first placeholder fencing token for locks in a proposal that is not chosen yet. It is far above all
/// real tokens, because no client can know these yet.
const UNKNOWN_FENCES_FROM: u64 = 1 << 40;

/// The reference store: for each key, the writes that no later update has removed.
#[derive(Clone, Default)]
pub(crate) struct ReferenceStore {
    keys: BTreeMap<String, Vec<Write>>,
    /// The versions that the real store has shown, each with its writes.
    versions: Vec<(Version, Vec<(RequestId, Entry)>)>,
}

#[derive(Clone)]
struct Write {
    entry: Entry,
    id: RequestId,
    /// Orders concurrent writes: by time, then by the number of dependencies, then by identifier.
    rank: (u64, u128, RequestId),
    /// The timestamp of each record of the update.
    stamps: Vec<Timestamp>,
    ttl_ms: Option<u64>,
    deadline_ms: Option<u64>,
    /// The fencing token, if the write is a client's place in the queue of a lock.
    fence: Option<u64>,
}

/// The content of a write: a whole value, or one part of a counter, set, map or list.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    Whole(Blob),
    Addition(i64),
    Element(String),
    Field { name: String, value: String },
    Item { place: Place, value: String },
}

impl ReferenceStore {
    /// Applies an update.
    pub fn apply(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        let mut seen = update.prev.clone();
        if let StoreOp::WithContext { context, .. } = update.op {
            seen.meet(context.ts());
        }

        let is_seen =
            |write: &Write| write.id == update.id || write.stamps.iter().any(|ts| seen.covers(ts));
        self.apply_seeing(update, &is_seen);
    }

    /// Adds the timestamp of a duplicate record to the writes of an applied update.
    pub fn add_record(&mut self, id: RequestId, ts: &Timestamp) {
        for write in self.keys.values_mut().flatten().filter(|write| write.id == id) {
            write.stamps.push(ts.clone());
        }
    }

    /// Returns the store after the earlier operations of a proposal, each of which sees all writes.
    pub fn after(&self, so_far: &[StoreOp]) -> Self {
        let mut next = self.clone();
        let prev = &Timestamp::zero(1);
        for (number, op) in (0..).zip(so_far) {
            // No client can know the versions of these writes yet.
            let id = RequestId::in_model(u64::MAX, number);
            let ts = &Timestamp::zero(1).with(ReplicaId::SEQUENCER, UNKNOWN_FENCES_FROM + number);
            next.apply_seeing(AppliedUpdate { op, id, prev, ts, time_ms: 0 }, &|_| true);
        }
        next
    }

    /// Checks that the real store was right to decide the operation `asked` as `decided`. `self` must already
    /// include `so_far`, the earlier operations of the same proposal.
    pub fn check_decision(
        &self,
        so_far: &[StoreOp],
        asked: &StoreOp,
        decided: &StoreOp,
    ) -> Result<(), String> {
        let (conditions, changes) = asked.clone().into_parts();
        let destroys_at = |key: &str| {
            changes.iter().any(|change| change.key() == key && self.is_of_other_kind(change))
        };
        let is_correct = match decided {
            _ if matches!(asked, StoreOp::Lock { .. } | StoreOp::Unlock { .. }) => {
                *decided
                    == self.decide_lock(asked).unwrap_or(StoreOp::Unexpected(asked.key().into()))
            }
            StoreOp::Unexpected(key) => {
                destroys_at(key)
                    || conditions
                        .iter()
                        .any(|condition| condition.key() == key && !self.holds(condition))
            }
            _ => {
                let destroys = changes.iter().any(|change| destroys_at(change.key()));
                decided == asked
                    && !destroys
                    && conditions.iter().all(|condition| self.holds(condition))
            }
        };

        ensure!(
            is_correct,
            "{} the request ({}), behind {} in the same proposal",
            match decided {
                StoreOp::Unexpected(_) => "declines".to_owned(),
                _ if decided == asked => "grants".to_owned(),
                _ => format!("decides on ({}) for", words::operation(decided)),
            },
            words::operation(asked),
            join(so_far.iter().map(|op| format!("({})", words::operation(op))))
        );
        Ok(())
    }

    /// Compares the values, versions, timeouts and expiries of the real store with those of this one.
    pub fn check(&mut self, store: &Store) -> Result<(), String> {
        self.check_values(store)?;

        let leases: BTreeSet<_> = self.writes().filter_map(|(_, write)| write.lease()).collect();
        ensure!(store.timeouts().iter().eq(&leases), "has other timeouts than {leases:?}");

        for now_ms in self.times_around_deadlines() {
            self.check_expiry(store.expiry(now_ms), Recent::all(now_ms))?;
        }
        Ok(())
    }

    /// Checks what a replica that doubts its clock removes, and which reads it refuses.
    pub fn check_overdue(&self, store: &Store) -> Result<(), String> {
        let mut starts = BTreeSet::new();
        let mut lives = BTreeSet::new();
        for (_, write) in self.writes() {
            starts.extend([write.time_ms(), write.time_ms() + 1]);
            lives.extend(write.life_ms().into_iter().flat_map(|ms| [ms - 1, ms]));
        }

        for now_ms in self.times_around_deadlines() {
            for &written_from_ms in &starts {
                for &ttl_ms_max in &lives {
                    let recent = Recent { written_from_ms, ttl_ms_max, ..Recent::all(now_ms) };
                    self.check_expiry(store.recent_expiry(recent), recent)?;
                }
            }
            self.check_overdue_reads(store, now_ms)?;
        }
        Ok(())
    }

    /// Checks that an expiry names the keys with a row whose overdue writes are all selected by `recent`.
    fn check_expiry(&self, expiry: Option<StoreOp>, recent: Recent) -> Result<(), String> {
        let mut due = BTreeSet::new();
        for (key, writes) in &self.keys {
            let overdue = || writes.iter().filter(|write| write.is_overdue(recent.now_ms));
            let is_kept = |write: &Write| {
                overdue().any(|other| other.shares_row(write) && !other.is_recent(recent))
            };
            if !overdue().all(is_kept) {
                due.insert(key.as_str());
            }
        }

        let keys = expiry.iter().flat_map(Store::keys_of_update);
        let listed: BTreeSet<_> = keys.map(|key| key.prefix()).collect();
        let is_correct = listed.is_subset(&due) && listed.len() == due.len().min(EXPIRY_KEYS_MAX);
        ensure!(is_correct, "makes the expiry {expiry:?} for {recent:?}");
        Ok(())
    }

    /// Checks that a read of a key, a listing and a watch notice the overdue writes that they would show, and
    /// none of other keys.
    fn check_overdue_reads(&self, store: &Store, now_ms: u64) -> Result<(), String> {
        let overdue: Vec<_> = self.writes().filter(|(_, write)| write.is_overdue(now_ms)).collect();

        for key in self.keys.keys().map(String::as_str).chain(["absent"]) {
            let page = Page { prefix: key.into(), ..Page::default() };
            for (query, keys) in [
                (StoreQuery::Lookup(key.into()), Keys::One(key)),
                (StoreQuery::Keys(page), Keys::Prefix(key)),
                (StoreQuery::Changes(key.into()), Keys::Prefix(key)),
            ] {
                let mut own = overdue.iter().filter(|(key, _)| keys.contains(key));
                if store.reads_overdue(&query, now_ms) {
                    ensure!(own.next().is_some(), "refuses {query:?} at {now_ms} ms");
                } else {
                    let shows_one = own.any(|(key, write)| self.is_shown(key, write));
                    ensure!(!shows_one, "answers {query:?} at {now_ms} ms");
                }
            }
        }
        Ok(())
    }

    /// Returns whether an answer has this write. It has all texts, but only the latest write of an element.
    fn is_shown(&self, key: &str, write: &Write) -> bool {
        let hides = |other: &Write| other.shares_row(write) && other.rank > write.rank;
        matches!(write.entry, Entry::Whole(_)) || !self.keys[key].iter().any(hides)
    }

    /// Returns each deadline, the time just before it, and the end of time.
    fn times_around_deadlines(&self) -> BTreeSet<u64> {
        let deadlines = self.writes().filter_map(|(_, write)| write.deadline_ms);
        deadlines.flat_map(|ms| [ms - 1, ms]).chain([u64::MAX]).collect()
    }

    fn writes(&self) -> impl Iterator<Item = (&String, &Write)> {
        self.keys.iter().flat_map(|(key, all)| all.iter().map(move |write| (key, write)))
    }

    /// Compares only the values and the versions.
    pub fn check_values(&mut self, store: &Store) -> Result<(), String> {
        let StoreAnswer::Items(items) = store.answer(&StoreQuery::Scan(Page::default())) else {
            return Err("answers a scan without items".into());
        };
        let keys: Vec<_> = self.keys.keys().collect();
        let shown: Vec<_> = items.iter().map(|item| &item.key).collect();
        ensure!(shown == keys, "has the keys {shown:?} in place of {keys:?}");

        for Item { key, version, values, .. } in items {
            let expected = self.values(&key);
            ensure!(
                values == expected,
                "has {} at {key:?} in place of {}",
                words::values(&values),
                words::values(&expected)
            );

            let writes = self.sources_of(&key);
            let known = self.version(&key);
            let is_new = self.versions.iter().all(|(old, _)| *old != version);
            // Two keys that one batch writes can share their version.
            let is_shared = self.keys.len() > 1;
            let is_correct = known.map_or(is_new || is_shared, |known| known == version);
            ensure!(is_correct, "has a version at {key:?} that does not identify its writes");

            if known.is_none() {
                self.versions.push((version, writes));
            }
        }
        Ok(())
    }

    /// Returns the version of a key, if a client can know it.
    pub fn version(&self, key: &str) -> Option<Version> {
        match &self.sources_of(key)[..] {
            [(id, Entry::Whole(_))] => Some(Version::from_write(*id)),
            writes => self.versions.iter().find(|(_, old)| old == writes).map(|(known, _)| *known),
        }
    }

    /// Applies an update that has seen the writes for which `is_seen` holds.
    fn apply_seeing(
        &mut self,
        update: AppliedUpdate<'_, StoreOp>,
        is_seen: &dyn Fn(&Write) -> bool,
    ) {
        match update.op {
            StoreOp::Unexpected(_) | StoreOp::BeginFolds | StoreOp::Fold(_) => {}
            StoreOp::Batch { changes, .. } | StoreOp::WithContext { changes, .. } => {
                for change in changes {
                    self.apply_seeing(update.with_op(change), is_seen);
                }
            }
            StoreOp::Lock { key, holder, .. } | StoreOp::Unlock { key, holder } => {
                let writes = self.writes_mut(key);
                writes.retain(|write| !write.is_place_of(holder));
                if let StoreOp::Lock { ttl_ms, fence, .. } = *update.op {
                    let fence = fence.unwrap_or(update.ts.ordered());
                    writes.push(Write {
                        entry: Entry::Whole(Blob::Text(holder.clone())),
                        id: update.id,
                        rank: (u64::MAX, fence.into(), update.id),
                        stamps: vec![update.ts.clone()],
                        ttl_ms: Some(ttl_ms),
                        deadline_ms: None,
                        fence: Some(fence),
                    });
                    writes.sort_by_key(|write| write.rank);
                }
            }
            StoreOp::DeletePrefix(_) | StoreOp::DeleteAll => {
                let prefix = update.op.key();
                for (_, writes) in self.keys.iter_mut().filter(|(key, _)| key.starts_with(prefix)) {
                    writes.retain(|write| !is_seen(write));
                }
            }
            StoreOp::Expire(Expiry { now_ms, expired }) => {
                for Expired { key, .. } in expired {
                    self.writes_mut(key)
                        .retain(|write| !(is_seen(write) && write.is_overdue(*now_ms)));
                }
            }
            StoreOp::Evict(all) => {
                for Eviction { key, position } in all {
                    self.writes_mut(key)
                        .retain(|write| write.lease().is_none_or(|own| own.position != *position));
                }
            }
            op => change_key(self.writes_mut(op.key()), update, is_seen),
        }

        self.keys.retain(|_, writes| !writes.is_empty());
    }

    /// Returns whether a change writes a collection while its key has a value of another kind, or removes
    /// from a collection while its key has only such values.
    fn is_of_other_kind(&self, change: &StoreOp) -> bool {
        let is_other = |value: &StoreValue| match change {
            StoreOp::Add { .. } => !matches!(value, StoreValue::Counter(_)),
            StoreOp::Insert { .. } | StoreOp::Remove { .. } => !matches!(value, StoreValue::Set(_)),
            StoreOp::SetField { .. } | StoreOp::DeleteField { .. } => {
                !matches!(value, StoreValue::Map(_))
            }
            StoreOp::Push { .. } | StoreOp::Pull { .. } => !matches!(value, StoreValue::List(_)),
            _ => false,
        };
        let is_removal = matches!(
            change,
            StoreOp::Remove { .. } | StoreOp::DeleteField { .. } | StoreOp::Pull { .. }
        );

        let values = self.values(change.key());
        values.iter().any(is_other) && (!is_removal || values.iter().all(is_other))
    }

    fn holds(&self, condition: &Condition) -> bool {
        let values = self.values(condition.key());
        let version = self.version(condition.key());

        match condition {
            Condition::Absent(_) => values.is_empty(),
            Condition::Present(_) => !values.is_empty(),
            Condition::Equals { value, .. } => values == [StoreValue::from(value)],
            Condition::Version { any_of, .. } => any_of.iter().any(|one| Some(*one) == version),
            Condition::NotVersion { any_of, .. } => any_of.iter().all(|one| Some(*one) != version),
            Condition::Holder { key, holder } => {
                self.keys.get(key).is_some_and(|writes| writes[0].is_place_of(holder))
            }
        }
    }

    /// Returns the decided form of a lock or unlock operation, or `None` if it is declined.
    fn decide_lock(&self, op: &StoreOp) -> Option<StoreOp> {
        let place_of =
            |holder: &str| self.keys.get(op.key())?.iter().find(|write| write.is_place_of(holder));

        match op.clone() {
            StoreOp::Unlock { holder, .. } => place_of(&holder).map(|_| op.clone()),
            StoreOp::Lock { key, holder, ttl_ms, fence: asked } => {
                let place = place_of(&holder);
                let fence = place.and_then(|place| place.fence);
                let ttl_ms_min = place.filter(|_| asked.is_none()).and_then(|place| place.ttl_ms);
                let ttl_ms = ttl_ms.max(ttl_ms_min.unwrap_or(0));

                let is_known = fence < Some(UNKNOWN_FENCES_FROM);
                let is_first =
                    self.holds(&Condition::Holder { key: key.clone(), holder: holder.clone() });
                let is_granted = is_known && (asked.is_none() || asked == fence && is_first);
                is_granted.then_some(StoreOp::Lock { key, holder, ttl_ms, fence })
            }
            _ => None,
        }
    }

    /// Returns the values of a key, in the order of an answer.
    pub fn values(&self, key: &str) -> Vec<StoreValue> {
        let mut sum = None;
        let mut set = Vec::new();
        let mut map = BTreeMap::new();
        let mut list = Vec::new();
        let mut wholes = Vec::new();
        for write in self.keys.get(key).into_iter().flatten() {
            match write.entry.clone() {
                Entry::Whole(blob) => wholes.push(blob.into()),
                Entry::Addition(amount) => *sum.get_or_insert(0) += i128::from(amount),
                Entry::Element(element) => {
                    if let Err(at) = set.binary_search(&element) {
                        set.insert(at, element);
                    }
                }
                Entry::Field { name, value } => map.extend([(name, value)]),
                Entry::Item { place, value } => {
                    list.insert(list.partition_point(|(other, _)| *other < place), (place, value));
                }
            }
        }

        let collections = [
            sum.map(StoreValue::Counter),
            (!set.is_empty()).then_some(StoreValue::Set(set)),
            (!map.is_empty()).then_some(StoreValue::Map(map)),
            (!list.is_empty()).then_some(StoreValue::List(list)),
        ];
        collections.into_iter().flatten().chain(wholes).collect()
    }

    /// Returns the identity and content of each write of a key, in a canonical order.
    fn sources_of(&self, key: &str) -> Vec<(RequestId, Entry)> {
        let writes = self.keys.get(key).into_iter().flatten();
        let mut all: Vec<_> = writes.map(|write| (write.id, write.entry.clone())).collect();
        all.sort();
        all
    }

    fn writes_mut(&mut self, key: &str) -> &mut Vec<Write> {
        self.keys.entry(key.into()).or_default()
    }
}

impl Write {
    /// Returns the timeout of the lease, if this write is a place in a lock's queue.
    fn lease(&self) -> Option<Timeout> {
        self.fence?;
        Some(Timeout { position: self.stamps[0].ordered(), after_ms: self.ttl_ms? })
    }

    fn is_place_of(&self, holder: &str) -> bool {
        self.fence.is_some() && self.entry == Entry::Whole(Blob::Text(holder.into()))
    }

    fn is_overdue(&self, now_ms: u64) -> bool {
        self.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms)
    }

    fn is_recent(&self, recent: Recent) -> bool {
        self.time_ms() >= recent.written_from_ms
            || self.life_ms().is_some_and(|ms| ms <= recent.ttl_ms_max)
    }

    fn time_ms(&self) -> u64 {
        self.rank.0
    }

    /// Returns the time from the write to its deadline.
    fn life_ms(&self) -> Option<u64> {
        Some(self.deadline_ms? - self.time_ms())
    }

    /// Returns whether the real store keeps two writes of a key in one row, whose overdue writes expire
    /// together.
    fn shares_row(&self, other: &Self) -> bool {
        match (&self.entry, &other.entry) {
            (Entry::Whole(_), Entry::Whole(_)) => true,
            (Entry::Addition(_), Entry::Addition(_)) => {
                self.id == other.id && self.deadline_ms == other.deadline_ms
            }
            (Entry::Field { name, .. }, Entry::Field { name: other, .. }) => name == other,
            (entry, other) => entry == other,
        }
    }
}

/// Applies the change of a single key. The writes stay in the order of their ranks.
fn change_key(
    writes: &mut Vec<Write>,
    update: AppliedUpdate<'_, StoreOp>,
    is_seen: &dyn Fn(&Write) -> bool,
) {
    let AppliedUpdate { op, id, time_ms, .. } = update;
    let new_entry = match op.clone() {
        StoreOp::Put { value, .. } | StoreOp::CompareAndSet { value: Some(value), .. } => {
            Some(Entry::Whole(Blob::Text(value)))
        }
        StoreOp::Write { value, .. } => Some(Entry::Whole(value)),
        StoreOp::Add { amount, .. } => Some(Entry::Addition(amount)),
        StoreOp::Insert { element, .. } => Some(Entry::Element(element)),
        StoreOp::SetField { field, value, .. } => Some(Entry::Field { name: field, value }),
        StoreOp::Push { value, .. } => {
            let place = match writes.iter().rfind(|old| old.id == id).map(|old| &old.entry) {
                Some(Entry::Item { place, .. }) => Place::between(Some(place), None, id),
                _ => Place::end(update),
            };
            Some(Entry::Item { place, value })
        }
        _ => None,
    };

    let replaces = |old: &Entry| match (op, old) {
        (
            StoreOp::Insert { element: named, .. } | StoreOp::Remove { element: named, .. },
            Entry::Element(name),
        )
        | (
            StoreOp::SetField { field: named, .. } | StoreOp::DeleteField { field: named, .. },
            Entry::Field { name, .. },
        ) => named == name,
        (StoreOp::Pull { place: named, .. }, Entry::Item { place, .. }) => **named == *place,
        _ if removes_element(op) => false,
        (_, Entry::Whole(_)) => true,
        _ => new_entry.as_ref().map(discriminant) != Some(discriminant(old)),
    };
    writes.retain(|old| !is_seen(old) || !replaces(&old.entry));

    if let Some(entry) = new_entry {
        let ttl_ms = if let StoreOp::Write { ttl_ms, .. } = op { *ttl_ms } else { None };
        let stamps = vec![update.ts.clone()];
        let rank = (time_ms, update.prev.weight(), id);
        let deadline_ms = op.ttl_ms().map(|ms| time_ms + ms);
        let write = Write { entry, id, rank, stamps, ttl_ms, deadline_ms, fence: None };
        writes.insert(writes.partition_point(|old| old.rank <= rank), write);
    }
}

fn removes_element(op: &StoreOp) -> bool {
    matches!(op, StoreOp::Remove { .. } | StoreOp::DeleteField { .. } | StoreOp::Pull { .. })
}
