//! The entries of timestamps that have members. `group.rs` has the records that change them.

use super::{ReplicaId, Timestamp};

/// The members of the cluster at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Number of present and former members, from `rm0` on. Timestamps have one entry for each.
    pub replicas: u16,
    /// The entries without a member, one bit each.
    pub absent: u16,
    /// Those absent entries whose members were removed as lost, until a group record closes them.
    pub lost: u16,
}

/// Maximum number of members at one moment, because each has an entry in timestamps. The entry of a lost
/// member counts until it is closed.
pub const MEMBERS_MAX: u16 = 16;

impl Membership {
    /// Returns a cluster in which every entry has a member.
    pub const fn of(replicas: u16) -> Self {
        Self { replicas, absent: 0, lost: 0 }
    }

    /// Returns the timestamp that counts no updates.
    pub fn zero(&self) -> Timestamp {
        Timestamp::zero(self.replicas.into())
    }

    /// Returns whether timestamps have an entry for this replica. A reader has none.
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
