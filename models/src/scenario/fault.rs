//! Faults of a replica in a scenario: a restart, and a restart with an old copy of its data.

use super::{StopReason, SystemUnderTest, chronicle::befalls, stage::Stage};
use crate::{
    node::{MemberState, MembershipEvent, Node, NodeState, ReplicaNodeState},
    system::NodeEvent,
};
use chinwag::ReplicaId;

impl<F: SystemUnderTest> Stage<F> {
    /// Restarts a replica from its disk.
    pub fn restart(&mut self, node: usize) -> Result<(), StopReason> {
        let (Node::Replica(party), Some(local)) = (&self.parties[node], self.manager(node)) else {
            return Err(StopReason::InvalidCommand("that is not a replica".into()));
        };
        self.has_its_own(node)?;
        let local = party.crash(local);
        let same = self.follower.restart(party.node.id, &local.state);
        same.map_err(StopReason::Diverged)?;
        self.halted[node] = false;
        self.settled(befalls(node, &NodeEvent::Crash), NodeState::Replica(local), Vec::new())
            .map(drop)
    }

    /// Copies the disk of a replica.
    pub fn back_up(&mut self, node: usize) -> Result<(), StopReason> {
        self.has_its_own(node)?;
        let (local, party) = self.turn(node, MembershipEvent::BackedUp)?;
        self.follower.back_up(party).map_err(StopReason::Diverged)?;
        self.settled(
            befalls(node, &NodeEvent::Membership(MembershipEvent::BackedUp)),
            NodeState::Replica(local),
            Vec::new(),
        )
        .map(drop)
    }

    /// A replica stops, and starts again with the saved copy of its disk.
    pub fn restore(&mut self, node: usize) -> Result<(), StopReason> {
        self.has_its_own(node)?;
        let has_backup = self.manager(node).is_some_and(|local| local.backup.is_some());
        // A replica that is to be replaced may come back with an empty directory as well.
        if !has_backup && !self.model.replaces {
            return Err(StopReason::InvalidCommand(
                "there is no backup: use `backup` first".into(),
            ));
        }
        let (mut local, id) = self.turn(node, MembershipEvent::Restored)?;
        if !self.by.waits_for_peers {
            local.member_state = MemberState::Up;
        }
        self.follower.restore(id, &local.state).map_err(StopReason::Diverged)?;
        self.halted[node] = false;
        self.settled(
            befalls(node, &NodeEvent::Membership(MembershipEvent::Restored)),
            NodeState::Replica(local),
            Vec::new(),
        )
        .map(drop)
    }

    fn turn(
        &self,
        node: usize,
        turn: MembershipEvent,
    ) -> Result<(ReplicaNodeState, ReplicaId), StopReason> {
        match (&self.parties[node], self.manager(node)) {
            (Node::Replica(party), Some(local)) => Ok((party.turn(local, turn).0, party.node.id)),
            _ => Err(StopReason::InvalidCommand("that is not a replica".into())),
        }
    }

    /// The first replica may be replaced. Hosts of a scenario are not: their configurations stay.
    pub fn may_replace(&mut self) -> Result<(), StopReason> {
        if self.follower.has_datagrams() {
            return Err(StopReason::InvalidCommand(
                "scenarios on real hosts do not support replacement".into(),
            ));
        }
        if self.model.writable < 3 {
            let why =
                "a replacement needs a lost, a remaining and a new replica: use `replicas 3` first";
            return Err(StopReason::InvalidCommand(why.into()));
        }
        self.set_up(|s| s.model.replaces = true)
    }

    /// A replica is lost, records a replacement, or asks for confirmations or a copy.
    pub fn takes_turn(&mut self, node: usize, turn: MembershipEvent) -> Result<(), StopReason> {
        let (Node::Replica(party), Some(local)) = (&self.parties[node], self.manager(node)) else {
            return Err(StopReason::InvalidCommand("that is not a replica".into()));
        };
        let can = [party.turns(local), party.fair_turns(local)].concat();
        if !can.contains(&turn) {
            let why =
                if self.model.replaces { "not in this state" } else { "use `replaces` first" };
            return Err(StopReason::InvalidCommand(format!(
                "the replica cannot take this step: {why}"
            )));
        }
        let (local, sent) = party.turn(local, turn);
        let told = befalls(node, &NodeEvent::Membership(turn));
        self.settled(told, NodeState::Replica(local), sent).map(drop)
    }

    /// Fails for a replica that started from an old copy, because it supports no further faults.
    pub fn has_its_own(&self, node: usize) -> Result<(), StopReason> {
        if self.manager(node).is_some_and(ReplicaNodeState::is_lost) {
            Err(StopReason::InvalidCommand(format!("{} has an old copy", self.node_name(node))))
        } else {
            Ok(())
        }
    }
}
