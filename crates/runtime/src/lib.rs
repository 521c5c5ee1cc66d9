//! Runs replicas and clients with QUIC, files and threads. `chinwag-node` makes their decisions.
//!
//! Start at [`server::Server`] for a replica, and at [`client::Client`] for a client.

pub mod client;
pub mod disk;
#[cfg(feature = "http")]
pub mod http;
pub mod net;
pub mod quic;
pub mod server;
pub mod settings;
pub mod telemetry;
pub mod tls;
