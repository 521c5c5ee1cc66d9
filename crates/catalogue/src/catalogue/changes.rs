//! The models in which the members change.

use crate::{
    changes::{
        Changes,
        GroupChange::{Expel, Join, Leave, Lose, Renew, Restore},
    },
    model::{DEFAULTS, Model, ReplicaChoice, ServiceKind},
};

/// The founding member discards records while the new replica catches up.
pub const JOIN: Model = Model {
    name: "join",
    purpose: "a reader that joins a single member, while a session uses both",
    replicas: 1,
    scripts: &["uq"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1]]),
    changes: Changes::of(&[Join.at(0)]),
    expected_size: (41_352, 35),
    ..DEFAULTS
};

/// One member can still be in the old epoch, and discard records without the new one.
pub const JOIN_TWO: Model = Model {
    name: "join-two",
    purpose: "a reader that joins two members, which discard a record meanwhile",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[1]),
    changes: Changes::of(&[Join.at(0)]).with_gossip(&[(1, 0), (0, 1), (0, 2)]).with_prompt_votes(),
    relays: false,
    expected_size: (66_947, 35),
    ..DEFAULTS
};

/// The new member must not record an update that the other one has forgotten.
pub const JOIN_DUPLICATES: Model = Model {
    name: "join-duplicates",
    purpose: "a join while each update is sent to the member and to the new replica",
    replicas: 1,
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    copies: 2,
    changes: Changes::of(&[Join.at(0)]).with_gossip(&[(0, 1)]),
    relays: false,
    expected_size: (89_479, 33),
    ..DEFAULTS
};

/// The new member begins with a barrier.
pub const JOIN_IMMEDIATE: Model = Model {
    name: "join-immediate",
    purpose: "a join during an immediate update, and a deposit at the new member",
    replicas: 1,
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    service: ServiceKind::Bank("id"),
    changes: Changes::of(&[Join.at(0)]).with_gossip(&[(0, 1)]),
    expected_size: (2_865, 27),
    ..DEFAULTS
};

/// The withdrawal can need the vote of the new member.
pub const JOIN_FORCED: Model = Model {
    name: "join-forced",
    purpose: "a join during a withdrawal",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[1]),
    service: ServiceKind::Bank("w"),
    changes: Changes::of(&[Join.at(0)]).with_gossip(&[]),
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
    changes: Changes::of(&[Leave(0).at(0)]).with_early_end(),
    expected_size: (44_230, 23),
    ..DEFAULTS
};

/// Only one of the two requests can take effect, and the other member records updates again.
pub const LEAVE_BOTH: Model = Model {
    name: "leave-both",
    purpose: "the last two members, which both want to leave",
    scripts: &["u"],
    changes: Changes::of(&[Leave(0).at(0), Leave(1).at(1)]),
    expected_size: (3_327, 18),
    ..DEFAULTS
};

/// Each change makes the other command invalid.
pub const LEAVE_AND_JOIN: Model = Model {
    name: "leave-and-join",
    purpose: "a leave that competes with a join",
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::of(&[Leave(0).at(0), Join.at(1)]).with_gossip(&[]),
    trials: true,
    expected_size: (402, 17),
    ..DEFAULTS
};

/// Votes of the old epoch arrive in the new one.
pub const LEAVE_FORCED: Model = Model {
    name: "leave-forced",
    purpose: "a leave between two withdrawals at different members",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    service: ServiceKind::Bank("w"),
    changes: Changes::of(&[Leave(0).at(0)]).with_gossip(&[]),
    expected_size: (3_693, 21),
    ..DEFAULTS
};

/// The member that leaves can be the only one with a raised barrier.
pub const LEAVE_IMMEDIATE: Model = Model {
    name: "leave-immediate",
    purpose: "a member that leaves during an immediate update, with a deposit behind its barrier",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 0]),
    service: ServiceKind::Bank("id"),
    restarts: 1,
    changes: Changes::of(&[Leave(0).at(0)]).with_gossip(&[]),
    trials: true,
    expected_size: (1_396, 18),
    ..DEFAULTS
};

