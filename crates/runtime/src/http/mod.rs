//! The HTTP API of a cluster, for programs in any language. `docs/use/http.md` describes it for users.
//!
//! The server is a client of its cluster: each request borrows a session from a pool, and any replica can
//! answer it. So the same code runs inside a replica and in a *gateway*, a process that serves the API but
//! holds no data. Only a member's API first tries whether its own replica can answer at once.
//!
//! There are two kinds of token. An *access token* authenticates a client, and a *session token* records the
//! updates that the client has seen.
//!
//! - Startup and connections: `api.rs`, `listener.rs`, `connections.rs`, `repoll.rs`, `socket_owner.rs`.
//! - Authentication and limits: `middleware.rs`, `access.rs`, `credentials.rs`, `cors.rs`, `quota.rs`.
//! - Handlers: `router.rs`, `routes.rs`, `store.rs`, `first_try.rs`, `watch/`.
//! - Health: `readiness.rs`, `local_replica.rs`.
//! - Sessions: `sessions.rs` (the pool), `session_tokens.rs`, `cookies.rs`, `unreachable.rs`.
//! - Request headers: `idempotency.rs`, `preconditions.rs`, `versions.rs`, `strict.rs`.
//! - JSON: `direct_json.rs` (requests), `typed_json.rs`.
//! - Responses: `bodies.rs`, `problem.rs` (errors), `description.rs` (OpenAPI).
//! - Web pages: `pages.rs` (monitoring), `data_page/` (the key browser).

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod access;
mod api;
mod bodies;
mod connections;
mod cookies;
mod cors;
mod credentials;
mod data_page;
mod description;
mod direct_json;
mod first_try;
mod idempotency;
mod listener;
mod local_replica;
mod middleware;
pub mod pages;
mod preconditions;
mod problem;
mod quota;
mod readiness;
mod repoll;
mod router;
mod routes;
mod session_tokens;
mod sessions;
#[cfg(target_os = "linux")]
mod socket_owner;
mod store;
mod strict;
mod typed_json;
mod unreachable;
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
