//! Models of subscriptions, of `Service::settled`, and of replies that wait until several replicas have the
//! update.
//!
//! A subscriber reads a replica's *feed* of applied updates, and can resume at another replica from its
//! *cursor*. An update that is sent to several replicas gets a record at each of them.
//!
//! An update is *settled* once all members have received it. [`Model`] explains the fields of a model, and
//! the letters in its `scripts`.

use crate::model::{DEFAULTS, Links, Model, ReplicaChoice, ServiceKind};
use chinwag_proto::service::Order;

/// The third update can overtake the second one, which is blocked.
pub const SUBSCRIBERS: Model = Model {
    name: "subscribers",
    purpose: "subscribers that change their replica at any time, with short feeds and a crash",
    scripts: &["uu", "u"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1], &[1]]),
    crashes: &[1],
    subscribers: true,
    expected_size: (77_968, 29),
    ..DEFAULTS
};

/// A subscriber's cursor may cover just one of the two records of an update.
pub const SUBSCRIBERS_SENT_TWICE: Model = Model {
    name: "subscribers-twice",
    purpose: "subscribers, and updates that both replicas record",
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    subscribers: true,
    relays: false,
    expected_size: (59_045, 28),
    ..DEFAULTS
};

/// Of the three records of an update, a subscriber's cursor may cover just the one that rm0 processed second.
pub const SUBSCRIBERS_SENT_THRICE: Model = Model {
    name: "subscribers-thrice",
    purpose: "subscribers, and an update that three replicas record",
    replicas: 3,
    scripts: &["u"],
    copies: 3,
    links: Links::Only(&[(1, 0), (2, 0)]),
    expected_size: (1_885, 18),
    ..SUBSCRIBERS_SENT_TWICE
};

/// Garbage collection can advance past a record with missing dependencies, which must not count as settled.
pub const SETTLED: Model = Model {
    name: "settled",
    purpose: "a service that remembers which updates are settled",
    scripts: &["uu", "u"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1], &[1]]),
    service: ServiceKind::Settling(&[Order::Causal]),
    expected_size: (13_201, 28),
    ..DEFAULTS
};

/// The replica holds back its reply until a peer confirms the update, and can crash meanwhile.
pub const HELD_REPLIES: Model = Model {
    name: "held-replies",
    purpose: "replies that wait until two of three replicas have the update",
    replicas: 3,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    ack_replicas: 2,
    crashes: &[1],
    relays: false,
    expected_size: (13_259, 23),
    ..DEFAULTS
};

/// The confirmation of one peer is not enough.
pub const HELD_REPLIES_ALL: Model = Model {
    name: "held-replies-all",
    purpose: "a reply that waits until all three replicas have the update",
    ack_replicas: 3,
    crashes: &[],
    relays: true,
    expected_size: (26_075, 27),
    ..HELD_REPLIES
};
