//! Encoding hooks for type erasure.
//!
//! An *erased* service is a stand-in for a service that is chosen at run time, so that generic code is
//! compiled only once. Its data must have the same bytes as those of the real service, so the encoding
//! functions delegate to these hooks. The only erased service is in the crate `chinwag-service`.

use crate::{
    service::{Datum, Service},
    storage::encoding::{DataError, Origin},
};
use std::any::Any;

/// The functions that find the real types behind the data of an erased service.
#[derive(Clone, Copy)]
pub struct Erasure {
    /// Returns the typed content of erased data, or `None` for any other type.
    pub object: fn(&dyn Any) -> Option<&dyn Encode>,
    /// Decodes one value into the last argument, which is an `Option<T>`, and returns the remaining bytes.
    /// Returns `None` if `T` is not an erased type.
    pub take: for<'a> fn(&'a [u8], Origin, &mut dyn Any) -> Option<Rest<'a>>,
}

type Rest<'a> = Result<&'a [u8], DataError>;

/// A value of the real service, which can encode itself in that service's encoding.
pub trait Encode {
    /// Returns the name of the Rust type, for errors.
    fn type_name(&self) -> &'static str;
    /// Calls [`append`](crate::storage::encoding::append) with the real types.
    fn append(&self, out: &mut Vec<u8>) -> Result<(), DataError>;
    /// Calls [`encode_sorted`](crate::storage::encoding::encode_sorted) with the real types.
    fn encode_sorted(&self) -> Result<Vec<u8>, DataError>;
    /// Calls [`encode_unordered`](crate::storage::encoding::encode_unordered) with the real types.
    fn encode_unordered(&self) -> Result<Vec<u8>, DataError>;
    /// Calls [`size`](crate::storage::encoding::size) with the real types.
    fn size(&self) -> Result<usize, DataError>;
}

/// Selects the real service behind the erased operations in a table's rows, while a row is decoded.
pub trait Scope: Sync {
    /// Calls `decode` once, with this service selected.
    fn enter(&'static self, decode: &mut dyn FnMut());
}

/// Calls [`Erasure::object`]. Returns `None` if the service or the data are not erased.
pub(super) fn object<S: Service>(data: &dyn Any) -> Option<&dyn Encode> {
    (S::ERASURE?.object)(data)
}

/// Calls [`Erasure::take`]. Returns `None` if the service or `T` is not erased.
pub(super) fn take<S: Service, T: Datum>(
    bytes: &[u8],
    origin: Origin,
) -> Option<Result<(T, &[u8]), DataError>> {
    let mut data: Option<T> = None;
    let rest = (S::ERASURE?.take)(bytes, origin, &mut data)?;
    Some(rest.map(|rest| (data.expect("`Erasure::take` has succeeded"), rest)))
}
