//! Models of ordered updates, which get their *position* in one total order by consensus.
//!
//! The service is a bank account. A deposit is causal. A withdrawal is *forced*: it is ordered relative to
//! the other ordered updates. A payment of interest is *immediate*: it is ordered relative to all updates.
//! For that, every member first raises a *barrier*, which makes its new causal updates wait for the immediate
//! one.
//!
//! A *view* is the term of one leader, so the leader changes in models with several, such as
//! `bank-leader-change`. [`Model`] explains the fields of a model, and the letters in its `scripts`.

use crate::{
    application::BankAction::{Deposit, Interest, Withdraw},
    model::{
        DEFAULTS, ExpectedVerdict, Links, Model, NetworkModel, ReplicaChoice, ServiceKind, Tier,
    },
};
use chinwag_proto::node::Limits;

/// A deposit and two withdrawals.
pub const BANK: Model = Model {
    name: "bank",
    purpose: "a bank account whose withdrawals have one order",
    scripts: &["uu", "u"],
    service: ServiceKind::Bank(&[Deposit, Withdraw, Withdraw]),
    pulls: false,
    relays: false,
    expected_size: (1_148_497, 35),
    ..DEFAULTS
};

/// A second leader completes a consensus round that the first one began.
pub const CRASH: Model = Model {
    name: "bank-crash",
    purpose: "the same with leaders that crash or do not answer",
    scripts: &["u", "u"],
    views: 2,
    crashes: &[1, 1],
    pulls: true,
    expected_size: (154_704, 25),
    ..BANK
};

/// With three replicas, a quorum need not include all of them.
pub const THREE_REPLICAS: Model = Model {
    name: "bank-3-replicas",
    purpose: "three replicas that exchange the ordered updates only, with two leaders",
    replicas: 3,
    scripts: &["u", "u"],
    links: Links::Only(&[]),
    views: 2,
    pulls: true,
    expected_size: (18_055, 24),
    ..BANK
};

/// Deposits before and after a payment of interest, which must find the same balance everywhere.
pub const INTEREST: Model = Model {
    name: "bank-interest",
    purpose: "interest, which has one place among all updates",
    scripts: &["u", "uu"],
    service: ServiceKind::Bank(&[Deposit, Interest, Deposit]),
    pulls: true,
    expected_size: (34_125, 29),
    ..BANK
};

/// The second leader completes a withdrawal that its client has already acknowledged.
pub const LEADER_CHANGE: Model = Model {
    name: "bank-leader-change",
    purpose: "a client withdraws and deposits at different replicas while the leader changes",
    scripts: &["uu", "u"],
    service: ServiceKind::Bank(&[Withdraw, Deposit, Withdraw]),
    replica_choice: ReplicaChoice::Route(&[&[0, 1], &[1]]),
    views: 2,
    eager: true,
    // The model is large, but takes only a few seconds.
    fixed_tier: Some(Tier::Default),
    pulls: false,
    relays: false,
    expected_size: (1_060_328, 37),
    ..DEFAULTS
};

/// The second leader hears of two different proposals.
pub const TWO_LEADERS: Model = Model {
    name: "bank-two-leaders",
    purpose: "three withdrawals at two leaders that reach only the third replica",
    scripts: &["ut1u", "wu"],
    service: ServiceKind::Bank(&[Withdraw]),
    replica_choice: ReplicaChoice::Home(&[0, 2]),
    broken_links: &[(0, 2), (2, 0)],
    eager: true,
    expected_size: (13_518, 40),
    ..THREE_REPLICAS
};

/// A proposal from before the crash arrives after it.
pub const LEADER_RESTART: Model = Model {
    name: "bank-leader-restart",
    purpose: "a leader that restarts between two withdrawals",
    scripts: &["u", "u"],
    service: ServiceKind::Bank(&[Withdraw]),
    replica_choice: ReplicaChoice::Home(&[0, 0]),
    crashes: &[1],
    relays: false,
    expected_size: (54_376, 28),
    ..DEFAULTS
};

/// The leader retransmits its messages, and can get the same request both from the client and from its peer.
pub const LOSS: Model = Model {
    name: "bank-loss",
    purpose: "a deposit and a retried withdrawal while messages are lost",
    scripts: &["uu"],
    replica_choice: ReplicaChoice::Home(&[0]),
    retries: 1,
    network: NetworkModel::Lossy,
    expected_size: (884_584, 34),
    ..BANK
};

