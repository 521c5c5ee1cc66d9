//! The compact encoding of timestamps and records. `compact.rs`, `token.rs` and `storage/batch.rs` combine
//! them into gossip, session tokens and journal batches.
//!
//! `postcard` encodes each value, except for the data of the service: see
//! [`chinwag_proto::storage::encoding`].
//!
//! Redundant data is left out: the trailing zeros of a timestamp, and the timestamp of a record, which
//! follows from its dependencies and its sequence number.
//!
//! Besides one entry for each member, a timestamp counts the *ordered* updates, which go through consensus.
//! Many clusters have none, so a format can omit this count too: see [`Writer::with_order`].

pub(crate) use crate::wire::{DecodeError, EncodeError};
use crate::{
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery, LogRecord, ServiceVTable, Update},
    wire::{Schema, reply_outline},
};
use chinwag_proto::{
    causal::{ClientId, RecordKey, ReplicaId, RequestId, Serial, Timestamp},
    membership::{MEMBERS_MAX, Membership},
    service::{Encoding, ServiceTypes},
    storage::encoding::{Append, CompactError, DataError, Origin, take_from_bytes},
};
use chinwag_service::dynamic::erased::{EarlierVersion, Erased, Part};
use serde::{Serialize, de::DeserializeOwned};
use std::{cmp::Ordering, sync::Arc};

/// Maximum count or number. No cluster reaches it, and the limit excludes overflow in all calculations with
/// counts.
pub const COUNT_MAX: u64 = 1 << 62;

/// The initial capacity of a writer. Most messages are shorter, and so need no reallocation.
const WRITER_BYTES: usize = 256;

/// Encodes a sequence of values. Errors are deferred until [`Writer::finish`], so that calls can be chained.
pub(crate) struct Writer {
    bytes: Vec<u8>,
    failed: Option<DataError>,
    /// Whether each timestamp is written with the number of ordered updates.
    ordered: bool,
    /// Whether a nonzero count of ordered updates was omitted, so that the data must be written again.
    has_omitted_order: bool,
}

impl Default for Writer {
    fn default() -> Self {
        let bytes = Vec::with_capacity(WRITER_BYTES);
        Self { bytes, failed: None, ordered: false, has_omitted_order: false }
    }
}

/// Returns the size of a number as a varint, in which each byte holds seven bits.
#[inline]
fn number_bytes(number: impl Into<u128>) -> usize {
    (number.into() | 1).ilog2() as usize / 7 + 1
}

/// Returns the number of entries up to the last one that is not zero.
pub(super) fn written_entries(ts: &Timestamp) -> usize {
    ts.counts()
        .enumerate()
        .fold(0, |length, (index, count)| if count > 0 { index + 1 } else { length })
}

/// Returns the size of an encoded record, in bytes, if none of its fields is left out.
pub(crate) fn record_bytes(record: &LogRecord) -> Result<usize, EncodeError> {
    let RecordKey { origin, seq } = record.key();
    let Update { id, period, time_ms, acknowledged, prev, op } = &record.update;

    let head = number_bytes(origin.0) + number_bytes(seq) + number_bytes(id.client.0);
    let serial = |serial: &Serial| number_bytes(serial.incarnation) + number_bytes(serial.number);

    let ordered = Some(prev.ordered()).filter(|count| *count > 0);
    let counts = prev.counts().take(written_entries(prev)).chain(ordered);
    let counts = 1 + counts.map(number_bytes).sum::<usize>();

    let op = op.size().map_err(EncodeError::Service)?;
    let numbers = number_bytes(*period) + number_bytes(*time_ms);
    let order =
        usize::from(prev.ordered() == 0) + number_bytes(record.ts.ordered() - prev.ordered());

    Ok(head + serial(&id.serial) + serial(acknowledged) + numbers + counts + op + order)
}

impl Writer {
    /// Returns a writer that gives each timestamp its number of ordered updates.
    pub fn ordered() -> Self {
        Self { ordered: true, ..Self::default() }
    }

    pub fn put<T: Serialize + ?Sized>(&mut self, value: &T) -> &mut Self {
        if let Err(error) = postcard::serialize_with_flavor(value, Append(&mut self.bytes)) {
            self.failed = Some(DataError::new(error));
        }
        self
    }

