//! Encoding of the messages about ordered updates. It is not derived, because they contain operations of the
//! service and compact records.

use crate::{
    protocol::{Proposal, Sequencing},
    wire::{DecodeError, Reader, Writer, compact},
};
use std::sync::Arc;

/// Writes one message: its tag, and then its content.
pub(super) fn write<'a>(out: &'a mut Writer, message: &Sequencing) -> &'a mut Writer {
    match message {
        Sequencing::Forward(update) => out.put(&(0u8, update.id.client)).update(update),
        Sequencing::NewView { view } => out.put(&(1u8, view)),
        Sequencing::Joined { view, accepted: None } => out.put(&(2u8, view, false)),
        Sequencing::Joined { view, accepted: Some(proposal) } => {
            write_proposal(out.put(&(2u8, view, true)), proposal)
        }
        Sequencing::Propose(proposal) => write_proposal(out.put(&3u8), proposal),
        Sequencing::Accepted { ballot } => out.put(&(4u8, ballot)),
        Sequencing::Chosen { ballot } => out.put(&(5u8, ballot)),
        Sequencing::RaiseBarrier { position } => out.put(&(6u8, position)),
        Sequencing::BarrierRaised { position, replica_ts, epoch } => {
            out.put(&(7u8, position)).timestamp(replica_ts).put(epoch)
        }
        Sequencing::Command(command) => out.put(&(8u8, command)),
    }
}

/// Reads one message, which the caller must validate.
pub(super) fn read(reader: &mut Reader<'_>) -> Result<Sequencing, DecodeError> {
    Ok(match reader.take::<u8>()? {
        0 => {
            let client = reader.take()?;
            Sequencing::Forward(reader.update(client)?)
        }
        1 => Sequencing::NewView { view: reader.take()? },
        2 => Sequencing::Joined {
            view: reader.take()?,
            accepted: if reader.take()? { Some(read_proposal(reader)?) } else { None },
        },
        3 => Sequencing::Propose(read_proposal(reader)?),
        4 => Sequencing::Accepted { ballot: reader.take()? },
        5 => Sequencing::Chosen { ballot: reader.take()? },
        6 => Sequencing::RaiseBarrier { position: reader.count()? },
        7 => Sequencing::BarrierRaised {
            position: reader.count()?,
            replica_ts: reader.timestamp()?,
            epoch: reader.count()?,
        },
        8 => Sequencing::Command(reader.take()?),
        _ => return Err(DecodeError::Malformed),
    })
}

/// Writes a proposal, also for the journal.
pub(crate) fn write_proposal<'a>(out: &'a mut Writer, proposal: &Proposal) -> &'a mut Writer {
    compact::write_records(out.put(&proposal.ballot), &proposal.records).put(&proposal.group)
}

/// Reads a proposal, which the caller must validate.
pub(crate) fn read_proposal(reader: &mut Reader<'_>) -> Result<Arc<Proposal>, DecodeError> {
    let ballot = reader.take()?;
    let records = compact::read_records(reader)?;
    Ok(Arc::new(Proposal { ballot, records, group: reader.take()? }))
}
