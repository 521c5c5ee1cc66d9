//! The gossip architecture (lazy replication), as one protocol that is model-checked and deployed.
//!
//! Clients send updates and queries to any replica. Each request contains a timestamp of the updates that its
//! client has seen. A replica logs an update, replies immediately, and applies updates in causal order. A
//! query waits until its dependencies are applied. Replicas exchange updates by gossip.
//!
//! | Task | Start at | Feature |
//! |---|---|---|
//! | define replicated data | [`Service`], with the types of [`crdt`]; or one of the [`services`] | |
//! | keep more data than fit into memory | [`Table`] | |
//! | send updates and queries | [`Client`], or [`blocking::Client`] | |
//! | follow changes | [`subscription`] | |
//! | run a replica in your process | [`Server`] | `http` for its HTTP API |
//! | test a service | [`testing`] | `testing`, `checker` |
//! | make a program with all commands | the crate `chinwag-cli` | |
//!
//! chinwag is tested on Linux. Other Unix systems may work, and Windows is not supported.
//!
//! # A client
//!
//! Install the crate `chinwag-cli`, and start three replicas of the key-value store with `chinwag cluster`.
//! Then run this program in the same directory. It reads its own write, whichever replica answers:
//!
//! ```no_run
//! use chinwag::services::{Store, StoreOp, StoreQuery};
//! use chinwag::{Config, blocking::Client};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let client = Client::<Store>::connect(&Config::read("chinwag-cluster/cluster.toml")?)?;
//!     client.update(StoreOp::Put { key: "door".into(), value: "open".into() })?;
//!     println!("{:?}", client.query(StoreQuery::Get("door".into()))?.texts());
//!     Ok(())
//! }
//! ```
//!
//! # A service
//!
//! To replicate data of your own, implement [`Service`]:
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
//! their bounds, and the book in the repository states them exactly (`docs/guarantees.md`).
//!
//! A service can ask for a total order for some operations, and refuse them because of the current value: see
//! [`Service::order`] and [`services::BankAccount`]. Such ordered updates need a quorum.

pub mod testing;

pub use chinwag_node::{
    client::{Acknowledged, ClientError, Route},
    config::{Config, ConfigError},
    wire::{SessionError, SessionToken},
};
pub use chinwag_proto::{
    Refusal,
    causal::{ReplicaId, RequestId, Timestamp},
    service::{
        AppliedUpdate, Datum, Encoding, Keys, MigrateFrom, Migrations, Order, Recent, Service,
        Timeout,
    },
    storage::{KEY_BYTES_MAX, Key, Table, Tables, TupleKey},
};
pub use chinwag_runtime::{
    client::{Client, ClientBuilder, ConnectError, Lease, LeaseError, blocking},
    server::{Server, ServerError, ServerOptions},
    settings::fetch_config,
};
pub use chinwag_service::dynamic::erased::migrations_from;
#[doc(inline)]
pub use chinwag_service::{crdt, data_fields, impl_data};

pub mod services {
    //! The ready-made services that come with chinwag, and the CRDTs in [`crdt`](crate::crdt) for building
    //! your own. A *service* is the replicated state machine that a cluster runs.
    //!
    //! | service | value | concurrent updates |
    //! |---|---|---|
    //! | [`Counter`] | a number | add up |
    //! | [`OrSet`] | a set of strings | an addition survives a removal that did not see it |
    //! | [`Store`] | texts, counters, sets, maps and lists by key | merge; concurrent texts are all kept |
    //! | [`BulletinBoard`] | posts and replies | are all shown, replies after their posts |
    //! | [`BankAccount`] | a balance | deposits commute; withdrawals have one order |
    //! | [`NaiveAccount`] | a balance | **diverge**: a counterexample |

    #[doc(inline)]
    pub use chinwag_service::{
        demos::{
            BankAccount, BankOp, BulletinBoard, Counter, NaiveAccount, NaiveOp, OrSet, OrSetOp,
            Post, Shown,
        },
        store::{
            BATCH_LEN_MAX, Blob, Changes, Condition, Cursor, Direction, ElementPage, Elements,
            Expired, Item, LOCK_QUEUE_MAX, NoContext, NoCursor, NoVersion, PAGE_BYTES, Page,
            PagedQuery, Part, PartCursor, PartPage, Parts, ReadContext, Store, StoreAnswer,
            StoreOp, StoreQuery, StoreValue, TTL_MS_MAX, Version,
        },
    };
}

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
///         println!("{:?} at {}", notification.answer, notification.cursor);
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
        client::{Decline, MissingUpdates, UnavailableDependencies},
        wire::{Cause, EncodeError},
    };
    pub use chinwag_proto::storage::encoding::DataError;
}

/// Compiles the example in the guide to tables as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/use/large-data.md")]
struct LargeData;
