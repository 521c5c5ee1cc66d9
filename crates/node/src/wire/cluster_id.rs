//! The identifier of a cluster, derived from its name and service.

use chinwag_proto::membership::MEMBERS_MAX;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum number of members, because each has an entry in every timestamp.
pub const ENTRIES_MAX: usize = MEMBERS_MAX as usize;

const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// Identifies a cluster on the wire and on disk.
///
/// The identifier is derived from the settings on which replicas must agree. Replicas with different settings
/// therefore ignore each other's messages instead of misreading them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// Returns the identifier of the cluster with this name and service, which is the FNV-1a hash of both.
    ///
    /// Members and addresses are left out, because they change.
    pub fn new(name: &str, service: &str) -> Self {
        let text = format!("{name}\0{service}");
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        Self(text.bytes().fold(FNV_OFFSET_BASIS, mix))
    }
}

/// Sixteen hexadecimal digits.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