    /// Writes an operation, a query or an answer.
    pub fn data(&mut self, value: &Erased<impl Part>) -> &mut Self {
        if let Err(error) = value.append(&mut self.bytes) {
            self.failed = Some(error);
        }
        self
    }

    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    /// Calls `write` with `false`, to encode timestamps without their count of ordered updates. If that turns
    /// out to lose information, discards the output and calls `write` again with `true`.
    pub fn with_order(&mut self, write: impl Fn(&mut Self, bool)) -> &mut Self {
        let start = self.bytes.len();
        write(self, false);
        if std::mem::take(&mut self.has_omitted_order) {
            self.bytes.truncate(start);
            self.ordered = true;
            write(self, true);
            self.ordered = false;
        }
        self
    }

    /// Writes a timestamp.
    pub fn timestamp(&mut self, ts: &Timestamp) -> &mut Self {
        let entries = written_entries(ts);
        self.put(&entries);
        for count in ts.counts().take(entries) {
            self.put(&count);
        }
        if self.ordered { self.put(&ts.ordered()) } else { self.needs_order(ts.ordered() > 0) }
    }

    /// Notes whether the data refers to ordered updates. If it does, and their count is being omitted,
    /// `with_order` writes everything again.
    pub fn needs_order(&mut self, occur: bool) -> &mut Self {
        self.has_omitted_order |= occur && !self.ordered;
        self
    }

    /// Whether each timestamp is written with the number of ordered updates.
    pub fn has_order(&self) -> bool {
        self.ordered
    }

    pub fn serial(&mut self, serial: Serial) -> &mut Self {
        let Serial { incarnation, number } = serial;
        self.put(&incarnation).put(&number)
    }

    pub fn record(&mut self, record: &LogRecord) -> &mut Self {
        let RecordKey { origin, seq } = record.key();
        let Update { id, period, time_ms, acknowledged, prev, op } = &record.update;

        self.needs_order(origin == ReplicaId::SEQUENCER);
        self.put(&origin.0).put(&seq).put(&id.client.0).serial(id.serial).serial(*acknowledged);
        self.put(period).put(time_ms).timestamp(prev).data(op).barrier(record)
    }

    /// Writes the last field of a record. For a causal record, this is its *barrier*: how many ordered
    /// updates it must wait for beyond its client's dependencies. For an ordered record, it is whether the
    /// record is *void*, which means that it takes a position but is not applied.
    pub fn barrier(&mut self, record: &LogRecord) -> &mut Self {
        let beyond = record.ts.ordered() - record.update.prev.ordered();
        match (record.origin, self.ordered) {
            (ReplicaId::SEQUENCER, _) => self.put(&record.is_void),
            (_, true) => self.put(&beyond),
            (_, false) => self.needs_order(beyond > 0),
        }
    }

    pub fn finish(self) -> Result<Vec<u8>, EncodeError> {
        assert!(
            !self.has_omitted_order,
            "a number of ordered updates was left out: use `with_order`"
        );
        match self.failed {
            None => Ok(self.bytes),
            Some(error) => Err(EncodeError::Service(error)),
        }
    }
}

/// Decodes a sequence of values. Allocations are proportional to the length of the input.
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    membership: Membership,
    service: &'static ServiceVTable,
    /// The service types with which the bytes were written, or `None` for this program's own.
    types: Option<ServiceTypes>,
    /// Whether the sender has the same service version as this program, but a different schema.
    is_changed: bool,
    /// Whether each timestamp has the number of ordered updates.
    ordered: bool,
    /// Who has produced the bytes, which determines how strictly the service's data is decoded. This is
    /// unrelated to the origin of a record.
    origin: Origin,
    /// The cause of the last [`DecodeError::Data`].
    problem: Option<DataError>,
}

impl<'a> Reader<'a> {
    pub fn new(rest: &'a [u8], membership: Membership, service: &'static ServiceVTable) -> Self {
        Self {
            rest,
            service,
            membership,
            types: None,
            is_changed: false,
            ordered: false,
            origin: Origin::Replica,
            problem: None,
        }
    }

    /// Refuses deeply nested data from here on. This is not for the messages of members, because a record
    /// that one replica has accepted must be readable everywhere.
    pub fn limit_nesting(&mut self) {
        self.origin = Origin::Client;
    }

    /// Refuses the data of a reply if they could overflow the stack. The compact encoding needs the limit of
    /// requests for this, while the self-describing one has a limit for all data.
    pub fn limit_nesting_of_reply(&mut self) {
        if self.service.encoding == Encoding::Compact {
            self.limit_nesting();
        }
    }

