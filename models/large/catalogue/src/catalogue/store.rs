//! Models of the store: keys that expire, leases, conditions, batches and checked updates.
//!
//! An *expiry* is a causal update with which any replica removes overdue values. A *tick* is an ordered
//! update with which the leader ends a lease. A *checked* update is sent without first catching up with the
//! replica, which refuses it if its key has a value that the client has not seen.
//!
//! A *text* is one of the values of a key, and a *renewal* extends a lease. [`Model`] explains the fields of
//! a model, and the letters in its `scripts`.

use crate::{
    model::{DEFAULTS, Model, NetworkModel, ReplicaChoice, ServiceKind},
    reconfiguration::{Changes, ConfigurationChange::EndPeriod},
    store::StoreAction::*,
};
use chinwag_proto::node::Limits;

/// Both replicas can remove the key, and neither needs the other for that.
pub const EXPIRY: Model = Model {
    name: "expiry",
    purpose: "a key that expires, while clocks are right, fast or slow",
    scripts: &["u"],
    service: ServiceKind::Store(&[WriteExpiring]),
    replica_choice: ReplicaChoice::Home(&[0]),
    clock_steps: &[1, 1],
    expected_size: (437, 25),
    ..DEFAULTS
};

/// An expiry must not remove the concurrent value, which has no deadline.
pub const EXPIRY_CONCURRENT: Model = Model {
    name: "expiry-concurrent",
    purpose: "a key that expires, while another replica writes it without a duration",
    scripts: &["u", "u"],
    service: ServiceKind::Store(&[WriteExpiring, WritePermanent]),
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    clock_steps: &[1],
    eager: true,
    trials: true,
    expected_size: (744, 24),
    ..EXPIRY
};

/// The holder's renewal can be ordered before or after the tick that ends the lease.
pub const LEASE: Model = Model {
    name: "lease",
    purpose: "a lease that its holder renews in time, or too late",
    scripts: &["uu"],
    service: ServiceKind::Store(&[AnnLocks, AnnRenews]),
    replica_choice: ReplicaChoice::Home(&[0, 0]),
    clock_steps: &[4],
    elapsed_ms: &[1_000],
    late_gossip: true,
    eager: true,
    expected_size: (1_277, 21),
    ..EXPIRY
};

/// The second client can join the queue before and after the tick.
pub const LEASE_HANDOVER: Model = Model {
    name: "lease-handover",
    purpose: "a lease that ends while another client waits for the lock",
    scripts: &["u", "u"],
    service: ServiceKind::Store(&[AnnLocks, BobLocks]),
    clock_steps: &[3],
    elapsed_ms: &[2_000],
    expected_size: (6_755, 24),
    ..LEASE
};

/// A client that renews can be second in the queue. Time passes only after the last fault.
pub const LEASE_COMPETING: Model = Model {
    name: "lease-competing",
    purpose: "two clients that ask for one lock, and both try to renew it",
    scripts: &["uu", "uu"],
    service: ServiceKind::Store(&[AnnLocks, AnnRenews, BobLocks, BobRenews]),
    clock_steps: &[0],
    trials: true,
    expected_size: (6_129, 23),
    ..LEASE
};

/// A write that requires the lock can be ordered before the release, after it, or in the same proposal.
pub const LEASE_RELEASE: Model = Model {
    name: "lease-release",
    purpose: "a lock that is released, while a waiter keeps its place and tries a guarded write",
    scripts: &["uu", "uuu"],
    service: ServiceKind::Store(&[AnnLocks, AnnUnlocks, BobLocks, BobLocks, BobWritesAsHolder]),
    expected_size: (80_515, 30),
    ..LEASE_COMPETING
};

/// The second leader has measured the time of the lease as a follower, and can have missed the renewal.
pub const LEASE_LEADER_CHANGE: Model = Model {
    name: "lease-leader-change",
    purpose: "a lease that ends while another replica takes over from a silent leader",
    scripts: &["uu"],
    service: ServiceKind::Store(&[AnnLocks, AnnRenews]),
    clock_steps: &[2, 2],
    elapsed_ms: &[2_000],
    views: 2,
    takeovers: true,
    late_gossip: true,
    eager: true,
    expected_size: (63_331, 28),
    ..EXPIRY
};

