//! The life of a replica in its cluster: its startup, requests to add and remove members, and its clean stop.
//! `chinwag_proto::membership` makes the decisions, and these files add timeouts and retries.
//!
//! - `startup/` holds updates back until the peers have had time to report that this replica has lost state.
//! - `reconfiguration.rs` takes the operator's requests, and adopts each new configuration.
//! - `commands.rs` checks these requests, and makes a member's own: to leave, or to change its address.
//! - `handover.rs` passes the last records to the peers before a graceful shutdown.
//!
//! The side of a joining replica is in `replica/read_replicas/joining.rs`.

pub(crate) mod commands;
pub(crate) mod handover;
pub(crate) mod reconfiguration;
pub(crate) mod startup;
