//! The compact encoding: `postcard`, with a limit for the nesting of requests.
//!
//! If an operation has a recursive type, each byte can add a level, and a long request would overflow the
//! stack of a replica. `postcard` does not count levels, so our byte source checks the stack's depth.

use crate::storage::encoding::{DataError, Origin};
use postcard::{
    DecodeError, Deserializer, DeserializerError, SerializerError, de_flavors::Flavor, ser_flavors,
};
use serde::{Serialize, de::DeserializeOwned};

/// Bytes of the stack that decoding a request may use: an eighth of the usual stack of a thread.
const REQUEST_STACK_BYTES_MAX: usize = 256 << 10;

/// The room that a buffer keeps for the fields after a long text. Growing for them would copy that text.
const SPARE_BYTES: usize = 64;

/// Why bytes are not the compact encoding of a type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The value continues after the last byte.
    #[error("the data end too early")]
    Truncated,
    /// Decoding would use too much of the stack.
    #[error("the data are nested too deeply")]
    TooDeep,
    /// The type can be read only from a format that describes itself.
    #[error("the type needs names or tags, which the compact encoding lacks")]
    NeedsNames,
    /// The bytes are no value of the type.
    #[error("the data are not valid for their type")]
    Invalid,
}

impl From<DeserializerError<Self, !>> for CompactError {
    fn from(error: DeserializerError<Self, !>) -> Self {
        match error {
            DeserializerError::Decode(DecodeError::Pop(error)) => error,
            DeserializerError::UnsupportedDeserAny
            | DeserializerError::UnsupportedDeserIdent
            | DeserializerError::UnsupportedDeserIgnoredAny => Self::NeedsNames,
            _ => Self::Invalid,
        }
    }
}

pub(super) fn append<T: Serialize>(value: &T, out: &mut Vec<u8>) -> Result<(), DataError> {
    postcard::serialize_with_flavor(value, Append(out)).map_err(explain)
}

pub(super) fn size<T: Serialize>(value: &T) -> Result<usize, DataError> {
    postcard::serialized_size(value).map_err(explain)
}

/// Says why a value cannot be encoded. `postcard` prints only the names of its errors.
fn explain(error: SerializerError<!, !>) -> DataError {
    DataError::new(match error {
        SerializerError::SeqLengthUnknown => "the length of a sequence or a map must be known",
        _ => "the type's `Serialize` has failed",
    })
}

/// Decodes a value, and returns it with the remaining bytes.
pub(super) fn take<T: DeserializeOwned>(
    rest: &[u8],
    origin: Origin,
) -> Result<(T, &[u8]), DataError> {
    let stack_bytes_max = match origin {
        Origin::Client => REQUEST_STACK_BYTES_MAX,
        Origin::Replica | Origin::LaterVersion => usize::MAX,
    };
    take_within(rest, stack_bytes_max).map_err(DataError::new)
}

/// Decodes a value like `postcard::take_from_bytes`, but does not preallocate lists, because the length in
/// the input may be forged.
pub fn take_from_bytes<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), CompactError> {
    take_within(bytes, usize::MAX)
}

fn take_within<T: DeserializeOwned>(
    rest: &[u8],
    stack_bytes_max: usize,
) -> Result<(T, &[u8]), CompactError> {
    let source = Source { rest, stack_start: stack_position(), stack_bytes_max };
    let mut deserializer = Deserializer::from_flavor(source);
    let value = T::deserialize(&mut deserializer)?;
    Ok((value, deserializer.finalize()?))
}

/// Lets `postcard` append to a borrowed buffer. Single bytes have a fast path, because most writes are one
/// byte long.
pub struct Append<'a>(pub &'a mut Vec<u8>);

impl ser_flavors::Flavor for Append<'_> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.try_extend(&[byte])
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        match bytes {
            [byte] => self.0.push(*byte),
            _ => {
                self.0.reserve(bytes.len() + SPARE_BYTES);
                self.0.extend_from_slice(bytes);
            }
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

/// A byte source for `postcard` that fails once the stack has grown by more than `stack_bytes_max`.
struct Source<'a> {
    rest: &'a [u8],
    stack_start: usize,
    stack_bytes_max: usize,
}

impl<'a> Flavor<'a> for Source<'a> {
    type Remainder = &'a [u8];
    type PopError = CompactError;
    type FinalizeError = !;

    #[inline]
    fn pop(&mut self) -> Result<u8, CompactError> {
        if stack_position().abs_diff(self.stack_start) > self.stack_bytes_max {
            return Err(CompactError::TooDeep);
        }
        self.rest.split_off_first().copied().ok_or(CompactError::Truncated)
    }

    #[inline]
    fn try_take_n(&mut self, count: usize) -> Result<&'a [u8], CompactError> {
        self.rest.split_off(..count).ok_or(CompactError::Truncated)
    }

    /// Returns zero to turn off preallocation, because the length of a list in the input may be forged.
    fn size_hint(&self) -> Option<usize> {
        Some(0)
    }

    fn finalize(self) -> Result<&'a [u8], !> {
        Ok(self.rest)
    }
}

/// Returns the approximate stack pointer, as the address of a local variable.
#[inline]
fn stack_position() -> usize {
    let local = 0u8;
    (&raw const local).addr()
}
