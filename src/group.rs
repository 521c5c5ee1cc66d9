//! Group records: the members of a cluster after a change. `replica_manager/changes.rs` has the handlers.
//!
//! The members choose the next group record with the vote on ordered updates, as a proposal of its own. The
//! record begins a new *epoch*, which has a vote of its own. A group record is complete, so a replica that
//! was absent needs only the newest one, and gossip carries it until the peer has confirmed it.
//!
//! A *renewal* is a group record that keeps the members. It brings a newer cut, up to which replicas may trim
//! their logs, and moves the members to the newest period. `components/executed.rs` explains periods.
//!
//! A cluster is created with the group record of epoch 0. A replica without any record, as in most models,
//! derives that one from the constants of its [`ReplicaManager`](crate::ReplicaManager).

use super::{
    EARLIER_TIMELINES_MAX, KeyId, MEMBERS_MAX, Membership, REVOKED_KEYS_MAX, ReplicaId, Rules,
    Setting, Settings, Timeline, Timelines, Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{fmt, num::NonZeroU64, str::FromStr, sync::Arc};

/// How many numbers an entry skips when it is closed. No member can record so many updates in isolation.
pub const GAP_NUMBERS: u64 = 1 << 32;

/// Maximum length of the address of a member, in bytes: the longest name in the DNS, and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;

/// The number of a span of time in the life of a cluster. Replicas forget the identifiers of old periods.
pub type Period = u32;

/// The members of a cluster in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Group {
    /// The number of earlier group records.
    pub epoch: u64,
    /// The number of commands so far. Renewals and records that only close entries do not count.
    pub changes: u64,
    /// The replica timestamp of the leader that proposed the record. A replica enters the epoch only when it
    /// holds these records.
    pub cut: Timestamp,
    /// The present or last member of each entry in timestamps.
    pub entries: Vec<Member>,
    /// The gaps of the latest record that made any. Every member has the earlier ones.
    pub gaps: Vec<Gap>,
    /// The timeline of the record, and the earlier ones. Only epochs of one timeline can be compared.
    pub timelines: Timelines,
    /// The newest period.
    pub period: Period,
    /// The settings that all members obey.
    pub settings: Settings,
}

/// The present or last member with one entry in timestamps.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The number of earlier members with this entry.
    pub generation: u32,
    /// Whether the replica is still a member.
    pub state: MemberState,
    /// The address at which the replica is reached: `host:port`.
    pub address: String,
    /// The random number of its data directory. Zero if it has none.
    pub directory: u32,
    /// The key that ends with the removal of the member. `None` if it has none of its own.
    pub key: Option<KeyId>,
    /// The first record of this entry has the number after this one. It is zero unless the entry was added
    /// in a later timeline, because lost sessions can have lower numbers.
    pub start: u64,
    /// The period around which the member records updates. It stays behind while the member is absent.
    pub period: Period,
    /// The period of the member before its last move. It records around this one until it learns of the move.
    pub previous_period: Period,
}

/// The state of one entry in timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberState {
    /// The replica is a member.
    Active,
    /// The replica was removed without its help. Members can still have records of it that others lack.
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

/// Numbers of one origin that no record has. The lost member of this entry may have used some of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Gap {
    /// The entry. A new timeline also has a gap in the positions of ordered updates.
    pub origin: ReplicaId,
    /// The number of the last record before the gap.
    pub last: u64,
    /// The next record has the number after this one.
    pub end: u64,
}

/// The request for a change of the members.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupCommand {
    /// [`Group::changes`] as the sender saw it. After any other change, the command has no effect.
    pub changes: u64,
    /// The change.
    pub action: GroupAction,
}

