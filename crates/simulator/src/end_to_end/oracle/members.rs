//! The checks of group records, and of the data that each member has made durable.

use super::updates_of;
use crate::{
    cluster::{machine_of, node_address},
    end_to_end::Replicas,
    ledger::{Entry, FENCE, Ledger, Tags},
    node::Node,
    outcome::Feature,
};
use chinwag_node::protocol::{Change, Replica};
use chinwag_proto::{
    Group, MemberName, MemberState, RecordKey, ReplicaId, RequestId, Timeline, Timestamp, View,
};
use std::collections::{BTreeMap, BTreeSet};

/// More equal renewals in a row mean a loop.
const IDLE_RENEWALS_MAX: u32 = 100;

const LOSS_IS_REPORTED: &str = "the operator accepts each loss before it happens";

/// The number of a data directory.
type Directory = u32;

/// The facts since the last restore.
#[derive(Default)]
pub struct Members {
    histories: BTreeMap<Timeline, History>,
    /// The last durable state of each directory, also of deleted ones.
    stored: BTreeMap<Directory, Stored>,
    given_up: Tags,
    /// The records of each update, also those from before a restore.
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
    disasters: u64,
    /// The number of group records in a row that differ only in their epochs.
    idle_renewals: u32,
    /// Whether a value has changed without an update.
    has_wrong_value: bool,
    /// The newest directory at the time when an audit outvoted a wrong value.
    outvoted_at: Option<u32>,
}

/// The decisions on which all members must agree.
#[derive(Default)]
struct History {
    groups: BTreeMap<u64, Group>,
    records: BTreeMap<RecordKey, RequestId>,
    /// The longest [`Ledger::ordered`].
    ordered: Vec<(u32, u64)>,
    /// The updates that were first stored in this history.
    updates: Tags,
    /// Whether the operator has started an old copy.
    is_given_up: bool,
}

#[derive(Clone, PartialEq)]
struct Stored {
    timeline: Timeline,
    epoch: u64,
    view: View,
    replica_ts: Timestamp,
    value_ts: Timestamp,
    /// The updates that the replica has stored as a member, before it began to leave.
    updates: Tags,
    /// The same, with those since then.
    held: Tags,
    is_member: bool,
    is_wrong: bool,
}

/// Numbers of members that have stored an update.
pub(super) struct Copies {
    pub all: u64,
    pub left: u64,
}

