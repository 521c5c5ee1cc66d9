//! Reflection for services: handles the values, operations, queries and answers of a service whose Rust types
//! the caller does not know. Their binary encoding is in `chinwag_proto::storage::encoding`.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`erased`] | one type for all services, so that the runtime is compiled once; migrations |
//! | [`ValueDigest`] | compares the values of replicas |
//! | [`json`], [`view`] | the data of a service, and the protocol state of a replica, as JSON |
//! | [`check_json_fields`] | rejects unknown and duplicate fields in JSON |

// A cast that silently truncates a length would make stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

pub mod erased;
pub mod json;
mod strict_json;
mod value_digest;
pub mod view;

pub use strict_json::check_json_fields;
pub use value_digest::{DigestComparison, ValueDigest};
