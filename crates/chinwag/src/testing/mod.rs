//! Tools for testing your service and the application that uses it.
//!
//! | Task | Start at | Feature |
//! |---|---|---|
//! | list operations, queries and properties | [`Samples`], in `Service::samples` | |
//! | find bugs in a service in `cargo test` | `Check` | `testing` |
//! | test an application with partitions and crashes | `Cluster` | `testing` |
//! | run the protocol as stateright actors | `actor` | `checker` |
//!
//! `Cluster` is defined in `cluster.rs`. `world.rs` simulates its replicas, and `network.rs` advances its
//! virtual time. `Check` comes from the crate `chinwag-service`.

#[cfg(feature = "testing")]
mod cluster;
#[cfg(feature = "testing")]
mod network;
#[cfg(feature = "testing")]
mod world;

#[cfg(feature = "checker")]
pub use chinwag_proto::actor;
pub use chinwag_proto::service::{Completed, Model, Request, Samples, model};
#[cfg(feature = "testing")]
pub use chinwag_service::check::{Check, Coverage, Searched};
#[cfg(feature = "testing")]
pub use cluster::Cluster;
