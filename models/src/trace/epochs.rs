//! The group records of a run, and their properties. `checker.rs` has the properties of records and values.

use super::checker::{CheckResult, ensure};
use chinwag::{
    ReplicaId, Service, Timestamp,
    protocol::{Gap, Group, MemberName, MemberState, Membership, RecordKey, Replica},
};
use std::{collections::BTreeMap, sync::Arc};

/// Returns the replica timestamp of a replica, or `None` before its first start.
pub type Held<'a> = &'a dyn Fn(usize) -> Option<Timestamp>;

/// All groups that any replica has entered so far.
///
/// A replica has an index for its whole life: a founder that of its entry, and any other one a higher one.
pub struct Epochs {
    groups: BTreeMap<u64, Arc<Group>>,
    /// The index of each replica that has become a member by a join, by the number of its data directory.
    joined: BTreeMap<u32, usize>,
}

impl Epochs {
    pub fn new(founders: Membership) -> Self {
        let founding = Arc::new(Group::founding(founders, &[]));
        Self { groups: [(0, founding)].into(), joined: BTreeMap::new() }
    }

    /// Notes that a reader has started as a member.
    pub fn admit(&mut self, index: usize, directory: u32) {
        self.joined.insert(directory, index);
    }

    /// Returns all groups, from the founding one on.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values().map(|group| &**group)
    }

    pub fn newest(&self) -> &Group {
        self.groups.values().next_back().expect("there is a founding group")
    }

    pub fn group_of<'a, S: Service>(&'a self, replica: &'a Replica<S>) -> &'a Group {
        replica.group().unwrap_or(&self.groups[&0])
    }

    /// Returns the members of a group with their indices, without those that are still readers.
    pub fn members<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = (MemberName, usize)> {
        group.members().filter_map(|(name, member)| match member.directory {
            0 => Some((name, name.id.index())),
            directory => Some((name, *self.joined.get(&directory)?)),
        })
    }

    /// Returns whether any group counts this record as lost.
    pub fn has_lost(&self, key: RecordKey) -> bool {
        self.groups().any(|group| is_in_gap(&group.gaps, key))
    }

    /// Checks a group that a replica has entered.
    pub fn check_entered(&mut self, group: &Arc<Group>, held: Held<'_>) -> CheckResult {
        if let Some(known) = self.groups.get(&group.epoch) {
            return ensure(known == group, || {
                format!("an epoch must have only one group, but has {known} and {group}")
            });
        }
        // A recovery skips epochs, and needs no majority.
        if let Some(before) = self.groups.get(&(group.epoch - 1)) {
            self.check_succession(before, group, held)?;
        }
        self.groups.insert(group.epoch, Arc::clone(group));
        self.check_losses(held)
    }

    /// A replica trims only records in the cut of its group, because a majority has those.
    pub fn check_trimmed<S: Service>(&self, replica: &Replica<S>, upto: &Timestamp) -> CheckResult {
        let group = self.group_of(replica);
        ensure(group.cut.covers(upto), || format!("{upto:?} is trimmed beyond the cut of {group}"))
    }

    /// A majority holds the cut, and the cut has all records of a member that leaves.
    fn check_succession(&self, before: &Group, group: &Group, held: Held<'_>) -> CheckResult {
        ensure(group.cut.covers(&before.cut), || {
            format!("the cut of {group} must cover that of {before}")
        })?;
        let mut holders = 0;
        for (name, index) in self.members(before) {
            let Some(held) = held(index) else { continue };
            holders += usize::from(held.covers(&group.cut));
            let state = group.entries.get(name.id.index()).map(|member| member.state);
            let is_handed_over = held.get(name.id) <= group.cut.get(name.id);
            ensure(is_handed_over || state != Some(MemberState::Free), || {
                format!("{name} leaves with {held:?}, so {group} loses its records")
            })?;
        }
        ensure(2 * holders > before.members().count(), || {
            format!("a majority must hold the cut of {group}, but {holders} members do")
        })
    }

    /// No member of the newest group has a record that this group counts as lost.
    ///
    /// Ordered updates are exempt, because a survivor can get them from the lost majority during a recovery.
    pub fn check_losses(&self, held: Held<'_>) -> CheckResult {
        let group = self.newest();
        for gap in group.gaps.iter().filter(|gap| gap.origin != ReplicaId::SEQUENCER) {
            for (name, index) in self.members(group) {
                if let Some(held) = held(index).filter(|held| gap.has_lost(held)) {
                    return Err(format!(
                        "{name} holds {held:?}, but {group} counts a part as lost"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether one of these gaps has the number of a record.
pub fn is_in_gap(gaps: &[Gap], key: RecordKey) -> bool {
    gaps.iter().any(|gap| gap.origin == key.origin && gap.last < key.seq && key.seq <= gap.end)
}
