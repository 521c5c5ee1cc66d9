//! Models of reconfiguration: members join, leave or are removed, or the cluster is restored from one member.
//!
//! Each configuration begins a new *epoch*, and a *renewal* is a configuration with the same members. Each
//! member owns one *entry* of the vector timestamps. Before the entry of a lost member is reused, it is
//! *closed*: it skips a *gap* of sequence numbers that this member may have used. A raised *barrier* makes a
//! replica's new causal updates wait for an immediate update.
//!
//! [`Model`] explains the fields of a model, and the letters in its `scripts`.

use crate::{
    application::BankAction::{Deposit, Interest, Withdraw},
    model::{DEFAULTS, Model, ReplicaChoice, ServiceKind},
    reconfiguration::{
        Changes,
        ConfigurationChange::{Join, Leave, Lose, RemoveRunning, Renew, Restore},
    },
};

/// The founding member discards records while the new replica catches up.
pub const JOIN: Model = Model {
    name: "join",
    purpose: "a read replica that joins a single member, while a session uses both",
    replicas: 1,
    scripts: &["uq"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1]]),
    changes: Changes::new(&[Join.at(0)]),
    expected_size: (41_352, 35),
    ..DEFAULTS
};

/// One member can still be in the old epoch, and discard records without waiting for the new member.
pub const JOIN_TWO: Model = Model {
    name: "join-two",
    purpose: "a read replica that joins two members, which discard a record meanwhile",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[1]),
    changes: Changes::new(&[Join.at(0)])
        .with_gossip(&[(1, 0), (0, 1), (0, 2)])
        .with_instant_consensus(),
    relays: false,
    expected_size: (66_947, 35),
    ..DEFAULTS
};

/// The new member must not record a duplicate of an update whose identifier the founding member has
/// forgotten.
pub const JOIN_DUPLICATES: Model = Model {
    name: "join-duplicates",
    purpose: "a join while each update is sent to the member and to the new replica",
    replicas: 1,
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    changes: Changes::new(&[Join.at(0)]).with_gossip(&[(0, 1)]),
    relays: false,
    expected_size: (89_479, 33),
    ..DEFAULTS
};

/// The new member can have to start with a raised barrier, because an immediate update is in progress.
pub const JOIN_IMMEDIATE: Model = Model {
    name: "join-immediate",
    purpose: "a join during an immediate update, and a deposit at the new member",
    replicas: 1,
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    service: ServiceKind::Bank(&[Interest, Deposit]),
    changes: Changes::new(&[Join.at(0)]).with_gossip(&[(0, 1)]),
    expected_size: (2_865, 27),
    ..DEFAULTS
};

/// The withdrawal can need the vote of the new member.
pub const JOIN_FORCED: Model = Model {
    name: "join-forced",
    purpose: "a join during a withdrawal",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[1]),
    service: ServiceKind::Bank(&[Withdraw]),
    changes: Changes::new(&[Join.at(0)]).with_gossip(&[]),
    trials: true,
    expected_size: (262, 16),
    ..DEFAULTS
};

/// The member that leaves is the leader, and has a record that the other one lacks.
pub const LEAVE: Model = Model {
    name: "leave",
    purpose: "a member that leaves during a session, with crashes",
    scripts: &["uq"],
    crashes: &[1, 1],
    changes: Changes::new(&[Leave(0).at(0)]).with_early_end(),
    expected_size: (44_230, 23),
    ..DEFAULTS
};

/// Only one of the two members can leave. The other one must then accept updates again.
pub const LEAVE_BOTH: Model = Model {
    name: "leave-both",
    purpose: "the last two members, which both want to leave",
    scripts: &["u"],
    changes: Changes::new(&[Leave(0).at(0), Leave(1).at(1)]),
    expected_size: (3_327, 18),
    ..DEFAULTS
};

/// Both commands refer to the same configuration, so the one that is chosen first invalidates the other.
pub const LEAVE_AND_JOIN: Model = Model {
    name: "leave-and-join",
    purpose: "a leave that competes with a join",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::new(&[Leave(0).at(0), Join.at(1)]).with_gossip(&[]),
    trials: true,
    expected_size: (402, 17),
    ..DEFAULTS
};

/// Consensus messages of the old epoch can arrive in the new one.
pub const LEAVE_FORCED: Model = Model {
    name: "leave-forced",
    purpose: "a leave between two withdrawals at different members",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    service: ServiceKind::Bank(&[Withdraw]),
    changes: Changes::new(&[Leave(0).at(0)]).with_gossip(&[]),
    expected_size: (3_693, 21),
    ..DEFAULTS
};

