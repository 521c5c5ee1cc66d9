//! Lets a type that stands for a service chosen at run time encode its data as this service does. The crate
//! `chinwag-reflect` has the only such type.

use super::{DataError, Origin};
use crate::{Datum, Service};
use std::any::Any;

/// The functions that find the real types behind the data of an erased service.
#[derive(Clone, Copy)]
pub struct Erasure {
    /// Returns the typed content of erased data, or `None` for any other type.
    pub object: fn(&dyn Any) -> Option<&dyn Encode>,
    /// Decodes the beginning of the bytes into an `Option` of an erased type, and returns the remaining
    /// bytes. Returns `None` if it gets an `Option` of any other type.
    pub take: for<'a> fn(&'a [u8], Origin, &mut dyn Any) -> Option<Rest<'a>>,
}

type Rest<'a> = Result<&'a [u8], DataError>;

/// Data that know their service, and therefore their encoding.
pub trait Encode {
    /// Returns the name of the Rust type, for errors.
    fn type_name(&self) -> &'static str;
    /// Calls [`append`](super::append) with the real types.
    fn append(&self, out: &mut Vec<u8>) -> Result<(), DataError>;
    /// Calls [`encode_sorted`](super::encode_sorted) with the real types.
    fn encode_sorted(&self) -> Result<Vec<u8>, DataError>;
    /// Calls [`size`](super::size) with the real types.
    fn size(&self) -> Result<usize, DataError>;
}

/// Selects the service whose operations are in the rows of a table, while a row is decoded.
pub trait Scope: Sync {
    /// Calls `decode` once.
    fn enter(&'static self, decode: &mut dyn FnMut());
}

pub(super) fn object<S: Service>(data: &dyn Any) -> Option<&dyn Encode> {
    (S::ERASURE?.object)(data)
}

pub(super) fn take<S: Service, T: Datum>(
    bytes: &[u8],
    origin: Origin,
) -> Option<Result<(T, &[u8]), DataError>> {
    let mut data: Option<T> = None;
    let rest = (S::ERASURE?.take)(bytes, origin, &mut data)?;
    Some(rest.map(|rest| (data.expect("`Erasure::take` has succeeded"), rest)))
}
