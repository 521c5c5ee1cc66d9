//! Cluster configurations: who the members are, and which settings they share. `reconfiguration.rs`
//! has the handlers that reconfigure a cluster.
//!
//! The members choose each configuration by consensus, as they choose ordered updates. A configuration
//! describes the whole cluster, so a replica that was absent needs only the newest one. Gossip carries it to
//! each peer until that peer has confirmed it.
//!
//! Each configuration begins a new *epoch*, in which consensus starts afresh among its members. Its *cut* is
//! a timestamp that counts the records which a replica must hold before it enters the epoch.
//!
//! Each member owns one *entry* of the vector timestamps. If a member is lost, its entry is *closed* before a
//! new member can reuse it: the entry skips a *gap* of sequence numbers that the lost member may have used.
//!
//! A *renewal* is a configuration that keeps the members. It advances the cut, up to which replicas may trim
//! their logs, and moves the members to the newest [`Period`]. `causal/executed.rs` explains periods, and
//! `timeline.rs` explains timelines.
//!
//! A cluster is created with the configuration of epoch 0. A replica that has no stored configuration, as in
//! most models, derives it from the constants of its [`ReplicaNode`](crate::node::ReplicaNode).

use crate::{
    Rules,
    causal::{ReplicaId, Timestamp},
    membership::{
        EARLIER_TIMELINES_MAX, KeyId, MEMBERS_MAX, Membership, REVOKED_KEYS_MAX, Setting, Settings,
        Timeline, Timelines,
    },
};
use serde::{Deserialize, Serialize};
use std::{fmt, num::NonZeroU64, str::FromStr, sync::Arc};

/// How many sequence numbers the entry of a lost member skips when it is closed. The lost member cannot have
/// used that many beyond the others, because its log holds every record that they lack, and a member refuses
/// causal updates before its log reaches this length.
pub const GAP_NUMBERS: u64 = 1 << 32;

/// Maximum number of epochs. An epoch must fit into the upper 32 bits of
/// [`View::round`](crate::ordered::View::round).
const EPOCHS_MAX: u64 = 1 << 30;

/// Maximum length of the address of a member, in bytes: the longest name in the DNS, and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;

/// A numbered span of time in the life of a cluster. Each update names its period, so that replicas can
/// garbage-collect the request identifiers of a whole period together.
pub type Period = u32;

/// The members and the shared settings of a cluster during one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Configuration {
    /// The number of earlier configurations.
    pub epoch: u64,
    /// The number of reconfiguration commands carried out so far. Renewals do not count, nor do
    /// configurations that only close entries.
    pub changes: u64,
    /// The replica timestamp of the leader when it proposed this configuration. A replica enters the epoch
    /// only once it holds all records that the cut counts.
    pub cut: Timestamp,
    /// For each timestamp entry, the member that owns it or owned it last.
    pub entries: Vec<Member>,
    /// The most recently created gaps. Older ones are omitted, because every member has passed them.
    pub gaps: Vec<Gap>,
    /// The current timeline and its ancestors. Epochs can be compared only within one timeline.
    pub timelines: Timelines,
    /// The newest period.
    pub period: Period,
    /// The settings that all members obey.
    pub settings: Settings,
}

/// The member that owns a timestamp entry, or owned it last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The number of earlier members with this entry.
    pub generation: u32,
    /// Whether the replica is still a member.
    pub state: MemberState,
    /// The address at which the replica is reached: `host:port`.
    pub address: String,
    /// The random identifier of its data directory. Zero if it has none.
    pub directory: u32,
    /// The member's own authentication key, if it has one. Removing the member revokes it.
    pub key: Option<KeyId>,
    /// The sequence numbers of this entry begin at `start + 1`. It is zero unless the entry was added after a
    /// restore, in which case sessions from before the restore may still hold lower numbers.
    pub start: u64,
    /// The member accepts updates whose period differs from this one by at most 1. It lags behind the newest
    /// period while the member is absent.
    pub period: Period,
    /// The value of `period` before the last renewal that moved this member. The member keeps using it until
    /// it learns of that renewal.
    pub previous_period: Period,
}

