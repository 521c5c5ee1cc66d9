//! The life of a replica in its cluster: its startup, requests to add and remove members, and its clean stop.
//! `chinwag_proto::membership` makes the decisions, and these files add timeouts and retries.

pub(crate) mod commands;
pub(crate) mod handover;
pub(crate) mod reconfiguration;
pub(crate) mod startup;
