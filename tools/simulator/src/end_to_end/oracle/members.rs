//! Checks each reconfiguration, and the data that each member has made durable.
//!
//! The *epoch* numbers the configurations. A *renewal* is a new configuration with the same members. Each
//! restore begins a new *timeline*, a separate history. A *gap* is a range of sequence numbers that was given
//! up with a lost member. Request identifiers expire in *periods*. An *audit* compares the values of the
//! members, and *outvotes* one that differs from the majority.
//!
//! A *tag* is the number of an update within the run. An *old copy* is an outdated copy of a data directory.
//! `mod.rs` checks what clients observe.

use super::updates_of;
use crate::{
    cluster::{machine_of, node_address},
    end_to_end::{
        Replicas,
        ledger::{Entry, FENCE, Ledger, Tags},
    },
    machine::Node,
    outcome::Feature,
};
use chinwag_node::protocol::{Change, DurableState};
use chinwag_proto::{
    causal::{RecordKey, ReplicaId, RequestId, Timestamp},
    membership::{Configuration, MemberName, MemberState, Timeline},
    ordered::View,
};
use std::collections::{BTreeMap, BTreeSet};

/// More consecutive renewals that change nothing but the epoch are reported as a livelock.
const IDLE_RENEWALS_MAX: u32 = 100;

const LOSS_IS_REPORTED: &str = "the operator accepts each loss before it happens";

/// The number of a data directory.
type Directory = u32;

/// The oracle's knowledge of the members. A restore resets most of it.
#[derive(Default)]
pub struct MembersOracle {
    histories: BTreeMap<Timeline, History>,
    /// The last durable state of each directory, also of deleted ones.
    stored: BTreeMap<Directory, Stored>,
    /// The updates that, at some time, were held only by lost members.
    given_up: Tags,
    /// The log records of each update by its tag, including those from before a restore.
    records: BTreeMap<u32, BTreeSet<RecordKey>>,
    /// The names of all members that have joined in the present timeline.
    names: BTreeSet<MemberName>,
    /// The members that have left, and so have handed over their updates.
    left: BTreeSet<Directory>,
    /// The members whose loss the operator has accepted.
    accepted_losses: BTreeSet<MemberName>,
    /// The number of members that were removed as lost.
    removals: u64,
    /// The number of restores.
    restores: u64,
    /// The number of configurations in a row that differ only in their epochs.
    idle_renewals: u32,
    /// Whether a value has changed without an update.
    has_wrong_value: bool,
    /// The highest directory number at the time when an audit outvoted a wrong value. Later directories must
    /// never get that value.
    outvoted_at: Option<u32>,
}

/// The decisions on which all members must agree.
#[derive(Default)]
struct History {
    configurations: BTreeMap<u64, Configuration>,
    records: BTreeMap<RecordKey, RequestId>,
    /// The longest sequence of ordered updates at any member. Those of all others must be prefixes of it.
    ordered: Vec<(u32, u64)>,
    /// The updates that were first stored in this history.
    updates: Tags,
    /// Whether the operator has started an old copy, after which members may disagree about this history.
    is_given_up: bool,
}

/// The durable state of one data directory.
#[derive(Clone, PartialEq)]
struct Stored {
    timeline: Timeline,
    epoch: u64,
    /// The highest view of consensus (a leader's term) that the replica has promised to follow.
    view: View,
    replica_ts: Timestamp,
    value_ts: Timestamp,
    /// The updates that the replica has stored as a member, before it began to leave.
    updates: Tags,
    /// All updates that the replica has stored as a member, including those after it began to leave.
    held: Tags,
    is_member: bool,
    is_wrong: bool,
}

/// How many members have ever stored an update, and how many of those have since left the cluster.
pub(super) struct Copies {
    pub all: u64,
    pub left: u64,
}

