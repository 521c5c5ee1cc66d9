//! The HTTP API of a cluster, for programs in any language. `docs/http.md` describes it for users.
//!
//! The server is a client of its cluster: each request borrows a session of `sessions`, and any replica can
//! answer it. So the API of a replica and that of a gateway are the same program.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

pub mod page_server;

mod access;
mod admission;
mod budget;
mod connections;
mod credentials;
mod idempotency;
mod json;
mod page;
mod problem;
mod routes;
mod seen;
mod server;
mod sessions;
mod socket;
mod strict;
mod watch;

pub use credentials::Settings;
pub use server::{CONNECTIONS_MAX, HANDSHAKE_TIMEOUT, HEAD_TIMEOUT, serve};
pub use sessions::{ANSWER_TIMEOUT, SESSIONS_MAX};

// All tests of this package are one program, because each program compiles the generic code again.
#[cfg(test)]
extern crate self as chinwag_api;
#[cfg(test)]
mod tests;
