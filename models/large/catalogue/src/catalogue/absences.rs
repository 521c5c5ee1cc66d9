//! Models of the mechanisms that keep a replica's state bounded while a member or a client is absent.
//!
//! A replica *trims* its log by removing records that an absent member still lacks, and that member later
//! catches up from a snapshot. Each update also names a *period*, a counter that the cluster advances, so
//! that replicas can forget the identifiers of old updates. A member accepts only a *window* of recent
//! periods. Both mechanisms advance with a *renewal*: a new configuration with the same members.
//!
//! [`Model`] explains the fields of a model, and the letters in its `scripts`.

use crate::{
    application::BankAction::{Deposit, Interest, Withdraw},
    model::{DEFAULTS, Model, ReplicaChoice, ServiceKind},
    reconfiguration::{
        Changes,
        ConfigurationChange::{EndPeriod, Join, Leave, RemoveRunning, Renew},
    },
};

/// After the renewal allows trimming, each member can still have a record that the other one lacks.
pub const TRIM: Model = Model {
    name: "trim",
    purpose: "two members that trim their logs, each with an update of its own",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    changes: Changes::new(&[Renew.at(0)]).with_trims(&[0, 1]).with_gossip(&[(0, 1)]),
    trials: true,
    expected_size: (2_250, 18),
    ..DEFAULTS
};

/// A member can trim the record that acknowledges an update before the other member's duplicate record of
/// that update arrives.
pub const TRIM_DUPLICATES: Model = Model {
    name: "trim-duplicates",
    purpose: "a member that trims while the other one has a second record of an update",
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    changes: Changes::new(&[Renew.at(0)]).with_trims(&[0]).with_gossip(&[(1, 0)]),
    pulls: false,
    relays: false,
    expected_size: (62_408, 25),
    ..DEFAULTS
};

/// The absent member has acknowledged an update that no other member has.
pub const ABSENCE: Model = Model {
    name: "absence",
    purpose: "a quorum that trims, and a third member that returns by a snapshot",
    replicas: 3,
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 2]),
    crashes: &[1],
    changes: Changes::new(&[Renew.at(0)])
        .with_trims(&[0, 1])
        .with_gossip(&[(0, 2)])
        .with_instant_consensus(),
    expected_size: (7_296, 19),
    ..DEFAULTS
};

/// The snapshot can be stale on arrival: its receiver may since have discarded records, voted, or entered a
/// newer configuration.
pub const REPAIR: Model = Model {
    name: "repair",
    purpose: "a member that installs a late snapshot, during an update and a renewal",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::new(&[Renew.at(0)]).with_repairs(&[(1, 0)]),
    relays: false,
    expected_size: (62_599, 29),
    ..DEFAULTS
};

/// The snapshot and its receiver can disagree about the barrier, which makes new causal updates wait for an
/// immediate update.
pub const REPAIR_IMMEDIATE: Model = Model {
    name: "repair-immediate",
    purpose: "a member that installs a late snapshot, during an immediate update and a deposit",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    service: ServiceKind::Bank(&[Interest, Deposit]),
    changes: Changes::new(&[Renew.at(0)]).with_repairs(&[(1, 0)]).with_gossip(&[]),
    expected_size: (5_069, 26),
    ..DEFAULTS
};

/// A member that installs a snapshot must keep its own request to leave, and must not adopt the source's.
pub const REPAIR_LEAVE: Model = Model {
    name: "repair-leave",
    purpose: "a member that leaves, and installs a late snapshot or gives one",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::new(&[Leave(0).at(0)]).with_repairs(&[(1, 0), (0, 1)]).with_gossip(&[]),
    expected_size: (1_105, 16),
    ..DEFAULTS
};

/// The client learns the current period from a refusal, and then retries the refused update or gives up.
pub const PERIODS: Model = Model {
    name: "periods",
    purpose: "a single member whose periods end while a client retries its updates",
    replicas: 1,
    scripts: &["uu"],
    retries: 2,
    changes: Changes::new(&[EndPeriod.at(0), EndPeriod.at(0), EndPeriod.at(0)]),
    trials: true,
    expected_size: (568, 12),
    ..DEFAULTS
};

/// The second member takes part in consensus, but its gossip can be late. That gossip confirms the new
/// periods, and carries its duplicate record of the update.
pub const PERIODS_DUPLICATES: Model = Model {
    name: "periods-duplicates",
    purpose: "periods that end while the second record of an update has not arrived",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    changes: Changes::new(&[EndPeriod.at(0), EndPeriod.at(0), EndPeriod.at(0)])
        .with_gossip(&[(1, 0)])
        .with_instant_consensus(),
    expected_size: (8_887, 18),
    ..DEFAULTS
};

/// The retry can arrive after the replicas have forgotten that they ordered the withdrawal.
pub const PERIODS_FORCED: Model = Model {
    name: "periods-forced",
    purpose: "periods that end while a client retries a withdrawal",
    replica_choice: ReplicaChoice::Home(&[1]),
    copies: 1,
    retries: 1,
    service: ServiceKind::Bank(&[Withdraw]),
    expected_size: (5_806, 17),
    ..PERIODS_DUPLICATES
};

/// The second member falls behind by more than a window of periods, and catches up once its gossip arrives.
pub const PERIODS_ABSENT: Model = Model {
    name: "periods-absent",
    purpose: "periods that end while a member confirms none of them",
    scripts: &[],
    changes: Changes::new(&[EndPeriod.at(0); 4]).with_gossip(&[(1, 0)]).with_instant_consensus(),
    trials: true,
    expected_size: (589, 15),
    ..DEFAULTS
};

/// The window of a lost member stays open until its removal is complete, and a new member begins in the
/// newest period.
pub const PERIODS_MEMBERS: Model = Model {
    name: "periods-members",
    purpose: "periods that end before, during and after the replacement of a member",
    replicas: 3,
    scripts: &[],
    changes: Changes::new(&[
        EndPeriod.at(1),
        EndPeriod.at(1),
        EndPeriod.at(1),
        RemoveRunning(0).at(1),
        Join.at(1).after(1),
    ])
    .with_gossip(&[])
    .with_instant_consensus(),
    trials: true,
    expected_size: (34, 5),
    ..DEFAULTS
};

/// The stored outcome of a withdrawal must be removed together with its identifier, whether the client
/// acknowledges it or its period expires.
pub const PERIODS_DECISIONS: Model = Model {
    name: "periods-decisions",
    purpose: "a single member whose periods end between two withdrawals",
    retries: 0,
    service: ServiceKind::Bank(&[Withdraw]),
    expected_size: (64, 7),
    ..PERIODS
};
