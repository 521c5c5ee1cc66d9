//! The HTTP API of a cluster, for programs in any language. `docs/http.md` describes it for users.
//!
//! The server is a client of its cluster: each request borrows a session of `sessions`, and any replica can
//! answer it. So the API of a replica and that of a gateway are the same program.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod access;
mod api;
mod bodies;
mod connections;
mod credentials;
mod data_page;
mod description;
mod idempotency;
mod listener;
mod middleware;
pub mod pages;
mod preconditions;
mod problem;
mod quota;
mod readiness;
mod routes;
mod session_tokens;
mod sessions;
mod store;
mod strict;
mod versions;
mod watch;

pub use access::Tokens;
pub use api::Api;
#[doc(hidden)]
pub use bodies::PrefixEvent;
pub use credentials::Settings;
pub use listener::Listening;

#[cfg(test)]
mod tests;
