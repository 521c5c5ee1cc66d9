//! The identifiers of clients and of their requests.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{borrow::Cow, fmt, ops::RangeInclusive, str::FromStr};

/// The identifier of a client session. [`Serial::incarnation`] distinguishes its restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FrontEndId(pub u64);

/// The number of a request among all requests of its client.
///
/// A client that has lost its state returns with a higher incarnation, and never uses a number twice.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Serial {
    /// Increased at least by one whenever the client starts without its old state.
    pub incarnation: u32,
    /// Increased by one with each request of an incarnation.
    pub number: u64,
}

/// `fe0`.
impl fmt::Debug for FrontEndId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::LEADER { f.write_str("leader") } else { write!(f, "fe{}", self.0) }
    }
}

/// `#3`, or `#2.3` in the second incarnation after the first.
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
    pub front_end: FrontEndId,
    /// The number of the request.
    pub serial: Serial,
}

impl RequestId {
    /// The greatest `number` of [`RequestId::of_key`].
    pub const KEY_NUMBER_MAX: u64 = (1 << 30) - 1;

    /// The incarnation of all identifiers that are computed from keys. Sessions count from 0.
    const KEYED: u32 = u32::MAX;

    /// Returns the identifier of an update that its client can repeat through any server.
    ///
    /// `client` and `content` are hashes. The content is a part, because an identifier must never stand for
    /// two different operations. A client that sends one update after the other counts them in `number`, and
    /// so lets replicas forget the ones before.
    pub fn of_key(client: u64, number: u64, content: u64) -> Self {
        let number = number.min(Self::KEY_NUMBER_MAX) << 32 | content >> 32;
        let serial = Serial { incarnation: Self::KEYED, number };
        Self { front_end: FrontEndId(client), serial }
    }

    /// Returns the identifiers of all requests with the same key and any content, if this one comes from
    /// [`RequestId::of_key`].
    pub fn same_key(self) -> Option<RangeInclusive<Self>> {
        let with = |content| {
            let number = self.serial.number & !u64::from(u32::MAX) | content;
            Self { serial: Serial { number, ..self.serial }, ..self }
        };
        (self.serial.incarnation == Self::KEYED).then(|| with(0)..=with(u32::MAX.into()))
    }
}

/// `fe0#3`.
impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}{:?}", self.front_end, self.serial)
    }
}

/// The client in hexadecimal digits, its incarnation, and the number of the request.
impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { front_end, serial } = self;
        write!(f, "{:x}.{}.{}", front_end.0, serial.incarnation, serial.number)
    }
}

/// A text is not the identifier of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoRequestId;

impl fmt::Display for NoRequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an identifier has three parts, such as 7a59e1c4.0.3")
    }
}

impl std::error::Error for NoRequestId {}

impl FromStr for RequestId {
    type Err = NoRequestId;

    fn from_str(text: &str) -> Result<Self, NoRequestId> {
        let parts: Vec<_> = text.split('.').collect();
        let [front_end, incarnation, number] = parts[..] else { return Err(NoRequestId) };
        let front_end = u64::from_str_radix(front_end, 16).map_err(|_| NoRequestId)?;
        let serial = Serial {
            incarnation: incarnation.parse().map_err(|_| NoRequestId)?,
            number: number.parse().map_err(|_| NoRequestId)?,
        };
        Ok(Self { front_end: FrontEndId(front_end), serial })
    }
}

// Numbers of 64 bits are not exact in JavaScript, and a structure cannot be a key of a JSON object.
impl Serialize for RequestId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => (self.front_end, self.serial).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for RequestId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            let text = <Cow<'de, str>>::deserialize(deserializer)?;
            return text.parse().map_err(de::Error::custom);
        }
        let (front_end, serial) = Deserialize::deserialize(deserializer)?;
        Ok(Self { front_end, serial })
    }
}
