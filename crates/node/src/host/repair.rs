//! The requests of `chinwag repair`, at the member that gets another value and at the source of this value.
//! `installer/` fetches and installs the copy.
//!
//! A member refuses a copy that is older than its own discarded records or its own group. Under load, every
//! copy would be too old when it has arrived. So the member ignores the protocol's messages of its peers
//! during a repair, as if it were absent.

use super::installer::{Reason, SnapshotInstaller};
use crate::wire::{GroupReply, RepairProgress, RepairRequest, SNAPSHOT_IDLE_TIMEOUT};
use chinwag_proto::{ChangeRefusal, Membership, ReplicaId};
use std::time::Duration;
use tracing::info;

/// The part of a member in repairs.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// The member that the operator repairs with a copy of this one, and when this permission ends.
    permitted: Option<(ReplicaId, Duration)>,
}

impl Repair {
    /// Handles the request of an operator at the member `me`.
    pub fn on_request(
        &mut self,
        now: Duration,
        request: RepairRequest,
        me: ReplicaId,
        membership: Membership,
        installer: &mut SnapshotInstaller,
    ) -> GroupReply {
        let RepairRequest { member, source, ticket } = request;
        let are_members =
            member != source && membership.is_member(member) && membership.is_member(source);
        if !are_members || ![member, source].contains(&me) {
            return GroupReply::Refused(ChangeRefusal::NoMember);
        }
        if me == source {
            self.permitted = Some((member, now + SNAPSHOT_IDLE_TIMEOUT));
            return GroupReply::Repair(RepairProgress::Waiting);
        }
        if let Some(progress) = installer.repair_progress(ticket) {
            return GroupReply::Repair(progress);
        }
        if installer.is_active() {
            return GroupReply::Repair(RepairProgress::Waiting);
        }
        info!("this replica replaces its value with a copy, because an operator repairs it");
        installer.begin(now, source, Reason::Repair { ticket });
        GroupReply::Repair(RepairProgress::Copying)
    }

    /// Returns whether the operator wants this peer to get a copy, and extends the permission if so.
    pub fn permits(&mut self, now: Duration, peer: ReplicaId) -> bool {
        let is_permitted =
            self.permitted.is_some_and(|(member, until)| member == peer && now < until);
        if is_permitted {
            self.permitted = Some((peer, now + SNAPSHOT_IDLE_TIMEOUT));
        }
        is_permitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_is_for_one_member_and_expires() {
        let [source, member, other] = [0, 1, 2].map(ReplicaId);
        let mut repair = Repair::default();
        let request = RepairRequest { member, source, ticket: 1 };
        let mut installer = SnapshotInstaller::new(0);

        repair.on_request(Duration::ZERO, request, source, Membership::of(3), &mut installer);

        let permits = |(halves, peer)| repair.permits(SNAPSHOT_IDLE_TIMEOUT / 2 * halves, peer);
        let requests = [(0, other), (1, member), (2, member), (4, member)];
        assert_eq!(requests.map(permits), [false, true, true, false]);
    }
}
