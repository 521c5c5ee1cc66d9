//! Encodes a replica in one piece. `checkpoint.rs` removes the rows of its tables before.

use crate::wire::StateError;
use chinwag_proto::{
    Replica, Service,
    encoding::{self, DataError},
};

/// Encodes a replica, and checks that its value can be recovered from the result.
pub fn encode<S: Service>(replica: &Replica<S>) -> Result<Vec<u8>, StateError> {
    let snapshot = encoding::encode_with_value(replica.value(), &replica.with_value(()))
        .map_err(StateError::Unwritable)?;
    let recovered = decode::<S>(&snapshot).map_err(StateError::Unwritable)?;
    encoding::check_equal::<S, _>(replica.value(), recovered.value())
        .map_err(StateError::Unwritable)?;
    Ok(snapshot)
}

/// Decodes a replica from its snapshot.
pub fn decode<S: Service>(snapshot: &[u8]) -> Result<Replica<S>, DataError> {
    let (value, rest) = encoding::decode_with_value::<S, Replica<S, ()>>(snapshot)?;
    Ok(rest.with_value(value))
}
