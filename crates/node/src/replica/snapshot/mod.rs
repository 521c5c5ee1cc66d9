//! Transfers a snapshot, the whole state of a replica, when gossip is not enough: to a new replica, to one
//! that was absent for too long or is damaged, and to a client that takes a backup.
//!
//! - `sender.rs` serves the chunks of a snapshot.
//! - `installer/` decides when to fetch a snapshot, downloads it and makes it durable.
//! - `activation.rs` then brings the other parts of the host up to date.
//! - `damage.rs` keeps a replica with corrupt data alive until a snapshot repairs it.
//!
//! The chunk sizes and the timeouts of a transfer are in `wire/chunks.rs`, and the format of the bytes is in
//! `storage/snapshot_format.rs`.

pub(crate) mod activation;
pub(crate) mod damage;
pub(crate) mod installer;
pub(crate) mod sender;
