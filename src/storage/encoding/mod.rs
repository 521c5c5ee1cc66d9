//! Turns the values, operations, queries and answers of a service into bytes, and back.
//!
//! All functions use the [`Service::ENCODING`] of their parameter `S`. The runtime puts the bytes into
//! messages and files. The protocol itself needs them for its limits, which count bytes.
//!
//! `S` can also be *erased*: a stand-in for a service that is chosen at run time. See `erasure.rs`.
//!
//! `cbor_writer.rs` and `cbor_reader.rs` implement the self-describing encoding, and `compact.rs` the compact
//! one. `difference.rs` detects data that decoding has changed, `sequence_order.rs` tells sets from lists,
//! `tables.rs` encodes the rows of tables, and `error.rs` has the error type.

#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod cbor_reader;
mod cbor_writer;
mod compact;
mod difference;
mod erasure;
mod error;
pub mod sequence_order;
mod tables;

pub use compact::{Append, CompactError, take_from_bytes};
pub use erasure::{Encode, Erasure, Scope};
pub use error::DataError;

use crate::{
    service::{Datum, Encoding, Service},
    storage::ReadFailure,
};
use sequence_order::SequenceOrder;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Maximum nesting of an operation or a query in the self-describing encoding. Each struct, collection, tuple
/// and `Some` is one level, and so is each variant with content.
pub const REQUEST_DEPTH_MAX: usize = 128;

/// Maximum nesting of a checkpoint or an answer in the self-describing encoding.
pub const DEPTH_MAX: usize = 512;

/// The initial capacity for encoded data. Most operations are shorter.
const BUFFER_BYTES: usize = 256;

/// The source of the bytes to decode, which selects the limits. Requests have lower limits, because an
/// accepted operation must remain decodable when it is nested inside gossip or a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The bytes are a request of a client.
    Client,
    /// The bytes come from a replica or from its storage.
    Replica,
    /// The bytes are an answer of a later, compatible version of the service, and can have further fields.
    LaterVersion,
}

impl Origin {
    fn depth_max(self) -> usize {
        match self {
            Self::Client => REQUEST_DEPTH_MAX,
            Self::Replica | Self::LaterVersion => DEPTH_MAX,
        }
    }
}

/// Encodes data of a service. Fails if their `Serialize` fails, or if they exceed [`DEPTH_MAX`].
pub fn encode<S: Service, T: Datum>(value: &T) -> Result<Vec<u8>, DataError> {
    let mut bytes = Vec::with_capacity(BUFFER_BYTES);
    append::<S, T>(value, &mut bytes).map(|()| bytes)
}

/// Encodes data so that the order in a `HashMap` or a `HashSet` does not change the bytes. This does not hold
/// for the compact encoding.
pub fn encode_sorted<S: Service, T: Datum>(value: &T) -> Result<Vec<u8>, DataError> {
    if let Some(object) = erasure::object::<S>(value) {
        return object.encode_sorted();
    }

    if const { can_use::<S>(Encoding::SelfDescribing) } && !is_compact::<S>() {
        let mut bytes = Vec::new();
        let sorted = [SequenceOrder::Arbitrary];
        return catch_panic(|| cbor_writer::append_sorted(value, &sorted, &mut bytes))
            .map(|()| bytes);
    }

    encode::<S, T>(value)
}

/// Encodes data only to compare them, in any encoding of the service. The order of a collection changes the
/// bytes only if it is known to be a list.
pub fn encode_unordered<S: Service, T: Datum>(value: &T) -> Result<Vec<u8>, DataError> {
    if let Some(object) = erasure::object::<S>(value) {
        return object.encode_unordered();
    }

    let mut bytes = Vec::new();
    let sorted = [SequenceOrder::Arbitrary, SequenceOrder::Unknown];
    catch_panic(|| cbor_writer::append_sorted(value, &sorted, &mut bytes)).map(|()| bytes)
}