/// A change of the members or of their settings.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupAction {
    /// A reader becomes a member.
    Join {
        /// The address at which it is reached: `host:port`.
        address: String,
        /// The random number of its data directory.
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
        /// Its key, if it has one of its own. Its earlier key ends.
        key: Option<KeyId>,
    },
    /// A shared setting gets another value.
    Set {
        /// The setting.
        setting: Setting,
        /// The new value.
        value: NonZeroU64,
    },
    /// A key that no member has gives no access any more.
    Revoke {
        /// The key.
        key: KeyId,
    },
    /// A member leaves, and loses nothing. Only this member can request that.
    Leave {
        /// The member.
        id: ReplicaId,
        /// Its replica timestamp when it stopped recording updates. The member fills this in.
        replica_ts: Timestamp,
    },
    /// A member is removed without its help. Records that no other member has are lost.
    RemoveLost {
        /// The member.
        id: ReplicaId,
    },
    /// The members stay, and get a group record with a newer cut. Members request this themselves.
    Renew {
        /// The epoch that the sender saw. After any other group record, the command has no effect.
        epoch: u64,
        /// Whether the next period begins.
        ends_period: bool,
    },
}

/// The reason why a member refuses a [`GroupCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ChangeRefusal {
    /// The members have changed since the sender saw them, or this replica does not know the change yet.
    Changed,
    /// The replica to remove is no member.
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
    /// Too few members answer for a vote, before or after the change.
    NoMajority,
    /// The member to remove as lost answers.
    NotLost,
    /// Fewer members that answer would remain than must acknowledge an update, which is this number.
    TooFew(u64),
}

/// The epoch of a replica, and the member that it is in this epoch.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct MemberEpoch {
    /// The timeline of the epoch.
    pub timeline: Timeline,
    /// The epoch of its newest group record, or 0 without one.
    pub epoch: u64,
    /// The number of earlier members with its entry.
    pub generation: u32,
}

/// The part of gossip that is about the group. The default is that of a cluster without changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupReport {
    /// The standing of the sender.
    pub sender: MemberEpoch,
    /// The newest group record of the sender, unless the receiver is known to have it.
    pub record: Option<Arc<Group>>,
    /// The records that have left the log of the sender, if a member may lack some of them.
    pub trimmed: Option<Timestamp>,
    /// The members that leave, as far as the sender knows.
    pub leaving: Leaving,
}

/// The members that have asked to leave. Their copies do not count towards `ack_replicas`, because a leave
/// hands over only the records from before the request. This travels with all gossip that reports a copy.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Leaving {
    /// [`Group::changes`] in their requests. After a further change, they have left or stay.
    pub changes: u64,
    /// Their entries, one bit each.
    pub members: u16,
}

impl Leaving {
    /// Returns whether the member with this entry leaves.
    pub fn contains(self, id: ReplicaId) -> bool {
        id.0 < MEMBERS_MAX && self.members >> id.0 & 1 == 1
    }
}

