//! The models and properties that `check-all` searches with our own engine. They cover the whole protocol
//! and the store. `chinwag-models` has the models for stateright, and the seeded bugs.

/// Returns a formatted text as the error, unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+));
        }
    };
}

pub mod application;
pub mod catalogue;
pub mod changes;
pub mod consistency;
pub use chinwag_engine as engine;
mod dead_messages;
pub mod histories;
pub mod model;
pub mod node;
pub mod pairs;
pub mod properties;
pub mod reachability;
pub mod shard;
pub mod store;
pub mod system;
pub mod view;
pub mod world;
