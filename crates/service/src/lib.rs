//! The services that chinwag replicates, and the tools that work with any service. The trait `Service` itself
//! is in `chinwag-proto`.
//!
//! This crate has no stable interface. In an application, use the crate `chinwag` instead.
//!
//! | Module | Content |
//! |---|---|
//! | [`crdt`] | conflict-free replicated data types, from which you build a service |
//! | [`store`] | the key-value store |
//! | [`demos`] | small services to learn from: a counter, a set, a bulletin board and a bank account |
//! | `dynamic` | calls a service whose types are known only at run time; JSON and digests of its data |
//! | `schema` | the structure of a service's types, for fingerprints and JSON Schema |
//! | `check` | finds the mistakes of a service, such as updates that do not commute |

#[cfg(feature = "check")]
pub mod check;
pub mod crdt;
pub mod demos;
#[cfg(feature = "dynamic")]
pub mod dynamic;
#[cfg(feature = "dynamic")]
pub mod schema;
pub mod store;
#[doc(hidden)]
pub mod text;

/// The exported macros name the types of the protocol by this path.
#[doc(hidden)]
pub use chinwag_proto as proto;