/// The others need the member that has left until a majority of them knows the new group.
pub const LEAVE_FOUR: Model = Model {
    name: "leave-four",
    purpose: "one of four members leaves and ends, while another one is lost",
    replicas: 4,
    scripts: &[],
    changes: Changes::of(&[Leave(0).at(0), Lose(1).at(2).after(1)])
        .with_gossip(&[])
        .with_early_end(),
    expected_size: (25_292, 30),
    ..DEFAULTS
};

/// The member that leaves has the only copy of a record of the member that is removed later. The renewal
/// makes the third member the leader.
pub const LEAVE_ONLY_COPY: Model = Model {
    name: "leave-only-copy",
    purpose: "a member that leaves with the only copy of a record of a lost member",
    replicas: 3,
    scripts: &["u"],
    replica_choice: ReplicaChoice::Home(&[0]),
    changes: Changes::of(&[Renew.at(2), Leave(1).at(1), Expel(0).at(2).after(1)])
        .with_gossip(&[(0, 1)])
        .with_prompt_votes(),
    trials: true,
    expected_size: (73, 8),
    ..DEFAULTS
};

/// The second update can depend on a lost one, and the query can have a lost number.
pub const REMOVE: Model = Model {
    name: "remove",
    purpose: "a running member that is removed as lost, while a session uses both members",
    scripts: &["uuq"],
    replica_choice: ReplicaChoice::Route(&[&[0, 1, 1]]),
    changes: Changes::of(&[Expel(0).at(1)]),
    expected_size: (27_616, 30),
    ..DEFAULTS
};

/// The gap takes the feed of the remaining member past a position that only the removed one has reached.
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
    changes: Changes::of(&[Lose(0).at(1)]).with_gossip(&[(0, 2), (2, 1)]),
    expected_size: (3_642, 26),
    ..DEFAULTS
};

/// A majority of the remaining members can lack the record.
pub const REMOVE_FOUR: Model = Model {
    name: "remove-four",
    purpose: "one of four members is removed, and its gossip to one other is late",
    replicas: 4,
    changes: Changes::of(&[Expel(0).at(1)])
        .with_gossip(&[(0, 3), (3, 1), (2, 1)])
        .with_prompt_votes(),
    expected_size: (258, 17),
    ..REMOVE_THREE
};

/// A fragment shows the new epoch, but not all records of the lost member.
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
    changes: Changes::of(&[Expel(0).at(1)]).with_prompt_votes(),
    pulls: false,
    relays: false,
    expected_size: (60_141, 25),
    ..DEFAULTS
};

/// The lost member has recorded a deposit without a barrier, and only the reader has it.
pub const REMOVE_IMMEDIATE: Model = Model {
    name: "remove-immediate",
    purpose: "an immediate update while the entry of a lost member is not closed",
    replicas: 3,
    has_reader: true,
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    service: ServiceKind::Bank("di"),
    changes: Changes::of(&[Expel(0).at(1)]).with_gossip(&[(0, 3), (1, 3)]).with_prompt_votes(),
    trials: true,
    expected_size: (1_892, 20),
    ..DEFAULTS
};

/// The reader can miss the first gap, which the second group record no longer names.
pub const REMOVE_TWICE: Model = Model {
    name: "remove-twice",
    purpose: "two of three members are removed one after the other, while a reader is away",
    replicas: 3,
    has_reader: true,
    scripts: &[],
    changes: Changes::of(&[Expel(0).at(2), Expel(1).at(2).after(1)])
        .with_gossip(&[(1, 2)])
        .with_prompt_votes(),
    trials: true,
    expected_size: (10, 5),
    ..DEFAULTS
};

