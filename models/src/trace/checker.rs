//! Checks a run with any number of updates after each step.
//!
//! The order of application comes from the service itself ([`Instrumented`]), not from the protocol's own
//! state. The cost depends on the changes of a step and on the updates that some replica still lacks, not
//! on the length of the run.

use super::{
    epochs::{Epochs, is_in_gap},
    instrumented::Instrumented,
};
use chinwag::{
    ReplicaId, RequestId, Service, Timestamp,
    protocol::{Change, LogRecord, ManagerState, Membership, RecordKey, Replica},
};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

/// The state of each replica, or `None` before its first start. The founders come first.
type States<'a, S> = [Option<&'a ManagerState<Instrumented<S>>>];
type Record<S> = Arc<LogRecord<Instrumented<S>>>;

/// Checks the safety properties of a run after each step, in time that depends only on the step.
pub struct Checker<S: Service> {
    founders: Membership,
    epochs: Epochs,
    /// Every record that was ever made.
    records: BTreeMap<RecordKey, Record<S>>,
    /// The records of each update.
    keys: HashMap<RequestId, Vec<RecordKey>>,
    histories: Vec<ReplicaHistory>,
    /// Compares two values. For the application of the models, the order of application does not matter.
    are_equal: fn(&S, &S) -> bool,
}

/// The knowledge about one replica.
struct ReplicaHistory {
    /// Its entry, or [`ReplicaId::READER`] until it has joined.
    id: ReplicaId,
    /// Records that were journalled here.
    received: HashSet<RecordKey>,
    applied: HashSet<RequestId>,
    /// How much of the order of execution was checked.
    checked: usize,
    /// Records of updates that exist and have not run here.
    missing: HashSet<RecordKey>,
}

impl ReplicaHistory {
    fn new(id: ReplicaId) -> Self {
        Self {
            id,
            received: HashSet::new(),
            applied: HashSet::new(),
            checked: 0,
            missing: HashSet::new(),
        }
    }
}

pub(super) type CheckResult = Result<(), String>;

pub(super) fn ensure(holds: bool, broken: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(broken()) }
}

impl<S: Service> Checker<S> {
    /// Creates the checker of a new cluster.
    pub fn new(founders: Membership) -> Self {
        let histories = founders.places().map(ReplicaHistory::new).collect();
        Self {
            founders,
            epochs: Epochs::new(founders),
            records: BTreeMap::new(),
            keys: HashMap::new(),
            histories,
            are_equal: S::eq,
        }
    }

    /// Sets the function that compares values for equality.
    pub fn with_equality(self, are_equal: fn(&S, &S) -> bool) -> Self {
        Self { are_equal, ..self }
    }

    /// Adds this number of replicas after the founders, which begin as readers.
    pub(super) fn with_readers(mut self, count: usize) -> Self {
        self.histories.extend((0..count).map(|_| ReplicaHistory::new(ReplicaId::READER)));
        self
    }

    /// Notes that a replica has started with this entry, and this number of its data directory.
    pub(super) fn admit(&mut self, node: usize, id: ReplicaId, directory: u32) {
        self.histories[node].id = id;
        self.epochs.admit(node, directory);
    }

    pub(super) fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Returns whether a replica has made this record.
    pub(super) fn knows(&self, record: &Record<S>) -> bool {
        self.records.get(&record.key()) == Some(record)
    }

    /// Checks a step of one replica and its changes to the journal.
    pub fn step(
        &mut self,
        states: &States<'_, S>,
        node: usize,
        journal: &[Change<Instrumented<S>>],
    ) -> CheckResult {
        let Some(state) = states[node] else { return Ok(()) };
        let held = |node: usize| Some(states[node]?.replica.replica_ts().clone());
        for change in journal {
            match change {
                Change::Log { records, .. } => {
                    records.iter().try_for_each(|record| self.check_logged(node, record))?;
                    self.epochs.check_losses(&held)?;
                }
                Change::Discard { upto } => self.check_discarded(states, (node, state), upto)?,
                Change::Trim { upto } => self.epochs.check_trimmed(&state.replica, upto)?,
                Change::Enter { group, .. } => self.epochs.check_entered(group, &held)?,
                Change::Join { .. }
                | Change::Accept { .. }
                | Change::RaiseBarrier { .. }
                | Change::PassGap { .. }
                | Change::Leave { .. } => {}
            }
        }
        self.check_applied(&state.replica, node)?;
        self.check_timestamp_table(states, (node, state))
    }