/// The state of one entry in timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberState {
    /// The replica is a member.
    Active,
    /// The replica was removed while unreachable. Some members may still hold records from it that others
    /// lack, so its entry cannot be reused yet.
    Lost,
    /// The replica is gone, and all of its records are known. The next new member can take the entry.
    Free,
}

/// The name of a member, which no other member of its cluster ever has: `rm1`, or `rm1.2` after two earlier
/// members with this entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberName {
    /// The entry in timestamps.
    pub id: ReplicaId,
    /// The number of earlier members with this entry.
    pub generation: u32,
}

/// A range of sequence numbers that an origin skips, because updates that are now lost may have used them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Gap {
    /// The timestamp entry with the gap. After a restore, the entry of ordered updates has a gap too.
    pub origin: ReplicaId,
    /// The number of the last record before the gap.
    pub last: u64,
    /// The last skipped number. The next record has the number `end + 1`.
    pub end: u64,
}

/// A request to reconfigure the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConfigurationCommand {
    /// [`Configuration::changes`] as the sender saw it. If the cluster has been reconfigured since, the
    /// command has no effect.
    pub changes: u64,
    /// The change.
    pub action: ConfigurationAction,
}

/// A change of the members or of their settings.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ConfigurationAction {
    /// A read replica becomes a member.
    Join {
        /// The address at which it is reached: `host:port`.
        address: String,
        /// The random identifier of its data directory.
        directory: u32,
        /// Its key, if it has one of its own.
        key: Option<KeyId>,
    },
    /// A member has started at another address, or with another key. Only this member can request that.
    Move {
        /// The member.
        id: ReplicaId,
        /// The address at which it is reached: `host:port`.
        address: String,
        /// Its new key, if it has one of its own. Its earlier key is revoked.
        key: Option<KeyId>,
    },
    /// A shared setting gets another value.
    Set {
        /// The setting.
        setting: Setting,
        /// The new value.
        value: NonZeroU64,
    },
    /// Revokes a key, which must not belong to a member.
    Revoke {
        /// The key.
        key: KeyId,
    },
    /// A member leaves after handing over all of its records. Only that member can request this.
    Leave {
        /// The member.
        id: ReplicaId,
        /// Its replica timestamp when it stopped recording updates. The member fills this in.
        replica_ts: Timestamp,
    },
    /// Removes an unreachable member. Records that no other member has are lost.
    RemoveLost {
        /// The member.
        id: ReplicaId,
    },
    /// Keeps the members and advances the cut. Members request this automatically.
    Renew {
        /// The epoch that the sender saw. If another epoch has begun since, the command has no effect.
        epoch: u64,
        /// Whether the next period begins.
        ends_period: bool,
    },
}

/// The reason why a member refuses a [`ConfigurationCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ChangeRefusal {
    /// The members have changed since the sender saw them, or this replica does not know the change yet.
    Changed,
    /// The replica to remove or move is not a member.
    NoMember,
    /// The replica to remove is the only member.
    LastMember,
    /// Every entry in timestamps has a member, or is not closed yet.
    NoFreeEntry,
    /// Another member has the address, the data directory or the key in the command.
    InUse(MemberName),
    /// The cluster has revoked [`REVOKED_KEYS_MAX`] keys.
    TooManyKeys,
    /// The key of the sender does not permit the command.
    NotPermitted,
    /// No quorum is reachable, either in the current configuration or in the next one.
    NoQuorum,
    /// The member that should be removed as lost is still reachable.
    NotLost,
    /// After the change, fewer members would be reachable than `ack_replicas`, whose value this holds.
    TooFew(u64),
}

