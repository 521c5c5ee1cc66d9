//! Encoding of journal batches.

use crate::{
    protocol::{Change, Proposal, ServiceTable},
    wire::{DecodeError, EncodeError, Reader, StateError, Writer, compact, validate},
};
use chinwag_proto::{Membership, ServiceTypes};

/// Maximum number of bytes by which journal changes exceed the message that caused them: the numbers of a
/// record, and two timestamps of [`ENTRIES_MAX`](crate::wire::ENTRIES_MAX) entries.
pub const CHANGE_BYTES_EXTRA: usize = 512;

/// Puts changes, in order, into one batch.
pub fn encode_changes(changes: &[Change]) -> Result<Vec<u8>, EncodeError> {
    let mut out = Writer::default();
    for change in changes {
        out.with_order(|out, ordered| write(out, change, if ordered { HAS_ORDER } else { 0 }));
    }
    out.finish()
}

/// Flag of a change: each timestamp has the number of ordered updates.
const HAS_ORDER: u8 = 0x80;

fn write(out: &mut Writer, change: &Change, flags: u8) {
    match change {
        Change::Log { replica_ts, records } => {
            out.put(&flags).timestamp(replica_ts).put(&records.len());
            for record in records {
                out.record(record);
            }
            out
        }
        Change::Discard { upto } => out.put(&(1 | flags)).timestamp(upto),
        Change::Join { view } => out.put(&(2 | flags, view)),
        Change::Accept { proposal } => {
            out.put(&(3 | flags, proposal.ballot));
            compact::write_records(out, &proposal.records).put(&proposal.group)
        }
        Change::RaiseBarrier { position } => out.put(&(4 | flags, position)),
        Change::PassGap { gap } => out.put(&(5 | flags, gap)),
        Change::Enter { group, is_member } => out.put(&(6 | flags, group, is_member)),
        Change::Leave { command } => out.put(&(7 | flags, command)),
        Change::Trim { upto } => out.put(&(8 | flags)).timestamp(upto),
    };
}

/// Reads a batch back.
pub fn decode_changes(
    service: &'static ServiceTable,
    membership: Membership,
    bytes: &[u8],
) -> Result<Vec<Change>, DecodeError> {
    read(&mut Reader::new(bytes, membership, service))
}

/// Reads a batch that this version of the service has written. The error names the place in the data.
pub fn read_batch(
    service: &'static ServiceTable,
    membership: Membership,
    version: u32,
    bytes: &[u8],
) -> Result<Vec<Change>, StateError> {
    let mut reader = Reader::new(bytes, membership, service);
    reader.of_types(ServiceTypes { version, fingerprint: 0 }, false);
    read(&mut reader).map_err(|error| {
        let reason = reader.into_problem().map_or(error.to_string(), |problem| problem.to_string());
        StateError::Unreadable { what: "journal", reason }
    })
}

fn read(reader: &mut Reader<'_>) -> Result<Vec<Change>, DecodeError> {
    let mut changes = Vec::new();
    while !reader.is_empty() {
        let first: u8 = reader.take()?;
        reader.with_order(first & HAS_ORDER != 0);
        let change = match first & !HAS_ORDER {
            0 => Change::Log { replica_ts: reader.timestamp()?, records: reader.records()? },
            1 => Change::Discard { upto: reader.timestamp()? },
            2 => Change::Join { view: reader.take()? },
            3 => {
                let ballot = reader.take()?;
                let records = compact::read_records(reader)?;
                Change::Accept {
                    proposal: Proposal { ballot, records, group: reader.take()? }.into(),
                }
            }
            4 => Change::RaiseBarrier { position: reader.take()? },
            5 => Change::PassGap { gap: reader.take()? },
            6 => Change::Enter { group: reader.take()?, is_member: reader.take()? },
            7 => Change::Leave { command: reader.take()? },
            8 => Change::Trim { upto: reader.timestamp()? },
            _ => return Err(DecodeError::Kind),
        };
        validate::change(&change)?;
        changes.push(change);
    }
    Ok(changes)
}