    /// Continues with a copy, whose first `inherited` updates were checked at its sender. A member must keep
    /// all of its records.
    pub(super) fn install(
        &mut self,
        node: usize,
        replica: &Replica<Instrumented<S>>,
        inherited: usize,
    ) -> CheckResult {
        let me = self.histories[node].id;
        let mut history = ReplicaHistory::new(me);
        history.applied.extend(&replica.value().order[..inherited]);
        history.checked = inherited;
        for (key, record) in &self.records {
            if key.seq <= replica.replica_ts().get(key.origin) && !is_in_gap(replica.gaps(), *key) {
                history.received.insert(*key);
            }
            if !history.applied.contains(&record.update.id) {
                history.missing.insert(*key);
            }
        }
        let before = std::mem::replace(&mut self.histories[node], history);
        let dropped = before.received.difference(&self.histories[node].received);
        let dropped = dropped.filter(|key| !is_in_gap(replica.gaps(), **key)).min();
        ensure(dropped.is_none() || me == ReplicaId::READER, || {
            format!("{me:?} loses {dropped:?} by its copy")
        })
    }

    /// Checks that an answer reflects the dependencies of its query, and so all of its session.
    pub(super) fn check_answer(
        replica: &Replica<Instrumented<S>>,
        prev: &Timestamp,
    ) -> CheckResult {
        let is_lost = replica.gaps().iter().any(|gap| gap.has_lost(prev));
        ensure(replica.value_ts().covers(prev) && !is_lost, || {
            format!("an answer must reflect the dependencies {prev:?} of its query")
        })
    }

    /// A record came into a log.
    fn check_logged(&mut self, node: usize, record: &Record<S>) -> CheckResult {
        let me = self.histories[node].id;
        let key = record.key();
        let id = record.update.id;
        let past_plus_one = record.update.prev.get(key.origin) < key.seq && record.is_stamped();
        ensure(past_plus_one, || format!("{key:?} must cover only its dependencies and itself"))?;
        let history = &mut self.histories[node];
        ensure(history.received.insert(key), || format!("{key:?} must be journalled only once"))?;
        if let Some(known) = self.records.get(&key) {
            return ensure(known == record, || format!("{key:?} must identify only one record"));
        }
        let is_ordered = key.origin == ReplicaId::SEQUENCER;
        ensure(key.origin == me || is_ordered, || {
            format!("{key:?} must come from its own replica")
        })?;
        let keys = self.keys.entry(id).or_default();
        // The successor of a lost member does not know its lost records.
        let is_first =
            keys.iter().all(|other| other.origin != key.origin || self.epochs.has_lost(*other))
                || self.epochs.has_lost(key);
        ensure(is_first, || format!("{me:?} must create only one record of {id:?}"))?;
        keys.push(key);
        self.records.insert(key, Arc::clone(record));
        for history in self.histories.iter_mut().filter(|history| !history.applied.contains(&id)) {
            history.missing.insert(key);
        }
        Ok(())
    }

    /// A record is discarded only after every member that needs it has it.
    fn check_discarded(
        &self,
        states: &States<'_, S>,
        (node, state): (usize, &ManagerState<Instrumented<S>>),
        upto: &Timestamp,
    ) -> CheckResult {
        let me = self.histories[node].id;
        for (peer, index) in self.epochs.members(self.epochs.group_of(&state.replica)) {
            let needs = index != node;
            let held = states[index].map(|state| state.replica.replica_ts());
            ensure(!needs || held.is_some_and(|ts| ts.covers(upto)), || {
                let held = held.map_or_else(|| "nothing".into(), |ts| format!("{ts:?}"));
                format!("{me:?} discards records up to {upto:?}, but {peer:?} holds {held}")
            })?;
        }
        Ok(())
    }