/// Tells which configuration a replica has, and which owner of its timestamp entry it is.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct MemberEpoch {
    /// The timeline of the epoch.
    pub timeline: Timeline,
    /// The epoch of its newest configuration, or 0 without one.
    pub epoch: u64,
    /// The number of earlier members with its entry.
    pub generation: u32,
}

/// The information about the configuration that travels with gossip. The default describes a cluster that was
/// never reconfigured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConfigurationReport {
    /// The timeline, epoch and generation of the sender.
    pub sender: MemberEpoch,
    /// The newest configuration of the sender, unless the receiver is known to have it.
    pub record: Option<Arc<Configuration>>,
    /// The records that have left the log of the sender, if a member may lack some of them.
    pub trimmed: Option<Timestamp>,
    /// The members that have asked to leave, as far as the sender knows.
    pub leaving: Leaving,
}

/// The members that have asked to leave.
///
/// They do not count towards `ack_replicas`, because a leaving member hands over only the records that it had
/// when it asked. Gossip therefore carries this set whenever it reports who holds an update.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Leaving {
    /// [`Configuration::changes`] when they asked. After the next reconfiguration, each of them has either
    /// left, or its request has become invalid.
    pub changes: u64,
    /// Their entries, one bit each.
    pub members: u16,
}

impl Leaving {
    /// Returns whether the member with this entry has asked to leave.
    pub fn contains(self, id: ReplicaId) -> bool {
        id.0 < MEMBERS_MAX && self.members >> id.0 & 1 == 1
    }
}

impl Member {
    /// Returns a member of epoch 0.
    pub(crate) fn founder(address: String) -> Self {
        Self {
            generation: 0,
            state: MemberState::Active,
            address,
            directory: 0,
            key: None,
            start: 0,
            period: 0,
            previous_period: 0,
        }
    }
}

impl Configuration {
    /// Returns the configuration of epoch 0. `addresses` are those of the members, as far as they are known.
    pub fn founding(membership: Membership, addresses: &[String]) -> Self {
        let member =
            |id: ReplicaId| Member::founder(addresses.get(id.index()).cloned().unwrap_or_default());
        let entries = membership.entries().map(member).collect();
        let cut = membership.zero();
        Self {
            epoch: 0,
            changes: 0,
            cut,
            entries,
            gaps: Vec::new(),
            timelines: Timelines::default(),
            settings: Settings::default(),
            period: 0,
        }
    }

    /// Returns the timeline of this configuration.
    pub fn timeline(&self) -> Timeline {
        self.timelines.current
    }

    /// Returns whether this configuration has a later timeline than `other`, or a later epoch in the same
    /// one.
    pub fn is_after(&self, other: &Self) -> bool {
        (self.timeline(), self.epoch) > (other.timeline(), other.epoch)
    }

    /// Returns whether a replica that holds the cut can still receive new records of `period`. As long as it
    /// can, it must keep the period's request identifiers to detect duplicates.
    pub fn is_period_live(&self, rules: &Rules, period: Period) -> bool {
        let may_record = |member: &Member| {
            rules.keeps_window(member.state)
                && rules.may_have_recorded(period, member.period, member.previous_period)
        };
        rules.is_recent(period, self.period) || self.entries.iter().any(may_record)
    }

    /// Returns the entries that have members.
    pub fn membership(&self) -> Membership {
        let mut membership = Membership::new(0);
        for (id, member) in self.entries_by_id() {
            membership.replicas += 1;
            membership.absent |= u16::from(member.state != MemberState::Active) << id.0;
            membership.lost |= u16::from(member.state == MemberState::Lost) << id.0;
        }
        membership
    }

    /// Returns each entry with its present or last member.
    pub fn entries_by_id(&self) -> impl Iterator<Item = (ReplicaId, &Member)> {
        (0..).map(ReplicaId).zip(&self.entries)
    }

    /// Returns the current members.
    pub fn members(&self) -> impl Iterator<Item = (MemberName, &Member)> {
        let active = self.entries_by_id().filter(|(_, member)| member.state == MemberState::Active);
        active.map(|(id, member)| (MemberName { id, generation: member.generation }, member))
    }

