//! Decodes the part of a reply that is independent of the service, with a limit on its memory. `fields.rs`
//! reads the data of the service.
//!
//! A read replica can send replies, and a client does not trust it. A byte in a list can take dozens of bytes
//! in memory, but a byte in a text or a byte string takes only one. So only the other bytes are limited,
//! which leaves room for a chunk of a backup or an encoded notification.

use crate::wire::DecodeError;
use postcard::{Deserializer, de_flavors::Flavor};
use serde::de::DeserializeOwned;

/// Maximum size of a reply's outline without its texts and byte strings, in bytes. The largest one is a
/// description with all revoked keys and all read replicas, which needs less than a fifth of this.
const STRUCTURE_BYTES_MAX: usize = 256 << 10;

/// Decodes a value, and returns it with the remaining bytes.
pub(super) fn take<T: DeserializeOwned>(rest: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    let mut deserializer = Deserializer::from_flavor(Source { rest, structure_bytes: 0 });
    let value = T::deserialize(&mut deserializer);
    let source = deserializer.finalize().expect("the source returns itself");

    match value {
        Ok(value) => Ok((value, source.rest)),
        Err(_) if source.structure_bytes > STRUCTURE_BYTES_MAX => Err(DecodeError::TooLong),
        Err(_) => Err(DecodeError::Malformed),
    }
}

/// A byte source for `postcard`, which reads numbers, lengths and variants byte by byte, and texts and byte
/// strings in one piece.
struct Source<'a> {
    rest: &'a [u8],
    structure_bytes: usize,
}

impl<'a> Flavor<'a> for Source<'a> {
    type Remainder = Self;
    type PopError = DecodeError;
    type FinalizeError = !;

    #[inline]
    fn pop(&mut self) -> Result<u8, DecodeError> {
        self.structure_bytes += 1;
        if self.structure_bytes > STRUCTURE_BYTES_MAX {
            return Err(DecodeError::TooLong);
        }
        self.rest.split_off_first().copied().ok_or(DecodeError::Malformed)
    }

    #[inline]
    fn try_take_n(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        self.rest.split_off(..count).ok_or(DecodeError::Malformed)
    }

    /// Returns zero to turn off preallocation, because the length of a list in the input may be forged.
    fn size_hint(&self) -> Option<usize> {
        Some(0)
    }

    fn finalize(self) -> Result<Self, !> {
        Ok(self)
    }
}
