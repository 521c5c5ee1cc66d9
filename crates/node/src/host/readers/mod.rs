//! The two ends of the exchange with readers. `src/readers.rs` decides which records a reader gets.
//!
//! | Part | Runs at | Owns |
//! |---|---|---|
//! | [`Readers`] | a member | the held polls, and the latest records |
//! | [`Following`] | a reader | the choice of a member, its poll, and the answers that wait for a snapshot |
//! | [`Joining`] | a reader | its request to become a member |

mod following;
mod joining;
mod serving;
mod spool;

pub(super) use following::Following;
pub use following::{PROBE_MEMBERS_INTERVAL, SOURCE_TIMEOUT};
pub(super) use joining::Joining;
pub use joining::{Applicant, PROBE_TIMEOUT};
pub(super) use serving::Readers;
pub use serving::{READER_POLL_HELD_FOR, READERS_MAX, RECENT_BYTES_MAX};
