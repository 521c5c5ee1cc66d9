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

mod migration;
mod model;

pub use migration::MigrateFrom;
use pending::Pending;

mod effects;
mod feed;
mod front_end;
mod limits;
mod membership;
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

pub use effects::{Destination, Effects, Event, Sender, Timer};
pub use feed::{Feed, Unseen};
pub use front_end::{Cancel, FrontEnd, FrontEndState, InFlight, Routing};
pub use limits::{
    GOSSIP_ANSWER_MAX, GOSSIP_LOG_MAX, Limits, PENDING_UPDATES_MAX, WAITING_QUERIES_MAX,
};
pub use membership::{Membership, REPLACEABLE_MAX};
pub use message::{Gossip, Message, Refusal, Watermarks};
pub use model::model;
pub use node::{Input, Node, NodeState};
pub(crate) use panics::panic_message;
#[doc(hidden)]
pub use panics::validate;
pub use panics::{Interruption, PANIC_TEXT_MAX, ServicePanic};
pub use phase::{Barrier, OrderedRequest, Phase, Sequencer};
pub use record::{LogRecord, ProcessedRecord, RecordKey, Update};
pub use replica::{Change, ClusterSecret, RESTORES_MAX, Replica, Restore};
pub use replica_manager::{ManagerState, ReplicaManager, WaitingQuery};
pub use request_id::{ClientId, RequestId, Serial};
pub use rules::Rules;
pub use sequencer::{
    BARRIER_TRIES_MAX, Ballot, ORDERED_BATCH_BYTES_MAX, ORDERED_BATCH_MAX, Proposal, Sequencing,
    View, Votes,
};
pub(crate) use service::reason_to_decline;
pub use service::{
    AppliedUpdate, Datum, Encoding, Hashable, Migrations, Model, Order, Request, Service,
    ServiceTypes,
};
pub use timestamp::{ReplicaId, Timestamp};
