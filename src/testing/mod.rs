//! Tests for services: that concurrent updates commute, and the protocol as stateright actors.

#[cfg(feature = "checker")]
pub mod actor;
#[cfg(feature = "testing")]
pub mod commutativity;
