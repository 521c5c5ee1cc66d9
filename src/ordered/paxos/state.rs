//! The volatile part of a replica's consensus state. `mod.rs` explains consensus, views and barriers,
//! and has the durable part.

use crate::{
    causal::{ReplicaId, RequestId, Timestamp, Update},
    membership::ConfigurationCommand,
    ordered::Proposal,
    service::{Hashable, Service, Timeout},
};
use derive_where::derive_where;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A replica's role in consensus and its pending work. A crash loses all of it.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct ConsensusState<S: Service> {
    /// The role of the replica in its view.
    pub phase: Phase<S>,
    /// The ordered updates that wait for a position in the total order, or for their reply.
    pub requests: BTreeMap<RequestId, OrderedRequest<S>>,
    /// A proposal that this replica cannot accept yet, because it lacks the dependencies.
    pub deferred_proposal: Option<Arc<Proposal<S>>>,
    /// The latest reconfiguration command, until it is carried out or becomes invalid.
    pub command: Option<Arc<ConfigurationCommand>>,
    /// Measures the service's timeouts, such as leases. `None` while there are none.
    pub stopwatch: Option<Stopwatch>,
}

impl<S: Service> Default for ConsensusState<S> {
    fn default() -> Self {
        Self {
            phase: Phase::Follower,
            requests: BTreeMap::new(),
            deferred_proposal: None,
            command: None,
            stopwatch: None,
        }
    }
}

/// The progress of the service's timeouts, such as leases, on one member's monotonic clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stopwatch {
    /// The position of the last applied ordered update when the member last read its clock.
    pub position: u64,
    /// How long each timeout has been running, in milliseconds.
    pub elapsed_ms: BTreeMap<Timeout, u64>,
    /// The timeouts that have expired. The leader ends them by proposing an ordered update, called a *tick*.
    pub due: Vec<Timeout>,
}

/// An ordered update that a replica keeps until it has a position in the total order.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct OrderedRequest<S: Service> {
    /// The update, as its client sent it.
    pub update: Update<S>,
    /// Whether the client sent it to this replica, which then replies.
    pub replies: bool,
}

/// The role of a replica in its current view.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub enum Phase<S: Service> {
    /// Another replica leads, or none.
    Follower,
    /// The replica wants to lead, and waits for a quorum.
    Candidate {
        /// The replicas that have joined, each with the last proposal that it has accepted.
        joined: BTreeMap<ReplicaId, Option<Arc<Proposal<S>>>>,
    },
    /// The replica leads its view.
    Leader {
        /// The number of proposals in this view.
        count: u64,
        /// The proposal that is not chosen yet.
        proposal: Option<Arc<Proposal<S>>>,
        /// The other replicas that have accepted it.
        accepted_by: BTreeSet<ReplicaId>,
        /// Present while the leader prepares an immediate update.
        barrier: Option<Barrier>,
    },
}

/// The leader's progress in getting all members to raise their barriers for an immediate update. It proposes
/// no other update meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Barrier {
    /// The immediate update.
    pub id: RequestId,
    /// The position in the total order.
    pub position: u64,
    /// The peers that have raised their barriers, each with the replica timestamp that it reported.
    pub raised_by: BTreeMap<ReplicaId, Timestamp>,
    /// How many times the leader has sent its request.
    pub tries: u8,
}
