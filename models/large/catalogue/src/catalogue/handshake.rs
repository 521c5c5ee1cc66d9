//! Models of the startup handshake, in which a replica asks its peers what they know of it. This detects a
//! replica that has lost state, for example because it was started from an old copy of its directory.
//!
//! [`Model`] explains the fields of a model, and the letters in its `scripts`.

use crate::{
    application::BankAction::{Interest, Withdraw},
    model::{DEFAULTS, Links, Model, ReplicaChoice, Restart, ServiceKind},
};

/// The handshake must never stop a replica that has lost nothing.
pub const CRASH: Model = Model {
    name: "handshake",
    purpose: "replicas that crash, ask their peers, and serve after the answer or the grace period",
    scripts: &["uq"],
    crashes: &[1, 1],
    restart: Restart::Handshake,
    expected_size: (18_998, 20),
    ..DEFAULTS
};

/// A replica that starts from an old copy can reuse a sequence number. Its count of updates then looks right
/// again, and only the digests reveal the loss.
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

/// The old copy can lack a record of its peer, or a promise that the replica made as an acceptor: a view, an
/// accepted proposal or a raised barrier.
pub const OLD_VOTES: Model = Model {
    name: "old-copy-votes",
    purpose: "a leader or a follower that starts from an old copy during an immediate update",
    scripts: &["u"],
    service: ServiceKind::Bank(&[Interest]),
    restart: Restart::OldCopy,
    expected_size: (5_631, 22),
    ..DEFAULTS
};

/// The answer of one peer is not enough for the replica to take part in the other peer's consensus round.
pub const TWO_PEERS: Model = Model {
    name: "handshake-two-peers",
    purpose: "an acceptor that crashes and asks two peers",
    replicas: 3,
    scripts: &["u"],
    service: ServiceKind::Bank(&[Withdraw]),
    replica_choice: ReplicaChoice::Home(&[1]),
    crashes: &[1],
    late_gossip: true,
    relays: true,
    expected_size: (22_575, 18),
    ..CRASH
};
