//! The identifiers of clients and of their requests.
//!
//! Replicas recognize a retry by its [`RequestId`]. A session simply numbers its requests. A client without a
//! session, such as an HTTP client, can supply an *idempotency key* instead, from which any server derives
//! the same identifier.

use crate::causal::ReplicaId;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser::SerializeStruct};
use std::{
    borrow::Cow,
    fmt::{self, NumBuffer, Write},
    ops::RangeInclusive,
    str::FromStr,
};

/// The identifier of a client session. [`Serial::incarnation`] distinguishes its restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClientId(pub u64);

/// The number of a request among all requests of its client.
///
/// A client that has lost its state returns with a higher incarnation, and never uses a number twice.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(from = "SerialParts")]
// The alignment of `u128` would add 16 bytes of padding to each identifier.
#[repr(Rust, packed(8))]
pub struct Serial {
    /// Increased at least by one whenever the client starts without its old state.
    ///
    /// For an update with an idempotency key, this field instead holds a flag, the key's sequence number and
    /// a part of the update's digest: see [`RequestId::from_key`].
    pub incarnation: u128,
    /// Increased by one with each request of an incarnation.
    pub number: u64,
}

/// The bit that marks the incarnations of updates with an idempotency key. Sessions count from 0.
const KEYED_FLAG: u128 = 1 << 127;

/// The bits of a keyed incarnation that hold the digest. The key's sequence number is in the bits above.
const DIGEST_MASK: u128 = (1 << 97) - 1;

impl Serial {
    /// Returns the lowest serial that the client can still send while this is its oldest unfinished request.
    ///
    /// For an update with an idempotency key, the digest is cleared. Digests are arbitrary numbers, so an
    /// update must not declare another one with the same key finished just because that digest is smaller.
    pub(crate) fn first_unfinished(self) -> Self {
        if self.incarnation < KEYED_FLAG {
            return self;
        }
        Self { incarnation: self.incarnation & !DIGEST_MASK, number: 0 }
    }
}

/// The stored form of a [`Serial`], because many formats have no numbers of 128 bits.
#[derive(Deserialize)]
#[serde(rename = "Serial")]
struct SerialParts {
    incarnation: u64,
    number: u64,
    /// The upper half of the incarnation.
    #[serde(default)]
    high: u64,
}

impl From<SerialParts> for Serial {
    fn from(parts: SerialParts) -> Self {
        let incarnation = u128::from(parts.high) << 64 | u128::from(parts.incarnation);
        Self { incarnation, number: parts.number }
    }
}

impl Serialize for Serial {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let high = (self.incarnation >> 64) as u64;
        let has_high = high > 0 || !serializer.is_human_readable();

        let mut parts = serializer.serialize_struct("Serial", 2 + usize::from(has_high))?;
        parts.serialize_field("incarnation", &(self.incarnation as u64))?;
        parts.serialize_field("number", &self.number)?;
        if has_high {
            parts.serialize_field("high", &high)?;
        }
        parts.end()
    }
}

/// Prints `fe0`.
impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::LEADER { f.write_str("leader") } else { write!(f, "fe{}", self.0) }
    }
}

/// Prints `#3` for request 3 of incarnation 0, and `#2.3` for request 3 of incarnation 2.
impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.incarnation {
            0 => write!(f, "#{}", self.number),
            n => write!(f, "#{n}.{}", self.number),
        }
    }
}

/// The identifier of a request. All copies of a request have the same identifier, at every replica.
///
/// As text, and so in JSON, it is one word, such as `7a59e1c4.0.3`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    /// The client.
    #[doc(hidden)]
    pub client: ClientId,
    /// The number of the request.
    #[doc(hidden)]
    pub serial: Serial,
}

impl RequestId {
    /// The greatest `number` that can be passed to [`RequestId::from_key`].
    #[doc(hidden)]
    pub const KEY_NUMBER_MAX: u64 = (1 << 30) - 1;

    /// Derives the identifier of an update with an idempotency key, so that it can be retried at any server.
    ///
    /// Two different updates must never share an identifier. It therefore includes 158 bits of `digest`,
    /// which must be a hash of the operation and the dependencies. A client that sends its updates one at a
    /// time can count them in `number`, which lets replicas forget the earlier ones.
    #[doc(hidden)]
    pub fn from_key(client: ClientId, number: u64, digest: [u8; 32]) -> Self {
        let head = u128::from_be_bytes(*digest.first_chunk().expect("16 of 32 bytes"));
        let tail = u64::from_be_bytes(*digest.last_chunk().expect("8 of 32 bytes"));
        let number = u128::from(number.min(Self::KEY_NUMBER_MAX)) << DIGEST_MASK.count_ones();

        // Messages carry only request numbers up to 2^62.
        let serial =
            Serial { incarnation: KEYED_FLAG | number | (head & DIGEST_MASK), number: tail >> 3 };
        Self { client, serial }
    }

    /// Returns the identifiers of all requests with the same key and any digest, if this one comes from
    /// [`RequestId::from_key`].
    #[doc(hidden)]
    pub fn same_key(self) -> Option<RangeInclusive<Self>> {
        let first = Self { serial: self.serial.first_unfinished(), ..self };
        let serial =
            Serial { incarnation: self.serial.incarnation | DIGEST_MASK, number: u64::MAX };
        (self.serial.incarnation >= KEYED_FLAG).then_some(first..=Self { serial, ..self })
    }
}

/// Prints `fe0#3`.
impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}{:?}", self.client, self.serial)
    }
}

/// Prints the client in hexadecimal digits, its incarnation, and the number of the request.
impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Serial { incarnation, number } = self.serial;
        // Each element of a list has an identifier, and `{}` would double the time for its numbers.
        write!(f, "{:x}.", self.client.0)?;
        f.write_str(incarnation.format_into(&mut NumBuffer::new()))?;
        f.write_char('.')?;
        f.write_str(number.format_into(&mut NumBuffer::new()))
    }
}

/// The error for a string that is not a valid [`RequestId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an identifier has three parts, such as 7a59e1c4.0.3")]
pub struct ParseRequestIdError;

impl FromStr for RequestId {
    type Err = ParseRequestIdError;

    fn from_str(text: &str) -> Result<Self, ParseRequestIdError> {
        let parts: Vec<_> = text.split('.').collect();
        let [client, incarnation, number] = parts[..] else { return Err(ParseRequestIdError) };

        let client = u64::from_str_radix(client, 16).map_err(|_| ParseRequestIdError)?;
        let serial = Serial {
            incarnation: incarnation.parse().map_err(|_| ParseRequestIdError)?,
            number: number.parse().map_err(|_| ParseRequestIdError)?,
        };
        Ok(Self { client: ClientId(client), serial })
    }
}

// Human-readable formats get a string, because JavaScript rounds 64-bit numbers, and because the key of a
// JSON object cannot be a struct.
impl Serialize for RequestId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            (self.client, self.serial).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for RequestId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let text = <Cow<'de, str>>::deserialize(deserializer)?;
            return text.parse().map_err(de::Error::custom);
        }

        let (client, serial) = Deserialize::deserialize(deserializer)?;
        Ok(Self { client, serial })
    }
}

/// The identity of a log record: the replica that made it, and its number there.
///
/// An update that several replicas have accepted has several records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordKey {
    /// The replica that accepted the update.
    pub origin: ReplicaId,
    /// The entry of `origin` in the timestamp of the record. The first record of each replica has 1.
    pub seq: u64,
}

/// Prints `rm1:2`.
impl fmt::Debug for RecordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}", self.origin, self.seq)
    }
}
