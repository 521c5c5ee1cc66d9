//! The part of a system that a property can read: replicas and clients, from a checker or a simulator.

use crate::{
    application::{Tag, Tags},
    node::{ClientNodeState, NodeState, ReplicaNodeState},
};
use chinwag_proto::{LogRecord, Membership, ReplicaId, Timestamp};

/// The constants of the system.
#[derive(Clone, Debug)]
pub struct Constants {
    /// The members of the cluster.
    pub membership: Membership,
    /// Whether all clients state their dependencies correctly.
    pub honest_clients: bool,
    /// Whether gossip eventually connects all replicas.
    pub connected: bool,
    /// Whether the service obeys its law. Otherwise only answers are compared, to show that they differ.
    pub commutative: bool,
    /// The updates that the clients ask for in all.
    pub updates: Tags,
    /// Whether the step properties are judged, and with them the other invariants that need exact disks.
    pub step_properties: bool,
    /// Whether a minority of the replicas stops forever, while the others reach each other.
    pub outage: bool,
    /// Whether each field of the durable state is compared with the ghost state.
    pub durable_fields: bool,
}

/// Some or all nodes at one moment. A property over nodes or pairs holds of a view if it holds of each node
/// or pair in it, so that the checker may check small views and remember the verdicts.
#[derive(Clone, Debug)]
pub struct View<'a> {
    /// The constants.
    pub constants: &'a Constants,
    /// The serving replicas, each with its number.
    pub replicas: Vec<(ReplicaId, &'a ReplicaNodeState)>,
    /// Replicas that have lost their state. Only the updates that they had received are relevant.
    pub lost: Vec<(ReplicaId, &'a ReplicaNodeState)>,
    /// Clients.
    pub clients: Vec<&'a ClientNodeState>,
}

/// A log record of a model.
pub type Record = LogRecord<crate::application::Application>;

impl<'a> View<'a> {
    /// The view of these nodes; replicas come first in the numbering of nodes.
    pub fn of(
        setting: &'a Constants,
        nodes: impl IntoIterator<Item = (usize, &'a NodeState)>,
    ) -> Self {
        let replicas = Vec::new();
        let lost = Vec::new();
        let clients = Vec::new();
        let mut view = Self { constants: setting, replicas, lost, clients };
        for (node, local) in nodes {
            // In a model with changes, the entry of a replica can differ from the number of its node.
            let id = |m: &ReplicaNodeState| {
                m.changes.as_ref().map_or(ReplicaId(node as u16), |state| state.id)
            };
            match local {
                NodeState::Replica(manager) if manager.is_lost() => {
                    view.lost.push((id(manager), manager))
                }
                NodeState::Replica(manager) => view.replicas.push((id(manager), manager)),
                NodeState::Client(client) => view.clients.push(client),
            }
        }
        view
    }

    /// Returns all replicas, including those that are lost.
    pub fn every_replica(&self) -> impl Iterator<Item = (ReplicaId, &'a ReplicaNodeState)> + '_ {
        self.replicas.iter().chain(&self.lost).copied()
    }

    /// Every ordered pair of different replicas.
    pub fn replica_pairs(
        &self,
    ) -> impl Iterator<Item = ((ReplicaId, &'a ReplicaNodeState), (ReplicaId, &'a ReplicaNodeState))> + '_
    {
        let all = || self.replicas.iter().copied();
        all().flat_map(move |a| all().filter(move |b| are_different(a, *b)).map(move |b| (a, b)))
    }

    /// Returns all ordered pairs of different replicas, including lost ones.
    pub fn all_pairs(
        &self,
    ) -> impl Iterator<Item = (&'a ReplicaNodeState, &'a ReplicaNodeState)> + '_ {
        let all = || self.replicas.iter().chain(&self.lost).copied();
        all()
            .flat_map(move |a| all().filter(move |b| are_different(a, *b)).map(move |b| (a.1, b.1)))
    }

    /// Returns whether the members of these replicas can change.
    pub fn has_changes(&self) -> bool {
        self.every_replica().any(|(_, m)| m.changes.is_some())
    }

    /// Returns the lost replica, and the last of its updates that another replica has, if it recorded more.
    pub fn lost_beyond(&self) -> Option<(ReplicaId, u64)> {
        self.lost.iter().find_map(|(lost, ghost)| {
            let made = ghost.records().filter(|r| r.origin == *lost).count() as u64;
            let held = self.replicas.iter().map(|(_, m)| m.state.replica.replica_ts().get(*lost));
            let held = held.max().unwrap_or(0);
            (made > held).then_some((*lost, held))
        })
    }

    /// Returns whether this timestamp contains a permanently lost update, or one that a client has invented.
    pub fn waits_for_lost(&self, ts: &Timestamp) -> bool {
        if self.has_changes() {
            return self.replicas.iter().any(|(_, m)| m.state.replica.has_lost(ts));
        }
        let is_unmade =
            |(id, m): &(ReplicaId, &ReplicaNodeState)| ts.get(*id) > m.state.replica.count_of(*id);
        let mut origins =
            self.replicas.iter().filter(|(id, _)| self.constants.membership.has_entry(*id));
        let is_invented = !self.constants.honest_clients && origins.any(is_unmade);
        is_invented || self.lost_beyond().is_some_and(|(lost, held)| ts.get(lost) > held)
    }

    /// Returns whether the replicas discard a record only after `peer` has it.
    pub fn waits_for(&self, peer: ReplicaId) -> bool {
        if self.has_changes() {
            return peer != ReplicaId::READER;
        }
        self.constants.membership.has_entry(peer)
    }

    /// Every client with every replica.
    pub fn client_replica_pairs(
        &self,
    ) -> impl Iterator<Item = (&'a ClientNodeState, ReplicaId, &'a ReplicaNodeState)> + '_ {
        let clients = self.clients.iter().copied();
        clients.flat_map(|c| self.replicas.iter().map(move |(i, m)| (c, *i, *m)))
    }
}

/// In a model with changes, two replicas can have the same entry, or none.
fn are_different(a: (ReplicaId, &ReplicaNodeState), b: (ReplicaId, &ReplicaNodeState)) -> bool {
    a.0 != b.0 || a.1.changes.is_some() && !std::ptr::eq(a.1, b.1)
}

impl ReplicaNodeState {
    /// Returns whether this replica has passed a gap that contains the number of a record.
    pub fn has_skipped(&self, record: &Record) -> bool {
        let mut gaps = self.state.replica.gaps().iter();
        gaps.any(|gap| gap.origin == record.origin && gap.has_lost(&record.ts))
    }

    /// The operations that ran here, in order.
    pub fn order(&self) -> &[Tag] {
        &self.state.replica.value().order
    }

    /// The operations that ran here.
    pub fn applied(&self) -> Tags {
        self.order().iter().copied().collect()
    }

    /// Every record that ever came here.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.received.values().map(|r| &**r)
    }
}
