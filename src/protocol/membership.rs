//! The members of a cluster.

use super::{ReplicaId, Timestamp};

/// The members of the cluster. They are fixed while a replica runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Number of replicas that accept updates, from `rm0` on. Timestamps have one entry for each.
    pub writable: u16,
    /// Number of all replicas. Those from `writable` on are read-only.
    pub replicas: u16,
    /// Replicas that are not members any more, or not yet, one bit each. Their entries stay in timestamps, so
    /// that no number is used twice.
    pub absent: u16,
    /// Number of replacements so far. The same number of replicas at the end of the group are the
    /// replacements.
    pub epoch: u16,
}

/// Maximum number of replicas in a cluster in which replicas can be replaced: the bits of
/// [`Membership::absent`].
pub const REPLACEABLE_MAX: u16 = 16;

impl Membership {
    /// Returns a cluster in which every replica accepts updates.
    pub const fn of(replicas: u16) -> Self {
        Self { writable: replicas, replicas, absent: 0, epoch: 0 }
    }

    /// Adds read-only replicas.
    pub const fn and_read_only(self, count: u16) -> Self {
        Self { replicas: self.replicas + count, ..self }
    }

    /// Returns the group after the replacement of a member. The new replica gets an entry of its own at the
    /// end.
    ///
    /// Returns `None` if there is no such member, if there are read-only replicas, whose numbers would
    /// change, or if the group would exceed [`REPLACEABLE_MAX`].
    pub fn replacing(self, old: ReplicaId) -> Option<Self> {
        let possible = self.is_member(old)
            && self.writable == self.replicas
            && self.replicas < REPLACEABLE_MAX;
        possible.then(|| Self {
            writable: self.writable + 1,
            replicas: self.replicas + 1,
            absent: self.absent | 1 << old.0,
            epoch: self.epoch + 1,
        })
    }

    /// Returns the timestamp that counts no updates.
    pub fn zero(&self) -> Timestamp {
        Timestamp::zero(self.writable.into())
    }

    /// Returns whether this replica accepts updates.
    pub fn is_writable(&self, replica: ReplicaId) -> bool {
        replica.0 < self.writable
    }

    /// Returns the fields of a group that describe these replacements, for an otherwise empty group.
    pub fn replaced(old: &[u16]) -> Self {
        let bits = old.iter().filter(|place| **place < REPLACEABLE_MAX);
        let absent = bits.fold(0, |bits, place| bits | 1 << place);
        Self { absent, epoch: old.len().try_into().unwrap_or(u16::MAX), ..Self::of(0) }
    }

    /// Returns whether this replica is a member now.
    pub fn is_member(&self, replica: ReplicaId) -> bool {
        let absent = replica.0 < REPLACEABLE_MAX && self.absent >> replica.0 & 1 == 1;
        replica.0 < self.replicas && !absent
    }

    /// Returns whether this replica has replaced another one.
    pub fn is_newcomer(&self, replica: ReplicaId) -> bool {
        replica.0 < self.replicas && replica.0 >= self.replicas.saturating_sub(self.epoch)
    }

    /// Returns all present members.
    pub fn members(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let membership = *self;
        self.places().filter(move |replica| membership.is_member(*replica))
    }

    /// Returns all present and former members, which are the rows of a timestamp table.
    pub fn places(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        (0..self.replicas).map(ReplicaId)
    }

    /// Returns the member that is `steps` places after this one, in a circle.
    pub fn after(&self, place: ReplicaId, steps: u16) -> ReplicaId {
        let mut at = place;
        for _ in 0..steps {
            let following = (1..=self.replicas).map(|n| ReplicaId((at.0 + n) % self.replicas));
            at = following.into_iter().find(|next| self.is_member(*next)).unwrap_or(at);
        }
        at
    }
}
