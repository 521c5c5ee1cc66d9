//! Compact records in gossip: data that follows from the previous record is left out.
//!
//! A record begins with one byte. Its low four bits hold the origin, which is the replica that accepted the
//! update. Its high four bits are flags that say which fields are omitted.
//!
//! *Ordered* records have gone through consensus, and all others are *causal*. `header.rs` defines *period*.

use crate::{
    protocol::{LogRecord, Update},
    wire::{COUNT_MAX, DecodeError, ENTRIES_MAX, Reader, Writer},
};
use chinwag_proto::{
    causal::{ClientId, RecordKey, ReplicaId, RequestId, Timestamp},
    membership::Period,
};
use std::sync::Arc;

/// The record has the same origin as the previous one, and the next sequence number.
const NEXT_SEQ: u8 = 0x10;
/// The record has the same client as the previous one.
const SAME_CLIENT: u8 = 0x20;
/// The record acknowledges all earlier requests of its client, because the client waited for each reply.
const ACKNOWLEDGES_ALL: u8 = 0x40;
/// The record has the same period, time and dependencies as the previous one.
const SAME_METADATA: u8 = 0x80;

const ORIGIN_MASK: u8 = 0x0f;
const _: () = assert!(ENTRIES_MAX <= ORIGIN_MASK as usize + 1);

/// Writes the causal records, and then the ordered ones. Each list begins with its length, and each record is
/// encoded relative to the previous one.
pub(crate) fn write_records<'a>(out: &'a mut Writer, log: &[Arc<LogRecord>]) -> &'a mut Writer {
    let (ordered, causal): (Vec<_>, Vec<_>) =
        log.iter().partition(|record| record.origin == ReplicaId::SEQUENCER);
    out.needs_order(!ordered.is_empty());

    write_ascending(out, &causal);
    if out.has_order() {
        write_ascending(out, &ordered);
    }
    out
}

fn write_ascending(out: &mut Writer, log: &[&Arc<LogRecord>]) {
    out.put(&log.len());
    let mut previous = None;
    for record in log {
        write_record(out, previous, record);
        previous = Some(record.as_ref());
    }
}

fn write_record(out: &mut Writer, previous: Option<&LogRecord>, record: &LogRecord) {
    let RecordKey { origin, seq } = record.key();
    let Update { id, period, time_ms, acknowledged, prev, op } = &record.update;

    let is_next = |other: &LogRecord| other.key().origin == origin && other.key().seq + 1 == seq;
    let left_out = [
        (NEXT_SEQ, previous.is_some_and(is_next)),
        (SAME_CLIENT, previous.is_some_and(|other| other.update.id.client == id.client)),
        (ACKNOWLEDGES_ALL, *acknowledged == id.serial),
        (
            SAME_METADATA,
            previous.is_some_and(|other| metadata(&other.update) == metadata(&record.update)),
        ),
    ];
    let flags =
        left_out.iter().filter(|(_, is_omitted)| *is_omitted).fold(0, |all, (flag, _)| all | flag);

    out.raw(&[origin.0.to_le_bytes()[0] & ORIGIN_MASK | flags]);
    if flags & NEXT_SEQ == 0 {
        out.put(&seq);
    }
    if flags & SAME_CLIENT == 0 {
        out.put(&id.client.0);
    }
    out.serial(id.serial);
    if flags & ACKNOWLEDGES_ALL == 0 {
        out.serial(*acknowledged);
    }
    if flags & SAME_METADATA == 0 {
        out.put(period).put(time_ms).timestamp(prev);
    }
    out.data(op).barrier(record);
}

/// Returns the fields that [`SAME_METADATA`] stands for.
fn metadata(update: &Update) -> (Period, u64, &Timestamp) {
    (update.period, update.time_ms, &update.prev)
}

/// Reads the records. A first record that refers to a previous one is invalid.
pub(crate) fn read_records(reader: &mut Reader<'_>) -> Result<Vec<Arc<LogRecord>>, DecodeError> {
    let mut records = reader.ascending(|reader, previous| read_record(reader, previous, false))?;
    if reader.has_order() {
        records.extend(reader.ascending(|reader, previous| read_record(reader, previous, true))?);
    }
    Ok(records)
}

fn read_record(
    reader: &mut Reader<'_>,
    previous: Option<&LogRecord>,
    is_ordered: bool,
) -> Result<LogRecord, DecodeError> {
    let [flags] = reader.array()?;
    let origin =
        if is_ordered { ReplicaId::SEQUENCER } else { ReplicaId((flags & ORIGIN_MASK).into()) };
    let previous = previous.ok_or(DecodeError::Record);

    let seq = match flags & NEXT_SEQ {
        0 => reader.count()?,
        _ => match previous?.key() {
            RecordKey { seq: COUNT_MAX.., .. } => return Err(DecodeError::Count),
            last if last.origin == origin => last.seq + 1,
            _ => return Err(DecodeError::Record),
        },
    };

    let client = match flags & SAME_CLIENT {
        0 => ClientId(reader.take()?),
        _ => previous?.update.id.client,
    };
    let serial = reader.serial()?;
    let acknowledged = if flags & ACKNOWLEDGES_ALL == 0 { reader.serial()? } else { serial };
    if acknowledged > serial {
        return Err(DecodeError::Acknowledged);
    }

    let (period, time_ms, prev) = match flags & SAME_METADATA {
        0 => (reader.take()?, reader.take()?, reader.timestamp()?),
        _ => {
            let (period, time_ms, prev) = metadata(&previous?.update);
            (period, time_ms, prev.clone())
        }
    };

    let id = RequestId { client, serial };
    let update = Update { id, period, time_ms, acknowledged, prev, op: reader.op()? };
    reader.finish_record(origin, seq, update)
}
