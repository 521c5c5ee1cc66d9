//! The packets with which replicas and clients get the digests of values. `host/audit` handles them.

use super::fields::{DecodeError, Reader, Writer};
use chinwag_proto::{MEMBERS_MAX, ReplicaId, ServiceTypes, Timestamp};
use chinwag_reflect::ValueDigest;
use serde::{Deserialize, Serialize};
use std::fmt;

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
    /// The request named no timestamp. The replica can now give a digest at any one that covers the reported
    /// value timestamp.
    Captured,
    /// The replica has computed another digest too recently.
    RateLimited,
    /// The replica waits for its copy, or for the start of a restored cluster.
    Starting,
    /// [`Service::comparable`](chinwag_proto::Service::comparable) returns `None`.
    OptedOut,
    /// The service has panicked, or its value cannot be encoded. The text has at most
    /// [`DATA_PROBLEM_BYTES_MAX`](super::DATA_PROBLEM_BYTES_MAX) bytes.
    Failed(String),
    /// The replica is still computing this digest, and keeps the result for the next request.
    Running,
    /// The replica has not applied all updates up to the requested timestamp yet.
    Behind,
    /// The replica has no captured value from which it can reach the requested timestamp.
    NoCapture,
}

/// The reason in words, after "not compared:".
impl fmt::Display for NoDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Captured | Self::Running => "no answer",
            Self::RateLimited => "replicas limit how often they compute a digest. Try again later",
            Self::Starting => "still starting",
            Self::OptedOut => "the service opts out in `Service::comparable`",
            Self::Failed(why) => return write!(f, "the digest failed: {why}"),
            Self::Behind => "the updates of the other replicas were not applied there in time",
            Self::NoCapture => {
                "a restart, a copy, another comparison or too many updates have interrupted it. Try again"
            }
        })
    }
}

/// A message between members about an audit: a regular comparison of their values.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AuditMessage {
    /// A [`Packet::ValueRequest`](super::Packet::ValueRequest) of a member, with its round and its timestamp.
    Request(u32, Option<Timestamp>),
    /// The reply, after the round of the request.
    Report(u32, ValueReport),
    /// The digests of the members that have the same types as the receiver, all at one timestamp.
    Outcome(Vec<(ReplicaId, ValueDigest)>),
}

impl AuditMessage {
    pub(super) fn write<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        match self {
            Self::Request(round, at) => write_request(out.put(&0_u8), *round, at.as_ref()),
            Self::Report(round, report) => write_report(out.put(&1_u8), *round, report),
            Self::Outcome(digests) => out.put(&2_u8).put(digests),
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let kind: u8 = reader.take()?;
        if kind == 2 {
            let digests: Vec<(ReplicaId, ValueDigest)> = reader.take()?;
            let is_sound = digests.is_sorted_by(|a, b| a.0 < b.0)
                && digests.iter().all(|(id, _)| id.0 < MEMBERS_MAX);
            return is_sound.then_some(Self::Outcome(digests)).ok_or(DecodeError::Malformed);
        }
        match (kind, read_round(reader)?) {
            (0, (round, true)) => Ok(Self::Request(round, read_request(reader)?)),
            (1, (round, true)) => Ok(Self::Report(round, read_report(reader)?)),
            _ => Err(DecodeError::Malformed),
        }
    }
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