/// Decodes data of a service.
///
/// The self-describing encoding is strict: it fails if the type would drop or change any part of the data. It
/// also fails on missing fields, unless the service declares an earlier
/// [compatible](Service::COMPATIBLE_SINCE) version.
pub fn decode<S: Service, T: Datum>(bytes: &[u8]) -> Result<T, DataError> {
    reject_trailing_bytes(take::<S, T>(bytes, Origin::Replica)?)
}

/// Encodes data of a service, and checks that the bytes decode to an equal value.
pub fn encode_checked<S: Service, T: Datum>(value: &T) -> Result<Vec<u8>, DataError> {
    let bytes = encode::<S, T>(value)?;
    check_equal::<S, T>(value, &decode::<S, T>(&bytes)?).map(|()| bytes)
}

/// Checks that replicas can read an operation or a query, and that it arrives unchanged.
pub fn check_request<S: Service, T: Datum>(request: &T) -> Result<(), DataError> {
    let bytes = encode::<S, T>(request)?;
    check_equal::<S, T>(request, &reject_trailing_bytes(take::<S, T>(&bytes, Origin::Client)?)?)
}

/// Checks that a value equals its decoded copy. A value with a NaN passes, because it equals nothing.
#[expect(clippy::eq_op, reason = "this finds a NaN")]
pub fn check_equal<S: Service, T: Datum>(value: &T, decoded: &T) -> Result<(), DataError> {
    if value == decoded || decoded != decoded {
        return Ok(());
    }
    Err(DataError::new(format_args!(
        "`{}` differs after decoding. Look for `serde(skip)` and ambiguous untagged variants",
        erasure::object::<S>(value).map_or(std::any::type_name::<T>(), |object| object.type_name())
    )))
}

/// Encodes data at the end of a buffer.
pub fn append<S: Service, T: Datum>(value: &T, out: &mut Vec<u8>) -> Result<(), DataError> {
    if let Some(object) = erasure::object::<S>(value) {
        return object.append(out);
    }

    catch_panic(|| {
        if const { can_use::<S>(Encoding::Compact) } && is_compact::<S>() {
            compact::append(value, out)
        } else if const { can_use::<S>(Encoding::SelfDescribing) } {
            cbor_writer::append(value, out)
        } else {
            unreachable!("a service has one of the encodings")
        }
    })
}

/// Returns the size of the encoded data, in bytes.
pub fn size<S: Service, T: Datum>(value: &T) -> Result<usize, DataError> {
    if let Some(object) = erasure::object::<S>(value) {
        return object.size();
    }

    if const { can_use::<S>(Encoding::Compact) } && is_compact::<S>() {
        compact::size(value)
    } else {
        encode::<S, T>(value).map(|bytes| bytes.len())
    }
}

/// Encodes a replica's state from two parts: its `value`, and `rest`, the state with `()` as its value.
///
/// The result is the same as that of encoding the whole state in one call. The value is encoded separately,
/// because it is the largest part of a snapshot, and erased data are slow to encode inside other types.
pub fn encode_with_value<S: Service, T: Datum>(value: &S, rest: &T) -> Result<Vec<u8>, DataError> {
    let (head, unit) = value_framing::<S>();
    let mut bytes = head.to_vec();
    append::<S, S>(value, &mut bytes).map_err(in_value::<S>)?;

    let rest = encode::<S, T>(rest)?;
    let rest = rest.strip_prefix(head).and_then(|rest| rest.strip_prefix(unit));
    bytes.extend_from_slice(rest.expect("a replica begins with its value"));
    Ok(bytes)
}

/// Decodes the result of [`encode_with_value`].
pub fn decode_with_value<S: Service, T: Datum>(bytes: &[u8]) -> Result<(S, T), DataError> {
    let (head, unit) = value_framing::<S>();
    let bytes = bytes.strip_prefix(head).ok_or_else(|| DataError::new("missing field `value`"))?;
    let (value, rest) = take::<S, S>(bytes, Origin::Replica).map_err(in_value::<S>)?;
    Ok((value, decode::<S, T>(&[head, unit, rest].concat())?))
}

