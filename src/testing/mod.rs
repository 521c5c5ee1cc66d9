//! Tests for a service.
//!
//! | Task | Start at | Feature |
//! |---|---|---|
//! | list operations, queries and properties | [`Samples`], in `Service::samples` | |
//! | find the mistakes of a service in `cargo test` | `Samples::check`, `Model::check` | `testing` |
//! | test an application with partitions and crashes | `Cluster` | `testing` |
//! | run the protocol as stateright actors | `actor` | `checker` |

#[cfg(feature = "checker")]
pub mod actor;
#[cfg(feature = "testing")]
mod cluster;
#[cfg(all(feature = "testing", feature = "internals"))]
#[doc(hidden)]
pub mod search;
#[cfg(all(feature = "testing", not(feature = "internals")))]
mod search;
#[cfg(all(feature = "testing", feature = "internals"))]
#[doc(hidden)]
pub mod world;

pub use crate::types::{Completed, Model, Request, Samples, model};
#[cfg(feature = "testing")]
pub use cluster::{Cluster, ClusterClient};
#[cfg(feature = "testing")]
pub use search::{Coverage, Searched};