    /// Checks that each newly applied update ran once and after its dependencies, and that the value
    /// timestamp covers it.
    fn check_applied(&mut self, replica: &Replica<Instrumented<S>>, node: usize) -> CheckResult {
        let order = &replica.value().order;
        let value_ts = replica.value_ts();
        let Self { records, keys, histories, .. } = self;
        let history = &mut histories[node];
        let me = history.id;
        // After a gap, updates take effect without their lost causes.
        history.missing.retain(|key| !is_in_gap(replica.gaps(), *key));
        for id in &order[history.checked.min(order.len())..] {
            let own: &[_] = keys.get(id).map_or(&[], Vec::as_slice);
            ensure(!own.is_empty(), || format!("{id:?} is applied without a record"))?;
            ensure(history.applied.insert(*id), || format!("{me:?} applies {id:?} twice"))?;
            for key in own {
                history.missing.remove(key);
            }
            let mut here = own.iter().filter(|key| history.received.contains(key));
            let prev = &records[here.clone().next().unwrap_or(&own[0])].update.prev;
            if let Some(key) = history.missing.iter().find(|key| prev.covers(&records[key].ts)) {
                return Err(format!("{me:?} applies {id:?} before its dependency {key:?}"));
            }
            let reflected = here.any(|key| value_ts.covers(&records[key].ts));
            ensure(reflected, || {
                format!("{me:?} applied {id:?}, but its value timestamp omits it")
            })?;
        }
        history.checked = order.len();
        let unreflected = history.missing.iter().find(|key| value_ts.covers(&records[key].ts));
        ensure(unreflected.is_none(), || {
            format!("the value timestamp of {me:?} covers {unreflected:?}, which is not applied")
        })
    }

    /// A peer has all updates that the timestamp table lists for it.
    fn check_timestamp_table(
        &self,
        states: &States<'_, S>,
        (node, state): (usize, &ManagerState<Instrumented<S>>),
    ) -> CheckResult {
        let me = self.histories[node].id;
        for (peer, index) in self.epochs.members(self.epochs.group_of(&state.replica)) {
            let row = &state.known_by_peer[peer.id.index()];
            let held = states[index].map(|state| state.replica.replica_ts());
            let nothing = self.founders.zero();
            let is_true = held.unwrap_or(&nothing).covers(row);
            ensure(is_true, || {
                let held = held.unwrap_or(&nothing);
                format!("{me:?} assumes that {peer:?} holds {row:?}, but it holds {held:?}")
            })?;
        }
        ensure(state.replica.replica_ts().covers(state.replica.value_ts()), || {
            format!("the value of {me:?} is ahead of its log")
        })
    }

    /// Checks the final state: if all members have the newest group and the same records, and no entry is
    /// open, they must have applied the records and be equal. Returns whether this condition holds.
    pub fn end(&self, states: &States<'_, S>) -> Result<bool, String> {
        let group = self.epochs.newest();
        let started = |(name, index): (_, usize)| Some((name, index, &states[index]?.replica));
        let members: Vec<_> = self.epochs.members(group).filter_map(started).collect();
        let Some(&(one, _, first)) = members.first() else { return Ok(false) };
        let agreeing = members.iter().filter(|(_, _, replica)| {
            replica.replica_ts() == first.replica_ts() && replica.epoch() == group.epoch
        });
        if agreeing.count() < group.members().count() || group.membership().lost != 0 {
            return Ok(false);
        }
        for (me, index, replica) in members {
            let none = replica.pending_count() == 0;
            ensure(none, || format!("{me:?} has all records, but still blocks an update"))?;
            // Before a recovery, the lost members can have added entries.
            let is_due = |key: &&RecordKey| {
                let is_known =
                    key.origin == ReplicaId::SEQUENCER || key.origin.index() < group.entries.len();
                is_known && !is_in_gap(replica.gaps(), **key)
            };
            let missing: Vec<_> = self.histories[index].missing.iter().filter(is_due).collect();
            ensure(missing.is_empty(), || {
                format!("{me:?} has all records, but has not applied {missing:?}")
            })?;
            let same = replica.value_ts() == first.value_ts()
                && (self.are_equal)(&replica.value().value, &first.value().value);
            ensure(same, || {
                format!("{one:?} and {me:?} have the same records, but different values")
            })?;
        }
        Ok(true)
    }
}
