//! Models with a read replica, which polls the members for records and only answers queries. Garbage
//! collection does not wait for it, so it can fall behind and need a snapshot.
//!
//! [`Model`] explains the fields of a model, and the letters in its `scripts`.

use crate::{
    application::BankAction::{Deposit, Withdraw},
    model::{DEFAULTS, Model, NetworkModel, ReplicaChoice, ServiceKind},
    node::UNLIMITED,
};
use chinwag_proto::node::Limits;

/// The members discard records that the read replica lacks. It then catches up from their buffer of recent
/// records, or from a snapshot.
pub const ANY_MEMBER: Model = Model {
    name: "read-replica",
    purpose: "a read replica that polls any member, takes snapshots, and answers a session",
    has_read_replica: true,
    scripts: &["uuq"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1, 2]]),
    pulls: false,
    relays: false,
    expected_size: (31_597, 27),
    ..DEFAULTS
};

/// Both members record the same update. The read replica can get one of these records in a snapshot, and the
/// other one in the reply to a poll.
pub const SENT_TWICE: Model = Model {
    name: "read-replica-twice",
    purpose: "a read replica that gets one record at a time, and an update that both members record",
    has_read_replica: true,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    limits: Limits { read_replica_records: 1, ..Limits::STANDARD },
    expected_size: (36_149, 27),
    ..DEFAULTS
};

/// A read replica refuses an update however often it arrives.
pub const REFUSAL: Model = Model {
    name: "read-replica-refusal",
    purpose: "an update that is sent to a read replica first, and is retried",
    replicas: 1,
    has_read_replica: true,
    retries: 1,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[1]),
    copies: 2,
    expected_size: (363, 13),
    ..DEFAULTS
};

/// In a crash, a member loses its buffer of recent records and the poll that it has not answered yet.
pub const CRASH: Model = Model {
    name: "read-replica-crash",
    purpose: "a read replica and its only member that crash at any point, and loss",
    replicas: 1,
    has_read_replica: true,
    scripts: &["uuq"],
    crashes: &[UNLIMITED, UNLIMITED],
    network: NetworkModel::Lossy,
    relays: false,
    expected_size: (133_768, 48),
    ..DEFAULTS
};

/// A member's snapshot can contain a proposal that is accepted but not yet chosen.
pub const OPEN_PROPOSAL: Model = Model {
    name: "read-replica-forced",
    purpose: "a read replica that takes its snapshot during a withdrawal",
    has_read_replica: true,
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    service: ServiceKind::Bank(&[Deposit, Withdraw]),
    relays: false,
    expected_size: (150_309, 34),
    ..DEFAULTS
};
