//! The messages with which an operator or a new replica asks for a reconfiguration. `replica/membership/`
//! handles them.

use chinwag_proto::membership::{
    ADDRESS_BYTES_MAX, ChangeRefusal, Configuration, ConfigurationCommand, EARLIER_TIMELINES_MAX,
    MEMBERS_MAX, Timeline,
};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, sync::Arc};

/// The bytes for each entry of a configuration, apart from its address: the numbers of its member, its part
/// of the cut, and its share of the gaps and settings.
const ENTRY_BYTES_MAX: usize = 112;

/// The bytes that each earlier timeline adds for an entry: the count at which it ended, and a share of its
/// name.
const TIMELINE_BYTES_PER_ENTRY: usize = 12;

/// The bytes for the identifier of a revoked key.
const KEY_ID_BYTES_MAX: usize = 5;

/// Returns an upper bound on the encoded size of this configuration, in bytes. The bound also holds for its
/// successor.
pub fn configuration_bytes_max(configuration: Option<&Arc<Configuration>>) -> usize {
    let revoked = configuration.map_or(0, |configuration| configuration.settings.revoked.len());
    let entry =
        ADDRESS_BYTES_MAX + ENTRY_BYTES_MAX + TIMELINE_BYTES_PER_ENTRY * EARLIER_TIMELINES_MAX;
    usize::from(MEMBERS_MAX) * entry + KEY_ID_BYTES_MAX * revoked
}

/// A request to a member about a reconfiguration. The sender is not a member, so it uses the replica id that
/// is reserved for read replicas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ConfigurationRequest {
    /// Tests whether a new replica is reachable: asks the member to send [`ConfigurationReply::Reached`] to
    /// the address that the new replica wants to advertise.
    Probe {
        /// The address.
        at: SocketAddr,
        /// The random number that identifies the new replica's data directory.
        directory: u32,
    },
    /// Asks the member to submit a command to consensus. The timeline guards against a restore from a backup
    /// since the command was made. The request is safe to retry.
    Submit(Timeline, ConfigurationCommand),
    /// Works like `Probe`, but for a host name, which the member resolves itself.
    ProbeName(NameProbe),
}

/// The request to reach a new replica by the host name that it wants to advertise.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NameProbe {
    /// The name, as `host:port`.
    pub name: String,
    /// The random number that identifies the new replica's data directory.
    pub directory: u32,
}

/// The reply to a [`ConfigurationRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ConfigurationReply {
    /// The member has reached the address in a probe.
    Reached {
        /// The `directory` from the probe request.
        directory: u32,
    },
    /// The member has submitted the command. A later configuration shows whether it has taken effect.
    Submitted,
    /// The member has not submitted the command.
    Refused(ChangeRefusal),
}
