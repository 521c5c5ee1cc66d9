//! The keys of replicas and clients, and their files. `quic/tls.rs` authenticates connections with them.
//!
//! - `certificate.rs` issues certificates, and builds the verifier for those of callers (`client_verifier`).
//! - `key_ring.rs` has the *key ring*, the file with one holder's keys, and explains key rotation.
//! - `key_file.rs` shares and reloads the ring of a running process.
//! - `named.rs` lists the issued and revoked keys.
//! - `secret_file.rs` opens every file with a secret, including those of the HTTP API.
//!
//! The certificate of the HTTP API is separate: see `http/credentials.rs`.

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod certificate;
mod key_file;
mod key_ring;
mod named;
mod secret_file;
#[cfg(test)]
mod tests;

pub use certificate::Key;
pub(crate) use certificate::{Identity, PROVIDER, client_verifier};
pub use key_file::KeyFile;
pub use key_ring::{KeyRing, NamedKey};
pub(crate) use secret_file::{Sharing, open_secret};

/// The kind of process that reads a key ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A replica.
    Replica,
    /// A client.
    Client,
}
