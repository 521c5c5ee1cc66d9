//! Limits the nesting of the data in a request.
//!
//! If an operation has a recursive type, each byte can add a level, and a long request would overflow the
//! stack of a replica. `postcard` does not count levels, so its source of bytes measures the stack.

use postcard::{Deserializer, Error, Result, de_flavors::Flavor};
use serde::de::DeserializeOwned;

/// Bytes of the stack that decoding a request may use: an eighth of the usual stack of a thread.
pub(super) const REQUEST_STACK_BYTES_MAX: usize = 256 << 10;

/// Decodes a value, and returns it with the remaining bytes.
pub(in crate::runtime) fn take<T: DeserializeOwned>(
    rest: &[u8],
    stack_bytes_max: usize,
) -> Option<(T, &[u8])> {
    let source = Source { rest, stack_start: stack_position(), stack_bytes_max };
    let mut deserializer = Deserializer::from_flavor(source);
    Some((T::deserialize(&mut deserializer).ok()?, deserializer.finalize().ok()?))
}

struct Source<'a> {
    rest: &'a [u8],
    stack_start: usize,
    stack_bytes_max: usize,
}

impl<'a> Flavor<'a> for Source<'a> {
    type Remainder = &'a [u8];
    type Source = &'a [u8];

    #[inline]
    fn pop(&mut self) -> Result<u8> {
        if stack_position().abs_diff(self.stack_start) > self.stack_bytes_max {
            return Err(Error::DeserializeBadEncoding);
        }
        self.rest.split_off_first().copied().ok_or(Error::DeserializeUnexpectedEnd)
    }

    #[inline]
    fn try_take_n(&mut self, count: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..count).ok_or(Error::DeserializeUnexpectedEnd)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }

    fn finalize(self) -> Result<&'a [u8]> {
        Ok(self.rest)
    }
}

#[inline]
fn stack_position() -> usize {
    let local = 0u8;
    (&raw const local).addr()
}
