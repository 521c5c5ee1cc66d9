//! The messages with which an operator or a new replica asks for a change of the members. The host handles
//! them.

use chinwag_proto::{
    ADDRESS_BYTES_MAX, ChangeRefusal, EARLIER_TIMELINES_MAX, Group, GroupCommand, MEMBERS_MAX,
    Timeline,
};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, sync::Arc};

/// Returns the maximum size of this encoded group record and of the next one, in bytes.
pub fn group_bytes_max(group: Option<&Arc<Group>>) -> usize {
    let revoked = group.map_or(0, |group| group.settings.revoked.len());
    usize::from(MEMBERS_MAX) * (ADDRESS_BYTES_MAX + 112 + 12 * EARLIER_TIMELINES_MAX) + 5 * revoked
}

/// A request to a member. Its sender has the number of a reader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupRequest {
    /// Asks for [`GroupReply::Reached`] at the address that a new replica wants to have.
    Probe {
        /// The address.
        at: SocketAddr,
        /// The random number of the data directory of the new replica.
        directory: u32,
    },
    /// Asks the member to submit a command, if it is still in this timeline. It can be repeated.
    Submit(Timeline, GroupCommand),
    /// Asks for [`GroupReply::Reached`] at the address that the member itself finds for a host name.
    ProbeName(NameProbe),
}

/// The request to reach a new replica by the host name that it wants to have.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NameProbe {
    /// The name, as `host:port`.
    pub name: String,
    /// The random number of the data directory of the new replica.
    pub directory: u32,
}

/// The reply to a [`GroupRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupReply {
    /// The member has reached the address in a probe.
    Reached {
        /// The number in the probe.
        directory: u32,
    },
    /// The member has submitted the command. A later group record shows whether it has taken effect.
    Submitted,
    /// The member has not submitted the command.
    Refused(ChangeRefusal),
}
