//! A small explicit-state model checker for systems of communicating nodes. It knows nothing about chinwag's
//! protocol.
//!
//! A [`System`] defines how each node behaves. [`Tables`] interns every distinct node state and message as a
//! small integer id, and memoises each *local step*: one call of a node's handler. A global state then
//! consists of a few integers. There are two ways to explore the global states:
//!
//! - [`search`]: a parallel breadth-first search. It counts states, checks safety properties, and can also
//!   check liveness ([`Options::liveness`]).
//! - [`InternedModel`]: a `stateright::Model`, for stateright's own checkers, and for taking single steps.
//!
//! | task | function |
//! |---|---|
//! | explored states and findings | [`search`] and its [`Report`] |
//! | shortest way to a violation or a witness | [`shortest`] and its [`Trace`] |
//! | effects of given actions | [`replay`], [`replay_to`] |
//! | check of `is_dead` | [`check_dead`] |
//!
//! A global state is identified by a 64-bit fingerprint, the sum of the fingerprints of its node states and
//! messages. Ids depend on thread scheduling but fingerprints do not, so counts, depths and verdicts are the
//! same for any number of threads.
//!
//! # Terms
//!
//! A *witness* is a property that must hold in at least one state. It shows that a model really reaches an
//! interesting situation.
//!
//! The *fair continuation* of a state is the deterministic run that follows if no more faults occur: all
//! messages are delivered, and the nodes take their [fair](System::fair) steps. Liveness means that this run
//! terminates, in a state that passes [`System::check_final`].
//!
//! Two reductions shrink the state space. A *dead* message can never have an effect again, so it is removed
//! from the network. An *eager* message is delivered immediately, instead of being interleaved with all other
//! steps.
//!
//! # Files
//!
//! - Input: `system.rs` (the trait) and `options.rs`.
//! - States and steps: `tables.rs`, `arena.rs`, `packed.rs`, `stepper.rs` and `local_transitions.rs`.
//! - The search: `search.rs`, `worker.rs`, `frontier.rs`, `visited.rs`, `budget.rs` and `liveness.rs`.
//! - Results: `report.rs`, `shortest.rs`, `replay.rs`, `trace.rs` and `show.rs`.
//! - Cross-checks: `dead_messages.rs` and `stateright_model.rs`.
//!
//! Chinwag's own models and properties are in `models/large/catalogue`.

mod arena;
mod budget;
mod dead_messages;
mod frontier;
mod liveness;
mod local_transitions;
mod options;
mod packed;
mod replay;
mod report;
mod search;
mod shortest;
mod show;
mod stateright_model;
mod stepper;
mod system;
mod tables;
mod trace;
mod visited;
mod worker;

pub use dead_messages::{DeadMessageCounts, DeadMessageError, DeadReason, check_dead};
pub use liveness::FAIR_STEPS_MAX;
pub use local_transitions::{LocalTransition, Trigger};
pub use options::{ModelOptions, Network, Options};
pub use replay::{replay, replay_to};
pub use report::{Finding, Progress, Report, SearchEnd, resident_bytes};
pub use search::search;
pub use shortest::shortest;
pub use stateright_model::{
    EvaluatedModel, InternedAction, InternedModel, InternedState, stateright_properties,
};
pub use system::{
    Envelope, Evaluation, Expectation, NODES_MAX, PropertyInfo, Receivers, System, TERMINATION,
    Transition,
};
pub use tables::Tables;
pub use trace::{Action, PathStep, ReplayError, Stage, SystemState, Target, Trace};
