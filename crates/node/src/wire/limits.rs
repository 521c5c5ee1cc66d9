//! The size limits of messages.

use crate::wire::{Codec, EncodeError};
use chinwag_service::dynamic::erased::{Erased, Part};
use std::ops::RangeInclusive;

/// The default of the setting `value_bytes_max`.
pub const VALUE_BYTES_DEFAULT: usize = 1 << 20;

/// The allowed values of the setting `value_bytes_max`.
pub const VALUE_BYTES_RANGE: RangeInclusive<usize> = 16 << 10..=8 << 20;

/// Maximum size of any message, in bytes. Only this limit applies between replicas, so that a lower setting
/// never blocks the updates that were accepted before.
pub const MESSAGE_BYTES_MAX: usize =
    ANSWER_VALUES * (*VALUE_BYTES_RANGE.end() + REQUEST_BYTES_EXTRA);

/// Maximum size of a message from a peer whose key is revoked or belongs to a read replica, in bytes. Such a
/// peer needs only polls, requests for snapshots and heartbeats, which have at most two timestamps.
pub const UNTRUSTED_PEER_BYTES_MAX: usize = 1 << 10;

/// The bytes that a request may use in addition to its value, for a key, the timestamp and the headers.
const REQUEST_BYTES_EXTRA: usize = 4 << 10;

/// How many values of the maximum size fit into an answer, so that a key with concurrent values stays
/// readable.
const ANSWER_VALUES: usize = 4;

/// An upper bound on the size of a request without its operation or query, in bytes. It lets a session check
/// the size limit before it knows the request's timestamp and identifier.
const REQUEST_OVERHEAD_MAX: usize = 384;

/// Returns the maximum size of an encoded update or query for values of this size, both in bytes.
pub(crate) fn request_bytes_max(value_bytes_max: usize) -> usize {
    value_bytes_max + REQUEST_BYTES_EXTRA
}

impl Codec {
    /// Sets the maximum size of a value, in bytes, clamped to [`VALUE_BYTES_RANGE`].
    pub fn with_value_bytes_max(self, bytes: usize) -> Self {
        let value_bytes_max = bytes.clamp(*VALUE_BYTES_RANGE.start(), *VALUE_BYTES_RANGE.end());
        Self { value_bytes_max, ..self }
    }

    /// Maximum size of an encoded update or query, in bytes.
    pub fn request_bytes_max(&self) -> usize {
        request_bytes_max(self.value_bytes_max)
    }

    /// Maximum size of an encoded answer, in bytes.
    pub fn answer_bytes_max(&self) -> usize {
        ANSWER_VALUES * self.request_bytes_max()
    }

    /// Checks that replicas accept a request with an operation or a query of this size.
    pub fn admit(&self, data: &Erased<impl Part>) -> Result<(), EncodeError> {
        let bytes = data.size().map_err(EncodeError::Service)?;
        check_length(bytes + REQUEST_OVERHEAD_MAX, self.request_bytes_max())
    }
}

pub(crate) fn check_length(bytes: usize, limit: usize) -> Result<(), EncodeError> {
    if bytes <= limit { Ok(()) } else { Err(EncodeError::TooLarge { bytes, limit }) }
}
