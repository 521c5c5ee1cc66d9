//! The checks of a run with changes: those after each step, and those at the end.

use super::{
    ProcessState, Tally, World,
    tally::{Mark, has},
};
use chinwag_proto::{Change, Group, MemberName, MemberState, RecordKey, RequestId, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// The time limit for convergence after the faults, in milliseconds of virtual time.
const CONVERGE_WITHIN_MS: u64 = 60_000;

/// The interval between two checks for convergence, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 200;

/// The facts of a run that replicas have made durable, or that clients have seen.
pub(super) struct Oracle {
    /// The processes that were removed as lost.
    pub lost: BTreeSet<usize>,
    /// The processes that have reported a clean leave.
    pub left: BTreeSet<usize>,
    groups: BTreeMap<u64, Group>,
    /// The epoch of each process with the data directory of a member.
    epochs: BTreeMap<usize, u64>,
    /// The records that each such process has stored.
    replica_ts: BTreeMap<usize, Timestamp>,
    records: BTreeMap<RecordKey, RequestId>,
    /// The ordered updates, in their order.
    ordered: Vec<u32>,
    /// The fate of each update, by its number.
    updates: Vec<Fate>,
}

#[derive(Default)]
struct Fate {
    /// The processes of which one has acknowledged the update.
    acknowledged_by: Vec<usize>,
    is_ordered: bool,
    /// The members that have stored a record of it before they began to leave.
    holders: BTreeSet<usize>,
    /// Those of the holders that have made the record.
    origins: BTreeSet<usize>,
}

impl Oracle {
    pub fn new(founding: Group) -> Self {
        Self {
            lost: BTreeSet::new(),
            left: BTreeSet::new(),
            groups: [(0, founding)].into(),
            epochs: BTreeMap::new(),
            replica_ts: BTreeMap::new(),
            records: BTreeMap::new(),
            ordered: Vec::new(),
            updates: Vec::new(),
        }
    }

    pub fn group(&self) -> &Group {
        self.groups.values().next_back().expect("the founding group stays")
    }

    pub fn epoch_of(&self, process: usize) -> u64 {
        self.epochs.get(&process).copied().unwrap_or_default()
    }

    pub fn new_tag(&mut self) -> u32 {
        self.updates.push(Fate::default());
        self.updates.len() as u32 - 1
    }

    pub fn on_acknowledged(&mut self, mark: Mark, by: &[usize]) {
        if let Some(tag) = mark.tag() {
            let fate = &mut self.updates[tag as usize];
            fate.acknowledged_by = by.to_vec();
            fate.is_ordered = !matches!(mark, Mark::Causal(_));
        }
    }

    /// Returns an update that a value lacks, although its loss has no excuse.
    fn missing(&self, value: &Tally, ack_replicas: u64) -> Option<u32> {
        let survives = |process: &usize| !self.lost.contains(process);
        let must_survive = |fate: &Fate| {
            let is_safe = fate.is_ordered
                || (self.lost.len() as u64) < ack_replicas
                || fate.acknowledged_by.iter().all(survives)
                || fate.holders.iter().any(survives)
                || !fate.origins.is_disjoint(&self.left);
            is_safe && !fate.acknowledged_by.is_empty()
        };
        let mut updates = (0..).zip(&self.updates);
        updates
            .find(|(tag, fate)| must_survive(fate) && !has(&value.counts, *tag))
            .map(|(tag, _)| tag)
    }
}

impl World {
    /// Returns the processes that are members of the newest group.
    pub fn members(&self) -> Vec<usize> {
        let group = self.group();
        group.members().filter_map(|(name, _)| self.process_of(group, name)).collect()
    }

    /// Returns the number of updates that clients have begun.
    pub fn updates(&self) -> usize {
        self.oracle.updates.len()
    }

    /// Returns how often an event of the report has occurred.
    pub fn count_of(&self, what: &str) -> u64 {
        self.counts.changes.get(what).copied().unwrap_or_default()
    }

    pub(super) fn is_member(&self, index: usize) -> bool {
        self.name_of(index).is_some()
    }

    /// Returns the name of a process in the newest group.
    pub(super) fn name_of(&self, index: usize) -> Option<MemberName> {
        let group = self.group();
        let mut names = group.members().map(|(name, _)| name);
        names.find(|name| self.process_of(group, *name) == Some(index))
    }

    pub(super) fn process_of(&self, group: &Group, name: MemberName) -> Option<usize> {
        let directory = group.entries.get(name.id.index())?.directory;
        Some(directory.checked_sub(1).map_or(name.id.index(), |index| index as usize))
    }

    /// Checks the changes of a process as soon as they are durable.
    pub(super) fn check_step(&mut self, index: usize) {
        let process = &mut self.processes[index];
        if process.disk().dirty {
            return;
        }
        let changes = process.written.take();
        let Some(replica) = process.replica() else { return };
        let is_member = process.name.is_some();
        let keeps_records = is_member && replica.leave().is_none();
        let Tally { repeated, ordered, .. } = replica.value().get::<Tally>();
        let mut broken = repeated.first().map(|tag| format!("no update is applied twice: {tag}"));
        let known = &mut self.oracle.ordered;
        known.extend(ordered.iter().skip(known.len()));
        if !known.starts_with(ordered) {
            broken = Some("ordered updates have one order".into());
        }
        if self.settings.audit_s > 0
            && let Some(host) = &process.host
            && let Some(divergence) = host.status().divergence
        {
            broken = Some(format!("no audit raises a false alarm: {divergence:?}"));
        }
        let is_new =
            is_member && self.oracle.epochs.insert(index, replica.epoch()) != Some(replica.epoch());
        let replica_ts = replica.replica_ts();
        let before =
            is_member.then(|| self.oracle.replica_ts.insert(index, replica_ts.clone())).flatten();
        if before.as_ref().is_some_and(|before| !replica_ts.covers(before)) {
            broken = Some("a member never loses a record".into());
        }
        let has_copied = changes.is_empty() && before.is_some_and(|before| before != *replica_ts);
        let mut trims = 0;
        let mut groups = Vec::new();
        for change in changes.into_iter().flatten() {
            trims += u64::from(matches!(change, Change::Trim { .. }));
            if let Change::Enter { group, .. } = &change {
                groups.push(group.clone());
            }
            let Change::Log { records, .. } = change else { continue };
            for record in records {
                let key = record.key();
                if *self.oracle.records.entry(key).or_insert(record.update.id) != record.update.id {
                    broken = Some(format!("each number and position has one record: {key:?}"));
                }
                if let Some(tag) = record.update.op.get::<Tally>().tag()
                    && keeps_records
                {
                    let fate = &mut self.oracle.updates[tag as usize];
                    fate.holders.insert(index);
                    if process.name.is_some_and(|name| name.id == key.origin) {
                        fate.origins.insert(index);
                    }
                }
            }
        }
        if is_new {
            groups.extend(replica.group().cloned());
        }
        groups.dedup();
        *self.counts.changes.entry("steps that trim a log").or_default() += trims;
        if has_copied && is_new {
            self.count("returns by a copy");
        }
        for group in groups {
            self.log(|| format!("p{index} has entered {group}"));
            self.check_group(&group);
        }
        if let Some(what) = broken {
            self.fail(format!("{what}, at p{index}"));
        }
    }

    fn check_group(&mut self, group: &Group) {
        if let Some(known) = self.oracle.groups.get(&group.epoch) {
            if known != group {
                self.fail(format!("each epoch has one group: {known} and {group}"));
            }
            return;
        }
        self.count("group records");
        let before = self.group().clone();
        self.oracle.groups.insert(group.epoch, group.clone());
        if group.period > before.period {
            self.count("periods ended");
        }
        for (id, member) in group.places() {
            let name = MemberName { id, generation: member.generation };
            let Some(index) = self.process_of(group, name) else { continue };
            match member.state {
                MemberState::Lost if self.oracle.lost.insert(index) => {
                    self.count("removals as lost")
                }
                MemberState::Free if before.name_of(id) == Some(name) => self.count("leaves"),
                MemberState::Active if self.processes[index].is_misplaced() => {
                    self.fail("a wrong address never becomes a member".into());
                }
                MemberState::Active if before.name_of(id) != Some(name) => {
                    self.count(if name.generation > 0 {
                        "joins in a used entry"
                    } else {
                        "joins in a new entry"
                    });
                }
                MemberState::Active | MemberState::Lost | MemberState::Free => {}
            }
        }
    }

    /// Ends the faults, and checks that the cluster converges and then serves further requests. Returns how
    /// long the convergence took, in milliseconds.
    pub fn finish(&mut self) -> Option<u64> {
        self.end_faults();
        let stragglers_until = self.last_arrival;
        let healed_ms = self.converge(0)?;
        self.pass(stragglers_until.saturating_sub(self.now) / 1_000);
        self.converge(3)?;
        // Acknowledgements can still be on their way, and a host delays one without news for a second.
        self.pass(1_500);
        self.expects_silence = true;
        self.pass(1_500);
        self.expects_silence = false;
        if let Some(what) = self.unfinished() {
            self.fail(what);
        }
        let value = self.processes[self.members()[0]].replica()?.value().get::<Tally>();
        let missing = self.oracle.missing(value, self.settings.ack_replicas);
        let fates = (0..).zip(&self.oracle.updates);
        let lost = fates
            .filter(|(tag, fate)| !fate.acknowledged_by.is_empty() && !has(&value.counts, *tag));
        let lost = lost.count() as u64;
        self.counts.changes.insert("acknowledged updates lost with their members", lost);
        if let Some(tag) = missing {
            self.fail(format!("only updates of lost members are lost: {tag}"));
        }
        self.violation.is_none().then_some(healed_ms)
    }

    /// Lets each client make this number of further requests, and runs until nothing is unfinished.
    fn converge(&mut self, requests: u64) -> Option<u64> {
        for index in 0..self.clients.len() {
            self.clients[index].left = requests;
            self.wake_client_after(index, 0);
        }
        let mut elapsed_ms = 0;
        while self.violation.is_none() {
            self.look_after_cluster();
            let Some(what) = self.unfinished() else { return Some(elapsed_ms) };
            if elapsed_ms >= CONVERGE_WITHIN_MS {
                self.fail(format!("{what} (within {CONVERGE_WITHIN_MS} ms after the faults)"));
            }
            self.pass(CHECK_INTERVAL_MS);
            elapsed_ms += CHECK_INTERVAL_MS;
        }
        None
    }

    /// Returns the property that would be violated if the run ended now.
    fn unfinished(&self) -> Option<String> {
        let Some(first) = self.processes[self.members()[0]].replica() else {
            return Some("every member runs".into());
        };
        let supervised = self.in_state(ProcessState::Supervised);
        let of_cluster = [
            (self.members().iter().all(|index| supervised.contains(index)), "every member runs"),
            (self.commands.iter().all(|c| c.is_finished), "every command finishes or is refused"),
            (self.group().membership().lost == 0, "the entries of lost members are closed"),
        ];
        if let Some((_, what)) = of_cluster.iter().find(|(holds, _)| !holds) {
            return Some((*what).into());
        }
        let of_process = |index: usize| {
            let process = &self.processes[index];
            let (Some(host), Some(manager)) = (&process.host, &process.manager) else {
                return vec![(false, "every process restarts")];
            };
            let state = host.state();
            let replica = &state.replica;
            let is_member = process.name.is_some();
            let mut peers =
                self.group().members().map(|(name, _)| name.id).filter(|id| *id != manager.id);
            let is_current = replica.epoch() == self.group().epoch;
            // A reader can keep identifiers that all members have forgotten, and cannot end their period.
            let awaits_period = !is_member
                && replica
                    .kept_periods()
                    .all(|period| self.group().is_live(manager.rules(), period));
            vec![
                (!self.is_applying(index), "every join ends"),
                (!is_member || process.name == self.name_of(index), "a former member ends"),
                (is_current, "all replicas enter the newest group"),
                (replica.leave().is_none(), "every leave ends"),
                (!manager.awaits_order(state), "every vote ends"),
                (replica.replica_ts().covers(first.replica_ts()), "all replicas get all records"),
                (replica.pending_count() == 0, "no record stays blocked"),
                (replica.value() == first.value(), "all replicas have equal values"),
                (replica.log_len() == 0, "all logs drain"),
                (
                    self.settings.backlog == 0
                        || replica.recently_executed_count() < 2
                        || awaits_period,
                    "the identifiers of old sessions expire",
                ),
                (
                    replica.period_of(manager.id) == replica.period(),
                    "all members reach the newest period",
                ),
                (
                    !is_member || is_current && peers.all(|to| !manager.has_reason(state, to)),
                    "gossip ends",
                ),
            ]
        };
        // The earlier properties are the more likely causes.
        let broken = supervised.iter().filter_map(|index| {
            let mut properties = of_process(*index).into_iter().enumerate();
            properties.find(|(_, (holds, _))| !holds).map(|(rank, (_, what))| (rank, what, index))
        });
        if let Some((_, what, index)) = broken.min() {
            return Some(format!("{what}: p{index}"));
        }
        let is_idle = self.clients.iter().all(|client| client.is_idle());
        (!is_idle).then(|| "every request is answered or ends its session".into())
    }
}
