//! Small models of rare situations: full queues, long timestamps, a cluster with one replica.
//!
//! A request or a record is *blocked* while it waits for its dependencies. [`Model`] explains the fields of a
//! model, and the letters in its `scripts`.

use crate::model::{DEFAULTS, Links, Model, NetworkModel, ReplicaChoice};
use chinwag_proto::node::Limits;

/// Limits that a small model can reach: most are 1, and a client may have three requests in progress.
const LOW_LIMITS: Limits = Limits {
    barrier_tries: 1,
    in_flight: 3,
    pending_updates: 1,
    waiting_queries: 1,
    gossip_records: 1,
    ordered_batch: 1,
    answer_records: 1,
    ..Limits::STANDARD
};

/// More updates wait for their dependencies than the limit allows, and each log needs several gossip
/// messages.
pub const LIMIT_UPDATES: Model = Model {
    name: "limit-updates",
    purpose: "room for one blocked update, and for one record in each gossip message",
    scripts: &["uu", "uu"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1], &[0, 1]]),
    limits: LOW_LIMITS,
    pulls: false,
    relays: false,
    expected_size: (47_245, 31),
    ..DEFAULTS
};

/// Each log has more bytes than one gossip message may carry, or one step may discard.
pub const LIMIT_BACKLOG: Model = Model {
    name: "limit-backlog",
    purpose: "operations so large that one fills a gossip message, or a step that discards",
    scripts: &["uu", "uu"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    limits: Limits { gossip_bytes: 1, discard_bytes: 1, ..Limits::STANDARD },
    relays: false,
    expected_size: (55_365, 31),
    ..DEFAULTS
};

/// A peer falls so far behind that a full batch of updates no longer triggers gossip to it. Its
/// acknowledgement then frees more records than one step may discard.
pub const LIMIT_LAG: Model = Model {
    name: "limit-lag",
    purpose: "a peer that lags too far for batches, and steps that discard one record",
    scripts: &["uuu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    batch: 1,
    limits: Limits { batch_lag: 1, discard_records: 1, ..Limits::STANDARD },
    expected_size: (559, 22),
    ..DEFAULTS
};

/// More queries wait for their dependencies than the limit allows.
pub const LIMIT_QUERIES: Model = Model {
    name: "limit-queries",
    purpose: "room for one blocked query, and clients that retry their queries",
    scripts: &["uq", "uq"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1], &[0, 1]]),
    limits: LOW_LIMITS,
    retries: 1,
    relays: false,
    expected_size: (119_988, 26),
    ..DEFAULTS
};

/// More requests than a client may have in progress.
pub const LIMIT_IN_FLIGHT: Model = Model {
    name: "limit-in-flight",
    purpose: "a client with more independent updates than may be in progress at once",
    scripts: &["aiii"],
    replica_choice: ReplicaChoice::Home(&[0]),
    limits: LOW_LIMITS,
    relays: false,
    expected_size: (97_321, 25),
    ..DEFAULTS
};

/// Several requests in progress, which can all get lost.
pub const CONCURRENT_RETRIES: Model = Model {
    name: "concurrent-retries",
    purpose: "several requests of one client in progress, each retried until its reply arrives",
    scripts: &["ii"],
    replica_choice: ReplicaChoice::Home(&[0]),
    retries: 2,
    expected_size: (55_209, 29),
    ..DEFAULTS
};

/// The timestamps have too many entries to be stored inline, so they use the heap.
pub const LONG_TIMESTAMPS: Model = Model {
    name: "long-timestamps",
    purpose: "two replicas and five entries without a member: long timestamps",
    replicas: 7,
    absent: &[1, 2, 3, 4, 5],
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    expected_size: (87_590, 36),
    ..DEFAULTS
};

/// A replica with several gossip partners.
pub const GOSSIP_FAN_OUT: Model = Model {
    name: "gossip-fan-out",
    purpose: "a full batch for two partners, and a missing update that only one partner has",
    replicas: 3,
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Route(&[&[2, 0]]),
    links: Links::Only(&[(0, 1), (0, 2), (2, 0)]),
    batch: 1,
    expected_size: (4_797, 22),
    ..DEFAULTS
};

/// Garbage collection must work although no gossip ever arrives.
pub const SINGLE_REPLICA: Model = Model {
    name: "single-replica",
    purpose: "a single replica, which empties its log without a peer",
    replicas: 1,
    scripts: &["uu", "q"],
    expected_size: (27, 6),
    ..DEFAULTS
};

/// Gossip that carries a timestamp table is split into fragments.
pub const RING_FRAGMENTS: Model = Model {
    name: "ring-fragments",
    purpose: "two replicas that relay knowledge about others, in fragments",
    scripts: &["uu", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    links: Links::Ring,
    records_per_gossip_max: 1,
    expected_size: (12_343, 31),
    ..DEFAULTS
};

/// A blocked update, and later updates from the same replica that are not blocked.
pub const BLOCKED_UPDATE: Model = Model {
    name: "blocked-update",
    purpose: "an update that depends on an update which does not exist yet",
    scripts: &["u", "u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1, 1]),
    forges_dependencies: true,
    expected_size: (29_553, 28),
    ..DEFAULTS
};

/// A query that is blocked until the next update.
pub const BLOCKED_QUERY: Model = Model {
    name: "blocked-query",
    purpose: "a query that depends on an update which does not exist yet",
    scripts: &["u", "q"],
    replica_choice: ReplicaChoice::Home(&[0, 0]),
    forges_dependencies: true,
    expected_size: (32, 8),
    ..DEFAULTS
};

/// A client that loses its state.
pub const RESTARTED_CLIENT: Model = Model {
    name: "restarted-client",
    purpose: "a client that restarts without its state while old replies are in flight",
    scripts: &["uuq"],
    replica_choice: ReplicaChoice::Home(&[0]),
    restarts: 1,
    expected_size: (542, 16),
    ..DEFAULTS
};

/// A message from another client can arrive at any moment of a request.
pub const CLIENT_MESSAGE_RACE: Model = Model {
    name: "client-message-race",
    purpose: "a client is told about an update while its own requests are in progress",
    scripts: &["ut1", "au"],
    expected_size: (4_796, 21),
    ..DEFAULTS
};

/// One replica has two records of an update, and can apply neither of them.
pub const TWO_BLOCKED_RECORDS: Model = Model {
    name: "two-blocked-records",
    purpose: "two records of one update that are blocked at a third replica",
    replicas: 3,
    scripts: &["uu"],
    copies: 2,
    network: NetworkModel::CountsCopies,
    links: Links::Only(&[(1, 2)]),
    pulls: false,
    expected_size: (6_579, 22),
    ..DEFAULTS
};
