//! Tests the HTTP API against running replicas.

mod access;
mod browsers;
pub(super) mod common;
mod conditions;
mod credentials;
mod disconnects;
mod embedded;
mod first_tries;
mod limits;
mod monitoring;
mod panics;
mod rights;
mod service;
mod store;
mod types;
mod values;
mod versions;
mod watch;
mod watch_memory;
