//! The packets with which a client gets the digests of values. `host/value_digests.rs` answers them.

use super::fields::{DecodeError, Reader, Writer};
use crate::{
    encoding::ValueDigest,
    protocol::{ServiceTypes, Timestamp},
};
use serde::{Deserialize, Serialize};

/// The reply of a replica to a request for the digest of its value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ValueReport {
    /// The types of the replica's service. Only digests of equal types can be compared.
    pub types: ServiceTypes,
    /// The updates that the replica has applied by now.
    pub value_ts: Timestamp,
    /// The digest of the value at the requested timestamp, which can be older than `value_ts`.
    pub digest: Result<ValueDigest, NoDigest>,
}

/// Why a replica gives no digest of its value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NoDigest {
    /// The request named no timestamp, or not the value timestamp of the replica.
    OtherTimestamp,
    /// The replica has computed another digest too recently.
    RateLimited,
    /// The replica waits for its copy, or for the start of a restored cluster.
    Starting,
    /// [`Service::comparable`](crate::protocol::Service::comparable) returns `None`.
    OptedOut,
    /// The service has panicked, or its value cannot be encoded. The text has at most
    /// [`DATA_PROBLEM_BYTES_MAX`](super::DATA_PROBLEM_BYTES_MAX) bytes.
    Failed(String),
    /// The replica is still computing this digest, and keeps the result for the next request.
    Running,
}

/// These packets share their kinds with those of the status. This bit above the round tells them apart.
const IS_COMPARISON: u64 = 1 << 32;

/// Reads the round of a packet with a kind of the status, and whether the packet is one of this file.
pub(super) fn read_round(reader: &mut Reader<'_>) -> Result<(u32, bool), DecodeError> {
    let marked: u64 = reader.take()?;
    let round = u32::try_from(marked & !IS_COMPARISON).map_err(|_| DecodeError::Malformed)?;
    Ok((round, marked & IS_COMPARISON != 0))
}

pub(super) fn write_request<'a>(
    out: &'a mut Writer,
    round: u32,
    at: Option<&Timestamp>,
) -> &'a mut Writer {
    out.put(&(IS_COMPARISON | u64::from(round))).put(&at.is_some());
    match at {
        Some(at) => out.timestamp(at),
        None => out,
    }
}

pub(super) fn read_request(reader: &mut Reader<'_>) -> Result<Option<Timestamp>, DecodeError> {
    if reader.take()? { reader.timestamp().map(Some) } else { Ok(None) }
}

pub(super) fn write_report<'a>(
    out: &'a mut Writer,
    round: u32,
    report: &ValueReport,
) -> &'a mut Writer {
    let ValueReport { types, value_ts, digest } = report;
    out.put(&(IS_COMPARISON | u64::from(round))).put(types).timestamp(value_ts).put(digest)
}

pub(super) fn read_report(reader: &mut Reader<'_>) -> Result<ValueReport, DecodeError> {
    Ok(ValueReport { types: reader.take()?, value_ts: reader.timestamp()?, digest: reader.take()? })
}
