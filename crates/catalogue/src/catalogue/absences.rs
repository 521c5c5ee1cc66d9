//! The models of trimming, copies at members, and periods.

use crate::{
    changes::{
        Changes,
        GroupChange::{EndPeriod, Expel, Join, Leave, Renew},
    },
    model::{DEFAULTS, Model, ReplicaChoice, ServiceKind},
};

/// After the renewal, each member can have a record that the other one lacks.
pub const TRIM: Model = Model {
    name: "trim",
    purpose: "two members that trim their logs, each with an update of its own",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    changes: Changes::of(&[Renew.at(0)]).with_trims(&[0, 1]).with_gossip(&[(0, 1)]),
    trials: true,
    expected_size: (2_250, 18),
    ..DEFAULTS
};

/// The trimmed record acknowledges an update whose second record has not arrived.
pub const TRIM_DUPLICATES: Model = Model {
    name: "trim-duplicates",
    purpose: "a member that trims while the other one has a second record of an update",
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    changes: Changes::of(&[Renew.at(0)]).with_trims(&[0]).with_gossip(&[(1, 0)]),
    pulls: false,
    relays: false,
    expected_size: (62_408, 25),
    ..DEFAULTS
};

/// The absent member has acknowledged an update that no other member has.
pub const ABSENCE: Model = Model {
    name: "absence",
    purpose: "a majority that trims, and a third member that returns by a copy",
    replicas: 3,
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 2]),
    crashes: &[1],
    changes: Changes::of(&[Renew.at(0)])
        .with_trims(&[0, 1])
        .with_gossip(&[(0, 2)])
        .with_prompt_votes(),
    expected_size: (7_296, 19),
    ..DEFAULTS
};

/// The copy can be older than the discarded records, the votes and the group of its receiver.
pub const REPAIR: Model = Model {
    name: "repair",
    purpose: "a member that installs a late copy, during an update and a renewal",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::of(&[Renew.at(0)]).with_repairs(&[(1, 0)]),
    relays: false,
    expected_size: (62_599, 29),
    ..DEFAULTS
};

/// The copy can have another barrier than its receiver.
pub const REPAIR_IMMEDIATE: Model = Model {
    name: "repair-immediate",
    purpose: "a member that installs a late copy, during an immediate update and a deposit",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    service: ServiceKind::Bank("id"),
    changes: Changes::of(&[Renew.at(0)]).with_repairs(&[(1, 0)]).with_gossip(&[]),
    expected_size: (5_069, 26),
    ..DEFAULTS
};

/// The receiver of a copy must keep its own leave, and must not take over that of the source.
pub const REPAIR_LEAVE: Model = Model {
    name: "repair-leave",
    purpose: "a member that leaves, and installs a late copy or gives one",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::of(&[Leave(0).at(0)]).with_repairs(&[(1, 0), (0, 1)]).with_gossip(&[]),
    expected_size: (1_105, 16),
    ..DEFAULTS
};

/// The client learns the period from a refusal, and repeats the refused update or gives it up.
pub const PERIODS: Model = Model {
    name: "periods",
    purpose: "a single member whose periods end while a client repeats its updates",
    replicas: 1,
    scripts: &["uu"],
    retries: 2,
    changes: Changes::of(&[EndPeriod.at(0), EndPeriod.at(0), EndPeriod.at(0)]),
    trials: true,
    expected_size: (568, 12),
    ..DEFAULTS
};

/// The second member votes, but its confirmations and its record can be late.
pub const PERIODS_DUPLICATES: Model = Model {
    name: "periods-duplicates",
    purpose: "periods that end while the second record of an update has not arrived",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    changes: Changes::of(&[EndPeriod.at(0), EndPeriod.at(0), EndPeriod.at(0)])
        .with_gossip(&[(1, 0)])
        .with_prompt_votes(),
    expected_size: (8_887, 18),
    ..DEFAULTS
};

/// The repetition can arrive after the position of the withdrawal is forgotten.
pub const PERIODS_FORCED: Model = Model {
    name: "periods-forced",
    purpose: "periods that end while a client repeats a withdrawal",
    replica_choice: ReplicaChoice::Home(&[1]),
    copies: 1,
    retries: 1,
    service: ServiceKind::Bank("w"),
    expected_size: (5_806, 17),
    ..PERIODS_DUPLICATES
};

/// The second member stays behind by more than a window, and moves when its gossip arrives.
pub const PERIODS_ABSENT: Model = Model {
    name: "periods-absent",
    purpose: "periods that end while a member confirms none of them",
    scripts: &[],
    changes: Changes::of(&[EndPeriod.at(0); 4]).with_gossip(&[(1, 0)]).with_prompt_votes(),
    trials: true,
    expected_size: (589, 15),
    ..DEFAULTS
};

/// A lost member keeps its window until its entry is closed, and a new member begins in the newest period.
pub const PERIODS_MEMBERS: Model = Model {
    name: "periods-members",
    purpose: "periods that end before, during and after the replacement of a member",
    replicas: 3,
    scripts: &[],
    changes: Changes::of(&[
        EndPeriod.at(1),
        EndPeriod.at(1),
        EndPeriod.at(1),
        Expel(0).at(1),
        Join.at(1).after(1),
    ])
    .with_gossip(&[])
    .with_prompt_votes(),
    trials: true,
    expected_size: (34, 5),
    ..DEFAULTS
};

/// A decision must leave together with its identifier, by an acknowledgement or with its period.
pub const PERIODS_DECISIONS: Model = Model {
    name: "periods-decisions",
    purpose: "a single member whose periods end between two withdrawals",
    retries: 0,
    service: ServiceKind::Bank("w"),
    expected_size: (64, 7),
    ..PERIODS
};
