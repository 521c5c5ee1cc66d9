//! Changes of the members at a member: the requests of operators and new replicas, and the end of a removed
//! replica. `readers/joining.rs` has the side of the new replica, and the protocol makes all decisions.

use super::{HostError, state_machine::StateMachine};
use crate::protocol::{GroupAction, GroupCommand, Objection, ReplicaId, Service};
use std::{collections::BTreeSet, time::Duration};

/// How long a member keeps a command after it has arrived last. Otherwise a command that found no majority could
/// take effect days later, when the member that it removes is back.
pub const COMMAND_KEPT_FOR: Duration = Duration::from_secs(10);

/// The members that have told this replica of its removal.
#[derive(Debug, Default)]
pub(super) struct Departure {
    told_by: BTreeSet<ReplicaId>,
}

impl Departure {
    /// Handles the notice of one of this number of members. Errors: the replica must end now.
    pub fn on_notice<S: Service>(
        &mut self,
        from: ReplicaId,
        members: u16,
        machine: &StateMachine<S>,
    ) -> Result<(), HostError> {
        self.told_by.insert(from);
        let replica = machine.replica();
        if !machine.node().may_end(replica, self.told_by.len(), members.into()) {
            return Ok(());
        }
        Err(if replica.leave().is_some() {
            HostError::Left
        } else {
            HostError::Removed { peer: from }
        })
    }
}

/// Returns the reason why this member does not submit a command. `answers` tells whether a peer is reachable.
pub(super) fn objection<S: Service>(
    command: &GroupCommand,
    machine: &StateMachine<S>,
    ack_replicas: u16,
    answers: impl Fn(ReplicaId) -> bool,
) -> Option<Objection> {
    let node = machine.node();
    let group = node.group(machine.replica());
    let risk = || match command.action {
        GroupAction::Leave { id, .. } if id != node.id => Some(Objection::NoMember),
        // A leave cannot be cancelled, so a refusal would be misleading.
        GroupAction::Leave { .. } if machine.replica().leave().is_some() => None,
        _ => group.risk(&command.action, ack_replicas, |id| id == node.id || answers(id)),
    };
    let is_removed = node.is_removed(machine.replica());
    is_removed
        .then_some(Objection::Changed)
        .or(group.objection(node.rules(), command))
        .or_else(risk)
}