impl MembersOracle {
    /// Checks a machine's journal entries once they are durable. Returns whether there were any, or the
    /// violated property. `has_old_copy` turns most checks off, because members may disagree or lose records
    /// once a replica has started from an old copy of its directory.
    pub(super) fn check_step(
        &mut self,
        cluster: &mut Replicas,
        id: ReplicaId,
        has_old_copy: bool,
    ) -> Result<bool, String> {
        let node = &mut cluster.nodes[id.index()];
        if node.disk().is_none_or(|disk| disk.dirty) {
            return Ok(false);
        }
        let changes: Vec<_> = node.written.take().into_iter().flatten().collect();
        if !has_old_copy && cluster.plan.settings.audit_s > 0 {
            self.check_audit(cluster, id)?;
        }

        let node = &cluster.nodes[id.index()];
        let replica = node.replica().expect("a running host has the disk");
        let before = self.stored.get(&node.directory).cloned();
        let mut current = Stored {
            timeline: replica.timeline(),
            epoch: replica.epoch(),
            view: replica.acceptor().view,
            replica_ts: replica.replica_ts().clone(),
            value_ts: replica.value_ts().clone(),
            updates: before.as_ref().map(|before| before.updates.clone()).unwrap_or_default(),
            held: before.as_ref().map(|before| before.held.clone()).unwrap_or_default(),
            is_member: node.name.is_some(),
            is_wrong: Ledger::from_erased(replica.value()).is_wrong,
        };
        if changes.is_empty() && before.as_ref() == Some(&current) {
            return Ok(false);
        }

        // A machine without a member name runs a read replica.
        let Some(name) = node.name else {
            let is_lost = |before: &Stored| {
                replica.has_lost(&before.replica_ts)
                    || !replica.keeps(before.timeline, &before.replica_ts)
            };
            if !has_old_copy && before.as_ref().is_some_and(is_lost) {
                return Err("a read replica never drops an update that its cluster has lost".into());
            }

            let was_empty = before.is_none_or(|before| before.value_ts.weight() == 0);
            if was_empty && current.value_ts.weight() > 0 && !node.is_applying() {
                cluster.counts.add(Feature::ReadReplica);
            }
            self.stored.insert(node.directory, current);
            return Ok(true);
        };

        let mut updates = updates_of(replica);
        if node.has_only_summary() {
            // The member is damaged. Its updates still count, because the snapshot that repairs it must bring
            // them back.
            updates.merge(&current.updates);
            cluster.counts.add(Feature::Summary);
        }

        let new =
            self.histories.values().fold(updates.clone(), |new, old| new.without(&old.updates));
        let history = self.histories.entry(replica.timeline()).or_default();
        history.updates.merge(&new);
        history.is_given_up |= has_old_copy;
        if !has_old_copy {
            history.check(replica, &changes)?;
        }

        current.held.merge(&updates);
        if replica.leave_request().is_none() {
            current.updates = updates;
        }

        if let Some(before) = before
            && before.is_member
            && !has_old_copy
        {
            if !current.replica_ts.covers(&before.replica_ts) {
                return Err(format!("a member never loses a record: {name}"));
            }
            if current.view < before.view {
                return Err(format!("a member never forgets a vote: {name}"));
            }
            if changes.is_empty()
                && before.epoch < current.epoch
                && before.replica_ts != current.replica_ts
            {
                cluster.counts.add(Feature::Snapshot);
            }
        }

        let directory = node.directory;
        let last_configuration = replica.configuration().cloned();
        for change in changes {
            match change {
                Change::EnterEpoch { configuration, .. } => {
                    self.check_configuration(cluster, &configuration)?
                }
                Change::Trim { .. } => cluster.counts.add(Feature::Trim),
                Change::Log { records, .. } => {
                    for record in records {
                        let entry = Entry::from_erased(&record.update.op);
                        if entry.tag != FENCE {
                            self.records.entry(entry.tag).or_default().insert(record.key());
                        } else if entry.store_op().is_some() {
                            cluster.counts.add(Feature::Tick);
                        }
                    }
                }
                _ => {}
            }
        }
        if let Some(configuration) = last_configuration {
            self.check_configuration(cluster, &configuration)?;
        }

        self.stored.insert(directory, current);
        self.give_up_lost(&cluster.configuration);
        Ok(true)
    }

