//! The models with ordered updates.

use crate::model::{Expected, Links, Model, PLAIN, Serves};

/// A deposit and two withdrawals.
pub const BANK: Model = Model {
    name: "bank",
    purpose: "a bank account whose withdrawals have one order",
    scripts: &["uu", "u"],
    serves: Serves::Bank,
    pinned: (1_148_497, 35),
    ..PLAIN
};

/// A second leader completes a vote that the first one began.
pub const CRASH: Model = Model {
    name: "bank-crash",
    purpose: "the same with leaders that crash or do not answer",
    scripts: &["u", "u"],
    views: 2,
    crashes: &[1, 1],
    pinned: (154_704, 25),
    ..BANK
};

/// With a majority that is not all.
pub const THREE: Model = Model {
    name: "bank-three",
    purpose: "three replicas that exchange the ordered updates only, with two leaders",
    updatable: 3,
    scripts: &["u", "u"],
    links: Links::Only(&[]),
    views: 2,
    pinned: (18_055, 24),
    ..BANK
};

/// Deposits before and after a payment of interest, which must find the same balance everywhere.
pub const INTEREST: Model = Model {
    name: "bank-interest",
    purpose: "interest, which has one place among all updates",
    scripts: &["u", "uu"],
    serves: Serves::Interest,
    pinned: (34_125, 29),
    ..BANK
};

/// The counterexample of the tutorial.
pub const NAIVE_BANK: Model = Model {
    name: "bank-naive",
    purpose: "a bank account with causal withdrawals: an unsuitable service",
    scripts: &["ut1u", "wu"],
    serves: Serves::NaiveBank,
    expected: Expected::Refuted("replicas with equal updates give equal answers"),
    pinned: (11_703, 22),
    ..PLAIN
};
