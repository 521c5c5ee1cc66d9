//! The gossip architecture, as the textbook describes it (Coulouris et al., *Distributed Systems*, §18.4.1).
//!
//! This is the code that the model checker explores and that servers run. The rest of the crate adds limits,
//! consensus for totally ordered updates, and reconfiguration. You can read this folder without them.
//!
//! The aim is a highly available service. Its data are replicated close to the clients, and one reachable
//! replica is enough for a client to work, unless it lacks an update that a query must reflect. A
//! [`Service`](crate::service::Service) defines the data, their operations, and the order that each update
//! needs.
//!
//! A client makes its requests through a *front end*. A request is a *query*, which only reads, or an
//! *update*, which only writes. The front end sends it to any one *replica manager*. Replica managers pass
//! their updates to each other later, in *gossip* messages. Even while they cannot reach each other:
//!
//! 1. **Each client gets a consistent service.** An answer reflects all updates that the client has seen,
//!    whichever replica manager gives it.
//! 2. **Replicas converge.** In the end, each one applies every update, in causal order. Until then, a client
//!    can read stale data.
//!
//! Both rest on vector [timestamps](Timestamp), with one entry for each replica manager. `a <= b` compares
//! them entry by entry, and `a.merge(&b)` takes the maximum of each entry. A timestamp `b` stands for the
//! updates whose timestamps are `<= b`. Only the replica timestamp counts log records without gaps.
//!
//! # What is where
//!
//! **The textbook's algorithm** is in five files. Read them in this order: `replica_manager.rs`,
//! `replica.rs`, `gossip.rs`, `garbage_collection.rs` and `front_end.rs`. Outside this folder, the two
//! `handle` functions in `node/mod.rs` pass each message to its handler, so go there when you add a message.
//!
//! **The other files are supporting types**, which you can look up when you meet them. They also serve
//! features that are outside this algorithm, such as storage on disk and reconfiguration.
//!
//! | Supporting file | Subject |
//! |---|---|
//! | `timestamp.rs` | vector timestamps |
//! | `record.rs`, `request_id.rs` | updates, log records, and their identifiers |
//! | `update_log.rs`, `pending.rs` | the update log, and its index of the records that are not applied yet |
//! | `executed.rs` | the executed operation table, which detects duplicates |
//! | `value.rs` | the service's data, and the handling of the service's panics |
//! | `label.rs` | the deduplication period and the time that a client attaches to an update |
//! | `pacing.rs` | how much of a long log one step sends or discards |
//!
//! # The five phases of a request
//!
//! | Phase | What happens | File | Function |
//! |---|---|---|---|
//! | 1. request | sent with the client's timestamp | `front_end.rs` | `on_request` |
//! | | an update gets its response once it is logged | `replica_manager.rs` | `on_update` |
//! | 2. coordination | an update waits until it is stable | `replica.rs` | `apply_stable` |
//! | | a query waits for the same condition | `replica_manager.rs` | `on_query` |
//! | 3. execution | the operation is applied, once | `replica.rs` | `execute` |
//! | 4. query response | sent with the value timestamp | `replica_manager.rs` | `answer` |
//! | 5. agreement | logs are exchanged | `gossip.rs` | `on_gossip` |
//! | | what all replicas have is discarded | `garbage_collection.rs` | `collect` |
//!
//! # Messages
//!
//! | Textbook | Type | Fields |
//! |---|---|---|
//! | update `u` | [`Update`] | `op`; `prev`, all that the client has seen; a unique `id` |
//! | query `q` | [`Message::Query`](crate::Message::Query) | `query`, `prev`, `id` |
//! | log record | [`LogRecord`] | `origin`, the `i` that accepted it; `ts`; `update` |
//! | gossip `m` | [`Gossip`](crate::Gossip) | `log`; `ts`, the replica timestamp of the sender |
//!
//! A handler gets the constants (`self`), the variables and one input. It writes its outgoing messages and
//! its changes for the disk to [`Effects`](crate::Effects), and uses no clock, socket or thread. Those belong
//! to the *runtime*, the code that calls the handlers: it fires the timers periodically, and picks a replica
//! manager that responds quickly.
//!
//! The network may lose, duplicate and reorder messages, and a replica manager may crash between any two
//! steps. The textbook does not say how to handle these faults. Comments that begin with "Differs from the
//! textbook" explain what we had to add.
//!
//! # Cost, and unsuitable uses
//!
//! With R replica managers and G updates in each gossip message, an update costs 2 + (R - 1)/G messages: the
//! request, the response, and its share of the gossip. Acknowledgements, pulls and retries come on top of
//! that if no other gossip does their work. A larger G ([`ReplicaManager::batch`]) saves messages,
//! and updates spread more slowly. If most requests are queries, add read-only replicas. They run the same
//! handlers, but get updates only by gossip ([`is_read_only`](crate::node::ReplicaNode::is_read_only)). A
//! server's *read replicas* go further, because nobody keeps records for them
//! (`membership/read_replicas.rs`).
//!
//! Concurrent updates are applied in any order, and after any delay. So this protocol alone suits neither a
//! bank account, which two withdrawals could overdraw, nor data that must be current, as in a conference.

mod executed;
mod front_end;
mod garbage_collection;
mod gossip;
mod label;
mod pacing;
mod pending;
mod record;
mod replica;
mod replica_manager;
mod request_id;
mod timestamp;
mod update_log;
mod value;

pub use executed::ExecutedOperations;
pub use front_end::{Cancel, FrontEnd, FrontEndState, InFlight, Routing};
pub use label::UpdateLabel;
pub(crate) use pacing::take_round_robin;
pub use pacing::{GossipWindow, Pacing};
pub use record::{LogRecord, ProcessedRecord, Update};
pub(crate) use record::{records_cmp, update_cmp};
pub use replica::Replica;
pub use replica_manager::{Peers, ReplicaManager, VolatileState, WaitingQuery};
pub use request_id::{ClientId, RecordKey, RequestId, Serial};
pub use timestamp::{ReplicaId, Timestamp};
pub use update_log::{GAPS_MAX, UpdateLog};
pub use value::Value;
