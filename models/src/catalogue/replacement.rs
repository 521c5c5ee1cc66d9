//! The models in which a replica is replaced.

use crate::model::{DEFAULTS, Model, NetworkModel, ReplicaChoice, ServiceKind};

/// The old replica is lost, restored and replaced at any moment.
pub const ANY_MOMENT: Model = Model {
    name: "replace",
    purpose: "a replica that is lost or returns from an old copy, and is replaced at any moment",
    writable: 3,
    scripts: &["uq", "u"],
    replaces: true,
    expected_size: (608_933, 28),
    ..DEFAULTS
};

/// A replacement with lost messages.
pub const LOSS: Model = Model {
    name: "replace-loss",
    purpose: "the same with lost messages",
    scripts: &["uq"],
    network: NetworkModel::Lossy,
    expected_size: (38_422, 25),
    ..ANY_MOMENT
};

/// A replacement with late duplicates of requests.
pub const LATE_DUPLICATE: Model = Model {
    name: "replace-duplicates",
    purpose: "the same with repeated requests, also after records and identifiers are discarded",
    scripts: &["uu"],
    tracks_late_duplicates: true,
    network: NetworkModel::DuplicatesToSameReplica,
    expected_size: (150_090, 29),
    ..ANY_MOMENT
};

/// A replacement with two remaining replicas.
pub const TWO_PEERS: Model = Model {
    name: "replace-two-peers",
    purpose: "the same with two remaining replicas, which must both record the replacement",
    writable: 4,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[1]),
    deep: true,
    expected_size: (4_102_876, 40),
    ..ANY_MOMENT
};

/// Only one remaining replica may have accepted the proposal, and the copy can come from the other one.
pub const VOTES: Model = Model {
    name: "replace-votes",
    purpose: "a leader that is replaced before, during or after the vote on a withdrawal",
    writable: 4,
    scripts: &["u"],
    service: ServiceKind::Bank("w"),
    replica_choice: ReplicaChoice::Home(&[0]),
    broken_links: &[(2, 0)],
    late_gossip: true,
    expected_size: (5_228, 20),
    ..ANY_MOMENT
};

/// The replacement must take over a raised barrier.
pub const BARRIER: Model = Model {
    name: "replace-barrier",
    purpose: "a replica that is replaced during an immediate update",
    writable: 3,
    service: ServiceKind::Bank("i"),
    replica_choice: ReplicaChoice::Any,
    broken_links: &[],
    late_gossip: false,
    expected_size: (12_069, 27),
    ..VOTES
};