impl Member {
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

impl Group {
    /// Returns the group of epoch 0. `addresses` are those of the members, as far as they are known.
    pub fn founding(membership: Membership, addresses: &[String]) -> Self {
        let member =
            |id: ReplicaId| Member::founder(addresses.get(id.index()).cloned().unwrap_or_default());
        let entries = membership.places().map(member).collect();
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

    /// Returns the timeline of this record.
    pub fn timeline(&self) -> Timeline {
        self.timelines.current
    }

    /// Returns whether this record has a later timeline than `other`, or a later epoch in the same one.
    pub fn is_after(&self, other: &Self) -> bool {
        (self.timeline(), self.epoch) > (other.timeline(), other.epoch)
    }

    /// Returns whether a further record of this period can arrive at a replica that holds the cut.
    pub fn is_live(&self, rules: &Rules, period: Period) -> bool {
        let may_record = |member: &Member| {
            rules.keeps_window(member.state)
                && rules.may_have_recorded(period, member.period, member.previous_period)
        };
        rules.is_recent(period, self.period) || self.entries.iter().any(may_record)
    }

    /// Returns the entries that have members.
    pub fn membership(&self) -> Membership {
        let mut membership = Membership::of(0);
        for (id, member) in self.places() {
            membership.replicas += 1;
            membership.absent |= u16::from(member.state != MemberState::Active) << id.0;
            membership.lost |= u16::from(member.state == MemberState::Lost) << id.0;
        }
        membership
    }

    /// Returns each entry with its present or last member.
    pub fn places(&self) -> impl Iterator<Item = (ReplicaId, &Member)> {
        (0..).map(ReplicaId).zip(&self.entries)
    }

    /// Returns the present members.
    pub fn members(&self) -> impl Iterator<Item = (MemberName, &Member)> {
        let active = self.places().filter(|(_, member)| member.state == MemberState::Active);
        active.map(|(id, member)| (MemberName { id, generation: member.generation }, member))
    }

    /// Returns the present member with this entry.
    pub fn name_of(&self, id: ReplicaId) -> Option<MemberName> {
        self.members().map(|(name, _)| name).find(|name| name.id == id)
    }

    /// Returns the present member with this data directory.
    pub fn owner_of(&self, directory: u32) -> Option<MemberName> {
        self.members().find(|(_, member)| member.directory == directory).map(|(name, _)| name)
    }

    /// Returns the present member with this key.
    pub fn holder_of(&self, key: KeyId) -> Option<MemberName> {
        self.members().find(|(_, member)| member.key == Some(key)).map(|(name, _)| name)
    }

    /// Returns the present member with this name or address.
    pub fn find(&self, name_or_address: &str) -> Option<MemberName> {
        let named = name_or_address.parse().ok();
        let mut members = self.members();
        members
            .find(|(name, member)| Some(*name) == named || member.address == name_or_address)
            .map(|(name, _)| name)
    }

    /// Returns whether a replica with this name is or was a member.
    pub fn has_had(&self, name: MemberName) -> bool {
        self.entries.get(name.id.index()).is_some_and(|last| name.generation <= last.generation)
    }

    /// Returns the reason why this group cannot carry out a command.
    pub fn objection(&self, rules: &Rules, command: &GroupCommand) -> Option<ChangeRefusal> {
        if !rules.is_command_current(command.changes, self.changes) {
            return Some(ChangeRefusal::Changed);
        }
        match &command.action {
            GroupAction::Join { key: Some(key), .. } | GroupAction::Revoke { key }
                if let Some(holder) = self.holder_of(*key) =>
            {
                Some(ChangeRefusal::InUse(holder))
            }
            GroupAction::Move { id, key: Some(key), .. }
                if let Some(holder) = self.holder_of(*key)
                    && holder.id != *id =>
            {
                Some(ChangeRefusal::InUse(holder))
            }
            GroupAction::Join { address, directory, .. } => {
                let is_rival =
                    |member: &Member| member.address == *address || member.directory == *directory;
                match self.members().find(|(_, member)| is_rival(member)) {
                    Some((rival, _)) => Some(ChangeRefusal::InUse(rival)),
                    None => (self.free_entry() >= MEMBERS_MAX.into())
                        .then_some(ChangeRefusal::NoFreeEntry),
                }
            }
            GroupAction::Set { .. } => None,
            // Another member can still have the address in the record, because members can exchange theirs.
            GroupAction::Move { id, .. } => {
                self.name_of(*id).is_none().then_some(ChangeRefusal::NoMember)
            }
            GroupAction::Revoke { .. } => {
                self.settings.is_full().then_some(ChangeRefusal::TooManyKeys)
            }
            GroupAction::Renew { epoch, .. } => {
                (*epoch != self.epoch).then_some(ChangeRefusal::Changed)
            }
            GroupAction::Leave { id, .. } | GroupAction::RemoveLost { id } => {
                match self.name_of(*id) {
                    None => Some(ChangeRefusal::NoMember),
                    Some(_) => (self.members().count() == 1).then_some(ChangeRefusal::LastMember),
                }
            }
        }
    }

    /// Returns the reason why a possible action is unwise now. `answers` tells whether a member is reachable.
    ///
    /// Safety does not depend on this, because any member can fail a moment later.
    pub fn risk(
        &self,
        action: &GroupAction,
        answers: impl Fn(ReplicaId) -> bool,
    ) -> Option<ChangeRefusal> {
        let lacks_majority = |without: Option<ReplicaId>| {
            let voters = || self.members().filter(|(name, _)| Some(name.id) != without);
            2 * voters().filter(|(name, _)| answers(name.id)).count() <= voters().count()
        };
        let removed = match *action {
            GroupAction::Join { .. }
            | GroupAction::Move { .. }
            | GroupAction::Set { .. }
            | GroupAction::Revoke { .. }
            | GroupAction::Renew { .. } => None,
            GroupAction::RemoveLost { id } if answers(id) => return Some(ChangeRefusal::NotLost),
            GroupAction::RemoveLost { id } | GroupAction::Leave { id, .. } => Some(id),
        };
        if lacks_majority(None) || lacks_majority(removed) {
            return Some(ChangeRefusal::NoMajority);
        }
        let answering = self.members().filter(|(name, _)| answers(name.id)).count() as u64;
        let (needed, remaining) = match action {
            GroupAction::Leave { .. } => (self.settings.get(Setting::AckReplicas), answering - 1),
            GroupAction::Set { setting: Setting::AckReplicas, value } => (value.get(), answering),
            // A lost member acknowledges nothing anyway, and its successor may need its address.
            _ => return None,
        };
        (remaining < needed).then_some(ChangeRefusal::TooFew(needed))
    }

    /// Revokes those of these keys that no member has.
    pub(super) fn revoke_unused(&mut self, keys: impl IntoIterator<Item = KeyId>) {
        for key in keys {
            if self.holder_of(key).is_none() && !self.settings.is_full() {
                self.settings.revoked.insert(key);
            }
        }
    }

    /// Returns the next group, in which an action without a [`ChangeRefusal`] is carried out.
    /// `has_confirmed` tells whether the cut has all records that a member made before this epoch.
    pub(super) fn after(
        &self,
        rules: &Rules,
        action: &GroupAction,
        cut: Timestamp,
        has_confirmed: impl Fn(ReplicaId) -> bool,
    ) -> Self {
        let mut next =
            Self { epoch: self.epoch + 1, changes: self.changes + 1, cut, ..self.clone() };
        match action {
            GroupAction::Join { address, directory, key } => {
                let place = self.free_entry();
                let generation = self.entries.get(place).map_or(0, |last| last.generation + 1);
                let start =
                    self.entries.get(place).map_or(self.timeline().start, |last| last.start);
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
                match next.entries.get_mut(place) {
                    Some(entry) => *entry = member,
                    None => next.entries.push(member),
                }
            }
            GroupAction::Leave { id, .. } => next.entries[id.index()].state = MemberState::Free,
            GroupAction::RemoveLost { id } => next.entries[id.index()].state = MemberState::Lost,
            GroupAction::Move { id, address, key } => {
                next.entries[id.index()].address.clone_from(address);
                next.entries[id.index()].key = *key;
            }
            GroupAction::Set { setting, value } => {
                next.settings.values.insert(*setting, *value);
            }
            GroupAction::Revoke { key } => next.revoke_unused([*key]),
            GroupAction::Renew { ends_period, .. } => {
                next.changes = self.changes;
                next.period = self.period.saturating_add((*ends_period).into());
                for (name, _) in
                    self.members().filter(|(name, _)| rules.moves(has_confirmed(name.id)))
                {
                    let member = &mut next.entries[name.id.index()];
                    member.previous_period = member.period;
                    member.period = next.period;
                }
            }
        }
        next.revoke_unused(self.members().filter_map(|(_, member)| member.key));
        next
    }

    /// Returns the next group, in which the entries of all lost members end with their numbers in `cut`.
    pub(super) fn closed(&self, rules: &Rules, cut: Timestamp) -> Self {
        let mut next = Self { epoch: self.epoch + 1, cut, gaps: Vec::new(), ..self.clone() };
        for (origin, _) in self.places().filter(|(_, member)| member.state == MemberState::Lost) {
            let last = next.cut.get(origin);
            next.gaps.push(Gap { origin, last, end: rules.end_of_gap(last) });
            next.entries[origin.index()].state = MemberState::Free;
        }
        next
    }

    /// Returns the gaps that a replica must pass before it can enter this group.
    pub(super) fn all_gaps(&self) -> Vec<Gap> {
        let new = self.places().map(|(origin, member)| Gap { origin, last: 0, end: member.start });
        new.filter(|gap| gap.end > 0).chain(self.gaps.iter().copied()).collect()
    }

    /// Returns whether a record from outside breaks no assumption of the handlers.
    pub fn is_sound(&self) -> bool {
        self.entries.len() <= MEMBERS_MAX.into()
            && self.gaps.len() <= self.entries.len() + 1
            && self.timelines.earlier.len() <= EARLIER_TIMELINES_MAX
            && self.cut.len() <= MEMBERS_MAX.into()
            && self.settings.revoked.len() <= REVOKED_KEYS_MAX
            && self.changes <= self.epoch
            && self.epoch < 1 << 30
            && self.members().next().is_some()
            && self.gaps.iter().all(Gap::is_sound)
            && self.entries.iter().all(|member| {
                member.address.len() <= ADDRESS_BYTES_MAX
                    && u64::from(member.generation) <= self.epoch
                    && member.previous_period <= member.period
                    && member.period <= self.period
            })
    }

    fn free_entry(&self) -> usize {
        let free = self.entries.iter().position(|member| member.state == MemberState::Free);
        free.unwrap_or(self.entries.len())
    }

    /// Compares in an arbitrary total order, for sorting only.
    pub(super) fn total_cmp(&self, other: &Self) -> std::cmp::Ordering {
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

/// Compares optional records in an arbitrary total order, for sorting only.
pub(super) fn groups_cmp(a: &Option<Arc<Group>>, b: &Option<Arc<Group>>) -> std::cmp::Ordering {
    match (a, b) {
        (Some(a), Some(b)) => a.total_cmp(b),
        _ => a.is_some().cmp(&b.is_some()),
    }
}

impl GroupCommand {
    /// Compares in an arbitrary total order, for sorting only.
    pub(super) fn total_cmp(&self, other: &Self) -> std::cmp::Ordering {
        // The text shows all fields, and only models sort commands.
        format!("{self:?}").cmp(&format!("{other:?}"))
    }
}

impl GroupAction {
    /// Returns whether the action keeps the members.
    pub fn is_renewal(&self) -> bool {
        matches!(self, Self::Renew { .. })
    }
}

impl GroupReport {
    /// Returns whether the sender is in epoch 0, and knows of no leave.
    pub fn is_founding(&self) -> bool {
        *self == Self::default()
    }

    /// Compares in an arbitrary total order, for sorting only.
    pub(super) fn total_cmp(&self, other: &Self) -> std::cmp::Ordering {
        let trimmed = || match (&self.trimmed, &other.trimmed) {
            (Some(a), Some(b)) => a.total_cmp(b),
            (a, b) => a.is_some().cmp(&b.is_some()),
        };
        let records = || groups_cmp(&self.record, &other.record);
        self.sender
            .cmp(&other.sender)
            .then_with(records)
            .then_with(trimmed)
            .then(self.leaving.cmp(&other.leaving))
    }
}

impl Gap {
    /// Returns whether a gap from outside breaks no assumption of the handlers.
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
impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let present = self.places().filter(|(_, member)| member.state != MemberState::Free);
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
            Self::Changed => f.write_str("the members have changed meanwhile"),
            Self::NoMember => f.write_str("this replica is no member"),
            Self::LastMember => f.write_str("a cluster needs one member at least"),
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
            Self::NoMajority => f.write_str(
                "a change needs a majority of the members that answers, before and afterwards",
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

/// A text is not the name of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a member has a name such as rm1 or rm1.2, which `chinwag members` shows")]
pub struct NoMemberName;

impl FromStr for MemberName {
    type Err = NoMemberName;

    fn from_str(text: &str) -> Result<Self, NoMemberName> {
        let numbers = text.strip_prefix("rm").ok_or(NoMemberName)?;
        let (id, generation) = numbers.split_once('.').unwrap_or((numbers, "0"));
        let name = id.parse().ok().zip(generation.parse().ok());
        name.map(|(id, generation)| Self { id: ReplicaId(id), generation }).ok_or(NoMemberName)
    }
}
