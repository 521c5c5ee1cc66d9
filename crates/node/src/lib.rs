//! A replica and a client without sockets: they get bytes and the time, and return bytes and a deadline.
//! `chinwag-runtime` connects them to the network and to files, and the simulator to virtual ones.
//!
//! Start at [`host::Host`] for a replica, and at [`session::Session`] for a client.

pub mod config;
pub mod host;
pub mod lease;
pub mod operator;
pub mod pool;
pub mod protocol;
#[cfg(feature = "mutants")]
pub mod seeded;
pub mod session;
pub mod storage;
pub mod transport;
pub mod wire;
