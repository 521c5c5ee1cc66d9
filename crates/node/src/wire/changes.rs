//! The messages with which an operator or a new replica asks for a change of the members, and the encoding of
//! group records. `host/changes.rs` handles them.

use super::{COUNT_MAX, DecodeError, Reader};
use chinwag_proto::{
    ADDRESS_BYTES_MAX, GAP_NUMBERS, Gap, Group, GroupAction, GroupCommand, MEMBERS_MAX, Objection,
    ReplicaId, Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, sync::Arc};

/// Maximum size of an encoded group record, in bytes.
pub const GROUP_BYTES_MAX: usize = MEMBERS_MAX as usize * (ADDRESS_BYTES_MAX + 96);

/// The highest number from which entries may continue, so that they stay far below [`COUNT_MAX`].
const FLOOR_MAX: u64 = COUNT_MAX / 2;

/// A request to a member. Its sender has the key of the replicas, and the number of a reader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupRequest {
    /// Asks for [`GroupReply::Reached`] at the address that a new replica wants to have.
    Probe {
        /// The address.
        at: SocketAddr,
        /// The random number of the data directory of the new replica.
        directory: u32,
    },
    /// Asks the member to submit a command. It can be repeated.
    Submit(GroupCommand),
    /// Asks for a repair, and for its progress. It goes to the source first, and then to the member.
    Repair(RepairRequest),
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GroupReply {
    /// The member has reached the address in a probe.
    Reached {
        /// The number in the probe.
        directory: u32,
    },
    /// The member has submitted the command. A later group record shows whether it has taken effect.
    Submitted,
    /// The member has not submitted the command.
    Refused(Objection),
    /// The reply to the request for a repair.
    Repair(RepairProgress),
}

impl GroupRequest {
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.take()? {
            Self::Submit(command) => checked(command).map(Self::Submit),
            Self::ProbeName(probe) if probe.name.len() > ADDRESS_BYTES_MAX => {
                Err(DecodeError::Record)
            }
            other @ (Self::Probe { .. } | Self::ProbeName(_) | Self::Repair(_)) => Ok(other),
        }
    }
}

/// Reads a group record that breaks no assumption of the handlers.
pub(crate) fn read_group(reader: &mut Reader<'_>) -> Result<Arc<Group>, DecodeError> {
    let group: Group = reader.take()?;
    let mut floors = group.entries.iter().map(|member| member.start).chain([group.floor]);
    let is_sound = group.is_sound()
        && floors.all(|floor| floor <= FLOOR_MAX)
        && fits(&group.cut)
        && group.gaps.iter().all(gap_fits);
    is_sound.then(|| Arc::new(group)).ok_or(DecodeError::Record)
}

/// Reads a flag, and a group record if the flag is set.
pub(crate) fn read_optional_group(
    reader: &mut Reader<'_>,
) -> Result<Option<Arc<Group>>, DecodeError> {
    if reader.take()? { read_group(reader).map(Some) } else { Ok(None) }
}

/// Reads the records that the sender of gossip has trimmed.
pub(crate) fn read_trimmed(reader: &mut Reader<'_>) -> Result<Option<Timestamp>, DecodeError> {
    let trimmed: Option<Timestamp> = reader.take()?;
    trimmed.as_ref().is_none_or(fits).then_some(trimmed).ok_or(DecodeError::Count)
}

pub(crate) fn read_command(reader: &mut Reader<'_>) -> Result<GroupCommand, DecodeError> {
    checked(reader.take()?)
}

pub(crate) fn read_gap(reader: &mut Reader<'_>) -> Result<Gap, DecodeError> {
    Some(reader.take()?).filter(gap_fits).ok_or(DecodeError::Record)
}

fn checked(command: GroupCommand) -> Result<GroupCommand, DecodeError> {
    let is_sound = match &command.action {
        GroupAction::Join { address, directory } => {
            address.len() <= ADDRESS_BYTES_MAX && *directory != 0
        }
        GroupAction::Leave { held, .. } => fits(held),
        GroupAction::RemoveLost { .. } | GroupAction::Renew { .. } => true,
        GroupAction::Recover { survivors, floor } => {
            survivors.len() <= MEMBERS_MAX.into() && *floor <= FLOOR_MAX
        }
    };
    is_sound.then_some(command).ok_or(DecodeError::Record)
}

fn fits(ts: &Timestamp) -> bool {
    ts.len() <= MEMBERS_MAX.into()
        && ts.entries().all(|(_, count)| count <= COUNT_MAX - GAP_NUMBERS)
}

fn gap_fits(gap: &Gap) -> bool {
    gap.is_sound() && gap.end <= COUNT_MAX
}