    /// Returns the current member with this entry.
    pub fn name_of(&self, id: ReplicaId) -> Option<MemberName> {
        self.members().map(|(name, _)| name).find(|name| name.id == id)
    }

    /// Returns the current member with this data directory.
    pub fn owner_of(&self, directory: u32) -> Option<MemberName> {
        self.members().find(|(_, member)| member.directory == directory).map(|(name, _)| name)
    }

    /// Returns the current member with this key.
    pub fn holder_of(&self, key: KeyId) -> Option<MemberName> {
        self.members().find(|(_, member)| member.key == Some(key)).map(|(name, _)| name)
    }

    /// Returns the current member with this name or address.
    pub fn find(&self, name_or_address: &str) -> Option<MemberName> {
        let named = name_or_address.parse().ok();
        let mut members = self.members();
        members
            .find(|(name, member)| Some(*name) == named || member.address == name_or_address)
            .map(|(name, _)| name)
    }

    /// Returns whether a replica with this name is or was a member.
    pub fn was_ever_member(&self, name: MemberName) -> bool {
        self.entries.get(name.id.index()).is_some_and(|last| name.generation <= last.generation)
    }

    /// Returns why `command` is invalid in this configuration, or `None` if it is valid.
    pub fn validation_error(
        &self,
        rules: &Rules,
        command: &ConfigurationCommand,
    ) -> Option<ChangeRefusal> {
        if !rules.is_command_current(command.changes, self.changes) {
            return Some(ChangeRefusal::Changed);
        }

        match &command.action {
            ConfigurationAction::Join { key: Some(key), .. }
            | ConfigurationAction::Revoke { key }
                if let Some(holder) = self.holder_of(*key) =>
            {
                Some(ChangeRefusal::InUse(holder))
            }
            ConfigurationAction::Move { id, key: Some(key), .. }
                if let Some(holder) = self.holder_of(*key)
                    && holder.id != *id =>
            {
                Some(ChangeRefusal::InUse(holder))
            }
            ConfigurationAction::Join { address, directory, .. } => {
                let is_rival =
                    |member: &Member| member.address == *address || member.directory == *directory;
                match self.members().find(|(_, member)| is_rival(member)) {
                    Some((rival, _)) => Some(ChangeRefusal::InUse(rival)),
                    None => (self.free_entry() >= MEMBERS_MAX.into())
                        .then_some(ChangeRefusal::NoFreeEntry),
                }
            }
            ConfigurationAction::Set { .. } => None,
            // The address may still be listed for another member, because two members can swap addresses.
            ConfigurationAction::Move { id, .. } => {
                self.name_of(*id).is_none().then_some(ChangeRefusal::NoMember)
            }
            ConfigurationAction::Revoke { .. } => {
                self.settings.is_full().then_some(ChangeRefusal::TooManyKeys)
            }
            ConfigurationAction::Renew { epoch, .. } => {
                (*epoch != self.epoch).then_some(ChangeRefusal::Changed)
            }
            ConfigurationAction::Leave { id, .. } | ConfigurationAction::RemoveLost { id } => {
                match self.name_of(*id) {
                    None => Some(ChangeRefusal::NoMember),
                    Some(_) => (self.members().count() == 1).then_some(ChangeRefusal::LastMember),
                }
            }
        }
    }

