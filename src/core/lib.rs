//! The protocol, the runtime and the ready-made services of the crate `chinwag`, which has the documentation.

#[cfg(feature = "checker")]
pub mod actor;
pub mod encoding;
#[cfg(feature = "law")]
pub mod law;
mod migration;
mod model;
pub mod protocol;
#[cfg(feature = "runtime")]
pub mod runtime;
pub mod services;

pub use migration::*;
pub use model::*;
pub use protocol::*;
pub use services::data;
