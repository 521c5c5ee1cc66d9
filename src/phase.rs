//! The state of the vote that a replica loses in a crash. `sequencer.rs` explains the vote.

use super::{GroupCommand, Proposal, ReplicaId, RequestId, Service, Timeout, Timestamp, Update};
use crate::Hashable;
use derive_where::derive_where;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The state of a replica in the vote. It is lost in a crash.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct Sequencer<S: Service> {
    /// The role of the replica in its view.
    pub phase: Phase<S>,
    /// Updates that need a position, by identifier.
    pub requests: BTreeMap<RequestId, OrderedRequest<S>>,
    /// A proposal whose dependencies have not arrived here.
    pub offered: Option<Arc<Proposal<S>>>,
    /// The latest command to change the members, until it is carried out or invalid.
    pub command: Option<Arc<GroupCommand>>,
    /// `None` while the value has no timeouts.
    pub stopwatch: Option<Stopwatch>,
}

impl<S: Service> Default for Sequencer<S> {
    fn default() -> Self {
        Self {
            phase: Phase::Follower,
            requests: BTreeMap::new(),
            offered: None,
            command: None,
            stopwatch: None,
        }
    }
}

/// The time that a member has measured for the timeouts of its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stopwatch {
    /// The last ordered update in the value when the member read its clock.
    pub position: u64,
    /// The measured part of each timeout, in milliseconds.
    pub elapsed_ms: BTreeMap<Timeout, u64>,
    /// The timeouts that had passed then, until the member makes their tick.
    pub due: Vec<Timeout>,
}

/// An update that needs a position.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct OrderedRequest<S: Service> {
    /// The update, as its client sent it.
    pub update: Update<S>,
    /// Whether the client sent it to this replica, which then replies.
    pub replies: bool,
}

/// The activity of a replica in a view.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub enum Phase<S: Service> {
    /// Another replica leads, or none.
    Follower,
    /// The replica wants to lead, and waits for a majority.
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
        /// The preparation of an immediate update.
        barrier: Option<Barrier>,
    },
}

/// The preparation of an immediate update by the leader. It proposes nothing else meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Barrier {
    /// The immediate update.
    pub id: RequestId,
    /// The position in the total order.
    pub position: u64,
    /// The replicas that have raised their barriers, each with its records.
    pub raised_by: BTreeMap<ReplicaId, Timestamp>,
    /// How often the others were asked.
    pub tries: u8,
}