/// The member that leaves can be the only one with a raised barrier.
pub const LEAVE_IMMEDIATE: Model = Model {
    name: "leave-immediate",
    purpose: "a member that leaves during an immediate update, with a deposit behind its barrier",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 0]),
    service: ServiceKind::Bank(&[Interest, Deposit]),
    restarts: 1,
    changes: Changes::new(&[Leave(0).at(0)]).with_gossip(&[]),
    trials: true,
    expected_size: (1_396, 18),
    ..DEFAULTS
};

/// The member that has left must keep running until a quorum of the others knows the new configuration.
pub const LEAVE_FOUR: Model = Model {
    name: "leave-four",
    purpose: "one of four members leaves and ends, while another one is lost",
    replicas: 4,
    scripts: &[],
    changes: Changes::new(&[Leave(0).at(0), Lose(1).at(2).after(1)])
        .with_gossip(&[])
        .with_early_end(),
    expected_size: (25_292, 30),
    ..DEFAULTS
};

/// rm1 leaves while it is the only peer that holds a record of rm0, and rm0 is then removed as lost. The
/// renewal serves only to make rm2 the leader.
pub const LEAVE_ONLY_COPY: Model = Model {
    name: "leave-only-copy",
    purpose: "a member that leaves with the only copy of a record of a lost member",
    replicas: 3,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::new(&[Renew.at(2), Leave(1).at(1), RemoveRunning(0).at(2).after(1)])
        .with_gossip(&[(0, 1)])
        .with_instant_consensus(),
    trials: true,
    expected_size: (73, 8),
    ..DEFAULTS
};

/// The first update can be lost with the removed member, while the second update and the query depend on it.
pub const REMOVE: Model = Model {
    name: "remove",
    purpose: "a running member that is removed as lost, while a session uses both members",
    scripts: &["uuq"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1, 1]]),
    changes: Changes::new(&[RemoveRunning(0).at(1)]),
    expected_size: (27_616, 30),
    ..DEFAULTS
};

/// A subscriber can have seen an update that is lost with the removed member. The remaining member skips this
/// update in a gap, so its feed passes the subscriber's cursor without ever having the update.
pub const REMOVE_SUBSCRIBERS: Model = Model {
    name: "remove-subscribers",
    purpose: "subscribers that have seen an update of a removed member",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    subscribers: true,
    expected_size: (106, 13),
    ..REMOVE
};

/// Only one of the two remaining members has the record, and its gossip can be late.
pub const REMOVE_THREE: Model = Model {
    name: "remove-three",
    purpose: "one of three members is lost, and only one other has its record",
    replicas: 3,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::new(&[Lose(0).at(1)]).with_gossip(&[(0, 2), (2, 1)]),
    expected_size: (3_642, 26),
    ..DEFAULTS
};

/// A quorum of the remaining members can lack the removed member's record.
pub const REMOVE_FOUR: Model = Model {
    name: "remove-four",
    purpose: "one of four members is removed, and its gossip to one other is late",
    replicas: 4,
    changes: Changes::new(&[RemoveRunning(0).at(1)])
        .with_gossip(&[(0, 3), (3, 1), (2, 1)])
        .with_instant_consensus(),
    expected_size: (258, 17),
    ..REMOVE_THREE
};

/// A gossip fragment can confirm the new epoch before all records of the lost member have arrived.
pub const REMOVE_FRAGMENTS: Model = Model {
    name: "remove-fragments",
    purpose: "the same with two records, which travel in fragments",
    scripts: &["uu"],
    records_per_gossip_max: 1,
    expected_size: (64_190, 38),
    ..REMOVE_FOUR
};

/// Each update has a record at both members, and those of the removed one can be lost.
pub const REMOVE_DUPLICATES: Model = Model {
    name: "remove-duplicates",
    purpose: "a removed member with a second record of an update",
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    changes: Changes::new(&[RemoveRunning(0).at(1)]).with_instant_consensus(),
    pulls: false,
    relays: false,
    expected_size: (60_141, 25),
    ..DEFAULTS
};

/// The lost member has recorded a deposit without raising its barrier, and only the read replica has that
/// record.
pub const REMOVE_IMMEDIATE: Model = Model {
    name: "remove-immediate",
    purpose: "an immediate update while the entry of a lost member is not closed",
    replicas: 3,
    has_read_replica: true,
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    service: ServiceKind::Bank(&[Deposit, Interest]),
    changes: Changes::new(&[RemoveRunning(0).at(1)])
        .with_gossip(&[(0, 3), (1, 3)])
        .with_instant_consensus(),
    trials: true,
    expected_size: (1_892, 20),
    ..DEFAULTS
};

/// The read replica can miss the gap of the first removal, which later configurations no longer list.
pub const REMOVE_TWICE: Model = Model {
    name: "remove-twice",
    purpose: "two of three members are removed one after the other, while a read replica is away",
    replicas: 3,
    has_read_replica: true,
    scripts: &[],
    changes: Changes::new(&[RemoveRunning(0).at(2), RemoveRunning(1).at(2).after(1)])
        .with_gossip(&[(1, 2)])
        .with_instant_consensus(),
    trials: true,
    expected_size: (10, 5),
    ..DEFAULTS
};

