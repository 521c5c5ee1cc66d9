//! The requests of `chinwag repair`, at the member that gets another value and at the source of this value.
//! `catching_up.rs` fetches and installs the copy.
//!
//! A member refuses a copy that is older than its own discarded records or its own group. Under load, every
//! copy would be too old when it has arrived. So the member ignores the protocol's messages of its peers
//! during a repair, as if it were absent.

use super::catching_up::CatchingUp;
use crate::wire::{GroupReply, RepairProgress, RepairRequest, SNAPSHOT_IDLE_TIMEOUT};
use chinwag_proto::{Membership, Objection, ReplicaId, Service};
use std::time::Duration;
use tracing::info;

/// The part of a member in repairs.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// The last repair of this member, with its ticket.
    own: Option<(u64, RepairProgress)>,
    /// The member that the operator repairs with a copy of this one, and when this permission ends.
    permitted: Option<(ReplicaId, Duration)>,
}

impl Repair {
    /// Handles the request of an operator at the member `me`.
    pub fn on_request<S: Service>(
        &mut self,
        now: Duration,
        RepairRequest { member, source, ticket }: RepairRequest,
        (me, membership): (ReplicaId, Membership),
        catching_up: &mut CatchingUp<S>,
    ) -> GroupReply {
        let are_members =
            member != source && membership.is_member(member) && membership.is_member(source);
        if !are_members || ![member, source].contains(&me) {
            return GroupReply::Refused(Objection::NoMember);
        }
        if me == source {
            self.permitted = Some((member, now + SNAPSHOT_IDLE_TIMEOUT));
            return GroupReply::Repair(RepairProgress::Waiting);
        }
        let known = self.own.filter(|(own, _)| *own == ticket).map(|(_, progress)| progress);
        GroupReply::Repair(known.unwrap_or_else(|| {
            if catching_up.is_copying() {
                return RepairProgress::Waiting;
            }
            info!(
                "{me:?}: replaces its value with that of {source:?}, because an operator repairs it"
            );
            catching_up.begin(now, source);
            self.own = Some((ticket, RepairProgress::Copying));
            RepairProgress::Copying
        }))
    }

    pub fn is_running(&self) -> bool {
        matches!(self.own, Some((_, RepairProgress::Copying)))
    }

    /// Ends the running repair, if there is one.
    pub fn end(&mut self, outcome: RepairProgress) {
        if let Some((_, progress @ RepairProgress::Copying)) = &mut self.own {
            *progress = outcome;
        }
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
    use chinwag_services::Counter;

    #[test]
    fn permission_is_for_one_member_and_expires() {
        let [source, member, other] = [0, 1, 2].map(ReplicaId);
        let mut repair = Repair::default();
        let request = RepairRequest { member, source, ticket: 1 };
        let place = (source, Membership::of(3));

        repair.on_request(Duration::ZERO, request, place, &mut CatchingUp::<Counter>::new(0));

        let permits = |(halves, peer)| repair.permits(SNAPSHOT_IDLE_TIMEOUT / 2 * halves, peer);
        let requests = [(0, other), (1, member), (2, member), (4, member)];
        assert_eq!(requests.map(permits), [false, true, true, false]);
    }
}
