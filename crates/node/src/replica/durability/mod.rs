//! Makes each change durable before any message that depends on it leaves, and keeps the stored data from
//! growing with age. The file formats are in [`storage`](crate::storage).
//!
//! - `commit.rs` syncs the journal, and only then releases the replies and other messages.
//! - `journal.rs` writes the changes, reserves disk space and schedules checkpoints.
//! - `sync_times.rs` finds out whether the disk is slow.
//! - `outbox.rs` holds the messages until the commit, and encodes them.
//! - `deferred.rs` queues incoming updates while checkpoints cannot keep up.
//! - `retention.rs` schedules the garbage collection of the log and the executed operation table.

pub(crate) mod commit;
pub(crate) mod deferred;
pub(crate) mod journal;
pub(crate) mod outbox;
pub(crate) mod retention;
pub(crate) mod sync_times;
