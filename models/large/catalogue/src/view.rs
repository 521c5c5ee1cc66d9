//! The input of a property: the states of some replicas and clients at one moment, taken from the model
//! checker or from a simulator. This kind of view is unrelated to the views of consensus.

use crate::{
    application::{Application, Op, Tag, Tags},
    node::{ModelClientState, ModelReplicaState, NodeState},
};
use chinwag_proto::{
    causal::{LogRecord, ReplicaId, Timestamp},
    membership::Membership,
};
use std::{fmt, ptr};

/// The facts about a model that its properties need, and that never change during a run.
#[derive(Clone, Debug)]
pub struct Constants {
    /// The members of the cluster.
    pub membership: Membership,
    /// Whether all clients state their dependencies correctly.
    pub honest_clients: bool,
    /// Whether gossip eventually connects all replicas.
    pub connected: bool,
    /// Whether concurrent updates commute, so that replicas with the same updates must have equal values.
    /// Otherwise only their answers are compared.
    pub commutative: bool,
    /// All updates in the scripts of the clients.
    pub updates: Tags,
    /// Whether the stricter invariants of consensus are checked. They are on if the model checks single steps
    /// and has no reconfiguration.
    pub step_properties: bool,
    /// Whether a minority of the replicas stops forever, while the others reach each other.
    pub outage: bool,
    /// Whether each field of the durable state is checked: see `properties/fields.rs`.
    pub durable_fields: bool,
}

/// The states of some or all nodes at one moment.
///
/// Most properties are about one node or one pair of nodes. The model checker evaluates them on views of just
/// these nodes, and caches the results.
#[derive(Clone, Debug)]
pub struct View<'a> {
    /// The constants.
    pub constants: &'a Constants,
    /// The serving replicas, each with its number.
    pub replicas: Vec<(ReplicaId, &'a ModelReplicaState)>,
    /// Replicas that have lost their state. Only the updates that they had received are relevant.
    pub lost: Vec<(ReplicaId, &'a ModelReplicaState)>,
    /// The clients.
    pub clients: Vec<&'a ModelClientState>,
    /// Whether the view was made for the properties of a single node. Asking it for pairs then panics,
    /// because a statement about all pairs would be true without having looked at any.
    pub is_single_node: bool,
}

/// A log record of a model.
pub type Record = LogRecord<Application>;

/// The name of a node in a diagram, such as `rm0` or `fe1`. After a reconfiguration, it can differ from the
/// replica's entry in timestamps.
#[derive(Clone, Copy, Debug)]
pub enum NodeName {
    /// The replica with this node number.
    Replica(u16),
    /// The client with this number.
    Client(usize),
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replica(number) => write!(f, "rm{number}"),
            Self::Client(number) => write!(f, "fe{number}"),
        }
    }
}

