//! Encoding of the messages about ordered updates.

use crate::wire::{DecodeError, Reader, Writer, changes, compact};
use chinwag_proto::{
    Ballot, ClientId, MEMBERS_MAX, Proposal, ReplicaId, Sequencing, Service, View,
};
use std::sync::Arc;

/// Writes one message: its kind, and then its content.
pub(crate) fn write<'a, S: Service>(
    out: &'a mut Writer,
    message: &Sequencing<S>,
) -> &'a mut Writer {
    match message {
        Sequencing::Forward(update) => {
            out.put(&0u8).put(&update.id.front_end.0).update(update);
        }
        Sequencing::NewView { view } => write_view(out.put(&1u8), *view),
        Sequencing::Joined { view, accepted } => {
            write_view(out.put(&2u8), *view);
            out.put(&accepted.is_some());
            for proposal in accepted.iter() {
                write_proposal(out, proposal);
            }
        }
        Sequencing::Propose(proposal) => write_proposal(out.put(&3u8), proposal),
        Sequencing::Accepted { ballot } => write_ballot(out.put(&4u8), *ballot),
        Sequencing::Chosen { ballot } => write_ballot(out.put(&5u8), *ballot),
        Sequencing::RaiseBarrier { position } => drop(out.put(&6u8).put(position)),
        Sequencing::BarrierRaised { position, replica_ts, epoch } => {
            out.put(&7u8).put(position).timestamp(replica_ts).put(epoch);
        }
        Sequencing::Command(command) => drop(out.put(&8u8).put(command)),
    }
    out
}

fn write_view(out: &mut Writer, View { round, leader }: View) {
    out.put(&round).put(&leader.0);
}

fn write_ballot(out: &mut Writer, Ballot { view, count }: Ballot) {
    write_view(out, view);
    out.put(&count);
}

/// Writes a proposal, also for the journal.
pub(crate) fn write_proposal<S: Service>(out: &mut Writer, proposal: &Proposal<S>) {
    write_ballot(out, proposal.ballot);
    compact::write_records(out, &proposal.records).put(&proposal.group);
}

/// Reads one message.
pub(crate) fn read<S: Service>(reader: &mut Reader<'_>) -> Result<Sequencing<S>, DecodeError> {
    Ok(match reader.take::<u8>()? {
        0 => {
            let front_end = ClientId(reader.take()?);
            Sequencing::Forward(reader.update(front_end)?)
        }
        1 => Sequencing::NewView { view: read_view(reader)? },
        2 => {
            let view = read_view(reader)?;
            let has_accepted = reader.take()?;
            let accepted = if has_accepted { Some(read_proposal(reader)?) } else { None };
            Sequencing::Joined { view, accepted }
        }
        3 => Sequencing::Propose(read_proposal(reader)?),
        4 => Sequencing::Accepted { ballot: read_ballot(reader)? },
        5 => Sequencing::Chosen { ballot: read_ballot(reader)? },
        6 => Sequencing::RaiseBarrier { position: reader.count()? },
        7 => Sequencing::BarrierRaised {
            position: reader.count()?,
            replica_ts: reader.timestamp()?,
            epoch: reader.count()?,
        },
        8 => Sequencing::Command(changes::read_command(reader)?),
        _ => return Err(DecodeError::Malformed),
    })
}

/// Reads a view.
pub(crate) fn read_view(reader: &mut Reader<'_>) -> Result<View, DecodeError> {
    let view = View { round: reader.count()?, leader: ReplicaId(reader.take()?) };
    let is_known = view.leader.0 < MEMBERS_MAX;
    if is_known { Ok(view) } else { Err(DecodeError::Record) }
}

fn read_ballot(reader: &mut Reader<'_>) -> Result<Ballot, DecodeError> {
    Ok(Ballot { view: read_view(reader)?, count: reader.count()? })
}

/// Reads a proposal. It has records with successive positions, or else a group record.
pub(crate) fn read_proposal<S: Service>(
    reader: &mut Reader<'_>,
) -> Result<Arc<Proposal<S>>, DecodeError> {
    let ballot = read_ballot(reader)?;
    let records = compact::read_records(reader)?;
    let proposal: Proposal<S> =
        Proposal { ballot, records, group: changes::read_optional_group(reader)? };
    let first = proposal.records.first().map_or(0, |record| record.key().seq);
    let follow = (first..).zip(&proposal.records).all(|(position, record)| {
        record.origin == ReplicaId::SEQUENCER
            && record.key().seq == position
            && record.update.prev.ordered() + 1 == position
    });
    if proposal.records.is_empty() == proposal.group.is_none() || !follow {
        Err(DecodeError::Record)
    } else {
        Ok(Arc::new(proposal))
    }
}
