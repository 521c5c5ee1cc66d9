//! The gossip architecture (lazy replication), as one protocol that is model-checked and deployed.
//!
//! Clients send updates and queries to any replica. Each request contains a timestamp of the updates that its
//! client has seen. A replica logs an update, replies at once, and applies updates in causal order. A query
//! waits until its dependencies are applied. Replicas exchange updates by gossip.
//!
//! | Task | Start at | Feature |
//! |---|---|---|
//! | define replicated data | [`Service`], with the types of [`data`]; or one of the [`services`] | |
//! | keep more data than fit into memory | [`Table`] | |
//! | send updates and queries | [`Client`], or [`blocking::Client`] | |
//! | follow changes | [`subscription`] | |
//! | run a replica in your process | [`Server`] | `http` for its HTTP API |
//! | test a service | [`testing`] | `testing`, `checker` |
//! | make a program with all commands | the crate `chinwag-cli` | |
//!
//! chinwag is tested on Linux. Other Unix systems may work, and Windows is not supported.
//!
//! # A service
//!
//! ```
//! use chinwag::{AppliedUpdate, Service};
//! use serde::{Deserialize, Serialize};
//!
//! /// How often a page was read.
//! #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
//! struct Visits(u64);
//!
//! impl Service for Visits {
//!     type Op = u32;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, update: AppliedUpdate<'_, u32>) {
//!         self.0 = self.0.wrapping_add(u64::from(*update.op)); // Never fails, and commutes.
//!     }
//!
//!     fn answer(&self, (): &()) -> u64 {
//!         self.0
//!     }
//! }
//! ```
//!
//! # Guarantees
//!
//! Clients get causal consistency with all four session guarantees. Every replica applies an update once, and
//! eventually has all updates. An acknowledged update is on disk. The models check these properties within
//! their bounds, and `docs/guarantees.md` states them exactly.
//!
//! A service can ask for a total order for some operations, and refuse them because of the current value:
//! see [`Service::order`] and [`services::BankAccount`]. These need a quorum.

pub mod testing;

pub use chinwag_node::{
    config::{Config, ConfigError},
    session::{Acknowledged, ClientError, Route},
    wire::{Schema, SessionError, SessionToken},
};
pub use chinwag_proto::{
    AppliedUpdate, Datum, Encoding, KEY_BYTES_MAX, Key, Keys, MigrateFrom, Migrations, Order,
    Refresh, Refusal, ReplicaId, RequestId, Service, StaleCopy, Table, Tables, Timeout, Timestamp,
    TupleKey,
};
pub use chinwag_reflect::erased::migrations_from;
pub use chinwag_runtime::{
    client::{Client, ClientBuilder, ConnectError, Lease, LeaseError, blocking},
    server::{Server, ServerError, ServerOptions},
    settings::fetch_config,
};
#[doc(inline)]
pub use chinwag_services::{self as services, data, data_fields, impl_data};

/// Subscriptions to the answer of a query. [`Client::subscribe`] begins one over the network, and
/// [`Server::subscriptions`] inside the process of a replica:
///
/// ```no_run
/// use chinwag::{Server, services::Counter, subscription::Since};
/// use std::time::Duration;
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     let server = Server::<Counter>::open("rm0.toml")?;
///     let subscriptions = server.subscriptions();
///     std::thread::spawn(|| server.run());
///
///     let mut totals = subscriptions.subscribe((), Since::Now)?;
///     while let Some(notification) = totals.wait(Duration::MAX) {
///         println!("{:?} at {}", notification.answer, notification.position);
///     }
///     Ok(())
/// }
/// ```
pub mod subscription {
    pub use chinwag_node::wire::{
        Notification, NotificationKind, SeenUpdate, Since, SubscribeError, WatchCursor,
    };
    pub use chinwag_runtime::server::{Subscription, Subscriptions};
}

/// The details inside a [`ClientError`].
pub mod error {
    pub use chinwag_node::{
        session::{MissingUpdates, UnavailableDependencies},
        wire::EncodeError,
    };
    pub use chinwag_proto::encoding::DataError;
}

/// Compiles the README's examples as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;

/// Compiles the example in the guide to tables as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/large-data.md")]
struct LargeData;
