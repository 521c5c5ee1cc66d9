//! A replica and a client without sockets: they get bytes and the time, and return bytes and a deadline.
//! `chinwag-runtime` connects them to the network and to files, and the simulator to virtual ones.
//!
//! This crate has no stable interface. In an application, use the crate `chinwag` instead.
//!
//! Start at [`replica::Host`] for a replica, and at [`client::Session`] for a client.
//!
//! - [`replica`] and [`client`] add timers, retries and limits to the protocol of `chinwag-proto`.
//! - [`wire`] has the format of messages, and [`storage`] has the formats of files.
//! - [`transport`] is the interface to the network and the clock.
//! - [`config`] reads the config file, and has the defaults of its settings.
//! - [`admin`] has the logic of the operator's commands.
//! - [`protocol`] has aliases for the protocol's generic types.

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
