//! Checks a run with any number of updates after each step.
//!
//! The order of application comes from the service itself ([`Instrumented`]), not from the protocol's own
//! state. The cost depends on the changes of a step and on the updates that some replica still lacks, not
//! on the length of the run.

use super::instrumented::Instrumented;
use chinwag::{
    ReplicaId, RequestId, Service, Timestamp,
    protocol::{Change, LogRecord, ManagerState, Membership, RecordKey},
};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

/// The state of each replica, or `None` before its first start.
type States<'a, S> = [Option<&'a ManagerState<Instrumented<S>>>];
type Record<S> = Arc<LogRecord<Instrumented<S>>>;

/// Checks the safety properties of a run after each step, in time that depends only on the step.
pub struct Checker<S: Service> {
    membership: Membership,
    /// Every record that was ever made.
    records: BTreeMap<RecordKey, Record<S>>,
    /// The records of each update.
    keys: HashMap<RequestId, Vec<RecordKey>>,
    histories: Vec<ReplicaHistory>,
    /// Compares two values. For the application of the models, the order of application does not matter.
    are_equal: fn(&S, &S) -> bool,
}

/// The knowledge about one replica.
#[derive(Clone, Default)]
struct ReplicaHistory {
    /// Records that were journalled here.
    received: HashSet<RecordKey>,
    applied: HashSet<RequestId>,
    /// How much of the order of execution was checked.
    checked: usize,
    /// Records of updates that exist and have not run here.
    missing: HashSet<RecordKey>,
}

type CheckResult = Result<(), String>;

fn ensure(holds: bool, broken: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(broken()) }
}

impl<S: Service> Checker<S> {
    /// Creates the checker of a new cluster.
    pub fn new(membership: Membership) -> Self {
        let histories = vec![ReplicaHistory::default(); usize::from(membership.replicas)];
        Self {
            membership,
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

    /// Checks a step of one replica and its changes to the journal.
    pub fn step(
        &mut self,
        states: &States<'_, S>,
        node: usize,
        journal: &[Change<Instrumented<S>>],
    ) -> CheckResult {
        let me = ReplicaId(node as u16);
        for change in journal {
            match change {
                Change::Log { records, .. } => {
                    records.iter().try_for_each(|record| self.check_logged(me, record))?;
                }
                Change::Discard { upto } => self.check_discarded(states, me, upto)?,
                Change::Join { .. }
                | Change::Accept { .. }
                | Change::RaiseBarrier { .. }
                | Change::Trim { .. }
                | Change::PassGap { .. }
                | Change::Enter { .. }
                | Change::Leave { .. } => {}
            }
        }
        self.check_applied(states[node], me)?;
        self.check_timestamp_table(states, me)
    }

    /// A record came into a log.
    fn check_logged(&mut self, me: ReplicaId, record: &Record<S>) -> CheckResult {
        let key = record.key();
        let id = record.update.id;
        let past_plus_one = record.update.prev.get(key.origin) < key.seq && record.is_stamped();
        ensure(past_plus_one, || format!("{key:?} must cover only its dependencies and itself"))?;
        let history = &mut self.histories[me.index()];
        ensure(history.received.insert(key), || format!("{key:?} must be journalled only once"))?;
        if let Some(known) = self.records.get(&key) {
            return ensure(known == record, || format!("{key:?} must identify only one record"));
        }
        let is_ordered = key.origin == ReplicaId::SEQUENCER;
        ensure(key.origin == me || is_ordered, || {
            format!("{key:?} must come from its own replica")
        })?;
        let keys = self.keys.entry(id).or_default();
        let is_first = keys.iter().all(|other| other.origin != key.origin);
        ensure(is_first, || format!("{me:?} must create only one record of {id:?}"))?;
        keys.push(key);
        self.records.insert(key, Arc::clone(record));
        for history in self.histories.iter_mut().filter(|history| !history.applied.contains(&id)) {
            history.missing.insert(key);
        }
        Ok(())
    }

    /// A record is discarded only after every replica that needs it has it.
    fn check_discarded(
        &self,
        states: &States<'_, S>,
        me: ReplicaId,
        upto: &Timestamp,
    ) -> CheckResult {
        let needs = |peer: ReplicaId| {
            peer != me && (self.membership.is_writable(me) || self.membership.is_writable(peer))
        };
        for peer in self.membership.members().filter(|peer| needs(*peer)) {
            let held = states[peer.index()].map(|state| state.replica.replica_ts());
            ensure(held.is_some_and(|ts| ts.covers(upto)), || {
                let held = held.map_or_else(|| "nothing".into(), |ts| format!("{ts:?}"));
                format!("{me:?} discards records up to {upto:?}, but {peer:?} holds {held}")
            })?;
        }
        Ok(())
    }

    /// Checks that each newly applied update ran once and after its dependencies, and that the value
    /// timestamp covers it.
    fn check_applied(
        &mut self,
        state: Option<&ManagerState<Instrumented<S>>>,
        me: ReplicaId,
    ) -> CheckResult {
        let Some(state) = state else { return Ok(()) };
        let order = &state.replica.value().order;
        let value_ts = state.replica.value_ts();
        let Self { records, keys, histories, .. } = self;
        let history = &mut histories[me.index()];
        for id in &order[history.checked.min(order.len())..] {
            let own: &[_] = keys.get(id).map_or(&[], Vec::as_slice);
            ensure(!own.is_empty(), || format!("{id:?} is applied without a record"))?;
            ensure(history.applied.insert(*id), || format!("{me:?} applies {id:?} twice"))?;
            for key in own {
                history.missing.remove(key);
            }
            let prev = &records[&own[0]].update.prev;
            if let Some(key) = history.missing.iter().find(|key| prev.covers(&records[key].ts)) {
                return Err(format!("{me:?} applies {id:?} before its dependency {key:?}"));
            }
            let here = own.iter().filter(|key| history.received.contains(key));
            let reflected = here.into_iter().any(|key| value_ts.covers(&records[key].ts));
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
    fn check_timestamp_table(&self, states: &States<'_, S>, me: ReplicaId) -> CheckResult {
        let Some(state) = states[me.index()] else { return Ok(()) };
        for (peer, row) in self.membership.members().zip(&state.known_by_peer) {
            let held = states[peer.index()].map(|state| state.replica.replica_ts());
            let nothing = self.membership.zero();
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

    /// Checks the final state: if all replicas have the same records, they must have applied them and be
    /// equal. Returns whether they have the same records.
    pub fn end(&self, states: &States<'_, S>) -> Result<bool, String> {
        let states: Option<Vec<_>> = states.iter().copied().collect();
        let Some(states) = states else { return Ok(false) };
        let Some((first, others)) = states.split_first() else { return Ok(false) };
        if others.iter().any(|state| state.replica.replica_ts() != first.replica.replica_ts()) {
            return Ok(false);
        }
        for (me, state) in self.membership.members().zip(&states) {
            let none = state.replica.pending_count() == 0;
            ensure(none, || format!("{me:?} has all records, but still blocks an update"))?;
            let history = &self.histories[me.index()];
            ensure(history.missing.is_empty(), || {
                format!("{me:?} has all records, but has not applied {:?}", history.missing)
            })?;
            let same = state.replica.value_ts() == first.replica.value_ts()
                && (self.are_equal)(&state.replica.value().value, &first.replica.value().value);
            ensure(same, || format!("rm0 and {me:?} have the same records, but different values"))?;
        }
        Ok(true)
    }
}
