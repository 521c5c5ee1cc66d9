//! Sockets, names, and encryption.

mod obstacle;
pub(super) mod process;
pub(in crate::runtime) mod resolve;
mod seal;
pub(in crate::runtime) mod socket;
pub(in crate::runtime) mod system_drops;
mod transport;
pub mod udp;

pub use obstacle::*;
pub use seal::*;
pub use system_drops::dropped_by_system;
pub use transport::*;
