//! The protocol as pure decisions: no clock, socket, thread, randomness or hash order in it.
//!
//! The five phases of a request in the published description, and their code:
//!
//! | phase | here |
//! |---|---|
//! | request | [`FrontEnd::on_request`]: sends an update or query with all that the client has seen |
//! | response | [`ReplicaManager::on_update`] answers as soon as the update is logged |
//! | coordination | `Replica::execute`: an update waits for dependencies; [`ReplicaManager::on_query`] |
//! | execution | `Replica::run`, in causal order, once for each identifier |
//! | agreement | [`ReplicaManager::on_gossip`] and its timer, [`ReplicaManager::on_pull`] |
//!
//! Read [`rules`] first: every decision by name. Then `replica_manager/`, from `mod.rs` downwards.

mod effects;
mod feed;
mod front_end;
mod group;
mod limits;
mod message;
mod node;
mod panics;
mod pending;
mod phase;
mod record;
mod replica;
mod replica_manager;
mod request_id;
pub mod rules;
mod sequencer;
mod service;
mod timestamp;

pub use effects::*;
pub use feed::*;
pub use front_end::*;
pub use group::*;
pub use limits::*;
pub use message::*;
pub use node::*;
#[cfg(feature = "runtime")]
pub(crate) use panics::panic_message;
#[doc(hidden)]
pub use panics::validate;
pub use panics::{Interruption, PANIC_TEXT_MAX, ServicePanic};
pub use phase::*;
pub use record::*;
pub use replica::*;
pub use replica_manager::*;
pub use request_id::*;
pub use rules::Rules;
pub use sequencer::*;
pub use service::*;
pub use timestamp::*;
