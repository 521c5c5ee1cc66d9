//! Sockets, names, and encryption.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod ports;

pub use crypto::{
    Channel, Key, KeyFile, KeyRing, KeyUse, NamedKey, Opened, Role, SENDERS_MAX, SealError,
    SecureChannel,
};
pub use ports::{client_transport, free_addresses};
pub(crate) use process::Process;
pub(crate) use resolve::{Found, LOOKUP_POLL, Lookups};
pub use resolve::{lookup, resolve};
pub(crate) use socket::canonical;
pub use socket::{SocketWaker, UdpTransport};
pub(crate) use system_drops::SystemDrops;

mod crypto;
pub(super) mod process;
pub(crate) mod resolve;
pub(crate) mod socket;
pub(crate) mod system_drops;
mod transport;

pub use system_drops::dropped_by_system;
pub use transport::{Clock, STOP_POLL, SystemClock, Transport};