impl Members {
    /// Checks the changes of a machine as soon as they are durable. Returns whether there were any. After an
    /// old copy, members can differ and go back.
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
        let mut now = Stored {
            timeline: replica.timeline(),
            epoch: replica.epoch(),
            view: replica.votes().view,
            replica_ts: replica.replica_ts().clone(),
            value_ts: replica.value_ts().clone(),
            updates: before.as_ref().map(|before| before.updates.clone()).unwrap_or_default(),
            held: before.as_ref().map(|before| before.held.clone()).unwrap_or_default(),
            is_member: node.name.is_some(),
            is_wrong: Ledger::of(replica.value()).is_wrong,
        };
        if changes.is_empty() && before.as_ref() == Some(&now) {
            return Ok(false);
        }
        let Some(name) = node.name else {
            let is_lost = |before: &Stored| {
                replica.has_lost(&before.replica_ts)
                    || !replica.keeps(before.timeline, &before.replica_ts)
            };
            if !has_old_copy && before.as_ref().is_some_and(is_lost) {
                return Err("a reader never drops an update that its cluster has lost".into());
            }
            let was_empty = before.is_none_or(|before| before.value_ts.weight() == 0);
            if was_empty && now.value_ts.weight() > 0 && !node.is_applying() {
                cluster.counts.add(Feature::Reader);
            }
            self.stored.insert(node.directory, now);
            return Ok(true);
        };
        let mut updates = updates_of(replica);
        if node.has_only_summary() {
            // The copy must bring these back.
            updates.merge(&now.updates);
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
        now.held.merge(&updates);
        if replica.leave().is_none() {
            now.updates = updates;
        }
        if let Some(before) = before
            && before.is_member
            && !has_old_copy
        {
            if !now.replica_ts.covers(&before.replica_ts) {
                return Err(format!("a member never loses a record: {name}"));
            }
            if now.view < before.view {
                return Err(format!("a member never forgets a vote: {name}"));
            }
            if changes.is_empty() && before.epoch < now.epoch && before.replica_ts != now.replica_ts
            {
                cluster.counts.add(Feature::Copy);
            }
        }
        let directory = node.directory;
        let last_group = replica.group().cloned();
        for change in changes {
            match change {
                Change::Enter { group, .. } => self.check_group(cluster, &group)?,
                Change::Trim { .. } => cluster.counts.add(Feature::Trim),
                Change::Log { records, .. } => {
                    for record in records {
                        let entry = Entry::of(&record.update.op);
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
        if let Some(group) = last_group {
            self.check_group(cluster, &group)?;
        }
        self.stored.insert(directory, now);
        self.give_up_lost(&cluster.group);
        Ok(true)
    }

    fn check_audit(&mut self, cluster: &mut Replicas, id: ReplicaId) -> Result<(), String> {
        let Node { host: Some(host), name: Some(_), directory, .. } = &cluster.nodes[id.index()]
        else {
            return Ok(());
        };
        let is_wrong = Ledger::of(host.state().replica.value()).is_wrong;
        if is_wrong && self.outvoted_at.is_some_and(|newest| *directory > newest) {
            return Err("an outvoted value never reaches a new member".into());
        }
        let Some(divergence) = host.status().divergence else { return Ok(()) };
        if !self.has_wrong_value {
            return Err(format!("no audit raises a false alarm: {divergence:?}"));
        }
        // All wrong values of a run are equal, so a second one without a verdict could be the source.
        let has_verdict = |name: &MemberName| {
            let node = cluster.node_of(&cluster.group.entries[name.id.index()]);
            node.replica().is_some_and(|own| !own.history.outvoted_by.is_empty())
        };
        let mut others = self.with_wrong_value(&cluster.group);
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

    fn check_group(&mut self, cluster: &mut Replicas, group: &Group) -> Result<(), String> {
        let history = self.histories.entry(group.timeline()).or_default();
        let known = history.groups.entry(group.epoch).or_insert_with(|| group.clone());
        if known != group && !history.is_given_up {
            return Err(format!("each epoch has one group: {known} and {group}"));
        }
        if !group.is_after(&cluster.group) {
            return Ok(());
        }
        cluster.log(|| format!("the group is {group}"));
        let before = std::mem::replace(&mut cluster.group, group.clone());
        let is_idle = Group { epoch: group.epoch, ..before.clone() } == *group;
        self.idle_renewals = if is_idle { self.idle_renewals + 1 } else { 0 };
        if self.idle_renewals > IDLE_RENEWALS_MAX {
            return Err("renewals do not repeat without a change".into());
        }
        if group.members().any(|(name, _)| {
            before.name_of(name.id) == Some(name)
                && before.entries[name.id.index()].address != group.entries[name.id.index()].address
        }) {
            cluster.counts.add(Feature::Move);
        }
        if group.period > before.period {
            cluster.counts.add(Feature::Period);
        }
        for (name, member) in
            before.members().filter(|(name, _)| group.name_of(name.id) != Some(*name))
        {
            match member.key {
                Some(key) if group.settings.revoked.contains(&key) => {
                    cluster.counts.add(Feature::EndedKey)
                }
                Some(_) => return Err(format!("a key ends with its member: {name}")),
                None => {}
            }
            if group.entries.get(name.id.index()).is_some_and(|now| now.state == MemberState::Free)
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
        for (name, member) in
            group.members().filter(|(name, _)| before.name_of(name.id) != Some(*name))
        {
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
        let Self { disasters, has_wrong_value, records, mut stored, .. } = std::mem::take(self);
        stored.retain(|_, stored| !stored.is_member);
        *self =
            Self { disasters: disasters + 1, has_wrong_value, records, stored, ..Self::default() };
    }

    /// Notes that the operator has accepted the loss of a member.
    pub fn on_loss_confirmed(&mut self, name: MemberName) {
        self.accepted_losses.insert(name);
    }

    pub fn on_wrong_value(&mut self, directory: Directory) {
        self.stored.entry(directory).and_modify(|stored| stored.is_wrong = true);
        self.has_wrong_value = true;
        self.outvoted_at = None;
    }

    // ---- the facts ----

    pub fn disasters(&self) -> u64 {
        self.disasters
    }

    /// Returns the members of a group that have stored a wrong value.
    pub fn with_wrong_value(&self, group: &Group) -> Vec<MemberName> {
        self.select(group, |stored| stored.is_wrong)
    }

    /// Returns whether most members of a group have stored a later group than `before`.
    pub fn is_majority_after(&self, group: &Group, before: &Group) -> bool {
        let is_later =
            |stored: &Stored| (stored.timeline, stored.epoch) > (before.timeline(), before.epoch);
        2 * self.select(group, is_later).len() > group.members().count()
    }

    fn select(&self, group: &Group, holds: impl Fn(&Stored) -> bool) -> Vec<MemberName> {
        let selected = group
            .members()
            .filter(|(_, member)| self.stored.get(&member.directory).is_some_and(&holds));
        selected.map(|(name, _)| name).collect()
    }

    /// Returns how many members have ever stored an update, and how many of these have left.
    pub(super) fn copies_of(&self, tag: u32) -> Copies {
        let holders = || self.stored.iter().filter(|(_, stored)| stored.held.has(tag));
        let left = holders().filter(|(directory, _)| self.left.contains(directory));
        Copies { all: holders().count() as u64, left: left.count() as u64 }
    }

    /// Returns whether the operator has ever accepted a loss.
    pub fn has_lost(&self) -> bool {
        self.removals + self.disasters > 0
    }

    /// Returns the updates with several records, of which this replica knows one to be lost.
    pub(super) fn partly_lost(&self, replica: &Replica) -> Tags {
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

    /// Returns whether any group record has had the key of a machine.
    pub fn was_key_of_member(&self, node: &Node) -> bool {
        let mut groups = self.histories.values().flat_map(|history| history.groups.values());
        node.key.is_some_and(|key| groups.any(|group| group.holder_of(key).is_some()))
    }

    pub fn has_left(&self, node: &Node) -> bool {
        self.left.contains(&node.directory)
    }

    /// Returns whether a machine has records of its own that the cluster has given up with its removal.
    pub fn has_lost_records(&self, cluster: &Replicas, node: &Node) -> bool {
        let Some(stored) = self.stored.get(&node.directory) else { return false };
        let mut gaps = cluster.nodes.iter().filter_map(Node::replica).flat_map(Replica::gaps);
        !self.has_left(node)
            && gaps.any(|gap| gap.origin == node.entry() && gap.has_lost(&stored.replica_ts))
    }

    /// Returns the newest epoch that the data directory of a machine has reached as a member.
    pub fn epoch_of(&self, node: &Node) -> Option<u64> {
        let stored = self.stored.get(&node.directory)?;
        stored.is_member.then_some(stored.epoch)
    }

    /// Returns the updates that the members of this group have stored, or those that have left it.
    pub(super) fn kept(&self, group: &Group) -> Tags {
        let members = group.members().map(|(_, member)| member.directory);
        let mut kept = Tags::default();
        for stored in
            members.chain(self.left.iter().copied()).filter_map(|one| self.stored.get(&one))
        {
            kept.merge(&stored.updates);
        }
        kept
    }

    /// Returns the updates that only lost members had at some time.
    pub(super) fn given_up(&self) -> &Tags {
        &self.given_up
    }

    fn give_up_lost(&mut self, group: &Group) {
        if self.has_lost() {
            let kept = self.kept(group);
            for stored in self.stored.values() {
                self.given_up.merge(&stored.updates.without(&kept));
            }
        }
    }

    /// Returns the updates of the present timeline.
    pub(super) fn of_present_history(&self, group: &Group) -> Tags {
        match self.histories.get(&group.timeline()) {
            Some(history) if !history.is_given_up => history.updates.clone(),
            _ => Tags::default(),
        }
    }
}

impl History {
    fn check(&mut self, replica: &Replica, changes: &[Change]) -> Result<(), String> {
        let ordered = &Ledger::of(replica.value()).ordered;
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
pub fn unfinished_change(cluster: &Replicas) -> Option<String> {
    let group = &cluster.group;
    first_violated(cluster, |node, replica| {
        [
            (node.name.is_none() || node.name == node.name_in(group), "a former member ends"),
            (!node.is_applying(), "every join ends"),
            (
                replica.timeline() == group.timeline() && replica.epoch() == group.epoch,
                "all replicas enter the newest group",
            ),
            (
                node.name.is_none() || group.find(&node_address(node.id).to_string()) == node.name,
                "the group has the address of each member",
            ),
            (replica.leave().is_none(), "every leave ends"),
            (
                node.key.is_none() || group.members().any(|(_, member)| member.key == node.key),
                "the group has the key of each member",
            ),
            (group.membership().lost == 0, "the entries of lost members are closed"),
        ]
    })
}

/// Returns the property about the work in the background that would be violated if the run ended now.
pub fn unfinished_work(cluster: &Replicas) -> Option<String> {
    let group = &cluster.group;
    first_violated(cluster, |node, replica| {
        let mut state = node.host.as_ref().expect("it has the replica").state().clone();
        let manager = node.manager(&cluster.config);
        // These requests wait for no vote. The host drops them after up to a minute.
        for id in manager.stalled_requests(&state).collect::<Vec<_>>() {
            state.give_up(id);
        }
        let mut peers = group.members().map(|(name, _)| name.id).filter(|id| *id != manager.id);
        let is_reader = node.name.is_none();
        // A reader can keep identifiers that all members have forgotten, and cannot end their period.
        let awaits_period = is_reader
            && replica.kept_periods().all(|period| group.is_live(manager.rules(), period));
        let may_keep = cluster.plan.settings.backlog == 0 || awaits_period;
        let mut gaps = replica.gaps().iter();
        [
            (gaps.all(|gap| replica.value_ts().get(gap.origin) >= gap.end), "values pass all gaps"),
            (!node.service.scope(|| manager.awaits_order(&state)), "every vote ends"),
            (
                may_keep || replica.recently_executed_count() < 2,
                "the identifiers of old sessions expire",
            ),
            (
                replica.period_of(manager.id) == replica.period(),
                "all members reach the newest period",
            ),
            (is_reader || peers.all(|to| !manager.has_reason(&state, to)), "gossip ends"),
        ]
    })
}

/// Returns the earliest property that any running replica violates, because it is the most likely cause.
fn first_violated<const N: usize>(
    cluster: &Replicas,
    properties: impl Fn(&Node, &Replica) -> [(bool, &'static str); N],
) -> Option<String> {
    let violated = cluster.nodes.iter().filter_map(|node| {
        let all = properties(node, node.replica()?);
        let rank = all.iter().position(|(holds, _)| !holds)?;
        Some((rank, all[rank].1, node.id.0))
    });
    violated.min().map(|(_, property, machine)| format!("{property}: machine {machine}"))
}
