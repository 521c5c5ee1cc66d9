//! The identifier at the end of each message between replicas, which tells copies of a replica apart.

use serde::{Deserialize, Serialize};

/// Bytes of an [`InstanceId`] at the end of a message.
pub const INSTANCE_ID_BYTES: usize = 6;

/// The sender of a message between replicas. Zeros: the replica has no data directory, as in simulations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InstanceId {
    /// A random number of the data directory, drawn when it was made. A copy has the same.
    pub directory: u32,
    /// A random number of the process. The chance that two processes have the same one is 1 in 65,536.
    pub process: u16,
}

impl InstanceId {
    pub(crate) fn bytes(self) -> [u8; INSTANCE_ID_BYTES] {
        let [a, b, c, d] = self.directory.to_le_bytes();
        let [e, f] = self.process.to_le_bytes();
        [a, b, c, d, e, f]
    }

    /// Reads the end of a message between replicas.
    pub(crate) fn of(datagram: &[u8]) -> Self {
        let [a, b, c, d, e, f] = datagram.last_chunk().copied().unwrap_or_default();
        Self { directory: u32::from_le_bytes([a, b, c, d]), process: u16::from_le_bytes([e, f]) }
    }
}
