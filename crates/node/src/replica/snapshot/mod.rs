//! Transfers a snapshot, the whole state of a replica, when gossip is not enough: to a new replica, to one
//! that was absent for too long or is damaged, and to a client that takes a backup.

pub(crate) mod activation;
pub(crate) mod damage;
pub(crate) mod installer;
pub(crate) mod sender;
