//! Models, properties and seeded bugs of the protocol in `chinwag-proto`, and the tools that check them.

/// Returns a formatted text as the error, unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+));
        }
    };
}

pub mod actors;
pub mod application;
pub mod catalogue;
pub mod changes;
pub mod consistency;
pub use chinwag_engine as engine;
mod dead_messages;
pub mod histories;
pub mod model;
pub mod mutants;
pub mod node;
pub mod pairs;
pub mod properties;
pub mod reachability;
pub mod scenarios;
pub mod shard;
pub mod store;
pub mod system;
pub mod test_cluster;
pub mod view;
pub mod world;
