//! Helpers that the tests of several packages share. A helper for only one package stays beside its tests.

#[cfg(feature = "cluster")]
pub mod blocking;
pub mod hosts;
pub mod messages;
#[cfg(feature = "cluster")]
pub mod typed;