impl<'a> View<'a> {
    /// Creates the view of these nodes, each with its node number. Replicas have the lowest numbers.
    pub fn new(
        constants: &'a Constants,
        nodes: impl IntoIterator<Item = (usize, &'a NodeState)>,
    ) -> Self {
        let mut view = Self {
            constants,
            replicas: Vec::new(),
            lost: Vec::new(),
            clients: Vec::new(),
            is_single_node: false,
        };

        for (node, local) in nodes {
            // With reconfiguration, a replica's timestamp entry can differ from its node number.
            let id = |replica: &ModelReplicaState| {
                replica.changes.as_ref().map_or(ReplicaId(node as u16), |state| state.id)
            };
            match local {
                NodeState::Replica(replica) if replica.is_lost() => {
                    view.lost.push((id(replica), replica))
                }
                NodeState::Replica(replica) => view.replicas.push((id(replica), replica)),
                NodeState::Client(client) => view.clients.push(client),
            }
        }

        view.is_single_node = view.every_replica().count() + view.clients.len() == 1;
        view
    }

    /// Returns all replicas, including those that are lost.
    pub fn every_replica(&self) -> impl Iterator<Item = (ReplicaId, &'a ModelReplicaState)> + '_ {
        self.replicas.iter().chain(&self.lost).copied()
    }

    /// Returns the name of a replica of this view.
    pub fn name_of(&self, replica: &ModelReplicaState) -> NodeName {
        if let Some(state) = &replica.changes {
            return NodeName::Replica(state.node_index);
        }
        let found = self.every_replica().find(|(_, other)| ptr::eq(*other, replica));
        NodeName::Replica(found.expect("the replica belongs to this view").0.0)
    }

    /// Returns the name of a client of this view. It is right only if the view has all clients.
    pub fn name_of_client(&self, client: &ModelClientState) -> NodeName {
        let found = self.clients.iter().position(|other| ptr::eq(*other, client));
        NodeName::Client(found.expect("the client belongs to this view"))
    }

    /// Returns the serving replicas with their names.
    pub fn named_replicas(&self) -> impl Iterator<Item = (NodeName, &'a ModelReplicaState)> + '_ {
        self.replicas.iter().map(|(_, replica)| (self.name_of(replica), *replica))
    }

    /// Returns the pairs of [`Self::replica_pairs`], with names in place of entries.
    pub fn named_pairs(
        &self,
    ) -> impl Iterator<Item = ((NodeName, &'a ModelReplicaState), (NodeName, &'a ModelReplicaState))> + '_
    {
        self.replica_pairs().map(|((_, a), (_, b))| ((self.name_of(a), a), (self.name_of(b), b)))
    }

    /// Returns all ordered pairs of different serving replicas.
    pub fn replica_pairs(
        &self,
    ) -> impl Iterator<
        Item = ((ReplicaId, &'a ModelReplicaState), (ReplicaId, &'a ModelReplicaState)),
    > + '_ {
        self.assert_has_pairs();
        let all = || self.replicas.iter().copied();
        all().flat_map(move |a| all().filter(move |b| are_different(a, *b)).map(move |b| (a, b)))
    }

    /// Returns all ordered pairs of different replicas, including lost ones.
    pub fn all_pairs(
        &self,
    ) -> impl Iterator<Item = (&'a ModelReplicaState, &'a ModelReplicaState)> + '_ {
        self.assert_has_pairs();
        let all = || self.replicas.iter().chain(&self.lost).copied();
        all()
            .flat_map(move |a| all().filter(move |b| are_different(a, *b)).map(move |b| (a.1, b.1)))
    }

    /// Returns whether the model has reconfigurations.
    pub fn has_changes(&self) -> bool {
        self.every_replica().any(|(_, replica)| replica.changes.is_some())
    }

    /// Finds a lost replica that recorded updates which no serving replica has. Returns its id and the number
    /// of its updates that survive.
    pub fn lost_beyond(&self) -> Option<(ReplicaId, u64)> {
        self.lost.iter().find_map(|(lost, ghost)| {
            let recorded = ghost.records().filter(|r| r.origin == *lost).count() as u64;
            let held = self
                .replicas
                .iter()
                .map(|(_, replica)| replica.state.durable.replica_ts().get(*lost));
            let held = held.max().unwrap_or(0);
            (recorded > held).then_some((*lost, held))
        })
    }

    /// Returns whether this timestamp contains a permanently lost update, or one that a client has invented.
    pub fn waits_for_lost(&self, ts: &Timestamp) -> bool {
        if self.has_changes() {
            return self.replicas.iter().any(|(_, replica)| replica.state.durable.has_lost(ts));
        }

        let is_ahead_of_origin = |(id, replica): &(ReplicaId, &ModelReplicaState)| {
            ts.get(*id) > replica.state.durable.count_of(*id)
        };
        let mut origins =
            self.replicas.iter().filter(|(id, _)| self.constants.membership.has_entry(*id));
        let is_invented = !self.constants.honest_clients && origins.any(is_ahead_of_origin);
        is_invented || self.lost_beyond().is_some_and(|(lost, held)| ts.get(lost) > held)
    }

    /// Returns whether the replicas discard a record only after `peer` has it.
    pub fn waits_for(&self, peer: ReplicaId) -> bool {
        if self.has_changes() {
            return peer != ReplicaId::READ_REPLICA;
        }
        self.constants.membership.has_entry(peer)
    }

    /// Returns all pairs of a client and a serving replica.
    pub fn client_replica_pairs(
        &self,
    ) -> impl Iterator<Item = (&'a ModelClientState, ReplicaId, &'a ModelReplicaState)> + '_ {
        self.assert_has_pairs();
        let clients = self.clients.iter().copied();
        clients.flat_map(|client| {
            self.replicas.iter().map(move |(id, replica)| (client, *id, *replica))
        })
    }

    #[track_caller]
    fn assert_has_pairs(&self) {
        assert!(!self.is_single_node, "a property that compares two nodes needs the scope `Pair`");
    }
}

/// Returns whether two replicas are different nodes. With reconfiguration, identifiers do not suffice,
/// because a new member can reuse an entry and read replicas have none.
fn are_different(a: (ReplicaId, &ModelReplicaState), b: (ReplicaId, &ModelReplicaState)) -> bool {
    a.0 != b.0 || a.1.changes.is_some() && !ptr::eq(a.1, b.1)
}

impl ModelReplicaState {
    /// Returns whether this replica has given the record up as lost, by skipping a range of sequence numbers
    /// (a *gap*) that includes it.
    pub fn has_skipped(&self, record: &Record) -> bool {
        let mut gaps = self.state.durable.gaps().iter();
        gaps.any(|gap| gap.origin == record.origin && gap.has_lost(&record.ts))
    }

    /// Returns the updates that this replica has applied, in order.
    pub fn order(&self) -> &[Tag] {
        &self.state.durable.value().order
    }

    /// Returns the operations that this replica has applied, in order.
    pub fn operations(&self) -> impl Iterator<Item = &Op> {
        let logged = || self.records().map(|record| &record.update.op);
        self.order().iter().filter_map(move |tag| logged().find(|op| op.tag == *tag))
    }

    /// Returns the set of updates that this replica has applied.
    pub fn applied(&self) -> Tags {
        self.order().iter().copied().collect()
    }

    /// Returns every record that this replica has ever received, including discarded ones.
    pub fn records(&self) -> impl Iterator<Item = &Record> {
        self.received.values().map(|r| &**r)
    }
}
