//! A small explicit-state engine for systems of communicating nodes; it knows nothing of the protocol.
//!
//! A [`System`] defines the behaviour of one node. [`Tables`] numbers every distinct node state and
//! message, and computes each local step once. A state of the whole system is then a few integers. Two
//! engines use the same tables:
//!
//! - [`search`]: a parallel breadth-first search, level by level, over packed states. It checks the
//!   properties, counts, and can check that every fair continuation ends well ([`Options::liveness`]).
//! - [`Interned`]: a `stateright::Model`, for stateright's own checkers and its explorer.
//!
//! | task | function |
//! |---|---|
//! | explored states and findings | [`search`] and its [`Report`] |
//! | shortest way to a violation or a witness | [`shortest`] and its [`Trace`] |
//! | effects of given actions | [`replay`], [`replay_to`] |
//! | check of `is_dead` | [`check_dead`] |
//!
//! The identity of a state is a 64-bit fingerprint: the sum of the mixed fingerprints of its parts. It does
//! not depend on numbers, so counts, depths and verdicts do not depend on the number of threads.

mod arena;
mod budget;
mod cursor;
mod dead_messages;
mod fair;
mod interned;
mod level;
mod local_transitions;
mod options;
mod packed;
mod replay;
mod report;
mod search;
mod shortest;
mod show;
mod system;
mod tables;
mod trace;
mod visited;
mod worker;

pub use dead_messages::{Checked, DeadMessageError, DeadReason, check_dead};
pub use fair::FAIR_STEPS_MAX;
pub use interned::{Interned, InternedState, Judge, Move, stateright_properties};
pub use local_transitions::{LocalTransition, Trigger};
pub use options::{ModelOptions, Network, Options};
pub use replay::{replay, replay_to};
pub use report::{End, Finding, Progress, Report, resident_bytes};
pub use search::search;
pub use shortest::shortest;
pub use system::{
    Envelope, Evaluation, Expectation, NODES_MAX, PropertyInfo, Receivers, System, TERMINATION,
    Transition,
};
pub use tables::Tables;
pub use trace::{Action, PathStep, ReplayError, Snapshot, Stage, Target, Trace};