    /// Checks that audits raise no false alarm, and that an outvoted value does not spread.
    fn check_audit(&mut self, cluster: &mut Replicas, id: ReplicaId) -> Result<(), String> {
        let Node { host: Some(host), name: Some(_), directory, .. } = &cluster.nodes[id.index()]
        else {
            return Ok(());
        };
        let is_wrong = Ledger::from_erased(host.state().durable.value()).is_wrong;
        if is_wrong && self.outvoted_at.is_some_and(|newest| *directory > newest) {
            return Err("an outvoted value never reaches a new member".into());
        }

        let Some(divergence) = host.status().divergence else { return Ok(()) };
        if !self.has_wrong_value {
            return Err(format!("no audit raises a false alarm: {divergence:?}"));
        }

        // All wrong values of a run are equal. So wait until every member with one is outvoted, because a new
        // member could otherwise rightly get the value from another of them.
        let has_verdict = |name: &MemberName| {
            let node = cluster.node_of(&cluster.configuration.entries[name.id.index()]);
            node.replica().is_some_and(|own| !own.history.outvoted_by.is_empty())
        };
        let mut others = self.with_wrong_value(&cluster.configuration);
        others.retain(|other| Some(*other) != cluster.nodes[id.index()].name);
        if is_wrong
            && divergence.is_outvoted
            && self.outvoted_at.is_none()
            && others.iter().all(has_verdict)
        {
            self.outvoted_at = cluster.nodes.iter().map(|node| node.directory).max();
            cluster.log(|| format!("machine {} is outvoted", id.0));
            cluster.counts.add(Feature::Outvoted);
        }
        Ok(())
    }

    /// Checks a configuration that a member has stored. If it is the newest, adopts it and checks each
    /// removal and join in it.
    fn check_configuration(
        &mut self,
        cluster: &mut Replicas,
        configuration: &Configuration,
    ) -> Result<(), String> {
        let history = self.histories.entry(configuration.timeline()).or_default();
        let known = history
            .configurations
            .entry(configuration.epoch)
            .or_insert_with(|| configuration.clone());
        if known != configuration && !history.is_given_up {
            return Err(format!("each epoch has one configuration: {known} and {configuration}"));
        }
        if !configuration.is_after(&cluster.configuration) {
            return Ok(());
        }

        cluster.log(|| format!("the configuration is {configuration}"));
        let before = std::mem::replace(&mut cluster.configuration, configuration.clone());
        let is_idle =
            Configuration { epoch: configuration.epoch, ..before.clone() } == *configuration;
        self.idle_renewals = if is_idle { self.idle_renewals + 1 } else { 0 };
        if self.idle_renewals > IDLE_RENEWALS_MAX {
            return Err("renewals do not repeat without a change".into());
        }

        let has_moved_member = configuration.members().any(|(name, _)| {
            let index = name.id.index();
            before.name_of(name.id) == Some(name)
                && before.entries[index].address != configuration.entries[index].address
        });
        if has_moved_member {
            cluster.counts.add(Feature::Move);
        }
        if configuration.period > before.period {
            cluster.counts.add(Feature::Period);
        }

        let removed =
            before.members().filter(|(name, _)| configuration.name_of(name.id) != Some(*name));
        for (name, member) in removed {
            match member.key {
                Some(key) if configuration.settings.revoked.contains(&key) => {
                    cluster.counts.add(Feature::EndedKey)
                }
                Some(_) => return Err(format!("a key ends with its member: {name}")),
                None => {}
            }

            if configuration
                .entries
                .get(name.id.index())
                .is_some_and(|current| current.state == MemberState::Free)
            {
                cluster.counts.add(Feature::Leave);
                self.left.insert(member.directory);
            } else if !self.accepted_losses.contains(&name) {
                return Err(format!("{LOSS_IS_REPORTED}: {name}"));
            } else {
                cluster.counts.add(Feature::LostMember);
                self.removals += 1;
            }
        }

        let joined =
            configuration.members().filter(|(name, _)| before.name_of(name.id) != Some(*name));
        for (name, member) in joined {
            if member.address.parse() != Ok(node_address(machine_of(member))) {
                return Err("a wrong address never becomes a member".into());
            }
            if !self.names.insert(name) {
                return Err(format!("a name is given only once: {name}"));
            }

            cluster.counts.add(Feature::Join);
            if name.generation > 0 {
                cluster.counts.add(Feature::ReusedEntry);
            }
        }
        Ok(())
    }

    // ---- the decisions of the operator ----

    pub(super) fn on_restore(&mut self) {
        let Self { restores, has_wrong_value, records, mut stored, .. } = std::mem::take(self);
        stored.retain(|_, stored| !stored.is_member);
        *self =
            Self { restores: restores + 1, has_wrong_value, records, stored, ..Self::default() };
    }

    /// Notes that the operator has accepted the loss of a member.
    pub fn on_loss_confirmed(&mut self, name: MemberName) {
        self.accepted_losses.insert(name);
    }