    /// Returns the cause of a [`DecodeError::Data`].
    pub fn into_problem(self) -> Option<DataError> {
        self.problem
    }

    /// Sets whether the following timestamps include their count of ordered updates.
    pub fn set_ordered(&mut self, ordered: bool) {
        self.ordered = ordered;
    }

    /// Whether each timestamp has the number of ordered updates.
    pub fn has_order(&self) -> bool {
        self.ordered
    }

    /// Sets the service types with which the following data were written. `is_changed` means that they have
    /// our version but a different schema, in which case operations and queries are rejected.
    pub fn set_types(&mut self, types: ServiceTypes, is_changed: bool) {
        self.types = Some(types);
        self.is_changed = is_changed;
    }

    /// The types of the sender.
    pub fn types(&self) -> ServiceTypes {
        self.types.unwrap_or(ServiceTypes { version: self.service.version, fingerprint: 0 })
    }

    /// Returns the decoder for the earlier service version that wrote the bytes, or `None` if they have our
    /// own version. Fails if this program cannot read that version.
    fn earlier(&self) -> Result<Option<EarlierVersion>, DecodeError> {
        match self.types().version {
            _ if self.is_changed => Err(DecodeError::ServiceVersion),
            version if version == self.service.version => Ok(None),
            version => EarlierVersion::find(self.service, version)
                .filter(|earlier| {
                    // The program does not know the fingerprints of compatible versions.
                    let known = Schema::from_vtable(earlier.vtable()).types();
                    known.version != version || known.fits(self.types())
                })
                .map(Some)
                .ok_or(DecodeError::ServiceVersion),
        }
    }

    /// Reads an operation, and migrates it if an earlier version of the service wrote it.
    pub fn op(&mut self) -> Result<ErasedOp, DecodeError> {
        match self.earlier()? {
            None => self.own_data(),
            Some(earlier) => self.data(|bytes, origin| earlier.take_op(bytes, origin)),
        }
    }

    /// Reads a query, and migrates it if an earlier version of the service wrote it.
    pub fn query(&mut self) -> Result<ErasedQuery, DecodeError> {
        match self.earlier()? {
            None => self.own_data(),
            Some(earlier) => self
                .data(|bytes, origin| earlier.take_query(bytes, origin))?
                .ok_or(DecodeError::ServiceVersion),
        }
    }

    /// Reads an answer. A replica writes it in a later version only if that is compatible with the client's.
    pub fn answer(&mut self) -> Result<ErasedAnswer, DecodeError> {
        let service = self.service;
        match self.types().version.cmp(&service.version) {
            Ordering::Less => Err(DecodeError::ServiceVersion),
            Ordering::Equal => self.own_data(),
            // Any sender can claim a later version, so that must not lift the limit on nesting.
            Ordering::Greater if self.origin == Origin::Client => self.own_data(),
            Ordering::Greater => self.data(|bytes, _| service.take(bytes, Origin::LaterVersion)),
        }
    }

