//! The corner cases of gossip (`docs/learn/corner-cases.md`), and the required behaviour in each of them.
//!
//! A case that a model covers needs no test here. The page names the model or the test for each case.
//!
//! Other tests cover the order of execution (`tests/lecture_note/vectors.rs`), the order of timestamps
//! (`tests/random/timestamps.rs`) and ordered updates (`tools/simulator/tests/ordered.rs`). Races within a
//! replica and updates that read cannot occur, because a handler is one step and an update returns nothing.
//! `assert_converged` checks that idle replicas are equal.

mod absences;
mod duplicates;
mod front_end;
mod gaps;
mod garbage_collection;
mod gossip;
mod host_helpers;
mod identifiers;
mod largest;
mod limits;
mod messages;
mod pacing;
mod panics;
mod reconfiguration;
mod restoring;
mod snapshots;
mod subscribers;
mod takeover;
mod timeouts;
