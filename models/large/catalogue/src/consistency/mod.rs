//! Checks a history by the observations of its clients alone, without timestamps or replicas.
//!
//! [`sessions`] checks the session guarantees and causal consistency. `histories.rs` builds its input.

pub mod sessions;
