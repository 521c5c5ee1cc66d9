//! The HTTP API of running replicas.

mod access;
mod common;
mod service;
mod store;
mod watch;
