//! The HTTP API of running replicas.

mod access;
mod common;
mod credentials;
mod embedded;
mod limits;
mod panics;
mod service;
mod store;
mod types;
mod watch;
