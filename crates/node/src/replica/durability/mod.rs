//! Makes each change durable before any message that depends on it leaves, and keeps the stored data from
//! growing with age. The file formats are in [`storage`](crate::storage).

pub(crate) mod commit;
pub(crate) mod deferred;
pub(crate) mod journal;
pub(crate) mod outbox;
pub(crate) mod retention;
