//! Models with a reader, for which no member waits.

use crate::{
    model::{DEFAULTS, Model, NetworkModel, ReplicaChoice, ServiceKind},
    node::UNLIMITED,
};
use chinwag_proto::Limits;

/// The members discard records that the reader lacks, so it needs their recent records or a copy.
pub const ANY_MEMBER: Model = Model {
    name: "reader",
    purpose: "a reader that polls any member, takes copies, and answers a session",
    has_reader: true,
    scripts: &["uuq"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1, 2]]),
    pulls: false,
    relays: false,
    expected_size: (31_597, 27),
    ..DEFAULTS
};

/// The reader can get one record of the update in a copy, and the other one in a reply.
pub const SENT_TWICE: Model = Model {
    name: "reader-sent-twice",
    purpose: "a reader that gets one record at a time, and an update that both members record",
    has_reader: true,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    limits: Limits { reader_records: 1, ..Limits::STANDARD },
    expected_size: (36_149, 27),
    ..DEFAULTS
};

/// A reader refuses every copy of an update.
pub const REFUSAL: Model = Model {
    name: "reader-refusal",
    purpose: "an update that is sent to a reader first, and is repeated",
    replicas: 1,
    has_reader: true,
    retries: 1,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[1]),
    copies: 2,
    expected_size: (363, 13),
    ..DEFAULTS
};

/// A member loses its recent records and the held poll in a crash.
pub const CRASH: Model = Model {
    name: "reader-crash",
    purpose: "a reader and its only member that crash at any point, and loss",
    replicas: 1,
    has_reader: true,
    scripts: &["uuq"],
    crashes: &[UNLIMITED, UNLIMITED],
    network: NetworkModel::Lossy,
    relays: false,
    expected_size: (133_768, 48),
    ..DEFAULTS
};

/// The copy of a member can contain an open proposal.
pub const OPEN_VOTE: Model = Model {
    name: "reader-vote",
    purpose: "a reader that takes its copy during a withdrawal",
    has_reader: true,
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    service: ServiceKind::Bank("dw"),
    relays: false,
    expected_size: (150_309, 34),
    ..DEFAULTS
};
