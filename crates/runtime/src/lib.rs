//! Runs replicas and clients with QUIC, files and threads. `chinwag-node` makes their decisions.
//!
//! This crate has no stable interface. In an application, use the crate `chinwag` instead.
//!
//! Start at [`server::Server`] for a replica, and at [`client::Client`] for a client.
//!
//! - `server` starts a replica and runs its event loop.
//! - `client` has the async and blocking clients, and leases.
//! - `http` serves the HTTP API and the monitoring endpoints.
//! - `quic` carries all messages of replicas and clients, and authenticates connections.
//! - `tls` has the key rings and certificates.
//! - `net` has sockets, DNS lookups and the system clock.
//! - `disk` has data directories, backup files and the storage engine.
//! - `settings` fetches a cluster's settings from a running replica.
//! - `telemetry` has metrics, logs and health checks.
//! - `shell` quotes the commands that messages recommend.

pub mod client;
pub mod disk;
#[cfg(feature = "http")]
pub mod http;
pub mod net;
pub mod quic;
pub mod server;
pub mod settings;
pub mod shell;
pub mod telemetry;
pub mod tls;
