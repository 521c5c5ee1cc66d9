//! The identifier of a cluster, derived from its name, service and size.

use crate::protocol::Membership;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Maximum number of replicas that accept updates, because each has an entry in every timestamp.
pub const WRITABLE_MAX: usize = 16;

/// Identifies a cluster on the wire and on disk.
///
/// The identifier is derived from the settings on which replicas must agree. Replicas with different settings
/// therefore ignore each other's messages instead of misreading them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// The identity of the cluster of this name, service and size: FNV-1a of the three.
    ///
    /// A replacement changes the identifier, so that the replaced replica and replicas without the new
    /// configuration are ignored.
    ///
    /// Addresses are left out: they may change, and may look different from different hosts.
    pub fn of(name: &str, service: &str, membership: Membership) -> Self {
        let Membership { writable, replicas, .. } = membership;
        let mut text = format!("{name}\0{service}\0{writable}\0{replicas}");
        if membership.epoch > 0 {
            text += &format!("\0{}\0{}", membership.absent, membership.epoch);
        }
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        Self(text.bytes().fold(0xcbf2_9ce4_8422_2325, mix))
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