    /// Returns why a valid action should be refused given which members are reachable now, for example
    /// because it would leave the cluster without a quorum.
    ///
    /// Safety does not depend on this, because any member can fail a moment later.
    pub fn availability_risk(
        &self,
        action: &ConfigurationAction,
        is_reachable: impl Fn(ReplicaId) -> bool,
    ) -> Option<ChangeRefusal> {
        let lacks_quorum = |without: Option<ReplicaId>| {
            let voters = || self.members().filter(|(name, _)| Some(name.id) != without);
            2 * voters().filter(|(name, _)| is_reachable(name.id)).count() <= voters().count()
        };

        let removed = match *action {
            ConfigurationAction::Join { .. }
            | ConfigurationAction::Move { .. }
            | ConfigurationAction::Set { .. }
            | ConfigurationAction::Revoke { .. }
            | ConfigurationAction::Renew { .. } => None,
            ConfigurationAction::RemoveLost { id } if is_reachable(id) => {
                return Some(ChangeRefusal::NotLost);
            }
            ConfigurationAction::RemoveLost { id } | ConfigurationAction::Leave { id, .. } => {
                Some(id)
            }
        };
        if lacks_quorum(None) || lacks_quorum(removed) {
            return Some(ChangeRefusal::NoQuorum);
        }

        let reachable = self.members().filter(|(name, _)| is_reachable(name.id)).count() as u64;
        let (needed, remaining) = match action {
            ConfigurationAction::Leave { .. } => {
                (self.settings.get(Setting::AckReplicas), reachable - 1)
            }
            ConfigurationAction::Set { setting: Setting::AckReplicas, value } => {
                (value.get(), reachable)
            }
            // A lost member acknowledges nothing anyway, and its successor may need its address.
            _ => return None,
        };
        (remaining < needed).then_some(ChangeRefusal::TooFew(needed))
    }

    /// Revokes each of `keys` unless a member still uses it.
    pub(crate) fn revoke_unused(&mut self, keys: impl IntoIterator<Item = KeyId>) {
        for key in keys {
            if self.holder_of(key).is_none() && !self.settings.is_full() {
                self.settings.revoked.insert(key);
            }
        }
    }

    /// Returns the configuration that results from a valid `action`. `has_confirmed` tells whether `cut`
    /// includes all records that a member created before the current epoch.
    pub(crate) fn after(
        &self,
        rules: &Rules,
        action: &ConfigurationAction,
        cut: Timestamp,
        has_confirmed: impl Fn(ReplicaId) -> bool,
    ) -> Self {
        let mut next =
            Self { epoch: self.epoch + 1, changes: self.changes + 1, cut, ..self.clone() };

        match action {
            ConfigurationAction::Join { address, directory, key } => {
                let index = self.free_entry();
                let generation = self.entries.get(index).map_or(0, |last| last.generation + 1);
                let start =
                    self.entries.get(index).map_or(self.timeline().start, |last| last.start);
                let address = address.clone();
                let member = Member {
                    generation,
                    state: MemberState::Active,
                    address,
                    directory: *directory,
                    key: *key,
                    start,
                    period: self.period,
                    previous_period: self.period,
                };

                match next.entries.get_mut(index) {
                    Some(entry) => *entry = member,
                    None => next.entries.push(member),
                }
            }
            ConfigurationAction::Leave { id, .. } => {
                next.entries[id.index()].state = MemberState::Free
            }
            ConfigurationAction::RemoveLost { id } => {
                next.entries[id.index()].state = MemberState::Lost
            }
            ConfigurationAction::Move { id, address, key } => {
                next.entries[id.index()].address.clone_from(address);
                next.entries[id.index()].key = *key;
            }
            ConfigurationAction::Set { setting, value } => {
                next.settings.values.insert(*setting, *value);
            }
            ConfigurationAction::Revoke { key } => next.revoke_unused([*key]),
            ConfigurationAction::Renew { ends_period, .. } => {
                next.changes = self.changes;
                next.period = self.period.saturating_add((*ends_period).into());

                let moved = self
                    .members()
                    .filter(|(name, _)| rules.advances_period(has_confirmed(name.id)));
                for (name, _) in moved {
                    let member = &mut next.entries[name.id.index()];
                    member.previous_period = member.period;
                    member.period = next.period;
                }
            }
        }

        next.revoke_unused(self.members().filter_map(|(_, member)| member.key));
        next
    }