    /// Notes that the simulator has altered the value in this directory without an update.
    pub fn on_wrong_value(&mut self, directory: Directory) {
        self.stored.entry(directory).and_modify(|stored| stored.is_wrong = true);
        self.has_wrong_value = true;
        self.outvoted_at = None;
    }

    // ---- the facts ----

    pub fn restores(&self) -> u64 {
        self.restores
    }

    /// Returns the members of a configuration that have stored a wrong value.
    pub fn with_wrong_value(&self, configuration: &Configuration) -> Vec<MemberName> {
        self.select(configuration, |stored| stored.is_wrong)
    }

    /// Returns whether a quorum of `configuration` has stored a later configuration than `before`.
    pub fn is_quorum_after(&self, configuration: &Configuration, before: &Configuration) -> bool {
        let is_later =
            |stored: &Stored| (stored.timeline, stored.epoch) > (before.timeline(), before.epoch);
        2 * self.select(configuration, is_later).len() > configuration.members().count()
    }

    /// Returns the members whose durable state satisfies `holds`.
    fn select(
        &self,
        configuration: &Configuration,
        holds: impl Fn(&Stored) -> bool,
    ) -> Vec<MemberName> {
        let selected = configuration
            .members()
            .filter(|(_, member)| self.stored.get(&member.directory).is_some_and(&holds));
        selected.map(|(name, _)| name).collect()
    }

    /// Returns how many members have ever stored an update, and how many of these have left.
    pub(super) fn copies_of(&self, tag: u32) -> Copies {
        let holders = || self.stored.iter().filter(|(_, stored)| stored.held.contains(tag));
        let left = holders().filter(|(directory, _)| self.left.contains(directory));
        Copies { all: holders().count() as u64, left: left.count() as u64 }
    }

    /// Returns whether the operator has ever accepted a loss.
    pub fn has_lost(&self) -> bool {
        self.removals + self.restores > 0
    }

    /// Returns the updates that were logged more than once, and of which this replica knows one record to be
    /// lost.
    pub(super) fn partly_lost(&self, replica: &DurableState) -> Tags {
        let is_lost =
            |key: &RecordKey| replica.has_lost(&Timestamp::zero(1).with(key.origin, key.seq));
        let mut tags = Tags::default();
        for (tag, keys) in &self.records {
            if keys.len() > 1 && keys.iter().any(is_lost) {
                tags.add(*tag);
            }
        }
        tags
    }

    /// Returns whether this machine's key has belonged to a member in any configuration.
    pub fn was_key_of_member(&self, node: &Node) -> bool {
        let mut configurations =
            self.histories.values().flat_map(|history| history.configurations.values());
        node.key.is_some_and(|key| {
            configurations.any(|configuration| configuration.holder_of(key).is_some())
        })
    }

    pub fn has_left(&self, node: &Node) -> bool {
        self.left.contains(&node.directory)
    }

    /// Returns whether a machine has records of its own that the cluster has given up with its removal.
    pub fn has_lost_records(&self, cluster: &Replicas, node: &Node) -> bool {
        let Some(stored) = self.stored.get(&node.directory) else { return false };
        let mut gaps = cluster.nodes.iter().filter_map(Node::replica).flat_map(DurableState::gaps);
        !self.has_left(node)
            && gaps.any(|gap| gap.origin == node.entry() && gap.has_lost(&stored.replica_ts))
    }

    /// Returns the newest epoch that the data directory of a machine has reached as a member.
    pub fn epoch_of(&self, node: &Node) -> Option<u64> {
        let stored = self.stored.get(&node.directory)?;
        stored.is_member.then_some(stored.epoch)
    }

    /// Returns the updates that are stored by the members of this configuration, or by members that have left
    /// cleanly.
    pub(super) fn kept(&self, configuration: &Configuration) -> Tags {
        let members = configuration.members().map(|(_, member)| member.directory);
        let directories = members.chain(self.left.iter().copied());

        let mut kept = Tags::default();
        for stored in directories.filter_map(|directory| self.stored.get(&directory)) {
            kept.merge(&stored.updates);
        }
        kept
    }

    /// Returns the updates that, at some time, were held only by lost members.
    pub(super) fn given_up(&self) -> &Tags {
        &self.given_up
    }

    /// Adds the updates that only lost members hold to `given_up`.
    fn give_up_lost(&mut self, configuration: &Configuration) {
        if self.has_lost() {
            let kept = self.kept(configuration);
            for stored in self.stored.values() {
                self.given_up.merge(&stored.updates.without(&kept));
            }
        }
    }

