//! The version of this program and of its formats. docs/reference/compatibility.md says which versions work
//! together, and `crates/cli/tests/compatibility/` fails if a format changes without its number.

use crate::storage::{BACKUP_VERSION, FORMAT_VERSION};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The version of the wire format. The handshake of a connection fails unless both ends have the same (ALPN).
pub const WIRE_VERSION: u8 = 20;

/// The release of a program, and the formats that it writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Versions {
    /// The release of chinwag, such as `0.1.0`.
    pub chinwag: String,
    /// The format of messages.
    pub wire_format: u8,
    /// The format of data directories.
    pub disk_format: u16,
    /// The format of backups.
    pub backup_format: u16,
}

impl Versions {
    /// Returns the versions of this program.
    pub fn current() -> Self {
        Self {
            chinwag: env!("CARGO_PKG_VERSION").into(),
            wire_format: WIRE_VERSION,
            disk_format: FORMAT_VERSION,
            backup_format: BACKUP_VERSION,
        }
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { chinwag, wire_format: wire, disk_format: disk, backup_format: backup } = self;
        write!(f, "{chinwag} (wire format {wire}, disk format {disk}, backup format {backup})")
    }
}
