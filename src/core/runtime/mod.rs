//! Replicas over UDP with durable storage, and their clients.
//!
//! A replica here is the node that the model checker examines. The runtime turns bytes into inputs of its
//! handlers, and effects into bytes. It makes no decision of the protocol.
//!
//! | folder | content |
//! |---|---|
//! | `wire` | encoding of datagrams: [`Codec`] accepts only well-formed ones |
//! | `storage` | the data directory, which survives a power failure: [`Storage`], [`FileStorage`] |
//! | `host` | one replica between datagrams and storage, without sockets or clocks: [`Host`] |
//! | `client` | sessions with failover: [`Client`], `AsyncClient` (feature `tokio`), and [`Session`] |
//! | `subscription` | notifications of changes: [`Subscriptions`] |
//! | `net` | sockets, host names and encryption: [`udp`], [`Sealer`] |
//! | `watch` | logs, metrics, health pages and recorded runs: [`Watch`] |
//!
//! A client of a running cluster (`chinwag cluster --service counter` runs one):
//!
//! ```no_run
//! use chinwag::{runtime::udp, services::Counter};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let mut client = udp::session::<Counter>("chinwag-cluster/cluster.toml")?;
//!     client.update(5)?;
//!     assert!(client.query(())? >= 5, "a client reads its own writes at every replica");
//!     Ok(())
//! }
//! ```

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod backup;
mod client;
mod cluster;
pub mod command;
mod config;
mod date;
mod host;
mod image;
mod interval;
mod migrating;
mod net;
mod penalties;
mod replaced;
pub mod replacement;
mod server;
mod shares;
mod signature;
mod storage;
mod subscription;
mod toml_reader;
mod toml_writer;
mod watch;
mod wire;

pub use backup::*;
pub use client::*;
pub use cluster::*;
pub use config::*;
pub use host::*;
pub use interval::*;
pub use net::*;
#[doc(hidden)]
pub use penalties::Penalties;
pub use server::*;
#[doc(hidden)]
pub use shares::Shares;
pub use storage::{Disk, *};
pub use subscription::*;
#[doc(hidden)]
pub use toml_reader::{from_secret_toml, secret_file_name};
pub use watch::*;
pub use wire::*;