/// Returns the bytes that precede the value in an encoded replica state, and the encoding of `()`.
fn value_framing<S: Service>() -> (&'static [u8], &'static [u8]) {
    // The CBOR bytes stand for `{"causal": {"value": {"data":` and for `null`.
    if is_compact::<S>() {
        (b"", b"")
    } else {
        (b"\xbf\x66causal\xbf\x65value\xbf\x64data", b"\xf6")
    }
}

/// Adds the field `value` to an error's path, if the encoding has field names.
fn in_value<S: Service>(error: DataError) -> DataError {
    if is_compact::<S>() { error } else { error.inside("value") }
}

/// Decodes the data at the beginning of `bytes`, and returns them with the remaining bytes.
///
/// The result is encoded again and compared with the input, because serde ignores unknown fields and fills in
/// missing ones. The comparison also shows that an operation stays the same in the journal and in gossip.
pub fn take<S: Service, T: Datum>(bytes: &[u8], origin: Origin) -> Result<(T, &[u8]), DataError> {
    if let Some(taken) = erasure::take::<S, T>(bytes, origin) {
        return taken;
    }

    let (value, rest) = catch_panic(|| {
        if const { can_use::<S>(Encoding::Compact) } && is_compact::<S>() {
            compact::take::<T>(bytes, origin)
        } else if const { can_use::<S>(Encoding::SelfDescribing) } {
            cbor_reader::take::<T>(bytes, origin.depth_max())
        } else {
            unreachable!("a service has one of the encodings")
        }
    })?;

    // The schema of a compact service describes its types completely, so another replica is known to have the
    // same ones, or only further variants, which fail to decode. Only requests of clients need the
    // comparison.
    if is_compact::<S>() && origin != Origin::Client {
        return Ok((value, rest));
    }

    let read = &bytes[..bytes.len() - rest.len()];
    let mut reencoded = Vec::with_capacity(read.len());
    append::<S, T>(&value, &mut reencoded)?;

    if reencoded != read {
        if origin == Origin::LaterVersion {
            difference::check_extension(&reencoded, read)?;
        } else if !is_compact::<S>() && S::fills_defaults() {
            difference::check_extension(read, &reencoded)?;
        } else if !is_compact::<S>() {
            difference::check(read, &reencoded)?;
        }
        if origin == Origin::Client {
            check_equal::<S, T>(&value, &decode::<S, T>(&reencoded)?)?;
        }
    }

    Ok((value, rest))
}

/// Returns, for each integer in a value in the order of encoding, whether serde expects an integer when it
/// decodes it. Inside a `serde_json::Value`, a tagged or untagged enum, or a flattened field, serde accepts
/// any type instead.
pub fn typed_integers<T: Datum>(value: &T) -> Result<Vec<bool>, DataError> {
    let mut bytes = Vec::new();
    cbor_writer::append(value, &mut bytes)?;
    cbor_reader::typed_integers::<T>(&bytes)
}

/// Returns whether a service can have this encoding. In a `const` block, this keeps the compiler from
/// generating code for the other one.
const fn can_use<S: Service>(encoding: Encoding) -> bool {
    S::ERASURE.is_some() || S::ENCODING as u8 == encoding as u8
}

/// Returns whether a service uses the encoding [`Encoding::Compact`].
pub fn is_compact<S: Service>() -> bool {
    S::encoding() == Encoding::Compact
}

fn reject_trailing_bytes<T>((value, rest): (T, &[u8])) -> Result<T, DataError> {
    if rest.is_empty() { Ok(value) } else { Err(DataError::new("extra bytes follow the data")) }
}

/// Runs the service's serde code, and turns a panic into an error, because any client can send it bad input.
fn catch_panic<T>(run: impl FnOnce() -> Result<T, DataError>) -> Result<T, DataError> {
    catch_unwind(AssertUnwindSafe(run))
        .map_err(ReadFailure::pass_on)
        .unwrap_or_else(|_| Err(DataError::new("`Serialize` or `Deserialize` panicked")))
}
