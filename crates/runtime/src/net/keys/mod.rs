//! The keys of replicas and clients, and their files. `quic/tls.rs` authenticates connections with them.

mod certificate;
mod key_file;
mod key_ring;
mod named;
#[cfg(test)]
mod tests;

pub(super) use certificate::{Credential, Holder, PublicKey, Secret};
pub use key_file::KeyFile;
pub use key_ring::{Key, KeyRing, NamedKey};
pub(super) use named::{session, write_seed, write_session};

/// The kind of process that reads a key ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A replica.
    Replica,
    /// A client.
    Client,
}
