//! The corner cases of gossip (`docs/corner-cases.md`), and the required behaviour in each of them.
//!
//! Some cases are elsewhere. C9 and the master interleaving with C1, C2, C3 and C3b are in
//! `tests/seed/vectors.rs`, and C3c is in `tests/timestamps.rs`. C4, C25 and C27 cannot occur, because a
//! handler is one step, and an update returns nothing and cannot fail. C26 is about acknowledgements in the
//! form of log records. Chinwag has none, so the two timestamps are equal when all gossip has been processed
//! (`Cluster::assert_converged`). C22 is in `simulator/tests/votes.rs`.

#[path = "protocol/collection.rs"]
mod collection; // C11, C13, C14, C23
#[path = "protocol/duplicates.rs"]
mod duplicates; // C10, C12, C16, C17 to C21, C24
#[path = "protocol/gossip.rs"]
mod gossip; // C4b to C8, C15, C28, pulls
#[path = "protocol/leading.rs"]
mod leading;
#[path = "protocol/limits.rs"]
mod limits; // C14, and messages that must not be sent
#[path = "protocol/messages.rs"]
mod messages; // fragments, sorting, nodes
#[path = "protocol/replacing.rs"]
mod replacing; // C17, C18
#[path = "protocol/restoring.rs"]
mod restoring; // C18
#[path = "protocol/subscribers.rs"]
mod subscribers; // the model of subscriptions
