//! A compact summary of who is a member. Each member owns one *entry* of the vector timestamps, and the entry
//! remains when the member is removed. `configuration.rs` has the configurations from which this summary is
//! derived.

use crate::causal::{ReplicaId, Timestamp};

/// The members of the cluster at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The number of timestamp entries, including those whose members were removed.
    pub replicas: u16,
    /// The entries without a member, one bit each.
    pub absent: u16,
    /// The subset of `absent` whose members were removed while unreachable. An entry stays here until it is
    /// *closed*, which happens once the members agree on its last record.
    pub lost: u16,
}

/// Maximum number of members at one moment, because each has an entry in timestamps. The entry of a lost
/// member counts until it is closed.
pub const MEMBERS_MAX: u16 = 16;

impl Membership {
    /// Returns a cluster in which every entry has a member.
    pub const fn new(replicas: u16) -> Self {
        Self { replicas, absent: 0, lost: 0 }
    }

    /// Returns the timestamp that counts no updates.
    pub fn zero(&self) -> Timestamp {
        Timestamp::zero(self.replicas.into())
    }

    /// Returns whether timestamps have an entry for this replica. A read replica has none.
    pub fn has_entry(&self, replica: ReplicaId) -> bool {
        replica.0 < self.replicas
    }

    /// Returns whether this replica is a member now.
    pub fn is_member(&self, replica: ReplicaId) -> bool {
        let absent = replica.0 < MEMBERS_MAX && self.absent >> replica.0 & 1 == 1;
        replica.0 < self.replicas && !absent
    }

    /// Returns whether this entry belongs to a lost member, and is not closed yet.
    pub fn is_lost(&self, replica: ReplicaId) -> bool {
        replica.0 < MEMBERS_MAX && self.lost >> replica.0 & 1 == 1
    }

    /// Returns all current members.
    pub fn members(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let membership = *self;
        self.entries().filter(move |replica| membership.is_member(*replica))
    }

    /// Returns all entries, with or without a member. Each has a row in the timestamp table.
    pub fn entries(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        (0..self.replicas).map(ReplicaId)
    }

    /// Returns the member that comes `steps` members after `start`, wrapping around at the end.
    pub fn after(&self, start: ReplicaId, steps: u16) -> ReplicaId {
        let mut current = start;
        for _ in 0..steps {
            let mut following =
                (1..=self.replicas).map(|n| ReplicaId((current.0 + n) % self.replicas));
            current = following.find(|next| self.is_member(*next)).unwrap_or(current);
        }
        current
    }
}
