//! Encodes the state of a replica as one byte string. `checkpoint/mod.rs` detaches the rows of all tables
//! first and stores them separately. The rest, which is encoded here, is called the *root* of the checkpoint.

use crate::{
    protocol::{DurableState, ErasedService, ServiceVTable},
    wire::StateError,
};
use chinwag_proto::storage::encoding::{self, DataError};

/// Encodes a replica, and checks that its value can be recovered from the result.
pub fn encode(replica: &DurableState) -> Result<Vec<u8>, StateError> {
    let service = replica.value().service();
    let root = service
        .scope(|| encoding::encode_with_value(replica.value(), &replica.with_value(())))
        .map_err(StateError::Unwritable)?;

    let recovered = decode(service, &root).map_err(StateError::Unwritable)?;
    encoding::check_equal::<ErasedService, _>(replica.value(), recovered.value())
        .map_err(StateError::Unwritable)?;
    Ok(root)
}

/// Decodes the result of [`encode`] or [`encode_summary`].
pub fn decode(service: &'static ServiceVTable, root: &[u8]) -> Result<DurableState, DataError> {
    let (value, rest): (ErasedService, chinwag_proto::node::DurableState<ErasedService, ()>) =
        service.scope(|| encoding::decode_with_value(root))?;
    Ok(rest.with_value(value))
}

/// Encodes the summary of a replica: its state without the service's data. [`decode`] reads it as a replica
/// whose service has its initial value.
pub fn encode_summary(replica: &DurableState) -> Result<Vec<u8>, StateError> {
    let encode = || {
        let summary = replica.summary();
        encoding::encode_with_value(summary.value(), &summary.with_value(()))
    };
    replica.value().service().scope(encode).map_err(StateError::Unwritable)
}
