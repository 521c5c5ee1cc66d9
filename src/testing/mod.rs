//! Tests for a service.
//!
//! `CommutativityTest` (feature `testing`) checks that concurrent updates commute. [`model`] describes a
//! small cluster for the model checker: see [`Service::models`](crate::Service::models). `actor` (feature
//! `checker`) has the protocol as stateright actors.

#[cfg(feature = "checker")]
pub mod actor;
#[cfg(all(feature = "testing", feature = "internals"))]
#[doc(hidden)]
pub mod commutativity;
#[cfg(all(feature = "testing", not(feature = "internals")))]
mod commutativity;
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub mod seeded;

pub use crate::types::{Model, Request, model};
#[cfg(feature = "testing")]
pub use commutativity::{CommutativityTest, Coverage};
