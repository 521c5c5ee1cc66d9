//! Encodes and decodes the batches of the journal, the replica's write-ahead log. A batch is a list of
//! changes to the replica's durable state ([`Change`]) that become durable together. `frames.rs` lays the
//! batches out in a file.
//!
//! Each change begins with a tag byte, which holds its kind and the flag `HAS_ORDER`.

use crate::{
    protocol::{Change, Proposal, ServiceVTable},
    wire::{DecodeError, EncodeError, Reader, StateError, Writer, compact, validate},
};
use chinwag_proto::{membership::Membership, service::ServiceTypes};

/// How many bytes larger the journaled changes can be than the message that caused them. The extra bytes are
/// the origin and sequence number of a record, and two timestamps of
/// [`ENTRIES_MAX`](crate::wire::ENTRIES_MAX) entries.
pub const CHANGE_BYTES_EXTRA: usize = 512;

/// Encodes changes as one batch, in the given order.
pub fn encode_changes(changes: &[Change]) -> Result<Vec<u8>, EncodeError> {
    let mut out = Writer::default();
    for change in changes {
        out.with_order(|out, ordered| {
            write_change(out, change, if ordered { HAS_ORDER } else { 0 })
        });
    }
    out.finish()
}

/// Set in the tag of a change whose timestamps include the sequencer's entry, which counts the ordered
/// updates.
const HAS_ORDER: u8 = 0x80;

fn write_change(out: &mut Writer, change: &Change, flags: u8) {
    match change {
        Change::Log { replica_ts, records } => {
            out.put(&flags).timestamp(replica_ts).put(&records.len());
            for record in records {
                out.record(record);
            }
            out
        }
        Change::Discard { upto } => out.put(&(1 | flags)).timestamp(upto),
        Change::JoinView { view } => out.put(&(2 | flags, view)),
        Change::Accept { proposal } => {
            out.put(&(3 | flags, proposal.ballot));
            compact::write_records(out, &proposal.records).put(&proposal.configuration)
        }
        Change::RaiseBarrier { position } => out.put(&(4 | flags, position)),
        Change::PassGap { gap } => out.put(&(5 | flags, gap)),
        Change::EnterEpoch { configuration, is_member } => {
            out.put(&(6 | flags, configuration, is_member))
        }
        Change::Leave { command } => out.put(&(7 | flags, command)),
        Change::Trim { upto } => out.put(&(8 | flags)).timestamp(upto),
    };
}

/// Decodes a batch that [`encode_changes`] has produced.
pub fn decode_changes(
    service: &'static ServiceVTable,
    membership: Membership,
    bytes: &[u8],
) -> Result<Vec<Change>, DecodeError> {
    read_changes(&mut Reader::new(bytes, membership, service))
}

/// Decodes a batch that was written by the given `version` of the service. Unlike with [`decode_changes`], an
/// error says where in the data the decoding failed.
pub fn read_batch(
    service: &'static ServiceVTable,
    membership: Membership,
    version: u32,
    bytes: &[u8],
) -> Result<Vec<Change>, StateError> {
    let mut reader = Reader::new(bytes, membership, service);
    reader.set_types(ServiceTypes { version, fingerprint: 0 }, /* is_changed */ false);

    read_changes(&mut reader).map_err(|error| {
        let reason = reader.into_problem().map_or(error.to_string(), |problem| problem.to_string());
        StateError::Unreadable { what: "journal", reason }
    })
}

fn read_changes(reader: &mut Reader<'_>) -> Result<Vec<Change>, DecodeError> {
    let mut changes = Vec::new();
    while !reader.is_empty() {
        let tag: u8 = reader.take()?;
        reader.set_ordered(tag & HAS_ORDER != 0);

        let change = match tag & !HAS_ORDER {
            0 => Change::Log { replica_ts: reader.timestamp()?, records: reader.records()? },
            1 => Change::Discard { upto: reader.timestamp()? },
            2 => Change::JoinView { view: reader.take()? },
            3 => {
                let ballot = reader.take()?;
                let records = compact::read_records(reader)?;
                Change::Accept {
                    proposal: Proposal { ballot, records, configuration: reader.take()? }.into(),
                }
            }
            4 => Change::RaiseBarrier { position: reader.take()? },
            5 => Change::PassGap { gap: reader.take()? },
            6 => Change::EnterEpoch { configuration: reader.take()?, is_member: reader.take()? },
            7 => Change::Leave { command: reader.take()? },
            8 => Change::Trim { upto: reader.timestamp()? },
            _ => return Err(DecodeError::Kind),
        };

        validate::change(&change)?;
        changes.push(change);
    }

    Ok(changes)
}
