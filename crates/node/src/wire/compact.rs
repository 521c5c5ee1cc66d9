//! Compact records in gossip: data that follows from the previous record is left out.
//!
//! A record begins with one byte. Its low half is the origin, and its high half lists the omitted fields.

use crate::{
    protocol::{LogRecord, Update},
    wire::{COUNT_MAX, DecodeError, ENTRIES_MAX, Reader, Writer},
};
use chinwag_proto::{ClientId, Period, RecordKey, ReplicaId, RequestId, Timestamp};
use std::sync::Arc;

/// The record's number is the next one of the same origin.
const NEXT: u8 = 0x10;
/// The record has the same client as the previous one.
const SAME_FRONT_END: u8 = 0x20;
/// The record acknowledges all earlier requests of its client, because the client waited for each reply.
const WAITED: u8 = 0x40;
/// The record has the same period, time and dependencies as the previous one.
const SAME_PAST: u8 = 0x80;

const ORIGIN: u8 = 0x0f;
const _: () = assert!(ENTRIES_MAX <= ORIGIN as usize + 1);

/// Writes the number of records, and then each record relative to the previous one.
pub(crate) fn write_records<'a>(out: &'a mut Writer, log: &[Arc<LogRecord>]) -> &'a mut Writer {
    let (ordered, others): (Vec<_>, Vec<_>) =
        log.iter().partition(|record| record.origin == ReplicaId::SEQUENCER);
    out.needs_order(!ordered.is_empty());
    write_ascending(out, &others);
    if out.has_order() {
        write_ascending(out, &ordered);
    }
    out
}

fn write_ascending(out: &mut Writer, log: &[&Arc<LogRecord>]) {
    out.put(&log.len());
    let mut before = None;
    for record in log {
        write_record(out, before, record);
        before = Some(record.as_ref());
    }
}

fn write_record(out: &mut Writer, before: Option<&LogRecord>, record: &LogRecord) {
    let RecordKey { origin, seq } = record.key();
    let Update { id, period, time_ms, acknowledged, prev, op } = &record.update;
    let is_next = |b: &LogRecord| b.key().origin == origin && b.key().seq + 1 == seq;
    let left_out = [
        (NEXT, before.is_some_and(is_next)),
        (SAME_FRONT_END, before.is_some_and(|b| b.update.id.client == id.client)),
        (WAITED, *acknowledged == id.serial),
        (SAME_PAST, before.is_some_and(|b| past(&b.update) == past(&record.update))),
    ];
    let flags = left_out.iter().filter(|(_, is)| *is).fold(0, |all, (flag, _)| all | flag);
    out.raw(&[origin.0.to_le_bytes()[0] & ORIGIN | flags]);
    if flags & NEXT == 0 {
        out.put(&seq);
    }
    if flags & SAME_FRONT_END == 0 {
        out.put(&id.client.0);
    }
    out.serial(id.serial);
    if flags & WAITED == 0 {
        out.serial(*acknowledged);
    }
    if flags & SAME_PAST == 0 {
        out.put(period).put(time_ms).timestamp(prev);
    }
    out.data(op).barrier(record);
}

/// Returns the fields that [`SAME_PAST`] stands for.
fn past(update: &Update) -> (Period, u64, &Timestamp) {
    (update.period, update.time_ms, &update.prev)
}

/// Reads the records. A first record that refers to a previous one is invalid.
pub(crate) fn read_records(reader: &mut Reader<'_>) -> Result<Vec<Arc<LogRecord>>, DecodeError> {
    let mut records = reader.ascending(|reader, before| read_record(reader, before, false))?;
    if reader.has_order() {
        records.extend(reader.ascending(|reader, before| read_record(reader, before, true))?);
    }
    Ok(records)
}

fn read_record(
    reader: &mut Reader<'_>,
    before: Option<&LogRecord>,
    is_ordered: bool,
) -> Result<LogRecord, DecodeError> {
    let [first] = reader.array()?;
    let origin = if is_ordered { ReplicaId::SEQUENCER } else { ReplicaId((first & ORIGIN).into()) };
    let before_it = before.ok_or(DecodeError::Record);
    let seq = match first & NEXT {
        0 => reader.count()?,
        _ => match before_it?.key() {
            RecordKey { seq: COUNT_MAX.., .. } => return Err(DecodeError::Count),
            last if last.origin == origin => last.seq + 1,
            _ => return Err(DecodeError::Record),
        },
    };
    let client = match first & SAME_FRONT_END {
        0 => ClientId(reader.take()?),
        _ => before_it?.update.id.client,
    };
    let serial = reader.serial()?;
    let acknowledged = if first & WAITED == 0 { reader.serial()? } else { serial };
    if acknowledged > serial {
        return Err(DecodeError::Acknowledged);
    }
    let (period, time_ms, prev) = match first & SAME_PAST {
        0 => (reader.take()?, reader.take()?, reader.timestamp()?),
        _ => {
            let (period, time_ms, prev) = past(&before_it?.update);
            (period, time_ms, prev.clone())
        }
    };
    let id = RequestId { client, serial };
    let update = Update { id, period, time_ms, acknowledged, prev, op: reader.op()? };
    reader.made(origin, seq, update)
}
