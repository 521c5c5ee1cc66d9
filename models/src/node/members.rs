//! The expected results of the protocol's functions for members. `replacement.rs` compares them whenever a
//! replica records a replacement.
//!
//! The models get their members from here, so that a mistake in the protocol violates a property and does
//! not prevent the search.

use chinwag::{
    ReplicaId,
    protocol::{Membership, REPLACEABLE_MAX},
};

/// Returns the members after a replacement: a new place at the end, and a new epoch.
pub(crate) fn after_replacing(members: Membership, old: ReplicaId) -> Membership {
    let places = members.replicas + 1;
    let absent = members.absent | 1 << old.0;
    Membership { writable: places, replicas: places, absent, epoch: members.epoch + 1 }
}

/// Returns whether the protocol can replace exactly the members of this cluster, until it has no place left.
pub(super) fn are_replaceable(mut members: Membership) -> bool {
    loop {
        let Membership { replicas, absent, epoch, .. } = members;
        let is_present = |place: u16| place < replicas && absent & 1 << place == 0;
        let is_right = |place: u16| {
            let id = ReplicaId(place);
            let is_possible = is_present(place) && replicas < REPLACEABLE_MAX;
            members.is_member(id) == is_present(place)
                && members.is_newcomer(id) == (replicas - epoch..replicas).contains(&place)
                && members.replacing(id) == is_possible.then(|| after_replacing(members, id))
                && members.and_read_only(1).replacing(id).is_none()
        };
        if !(0..=replicas).all(is_right) {
            return false;
        }
        if replicas == REPLACEABLE_MAX {
            return true;
        }
        members = after_replacing(members, ReplicaId(replicas - 1));
    }
}
