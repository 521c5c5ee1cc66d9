//! Snapshots: the encoded state of a replica in checkpoints, backups and copies. Every snapshot is decoded
//! once before it is used, because it replaces other data.

use crate::{
    encoding::{self, DataError},
    protocol::{Replica, Service, ServiceTypes},
    storage::frames::frame_length,
    wire::StateError,
};

/// Encodes a replica, and checks that its value can be recovered from the result.
pub(crate) fn encode<S: Service>(replica: &Replica<S>) -> Result<Vec<u8>, StateError> {
    let snapshot = encoding::encode_with_value(replica.value(), &replica.with_value(()))
        .map_err(StateError::Unwritable)?;
    check_length(&snapshot)?;
    let recovered = decode::<S>(&snapshot).map_err(StateError::Unwritable)?;
    encoding::check_equal(replica.value(), recovered.value()).map_err(StateError::Unwritable)?;
    Ok(snapshot)
}

pub(crate) fn decode<S: Service>(snapshot: &[u8]) -> Result<Replica<S>, DataError> {
    let (value, rest) = encoding::decode_with_value::<S, Replica<S, ()>>(snapshot)?;
    Ok(rest.with_value(value))
}

/// Encodes a replica for another program. The types follow the snapshot, because that program can have
/// others.
pub(crate) fn encode_with_types<S: Service>(replica: &Replica<S>) -> Result<Vec<u8>, StateError> {
    let mut bytes = encode(replica)?;
    let ServiceTypes { version, fingerprint } = ServiceTypes::of::<S>();
    bytes.extend(version.to_le_bytes());
    bytes.extend(fingerprint.to_le_bytes());
    check_length(&bytes)?;
    Ok(bytes)
}

/// Removes the types from the result of [`encode_with_types`].
pub(crate) fn pop_types(bytes: &mut Vec<u8>) -> Result<ServiceTypes, StateError> {
    let last = bytes.split_off(bytes.len().saturating_sub(8));
    let (&[version, fingerprint], _) = last.as_chunks() else {
        return Err(StateError::Unreadable { what: "image", why: "it names no types".into() });
    };
    Ok(ServiceTypes {
        version: u32::from_le_bytes(version),
        fingerprint: u32::from_le_bytes(fingerprint),
    })
}

fn check_length(bytes: &[u8]) -> Result<(), StateError> {
    frame_length(bytes).map(drop).map_err(|_| StateError::TooLarge { bytes: bytes.len() })
}