/// In a crash, the leader forgets how long the lease has run. It can then complete its own tick in a new
/// view.
pub const LEASE_CRASH: Model = Model {
    name: "lease-crash",
    purpose: "a lease while its leader crashes",
    scripts: &["u"],
    service: ServiceKind::Store(&[AnnLocks]),
    clock_steps: &[4],
    elapsed_ms: &[1_000],
    takeovers: false,
    crashes: &[1],
    eager: false,
    expected_size: (598, 16),
    ..LEASE_LEADER_CHANGE
};

/// The two later writes can share a proposal.
pub const VERSIONS: Model = Model {
    name: "versions",
    purpose: "two clients that replace the same version of a key by the same text",
    scripts: &["u", "u", "u"],
    service: ServiceKind::Store(&[Create, ReplaceFirstVersion, ReplaceFirstVersion]),
    replica_choice: ReplicaChoice::Home(&[0, 0, 0]),
    late_gossip: true,
    eager: true,
    trials: true,
    expected_size: (1_027, 18),
    ..DEFAULTS
};

/// The deletion may have seen just one of the two batches.
pub const BATCHES: Model = Model {
    name: "batches",
    purpose: "a causal batch, a conditional one and a deletion by prefix, all for the same two keys",
    scripts: &["uu", "u"],
    service: ServiceKind::Store(&[WritePair, DeletePair, WritePairIfAbsent]),
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    eager: true,
    trials: true,
    expected_size: (9_932, 30),
    ..DEFAULTS
};

/// The deletion may have seen just the second of the batch's two records.
pub const BATCHES_SENT_TWICE: Model = Model {
    name: "batches-sent-twice",
    purpose: "a batch that is recorded twice, and then deleted",
    scripts: &["uu"],
    service: ServiceKind::Store(&[WritePair, DeletePair]),
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    expected_size: (87_590, 36),
    ..DEFAULTS
};

/// The session learns of the first value between sending the second write and retrying it. Both records of
/// the second write must keep the first value, or the replicas diverge.
pub const REPLACING_WRITE: Model = Model {
    name: "replacing-write",
    purpose: "a write that is retried at another replica, after its session has learnt of a further text",
    scripts: &["ii"],
    service: ServiceKind::Store(&[WritePermanent, WritePermanent]),
    replica_choice: ReplicaChoice::Home(&[0]),
    retries: 1,
    expected_size: (12_619, 28),
    ..DEFAULTS
};

/// An expiry must remove only the text that its replica has seen.
pub const EXPIRY_TWICE: Model = Model {
    name: "expiry-twice",
    purpose: "a key that two replicas write at once, each with a duration",
    service: ServiceKind::Store(&[WriteExpiring, WriteExpiring]),
    expected_size: (796, 24),
    ..EXPIRY_CONCURRENT
};

/// One expiry cannot list all overdue keys, so the following expiries must remove the rest.
pub const EXPIRY_MANY: Model = Model {
    name: "expiry-many",
    purpose: "more keys that expire than fit into one update",
    service: ServiceKind::Store(&[WriteManyExpiring]),
    replicas: 1,
    clock_steps: &[1],
    eager: true,
    trials: true,
    expected_size: (3, 2),
    ..EXPIRY
};

/// An expiry must name the newest period, because replicas refuse updates of periods whose identifiers they
/// have forgotten.
pub const EXPIRY_PERIODS: Model = Model {
    name: "expiry-periods",
    purpose: "a key that expires after its period has ended",
    replicas: 1,
    clock_steps: &[1],
    changes: Changes::new(&[EndPeriod.at(0); 3]),
    expected_size: (56, 6),
    ..EXPIRY
};

