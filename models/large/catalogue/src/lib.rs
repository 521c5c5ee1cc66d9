//! The models and properties that `check-all` searches with our own model checker. They cover the whole
//! protocol and the store. `chinwag-models` has the models for stateright, and the seeded bugs.
//!
//! Start with [`model`], which describes a small cluster with its requests and faults, and [`catalogue`],
//! which lists the models. [`node`] wraps the real protocol handlers, [`system`] connects them to the model
//! checker, and [`properties`] states what must hold.
//!
//! To find a property by its name, look in the table `PROPERTIES` in `properties/mod.rs`. The other modules:
//!
//! - [`application`] and [`store`]: the services that the models replicate.
//! - [`reconfiguration`]: the joins, leaves, removals and restores that a model requests.
//! - [`pairs`]: generated models, each of which combines two features, such as a crash and a retry.
//! - [`view`]: the node states that a property reads.
//! - [`reachability`]: the situations that each model must reach.
//! - [`histories`] and [`consistency`]: checks that use only what clients have observed.
//! - `dead_messages.rs`: which messages the search may drop, because they can have no further effect.
//! - [`history_generator`]: random histories for testing a service without the protocol.
//! - [`shard`]: the division of work among machines.

/// Returns a formatted text as the error, unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+).into());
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