    pub fn take<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        let (value, rest) = take_from_bytes(self.rest).map_err(|_| DecodeError::Malformed)?;
        self.rest = rest;
        Ok(value)
    }

    /// Decodes a value without looking at more than this number of bytes.
    #[inline]
    pub fn take_at_most<T: DeserializeOwned>(
        &mut self,
        bytes_max: usize,
    ) -> Result<T, DecodeError> {
        let allowed = self.rest.get(..bytes_max).unwrap_or(self.rest);
        let is_truncated = allowed.len() < self.rest.len();
        let (value, unused) = take_from_bytes(allowed).map_err(|error| match error {
            CompactError::Truncated if is_truncated => DecodeError::TooLong,
            _ => DecodeError::Malformed,
        })?;

        self.rest = &self.rest[allowed.len() - unused.len()..];
        Ok(value)
    }

    /// Decodes the outline of a reply, within the limit of `reply_outline.rs`.
    pub fn take_reply_outline<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        let (value, rest) = reply_outline::take(self.rest)?;
        self.rest = rest;
        Ok(value)
    }

    fn own_data<P: Part>(&mut self) -> Result<Erased<P>, DecodeError> {
        let service = self.service;
        self.data(|bytes, origin| service.take(bytes, origin))
    }

    fn data<T>(
        &mut self,
        take: impl FnOnce(&'a [u8], Origin) -> Result<(T, &'a [u8]), DataError>,
    ) -> Result<T, DecodeError> {
        let (value, rest) = take(self.rest, self.origin).map_err(|problem| {
            self.problem = Some(problem);
            DecodeError::Data
        })?;
        self.rest = rest;
        Ok(value)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(DecodeError::TooShort)?;
        self.rest = rest;
        Ok(*array)
    }

    /// Returns the remaining bytes.
    pub fn remainder(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Checks that all input has been consumed.
    pub fn end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }

    /// Reads a number, and checks that it is at most [`COUNT_MAX`].
    pub fn count(&mut self) -> Result<u64, DecodeError> {
        let count = self.take()?;
        if count <= COUNT_MAX { Ok(count) } else { Err(DecodeError::Count) }
    }

    pub fn timestamp(&mut self) -> Result<Timestamp, DecodeError> {
        let entries: u16 = self.take()?;
        if entries > MEMBERS_MAX {
            return Err(DecodeError::Count);
        }

        let mut ts = Timestamp::zero(entries.max(self.membership.replicas).into());
        for origin in 0..entries {
            ts.set(ReplicaId(origin), self.count()?);
        }

        // Reject trailing zeros, because with them one client could make all timestamps of the cluster
        // longer.
        if written_entries(&ts) != usize::from(entries) {
            return Err(DecodeError::Malformed);
        }

        if self.ordered {
            ts.set(ReplicaId::SEQUENCER, self.count()?);
        }
        Ok(ts)
    }

    pub fn serial(&mut self) -> Result<Serial, DecodeError> {
        Ok(Serial { incarnation: self.take()?, number: self.count()? })
    }

    pub fn record(&mut self) -> Result<LogRecord, DecodeError> {
        let origin = ReplicaId(self.take()?);
        let seq = self.count()?;
        let id = RequestId { client: ClientId(self.take()?), serial: self.serial()? };
        let acknowledged = self.serial()?;
        if acknowledged > id.serial {
            return Err(DecodeError::Acknowledged);
        }

        let period = self.take()?;
        let time_ms = self.take()?;
        let prev = self.timestamp()?;
        let update = Update { id, period, time_ms, acknowledged, prev, op: self.op()? };
        self.finish_record(origin, seq, update)
    }

    /// Reads the last field of a record, which [`Writer::barrier`] wrote, and reconstructs the record's
    /// timestamp. Fails if no correct replica could have produced the record.
    pub fn finish_record(
        &mut self,
        origin: ReplicaId,
        seq: u64,
        update: Update,
    ) -> Result<LogRecord, DecodeError> {
        // A record that depends on itself would be blocked forever.
        let is_known = origin.0 < MEMBERS_MAX || origin == ReplicaId::SEQUENCER;
        if !is_known || seq <= update.prev.get(origin) {
            return Err(DecodeError::Record);
        }

        let mut ts = update.prev.with(origin, seq);
        if self.ordered && origin != ReplicaId::SEQUENCER {
            let ordered = ts.ordered().checked_add(self.count()?).filter(|sum| *sum <= COUNT_MAX);
            ts.set(ReplicaId::SEQUENCER, ordered.ok_or(DecodeError::Count)?);
        }

        let is_void = origin == ReplicaId::SEQUENCER && self.take()?;
        Ok(LogRecord { origin, ts, update, is_void })
    }

    /// Reads records. They must be in ascending order, so that no handler gets one twice.
    pub fn records(&mut self) -> Result<Vec<Arc<LogRecord>>, DecodeError> {
        self.ascending(|reader, _| reader.record())
    }

    /// Reads a list of records, and checks that they ascend. `read` decodes one record, given the previous
    /// one.
    pub fn ascending(
        &mut self,
        read: impl Fn(&mut Self, Option<&LogRecord>) -> Result<LogRecord, DecodeError>,
    ) -> Result<Vec<Arc<LogRecord>>, DecodeError> {
        let count: usize = self.take()?;
        let mut records: Vec<Arc<LogRecord>> = Vec::new();
        for _ in 0..count {
            let record = read(self, records.last().map(Arc::as_ref))?;
            if records.last().is_some_and(|last| last.key() >= record.key()) {
                return Err(DecodeError::Order);
            }
            records.push(Arc::new(record));
        }
        Ok(records)
    }
}
