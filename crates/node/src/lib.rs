//! A replica and a client without sockets: they get bytes and the time, and return bytes and a deadline.
//! `chinwag-runtime` connects them to the network and to files, and the simulator to virtual ones.
//!
//! Start at [`replica::Host`] for a replica, and at [`client::Session`] for a client.

pub mod admin;
pub mod client;
pub mod config;
pub mod protocol;
pub mod replica;
#[cfg(feature = "seeded-bugs")]
pub mod seeded_bugs;
pub mod storage;
pub mod transport;
pub mod wire;