/// The second batch is declined, so its writes must not affect the condition of the third batch in the same
/// proposal.
pub const CONDITIONS: Model = Model {
    name: "conditions",
    purpose: "a condition behind a declined batch",
    service: ServiceKind::Store(&[Create, WritePairIfPresent, WritePairIfAbsent]),
    expected_size: (1_027, 18),
    ..VERSIONS
};

/// The leader cannot tell whether a removal empties its set before it has applied it. So it must leave the
/// third batch for its next proposal.
pub const CONDITIONS_REMOVAL: Model = Model {
    name: "conditions-removal",
    purpose: "a condition behind the removal of a set's last element",
    service: ServiceKind::Store(&[CreateSet, EmptySet, Create]),
    expected_size: (1_004, 18),
    ..VERSIONS
};

/// The first client's second put can pass its check, or fail it because of the other client's value.
pub const CHECKED: Model = Model {
    name: "checked",
    purpose: "three checked puts of one key, each at any replica",
    scripts: &["uu", "u"],
    service: ServiceKind::Store(&[Put, Put, Put]),
    checks_updates: true,
    pulls: false,
    relays: false,
    eager: true,
    expected_size: (7_018, 22),
    ..DEFAULTS
};

/// The two replicas can record the two puts in opposite orders.
pub const CHECKED_RETRY: Model = Model {
    name: "checked-retry",
    purpose: "two checked puts that can both time out, with late refusals",
    scripts: &["u", "u"],
    service: ServiceKind::Store(&[Put, Put]),
    replica_choice: ReplicaChoice::Home(&[0, 0]),
    retries: 1,
    eager: false,
    expected_size: (142_192, 32),
    ..CHECKED
};

/// The deletion may have seen just one of the put's two records.
pub const CHECKED_DELETE: Model = Model {
    name: "checked-delete",
    purpose: "a checked put and a checked deletion that can both time out",
    service: ServiceKind::Store(&[Put, Delete]),
    expected_size: (121_156, 32),
    ..CHECKED_RETRY
};

/// The second client's put can be recorded before the deletion, after it, or, with a retry, both.
pub const CHECKED_THREE_CALLS: Model = Model {
    name: "checked-three-calls",
    purpose: "two checked puts and a checked deletion, with two timeouts",
    scripts: &["uu", "u"],
    service: ServiceKind::Store(&[Put, Delete, Put]),
    expected_size: (3_842_699, 41),
    ..CHECKED_RETRY
};

/// The clients time out only after the last loss.
pub const CHECKED_LOSS: Model = Model {
    name: "checked-loss",
    purpose: "two checked puts and a checked deletion, while any message can be lost",
    network: NetworkModel::Lossy,
    retries: 0,
    expected_size: (25_261, 27),
    ..CHECKED_THREE_CALLS
};

/// The second replica refuses the second put until it has the first one.
pub const CHECKED_OVERLOAD: Model = Model {
    name: "checked-overload",
    purpose: "checked puts of two keys, one of which a full replica refuses",
    scripts: &["uu", "u"],
    service: ServiceKind::Store(&[PutOtherKey, Put, Put]),
    replica_choice: ReplicaChoice::Route(&[&[0, 1], &[1]]),
    limits: Limits { pending_updates: 0, ..Limits::STANDARD },
    expected_size: (61_801, 27),
    ..CHECKED_RETRY
};

/// rm2 can receive the put and the second deletion before the first deletion, and the second deletion has not
/// seen the put. The first client's query serves only to make rm1 pull that client's updates.
pub const CHECKED_READ: Model = Model {
    name: "checked-read",
    purpose: "a checked deletion of a key that is deleted already, and a read at a third replica",
    replicas: 3,
    scripts: &["uuq", "uq"],
    service: ServiceKind::Store(&[Put, Delete, Delete]),
    replica_choice: ReplicaChoice::Route(&[&[0, 0, 1], &[1, 2]]),
    late_gossip: true,
    pulls: true,
    records_per_gossip_max: 1,
    expected_size: (117, 13),
    ..CHECKED
};
