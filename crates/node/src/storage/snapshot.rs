//! Encodes a replica in one piece. `checkpoint.rs` removes the rows of its tables before.

use crate::{
    protocol::{ErasedService, Replica, ServiceTable},
    wire::StateError,
};
use chinwag_proto::encoding::{self, DataError};

/// Encodes a replica, and checks that its value can be recovered from the result.
pub fn encode(replica: &Replica) -> Result<Vec<u8>, StateError> {
    let service = replica.value().service();
    let snapshot = service
        .scope(|| encoding::encode_with_value(replica.value(), &replica.with_value(())))
        .map_err(StateError::Unwritable)?;
    let recovered = decode(service, &snapshot).map_err(StateError::Unwritable)?;
    encoding::check_equal::<ErasedService, _>(replica.value(), recovered.value())
        .map_err(StateError::Unwritable)?;
    Ok(snapshot)
}

/// Decodes a replica from its snapshot.
pub fn decode(service: &'static ServiceTable, snapshot: &[u8]) -> Result<Replica, DataError> {
    let (value, rest): (ErasedService, chinwag_proto::Replica<ErasedService, ()>) =
        service.scope(|| encoding::decode_with_value(snapshot))?;
    Ok(rest.with_value(value))
}

/// Encodes the summary of a replica, which [`decode`] reads as a replica with the initial value.
pub fn encode_summary(replica: &Replica) -> Result<Vec<u8>, StateError> {
    let encode = || {
        let summary = replica.summary();
        encoding::encode_with_value(summary.value(), &summary.with_value(()))
    };
    replica.value().service().scope(encode).map_err(StateError::Unwritable)
}
