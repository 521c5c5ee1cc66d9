//! The models in which a replica asks its peers after a start whether it has lost state.

use crate::model::{DEFAULTS, Links, Model, ReplicaChoice, Restart, ServiceKind};

/// No answer may stop a replica that has lost nothing.
pub const CRASH: Model = Model {
    name: "handshake",
    purpose: "replicas that crash, ask their peers, and serve after the answer or the grace period",
    scripts: &["uq"],
    crashes: &[1, 1],
    restart: Restart::Handshake,
    expected_size: (33_174, 21),
    ..DEFAULTS
};

/// With the third update, the old copy has the right count again, and only the digests differ.
pub const OLD_COPY: Model = Model {
    name: "old-copy",
    purpose: "a replica that starts from an old copy of its disk, and can use a number twice",
    scripts: &["u", "u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 0, 0]),
    links: Links::Only(&[(0, 1)]),
    restart: Restart::OldCopy,
    eager: true,
    expected_size: (50_233, 26),
    ..DEFAULTS
};

/// The old copy can lack a record of its peer, a view, a proposal or a barrier.
pub const OLD_VOTES: Model = Model {
    name: "old-copy-votes",
    purpose: "a leader or a follower that starts from an old copy during an immediate update",
    scripts: &["u"],
    service: ServiceKind::Bank("i"),
    restart: Restart::OldCopy,
    expected_size: (5_631, 22),
    ..DEFAULTS
};

/// One answer is not enough for a vote of the other peer.
pub const TWO_PEERS: Model = Model {
    name: "handshake-two-peers",
    purpose: "a voter that crashes and asks two peers",
    replicas: 3,
    scripts: &["u"],
    service: ServiceKind::Bank("w"),
    replica_choice: ReplicaChoice::Home(&[1]),
    crashes: &[1],
    late_gossip: true,
    relays: true,
    expected_size: (22_575, 18),
    ..CRASH
};
