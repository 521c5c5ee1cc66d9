//! The keys of replicas and clients, and their files. `quic/tls.rs` authenticates connections with them.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod certificate;
mod key_file;
mod key_ring;
mod named;
#[cfg(test)]
mod tests;

pub use certificate::Key;
pub(crate) use certificate::{Identity, PROVIDER, client_verifier};
pub use key_file::KeyFile;
pub use key_ring::{KeyRing, NamedKey};

/// The kind of process that reads a key ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A replica.
    Replica,
    /// A client.
    Client,
}
