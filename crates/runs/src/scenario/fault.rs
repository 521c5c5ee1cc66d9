//! Faults of a replica in a scenario: a restart, and a restart with an old copy of its data.

use super::{StopReason, SystemUnderTest, cluster::Cluster, record::fault_step};
use chinwag_catalogue::{
    node::{MemberState, MembershipEvent, Node, NodeState, ReplicaNodeState},
    system::NodeEvent,
};
use chinwag_proto::ReplicaId;

impl<F: SystemUnderTest> Cluster<F> {
    /// Restarts a replica from its disk.
    pub fn restart(&mut self, node: usize) -> Result<(), StopReason> {
        let (Node::Replica(actor), Some(local)) = (&self.nodes[node], self.manager(node)) else {
            return Err(StopReason::InvalidCommand("that is not a replica".into()));
        };
        self.require_not_restored(node)?;
        let local = actor.crash(local);
        let same = self.system_under_test.restart(actor.node.id, &local.state);
        same.map_err(StopReason::Diverged)?;
        self.halted[node] = false;
        self.commit_step(fault_step(node, &NodeEvent::Crash), NodeState::Replica(local), Vec::new())
            .map(drop)
    }

    /// Copies the disk of a replica.
    pub fn back_up(&mut self, node: usize) -> Result<(), StopReason> {
        self.require_not_restored(node)?;
        let (local, actor) = self.apply_event(node, MembershipEvent::BackedUp)?;
        self.system_under_test.back_up(actor).map_err(StopReason::Diverged)?;
        self.commit_step(
            fault_step(node, &NodeEvent::Membership(MembershipEvent::BackedUp)),
            NodeState::Replica(local),
            Vec::new(),
        )
        .map(drop)
    }

    /// A replica stops, and starts again with the saved copy of its disk.
    pub fn restore(&mut self, node: usize) -> Result<(), StopReason> {
        self.require_not_restored(node)?;
        let has_backup = self.manager(node).is_some_and(|local| local.backup.is_some());
        if !has_backup {
            return Err(StopReason::InvalidCommand(
                "there is no backup: use `backup` first".into(),
            ));
        }
        let (mut local, id) = self.apply_event(node, MembershipEvent::Restored)?;
        if !self.by.waits_for_peers {
            local.member_state = MemberState::Up;
        }
        self.system_under_test.restore(id, &local.state).map_err(StopReason::Diverged)?;
        self.halted[node] = false;
        self.commit_step(
            fault_step(node, &NodeEvent::Membership(MembershipEvent::Restored)),
            NodeState::Replica(local),
            Vec::new(),
        )
        .map(drop)
    }

    fn apply_event(
        &self,
        node: usize,
        event: MembershipEvent,
    ) -> Result<(ReplicaNodeState, ReplicaId), StopReason> {
        match (&self.nodes[node], self.manager(node)) {
            (Node::Replica(actor), Some(local)) => {
                Ok((actor.apply_event(local, event).0, actor.node.id))
            }
            _ => Err(StopReason::InvalidCommand("that is not a replica".into())),
        }
    }

    /// Fails for a replica that started from an old copy, because it supports no further faults.
    pub fn require_not_restored(&self, node: usize) -> Result<(), StopReason> {
        if self.manager(node).is_some_and(ReplicaNodeState::is_lost) {
            Err(StopReason::InvalidCommand(format!("{} has an old copy", self.node_name(node))))
        } else {
            Ok(())
        }
    }
}
