//! Both ends of the exchange between members and read replicas. `src/membership/read_replicas.rs` decides
//! which records a read replica gets.
//!
//! A *read replica* answers queries, but accepts no updates and takes no part in consensus. It stays up to
//! date by polling a member.
//!
//! - [`ReadReplicas`] runs at a member. It holds the polls and retains the latest records.
//! - [`Following`] runs at a read replica. It chooses a member and polls it.
//! - [`Joining`] runs at a read replica that wants to become a member.
//!
//! These are in `serving.rs`, `following.rs` and `joining.rs`. `routing.rs` passes the packets to them, and
//! `spool.rs` queues the records that arrive while a read replica downloads a snapshot.

mod following;
mod joining;
pub(crate) mod routing;
mod serving;
mod spool;

pub(super) use following::Following;
pub use following::{PROBE_MEMBERS_INTERVAL, SOURCE_TIMEOUT};
pub(super) use joining::Joining;
pub use joining::{Applicant, PROBE_TIMEOUT};
pub(super) use serving::ReadReplicas;
pub use serving::{READ_REPLICA_POLL_HELD_FOR, READ_REPLICAS_MAX, RECENT_BYTES_MAX};
