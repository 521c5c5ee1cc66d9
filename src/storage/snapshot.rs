//! Images: the encoded state of a replica in checkpoints, backups and copies. Every image is decoded once
//! before it is used, because it replaces other data.

use crate::{
    encoding::{self, DataError},
    host::HostError,
    protocol::{Replica, Service, ServiceTypes},
    storage::frames::frame_length,
};

/// Encodes a replica, and checks that its value can be recovered from the result.
pub(crate) fn encode<S: Service>(replica: &Replica<S>) -> Result<Vec<u8>, HostError> {
    let image = encoding::encode::<S, _>(replica).map_err(HostError::Unwritable)?;
    frame_length(&image)?;
    let recovered = decode::<S>(&image).map_err(HostError::Unwritable)?;
    encoding::check_equal(replica.value(), recovered.value()).map_err(HostError::Unwritable)?;
    Ok(image)
}

pub(crate) fn decode<S: Service>(image: &[u8]) -> Result<Replica<S>, DataError> {
    encoding::decode::<S, _>(image)
}

/// Encodes a replica for another program. The types follow the image, because that program can have others.
pub(crate) fn encode_with_types<S: Service>(replica: &Replica<S>) -> Result<Vec<u8>, HostError> {
    let mut bytes = encode(replica)?;
    let ServiceTypes { version, fingerprint } = ServiceTypes::of::<S>();
    bytes.extend(version.to_le_bytes());
    bytes.extend(fingerprint.to_le_bytes());
    frame_length(&bytes)?;
    Ok(bytes)
}

/// Removes the types from the result of [`encode_with_types`].
pub(crate) fn pop_types(bytes: &mut Vec<u8>) -> Result<ServiceTypes, HostError> {
    let last = bytes.split_off(bytes.len().saturating_sub(8));
    let (&[version, fingerprint], _) = last.as_chunks() else {
        return Err(HostError::Unreadable { what: "image", why: "it names no types".into() });
    };
    Ok(ServiceTypes {
        version: u32::from_le_bytes(version),
        fingerprint: u32::from_le_bytes(fingerprint),
    })
}