    /// Returns the configuration that closes the entries of all lost members. Each such entry gets a gap
    /// after its last record in `cut`, and becomes free.
    pub(crate) fn with_lost_entries_closed(&self, rules: &Rules, cut: Timestamp) -> Self {
        let mut next = Self { epoch: self.epoch + 1, cut, gaps: Vec::new(), ..self.clone() };
        for (origin, _) in
            self.entries_by_id().filter(|(_, member)| member.state == MemberState::Lost)
        {
            let last = next.cut.get(origin);
            next.gaps.push(Gap { origin, last, end: rules.end_of_gap(last) });
            next.entries[origin.index()].state = MemberState::Free;
        }
        next
    }

    /// Returns the gaps that a replica must pass before it can enter this configuration.
    pub(crate) fn all_gaps(&self) -> Vec<Gap> {
        let new =
            self.entries_by_id().map(|(origin, member)| Gap { origin, last: 0, end: member.start });
        new.filter(|gap| gap.end > 0).chain(self.gaps.iter().copied()).collect()
    }

    /// Returns whether a configuration from an untrusted source meets the invariants that handlers rely on.
    pub fn is_sound(&self) -> bool {
        self.entries.len() <= MEMBERS_MAX.into()
            && self.gaps.len() <= self.entries.len() + 1
            && self.timelines.earlier.len() <= EARLIER_TIMELINES_MAX
            && self.cut.len() <= MEMBERS_MAX.into()
            && self.settings.revoked.len() <= REVOKED_KEYS_MAX
            && self.changes <= self.epoch
            && self.epoch < EPOCHS_MAX
            && self.members().next().is_some()
            && self.gaps.iter().all(Gap::is_sound)
            && self.entries.iter().all(|member| {
                member.address.len() <= ADDRESS_BYTES_MAX
                    && u64::from(member.generation) <= self.epoch
                    && member.previous_period <= member.period
                    && member.period <= self.period
            })
    }

    /// Returns the index of the first free entry, or of a new one if none is free.
    fn free_entry(&self) -> usize {
        let free = self.entries.iter().position(|member| member.state == MemberState::Free);
        free.unwrap_or(self.entries.len())
    }

    /// Compares in an arbitrary total order, for sorting only.
    pub(crate) fn total_cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.epoch, self.changes, self.timeline(), self.period, &self.entries, &self.gaps)
            .cmp(&(
                other.epoch,
                other.changes,
                other.timeline(),
                other.period,
                &other.entries,
                &other.gaps,
            ))
            .then_with(|| self.cut.total_cmp(&other.cut))
            .then_with(|| self.settings.cmp(&other.settings))
    }

    /// Returns whether a timestamp counts updates in an entry that only an earlier timeline had.
    pub fn has_lost_entry(&self, ts: &Timestamp) -> bool {
        ts.counts().skip(self.entries.len()).any(|count| 0 < count && count < self.timeline().start)
    }
}

/// Compares optional configurations in an arbitrary total order, for sorting only.
pub(crate) fn configurations_cmp(
    a: &Option<Arc<Configuration>>,
    b: &Option<Arc<Configuration>>,
) -> std::cmp::Ordering {
    match (a, b) {
        (Some(a), Some(b)) => a.total_cmp(b),
        _ => a.is_some().cmp(&b.is_some()),
    }
}

impl ConfigurationCommand {
    /// Compares in an arbitrary total order, for sorting only.
    pub(crate) fn total_cmp(&self, other: &Self) -> std::cmp::Ordering {
        // Comparing the debug output is slow, but covers all fields, and only models sort commands.
        format!("{self:?}").cmp(&format!("{other:?}"))
    }
}

impl ConfigurationAction {
    /// Returns whether the action only advances the cut and the periods.
    pub fn is_renewal(&self) -> bool {
        matches!(self, Self::Renew { .. })
    }
}

impl ConfigurationReport {
    /// Returns whether the sender is in epoch 0, and knows of no leaving member.
    pub fn is_founding(&self) -> bool {
        *self == Self::default()
    }

