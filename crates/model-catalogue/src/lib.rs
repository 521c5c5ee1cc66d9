//! The models and properties that `check-all` searches with our own model checker. They cover the whole
//! protocol and the store. `chinwag-models` has the models for stateright, and the seeded bugs.
//!
//! Start with [`model`], which describes a small cluster with its requests and faults, and [`catalogue`],
//! which lists the models. [`node`] wraps the real protocol handlers, [`system`] connects them to the model
//! checker, and [`properties`] states what must hold.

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
pub mod consistency;
pub use chinwag_model_checker as model_checker;
mod dead_messages;
pub mod histories;
pub mod history_generator;
pub mod model;
pub mod node;
pub mod pairs;
pub mod properties;
pub mod reachability;
pub mod reconfiguration;
pub mod shard;
pub mod store;
pub mod system;
pub mod view;
