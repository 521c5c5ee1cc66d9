//! The models in which a replica is replaced.

use crate::model::{DEFAULTS, Model, NetworkModel, ReplicaChoice};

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
