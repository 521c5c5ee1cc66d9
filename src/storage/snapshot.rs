//! Encodes a replica in one piece. `checkpoint.rs` removes the rows of its tables before.

use crate::{
    encoding::{self, DataError},
    protocol::{Replica, Service},
    wire::StateError,
};

/// Encodes a replica, and checks that its value can be recovered from the result.
pub(crate) fn encode<S: Service>(replica: &Replica<S>) -> Result<Vec<u8>, StateError> {
    let snapshot = encoding::encode_with_value(replica.value(), &replica.with_value(()))
        .map_err(StateError::Unwritable)?;
    let recovered = decode::<S>(&snapshot).map_err(StateError::Unwritable)?;
    encoding::check_equal(replica.value(), recovered.value()).map_err(StateError::Unwritable)?;
    Ok(snapshot)
}

pub(crate) fn decode<S: Service>(snapshot: &[u8]) -> Result<Replica<S>, DataError> {
    let (value, rest) = encoding::decode_with_value::<S, Replica<S, ()>>(snapshot)?;
    Ok(rest.with_value(value))
}