/// The new replica was a read replica of the lost member, so it can hold a record that the cluster has given
/// up as lost.
pub const REPLACE: Model = Model {
    name: "replace",
    purpose: "a new replica that takes the entry of a removed member",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 2]),
    changes: Changes::new(&[RemoveRunning(0).at(1), Join.at(1).after(1)])
        .with_gossip(&[(0, 2), (1, 2)])
        .with_instant_consensus(),
    trials: true,
    expected_size: (3_961, 29),
    ..DEFAULTS
};

/// The session can depend on a lost update, and the lost member records further ones.
pub const RESTORE: Model = Model {
    name: "restore",
    purpose: "one of two members is restored, while a session uses both",
    changes: Changes::new(&[Restore(1).at(1)]),
    trials: true,
    expected_size: (2_205, 25),
    ..REMOVE
};

/// The members that the restore gives up are still a quorum, and choose a configuration of their own.
pub const RESTORE_SPLIT: Model = Model {
    name: "restore-split",
    purpose: "one of three members is restored, while the others renew their configuration",
    changes: Changes::new(&[Renew.at(0), Restore(2).at(2)]).with_gossip(&[(0, 2)]),
    expected_size: (4_861, 19),
    ..REMOVE_THREE
};

/// The lost member can get a withdrawal chosen with the survivor's vote. After the restore, the survivor
/// decides the same withdrawal again.
pub const RESTORE_FORCED: Model = Model {
    name: "restore-forced",
    purpose: "one of two members is restored, during withdrawals at both",
    changes: Changes::new(&[Restore(1).at(1)]).with_gossip(&[(0, 1)]),
    trials: true,
    expected_size: (2_429, 22),
    ..LEAVE_FORCED
};

/// The first new replica takes the closed entry, and the second one gets an entry that begins with a gap.
pub const RESTORE_AND_JOIN: Model = Model {
    name: "restore-and-join",
    purpose: "two replicas that join a restored member",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[2]),
    changes: Changes::new(&[Restore(1).at(1), Join.at(1).after(1), Join.at(1).after(2)])
        .with_gossip(&[(1, 2)])
        .with_instant_consensus(),
    trials: true,
    expected_size: (994, 25),
    ..DEFAULTS
};

/// A renewal must not invalidate a pending request to leave.
pub const LEAVE_RENEW: Model = Model {
    name: "leave-renew",
    purpose: "a leave that competes with a renewal",
    scripts: &[],
    changes: Changes::new(&[Leave(0).at(0), Renew.at(1)]).with_gossip(&[]),
    trials: true,
    expected_size: (81, 13),
    ..DEFAULTS
};

/// The leaving member can receive the update after it has asked to leave, and then does not hand it over. Its
/// copy must therefore not count towards the two that the reply waits for.
pub const LEAVE_HELD: Model = Model {
    name: "leave-held",
    purpose: "a reply waits for a second copy while a member leaves",
    ack_replicas: 2,
    changes: Changes::new(&[Leave(2).at(2)]).with_gossip(&[(0, 2), (2, 0)]),
    trials: true,
    expected_size: (2_867, 20),
    ..REMOVE_THREE
};

/// The new replica must not reuse the lost member's entry before the entry is closed.
pub const REPLACE_EARLY: Model = Model {
    name: "replace-early",
    purpose: "a join while a member has not confirmed a removal",
    replicas: 3,
    scripts: &[],
    changes: Changes::new(&[RemoveRunning(0).at(1), Join.at(1).after(1)])
        .with_gossip(&[])
        .with_instant_consensus(),
    trials: true,
    expected_size: (3, 2),
    ..DEFAULTS
};

/// The leave frees an entry. The survivor cannot know whether the lost member has since given that entry to a
/// new member.
pub const RESTORE_AFTER_LEAVE: Model = Model {
    name: "restore-after-leave",
    purpose: "a restore after a leave",
    replicas: 3,
    scripts: &[],
    changes: Changes::new(&[Leave(0).at(0), Restore(2).at(2).after(1)])
        .with_gossip(&[])
        .with_instant_consensus(),
    trials: true,
    expected_size: (3, 2),
    ..DEFAULTS
};

/// The survivor may already have proposed to close the removed member's entry. The restore abandons that
/// proposal.
pub const RESTORE_AFTER_REMOVE: Model = Model {
    name: "restore-after-remove",
    purpose: "a restore before or after the entry of a removed member is closed",
    replicas: 3,
    scripts: &[],
    changes: Changes::new(&[RemoveRunning(0).at(2), Restore(2).at(2).after(1)])
        .with_gossip(&[(1, 2)]),
    trials: true,
    expected_size: (198, 19),
    ..DEFAULTS
};