/// The barrier must survive a crash.
pub const INTEREST_CRASH: Model = Model {
    name: "interest-crash",
    purpose: "interest and a deposit while a replica with a barrier crashes",
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[1, 0]),
    crashes: &[0, 1],
    relays: true,
    expected_size: (12_752, 31),
    ..INTEREST
};

/// Another replica finishes raising the barriers or completes the consensus round, although no client has
/// asked it.
pub const INTEREST_TAKEOVER: Model = Model {
    name: "interest-takeover",
    purpose: "a replica takes over a payment of interest from a silent leader",
    scripts: &["u"],
    service: ServiceKind::Bank(&[Interest]),
    replica_choice: ReplicaChoice::Home(&[0]),
    takeovers: true,
    views: 2,
    crashes: &[1],
    expected_size: (99_577, 40),
    ..DEFAULTS
};

/// All members must raise their barriers: a quorum is not enough.
pub const INTEREST_THREE_REPLICAS: Model = Model {
    name: "interest-3-replicas",
    purpose: "interest and a deposit at three replicas",
    replicas: 3,
    scripts: &["u", "u"],
    replica_choice: ReplicaChoice::Home(&[2, 0]),
    links: Links::Only(&[]),
    eager: true,
    expected_size: (1_537, 25),
    ..INTEREST
};

/// Causal, forced and immediate updates together. The barriers are raised twice.
pub const INTEREST_TWICE: Model = Model {
    name: "interest-twice",
    purpose: "a withdrawal between two payments of interest, and a deposit",
    scripts: &["uuu", "u"],
    service: ServiceKind::Bank(&[Interest, Withdraw, Interest, Deposit]),
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    eager: true,
    pulls: false,
    relays: false,
    expected_size: (268_364, 42),
    ..DEFAULTS
};

/// The retry reaches a replica that has the update, but does not know that its peer has it.
pub const INTEREST_RETRY: Model = Model {
    name: "interest-retry",
    purpose: "a payment of interest that its client retries at another replica",
    scripts: &["u"],
    service: ServiceKind::Bank(&[Interest]),
    replica_choice: ReplicaChoice::Home(&[0]),
    retries: 1,
    expected_size: (530, 20),
    ..DEFAULTS
};

/// Each of two leaders proposes its own withdrawal for the first position.
pub const COMPETING: Model = Model {
    name: "bank-competing",
    purpose: "two of three replicas try to lead at once, each with its own withdrawal",
    replicas: 3,
    scripts: &["u", "u"],
    service: ServiceKind::Bank(&[Withdraw]),
    replica_choice: ReplicaChoice::Home(&[0, 2]),
    links: Links::Only(&[]),
    eager: true,
    pulls: false,
    expected_size: (244_645, 31),
    ..DEFAULTS
};

/// The first leader can return with a higher view.
pub const COMPETING_VIEWS: Model = Model {
    name: "bank-competing-views",
    purpose: "the same with a second round of views, and two replicas that cannot reach each other",
    views: 2,
    broken_links: &[(0, 1), (1, 0)],
    expected_size: (575_819, 37),
    ..COMPETING
};

/// The third leader has accepted the first leader's proposal of two updates, and learns of the second
/// leader's proposal of one. It takes over only after the last fault, so its choice is checked by the
/// properties at the end of a run.
pub const THREE_LEADERS: Model = Model {
    name: "bank-three-leaders",
    purpose: "three leaders in turn, whose proposals have different lengths",
    scripts: &["u", "u", "u"],
    replica_choice: ReplicaChoice::Home(&[0, 0, 1]),
    broken_links: &[(1, 2), (2, 1)],
    takeovers: true,
    loses_forwards: true,
    expected_size: (381_030, 44),
    ..COMPETING
};

/// Two votes out of four are not a quorum.
pub const FOUR_REPLICAS: Model = Model {
    name: "bank-4-replicas",
    purpose: "two of four replicas try to lead at once, and cannot reach each other",
    replicas: 4,
    replica_choice: ReplicaChoice::Home(&[0, 3]),
    broken_links: &[(0, 3), (3, 0)],
    pulls: true,
    expected_size: (9_348, 36),
    ..COMPETING
};

