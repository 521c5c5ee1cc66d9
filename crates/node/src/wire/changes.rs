//! The messages with which an operator or a new replica asks for a change of the members. The host handles
//! them.

use chinwag_proto::{
    ADDRESS_BYTES_MAX, ChangeRefusal, EARLIER_TIMELINES_MAX, Group, GroupCommand, MEMBERS_MAX,
    ReplicaId, Timeline, Timestamp,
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
    /// Asks for a repair, and for its progress. It goes to the source first, and then to the member.
    Repair(RepairRequest),
    /// Asks for [`GroupReply::Reached`] at the address that the member itself finds for a host name.
    ProbeName(NameProbe),
    /// Lets the member fetch the next records that a reader has, and asks for [`GroupReply::Holds`].
    Collect {
        /// The address of the reader.
        reader: SocketAddr,
    },
}

/// The request to reach a new replica by the host name that it wants to have.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NameProbe {
    /// The name, as `host:port`.
    pub name: String,
    /// The random number of the data directory of the new replica.
    pub directory: u32,
}

/// The request to replace the value of a member with that of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RepairRequest {
    /// The member with the wrong value.
    pub member: ReplicaId,
    /// The member that gives the copy. It does so even if a majority has another value.
    pub source: ReplicaId,
    /// A number for this attempt. A request with the same one begins no further copy.
    pub ticket: u64,
}

/// The state of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RepairProgress {
    /// The source is ready, or the member must finish another copy first.
    Waiting,
    /// The member receives or installs the copy.
    Copying,
    /// The member continues with the copy and its own updates.
    Installed,
    /// The member has given up, and keeps its value.
    Failed,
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
    /// The reply to the request for a repair.
    Repair(RepairProgress),
    /// The records that the member has stored so far.
    Holds(Timestamp),
}