    /// Compares in an arbitrary total order, for sorting only.
    pub(crate) fn total_cmp(&self, other: &Self) -> std::cmp::Ordering {
        let trimmed = || match (&self.trimmed, &other.trimmed) {
            (Some(a), Some(b)) => a.total_cmp(b),
            (a, b) => a.is_some().cmp(&b.is_some()),
        };
        let records = || configurations_cmp(&self.record, &other.record);
        self.sender
            .cmp(&other.sender)
            .then_with(records)
            .then_with(trimmed)
            .then(self.leaving.cmp(&other.leaving))
    }
}

impl Gap {
    /// Returns whether a gap from an untrusted source meets the invariants that handlers rely on.
    pub fn is_sound(&self) -> bool {
        (self.origin.0 < MEMBERS_MAX || self.origin == ReplicaId::SEQUENCER)
            && self.last <= self.end
    }

    /// Returns whether a timestamp counts an update that is lost in this gap.
    pub fn has_lost(&self, ts: &Timestamp) -> bool {
        self.last < ts.get(self.origin) && ts.get(self.origin) < self.end
    }
}

/// `epoch 3 {rm0, rm1.1, rm2 lost} after [2,0,1]`.
impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let present = self.entries_by_id().filter(|(_, member)| member.state != MemberState::Free);
        let names = present.map(|(id, Member { generation, state, .. })| {
            let lost = if *state == MemberState::Lost { " lost" } else { "" };
            format!("{}{lost}", MemberName { id, generation: *generation })
        });

        write!(
            f,
            "epoch {} {{{}}} after {:?}",
            self.epoch,
            names.collect::<Vec<_>>().join(", "),
            self.cut
        )?;
        if self.period > 0 {
            write!(f, " in period {}", self.period)?;
        }
        Ok(())
    }
}

/// A clause that can follow "because".
impl fmt::Display for ChangeRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Changed => f.write_str("the configuration has changed in the meantime"),
            Self::NoMember => f.write_str("this replica is not a member"),
            Self::LastMember => f.write_str("a cluster needs at least one member"),
            Self::NoFreeEntry => write!(
                f,
                "a cluster has at most {MEMBERS_MAX} members, including lost ones whose entries are not \
                 closed yet"
            ),
            Self::InUse(name) => {
                write!(f, "the member {name} has this address, data directory or key")
            }
            Self::TooManyKeys => write!(f, "a cluster revokes at most {REVOKED_KEYS_MAX} keys"),
            Self::NotPermitted => f.write_str("this change needs the operator's key"),
            Self::NoQuorum => f.write_str(
                "a reconfiguration needs a reachable quorum of both the old and the new members",
            ),
            Self::NotLost => {
                f.write_str("the member to remove is not lost: it has answered in the last seconds")
            }
            Self::TooFew(count) => {
                write!(f, "`ack_replicas` needs {count} members that answer")
            }
        }
    }
}

/// The name of the first member with this entry.
impl From<ReplicaId> for MemberName {
    fn from(id: ReplicaId) -> Self {
        Self { id, generation: 0 }
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.generation {
            0 => write!(f, "{:?}", self.id),
            generation => write!(f, "{:?}.{generation}", self.id),
        }
    }
}

impl fmt::Debug for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for a string that is not a valid member name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a member has a name such as rm1 or rm1.2, which `chinwag members` shows")]
pub struct ParseMemberNameError;

impl FromStr for MemberName {
    type Err = ParseMemberNameError;

    fn from_str(text: &str) -> Result<Self, ParseMemberNameError> {
        let numbers = text.strip_prefix("rm").ok_or(ParseMemberNameError)?;
        let (id, generation) = numbers.split_once('.').unwrap_or((numbers, "0"));
        let name = id.parse().ok().zip(generation.parse().ok());
        name.map(|(id, generation)| Self { id: ReplicaId(id), generation })
            .ok_or(ParseMemberNameError)
    }
}