/// The new leader has only the first update of a chosen proposal in its log.
pub const PARTIAL_BATCH: Model = Model {
    name: "bank-partial-batch",
    purpose: "a replica takes over while gossip brings the two withdrawals of a proposal one by one",
    scripts: &["u", "u"],
    service: ServiceKind::Bank(&[Withdraw]),
    replica_choice: ReplicaChoice::Home(&[0, 0]),
    links: Links::Only(&[(0, 1)]),
    limits: Limits { gossip_records: 1, answer_records: 1, ..Limits::STANDARD },
    takeovers: true,
    views: 2,
    eager: true,
    expected_size: (11_648, 29),
    ..DEFAULTS
};

/// The leader stops before, during or after a consensus round.
pub const OUTAGE: Model = Model {
    name: "bank-outage",
    purpose: "a deposit and two withdrawals while the first leader stops forever",
    replicas: 3,
    scripts: &["uuu"],
    service: ServiceKind::Bank(&[Withdraw, Deposit, Withdraw]),
    replica_choice: ReplicaChoice::Home(&[0]),
    outage: &[0],
    late_gossip: true,
    expected_size: (19_676, 26),
    ..DEFAULTS
};

/// The remaining replicas must fill the position for which they have raised their barriers, or the deposit
/// would wait forever.
pub const INTEREST_OUTAGE: Model = Model {
    name: "interest-outage",
    purpose: "interest and a deposit while the leader stops forever",
    scripts: &["u", "u"],
    service: ServiceKind::Bank(&[Interest, Deposit]),
    replica_choice: ReplicaChoice::Home(&[0, 1]),
    expected_size: (994, 20),
    ..OUTAGE
};

/// The timer of the leader can fire before a barrier is raised.
pub const INTEREST_DECLINED: Model = Model {
    name: "interest-declined",
    purpose: "two payments of interest that the leader declines, because messages are lost",
    scripts: &["u", "u"],
    service: ServiceKind::Bank(&[Interest]),
    replica_choice: ReplicaChoice::Home(&[0, 0]),
    network: NetworkModel::Lossy,
    limits: Limits { barrier_tries: 2, ..Limits::STANDARD },
    late_gossip: true,
    expected_size: (93_818, 23),
    ..DEFAULTS
};

/// The proposal that declines the first payment must leave out the second one.
pub const INTEREST_BLOCKED: Model = Model {
    name: "interest-blocked",
    purpose: "the leader declines interest, while a second payment waits for a deposit",
    scripts: &["u", "uu"],
    service: ServiceKind::Bank(&[Interest, Deposit, Interest]),
    replica_choice: ReplicaChoice::Route(&[&[0], &[1, 0]]),
    limits: Limits { barrier_tries: 1, ..Limits::STANDARD },
    eager: true,
    pulls: false,
    relays: false,
    expected_size: (78_773, 31),
    ..DEFAULTS
};

/// The first leader learns from gossip that another update has taken the position for which it is raising
/// barriers.
pub const INTEREST_OVERTAKEN: Model = Model {
    name: "interest-overtaken",
    purpose: "a second leader orders a withdrawal while the first one prepares interest",
    service: ServiceKind::Bank(&[Interest, Withdraw]),
    links: Links::Only(&[(2, 0)]),
    late_gossip: true,
    expected_size: (284_946, 36),
    ..COMPETING
};

/// Forced and immediate requests wait at the same leader.
pub const INTEREST_BATCH: Model = Model {
    name: "interest-batch",
    purpose: "two withdrawals and interest that wait for the same proposal",
    scripts: &["u", "u", "u"],
    service: ServiceKind::Bank(&[Withdraw, Withdraw, Interest]),
    replica_choice: ReplicaChoice::Home(&[0, 0, 0]),
    late_gossip: true,
    eager: true,
    expected_size: (1_024, 20),
    ..DEFAULTS
};

/// The counterexample of the tutorial.
pub const NAIVE_BANK: Model = Model {
    name: "bank-naive",
    purpose: "a bank account with causal withdrawals: an unsuitable service",
    scripts: &["ut1u", "wu"],
    service: ServiceKind::NaiveBank,
    expected: ExpectedVerdict::Violated("replicas with equal updates give equal answers"),
    expected_size: (75_475, 29),
    ..DEFAULTS
};