    /// Returns the updates of the present timeline.
    pub(super) fn updates_in_timeline(&self, configuration: &Configuration) -> Tags {
        match self.histories.get(&configuration.timeline()) {
            Some(history) if !history.is_given_up => history.updates.clone(),
            _ => Tags::default(),
        }
    }
}

impl History {
    /// Checks that a replica's ordered updates and new log records agree with this history, and adds them to
    /// it.
    fn check(&mut self, replica: &DurableState, changes: &[Change]) -> Result<(), String> {
        let ordered = &Ledger::from_erased(replica.value()).ordered;
        self.ordered.extend(ordered.iter().skip(self.ordered.len()));
        if !self.ordered.starts_with(ordered) {
            return Err("ordered updates have one order, and immediate ones one place".into());
        }

        for change in changes {
            let Change::Log { records, .. } = change else { continue };
            for record in records {
                let key = record.key();
                if *self.records.entry(key).or_insert(record.update.id) != record.update.id {
                    return Err(format!("each number and position has one record: {key:?}"));
                }
            }
        }
        Ok(())
    }
}

/// Returns the property about the members that would be violated if the run ended now.
pub fn unfinished_reconfiguration(cluster: &Replicas) -> Option<String> {
    let configuration = &cluster.configuration;
    first_violated(cluster, |node, replica| {
        [
            (
                node.name.is_none() || node.name == node.name_in(configuration),
                "a former member ends",
            ),
            (!node.is_applying(), "every join ends"),
            (
                replica.timeline() == configuration.timeline()
                    && replica.epoch() == configuration.epoch,
                "all replicas enter the newest configuration",
            ),
            (
                node.name.is_none()
                    || configuration.find(&node_address(node.id).to_string()) == node.name,
                "the configuration has the address of each member",
            ),
            (replica.leave_request().is_none(), "every leave ends"),
            (
                node.key.is_none()
                    || configuration.members().any(|(_, member)| member.key == node.key),
                "the configuration has the key of each member",
            ),
            (configuration.membership().lost == 0, "the entries of lost members are closed"),
        ]
    })
}

/// Returns the property about the work in the background that would be violated if the run ended now.
pub fn unfinished_work(cluster: &Replicas) -> Option<String> {
    let configuration = &cluster.configuration;
    first_violated(cluster, |node, replica| {
        let mut state = node.host.as_ref().expect("the host is running").state().clone();
        let replica_node = node.replica_node(&cluster.config);
        // Ignore stalled requests, because they do not wait for consensus. The host drops them within a
        // minute.
        for id in replica_node.stalled_requests(&state).collect::<Vec<_>>() {
            state.give_up(id);
        }

        let mut peers =
            configuration.members().map(|(name, _)| name.id).filter(|id| *id != replica_node.id);
        let is_read_replica = node.name.is_none();
        // A read replica may keep request identifiers that all members have forgotten, because it cannot end
        // their period itself.
        let awaits_period = is_read_replica
            && replica
                .kept_periods()
                .all(|period| configuration.is_period_live(replica_node.rules(), period));
        let may_keep = cluster.plan.settings.backlog == 0 || awaits_period;
        let mut gaps = replica.gaps().iter();

        [
            (gaps.all(|gap| replica.value_ts().get(gap.origin) >= gap.end), "values pass all gaps"),
            (
                !node.service.scope(|| replica_node.awaits_order(&state)),
                "every consensus round ends",
            ),
            (
                may_keep || replica.recently_executed_count() < 2,
                "the identifiers of old sessions expire",
            ),
            (
                replica.period_of(replica_node.id) == replica.period(),
                "all members reach the newest period",
            ),
            (
                is_read_replica || peers.all(|to| !replica_node.should_gossip(&state, to)),
                "gossip ends",
            ),
        ]
    })
}

/// Returns the first property in the list that any running replica violates, because it is the most likely
/// cause of the others.
fn first_violated<const N: usize>(
    cluster: &Replicas,
    properties: impl Fn(&Node, &DurableState) -> [(bool, &'static str); N],
) -> Option<String> {
    let violated = cluster.nodes.iter().filter_map(|node| {
        let all = properties(node, node.replica()?);
        let rank = all.iter().position(|(holds, _)| !holds)?;
        Some((rank, all[rank].1, node.id.0))
    });
    violated.min().map(|(_, property, machine)| format!("{property}: machine {machine}"))
}