/// The new replica has followed the lost member, and can hold one of its lost records.
pub const REPLACE: Model = Model {
    name: "replace",
    purpose: "a new replica that takes the entry of a removed member",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 2]),
    changes: Changes::of(&[Expel(0).at(1), Join.at(1).after(1)])
        .with_gossip(&[(0, 2), (1, 2)])
        .with_prompt_votes(),
    trials: true,
    expected_size: (3_961, 29),
    ..DEFAULTS
};

/// The session can depend on a lost update, and the lost member records further ones.
pub const RESTORE: Model = Model {
    name: "restore",
    purpose: "one of two members is restored, while a session uses both",
    changes: Changes::of(&[Restore(1).at(1)]),
    trials: true,
    expected_size: (2_205, 25),
    ..REMOVE
};

/// The lost members are a majority, and choose a group record of their own.
pub const RESTORE_SPLIT: Model = Model {
    name: "restore-split",
    purpose: "one of three members is restored, while the others renew their group",
    changes: Changes::of(&[Renew.at(0), Restore(2).at(2)]).with_gossip(&[(0, 2)]),
    expected_size: (4_861, 19),
    ..REMOVE_THREE
};

/// The lost member can choose the withdrawal with the vote of the survivor, which then decides it again.
pub const RESTORE_FORCED: Model = Model {
    name: "restore-forced",
    purpose: "one of two members is restored, during withdrawals at both",
    changes: Changes::of(&[Restore(1).at(1)]).with_gossip(&[(0, 1)]),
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
    changes: Changes::of(&[Restore(1).at(1), Join.at(1).after(1), Join.at(1).after(2)])
        .with_gossip(&[(1, 2)])
        .with_prompt_votes(),
    trials: true,
    expected_size: (994, 25),
    ..DEFAULTS
};

/// The renewal must leave the request to leave valid.
pub const LEAVE_RENEW: Model = Model {
    name: "leave-renew",
    purpose: "a leave that competes with a renewal",
    scripts: &[],
    changes: Changes::of(&[Leave(0).at(0), Renew.at(1)]).with_gossip(&[]),
    trials: true,
    expected_size: (81, 13),
    ..DEFAULTS
};

/// The leaving member can get the update after its request, so that it hands over no copy of it.
pub const LEAVE_HELD: Model = Model {
    name: "leave-held",
    purpose: "a reply waits for a second copy while a member leaves",
    ack_replicas: 2,
    changes: Changes::of(&[Leave(2).at(2)]).with_gossip(&[(0, 2), (2, 0)]),
    trials: true,
    expected_size: (2_867, 20),
    ..REMOVE_THREE
};

/// The new replica must not take the entry of the lost member before that is closed.
pub const REPLACE_EARLY: Model = Model {
    name: "replace-early",
    purpose: "a join while a member has not confirmed a removal",
    replicas: 3,
    scripts: &[],
    changes: Changes::of(&[Expel(0).at(1), Join.at(1).after(1)])
        .with_gossip(&[])
        .with_prompt_votes(),
    trials: true,
    expected_size: (3, 2),
    ..DEFAULTS
};

/// The lost member can have given the free entry to a further one.
pub const RESTORE_AFTER_LEAVE: Model = Model {
    name: "restore-after-leave",
    purpose: "a restore after a leave",
    replicas: 3,
    scripts: &[],
    changes: Changes::of(&[Leave(0).at(0), Restore(2).at(2).after(1)])
        .with_gossip(&[])
        .with_prompt_votes(),
    trials: true,
    expected_size: (3, 2),
    ..DEFAULTS
};

/// The survivor can have proposed to close the entry, and gives that proposal up.
pub const RESTORE_AFTER_REMOVE: Model = Model {
    name: "restore-after-remove",
    purpose: "a restore before or after the entry of a removed member is closed",
    replicas: 3,
    scripts: &[],
    changes: Changes::of(&[Expel(0).at(2), Restore(2).at(2).after(1)]).with_gossip(&[(1, 2)]),
    trials: true,
    expected_size: (198, 19),
    ..DEFAULTS
};
