//! The digests in a trace. `trace.rs` decides which data have one.
//!
//! The digest has an encoding of its own, because equal timestamps can differ in their length. For example,
//! a replica stores `[2,1,0]` after a join, and recovers the same record from its journal as `[2,1]`.
//!
//! The order in collections does not count, because serde presents a `HashSet` exactly like a `Vec`.

use crate::protocol::{Replica, Service, Timestamp};
use serde::{Deserialize, Serialize, Serializer, ser};
use std::fmt;

/// Length and CRC-32 of the encoded data. It is the same on all machines.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Digest(pub u64);

impl Digest {
    /// Returns the digest of data. If their `Serialize` fails, it covers only the part before.
    pub fn of<T: Serialize + ?Sized>(data: &T) -> Self {
        let mut encoder = Encoder::default();
        let _ = data.serialize(&mut encoder);
        Self((encoder.bytes.len() as u64) << 32 | u64::from(crc32fast::hash(&encoder.bytes)))
    }

    /// Returns the digest of a durable state, including its value.
    pub fn of_replica<S: Service>(replica: &Replica<S>) -> Self {
        // A replay has no lineage, and a recording must not depend on the secret.
        let mut replica = replica.clone();
        replica.lineage = Default::default();
        Self::of(&replica)
    }
}

/// Sixteen hexadecimal digits.
impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl TryFrom<String> for Digest {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let digits = text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
        let number = digits.then(|| u64::from_str_radix(&text, 16).ok()).flatten();
        number.map(Self).ok_or_else(|| format!("{text:?} is not sixteen hexadecimal digits"))
    }
}

/// Writes numbers with their full width, 1 before each element of a collection, and 0 after the last one.
#[derive(Default)]
struct Encoder {
    bytes: Vec<u8>,
    /// For each open collection, the places in `bytes` at which its elements or entries begin.
    open: Vec<Vec<usize>>,
    is_in_timestamp: bool,
}

/// The size of an entry of a timestamp, with the byte before it.
const ENTRY_BYTES: usize = 9;

type Encoded = Result<(), fmt::Error>;

impl Encoder {
    fn put(&mut self, bytes: &[u8]) -> Encoded {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Encoded {
        self.bytes.push(1);
        value.serialize(self)
    }

    /// Writes an element of a collection, or the key of an entry.
    fn sorted_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Encoded {
        if let Some(starts) = self.open.last_mut().filter(|_| !self.is_in_timestamp) {
            starts.push(self.bytes.len());
        }
        self.element(value)
    }

    fn end_collection(&mut self) -> Encoded {
        let starts = self.open.pop().unwrap_or_default();
        let mut parts: Vec<_> = starts.iter().rev().map(|at| self.bytes.split_off(*at)).collect();
        parts.sort_unstable();
        self.bytes.extend(parts.concat());
        self.end_fields()
    }

    fn end_fields(&mut self) -> Encoded {
        self.put(&[0])
    }

    /// Leaves out the zeros between the last positive entry and the number of ordered updates.
    fn timestamp<T: Serialize + ?Sized>(&mut self, entries: &T) -> Encoded {
        let start = self.bytes.len();
        self.is_in_timestamp = true;
        entries.serialize(&mut *self)?;
        self.is_in_timestamp = false;
        let ordered = self.bytes.len().saturating_sub(ENTRY_BYTES + 1).max(start);
        let mut end = ordered;
        while end >= start + ENTRY_BYTES && self.bytes[end - 8..end] == [0; 8] {
            end -= ENTRY_BYTES;
        }
        self.bytes.drain(end..ordered);
        Ok(())
    }
}

macro_rules! numbers {
    ($($method:ident $type:ty),*) => {
        $(fn $method(self, number: $type) -> Encoded {
            self.put(&number.to_le_bytes())
        })*
    };
}

macro_rules! collections {
    ($($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<Self, fmt::Error> {
            Ok(self)
        })*
    };
}

impl Serializer for &mut Encoder {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    numbers!(serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128);
    numbers!(serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_u128 u128);
    numbers!(serialize_f32 f32, serialize_f64 f64);
    collections!(serialize_tuple(usize), serialize_tuple_struct(&str, usize));
    collections!(serialize_struct(&str, usize));

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, fmt::Error> {
        self.open.push(Vec::new());
        Ok(self)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self, fmt::Error> {
        self.serialize_seq(length)
    }

    fn serialize_bool(self, truth: bool) -> Encoded {
        self.put(&[truth.into()])
    }

    fn serialize_char(self, character: char) -> Encoded {
        self.serialize_u32(character.into())
    }

    fn serialize_str(self, text: &str) -> Encoded {
        self.serialize_bytes(text.as_bytes())
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Encoded {
        self.serialize_u64(bytes.len() as u64)?;
        self.put(bytes)
    }

    fn serialize_none(self) -> Encoded {
        self.put(&[0])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Encoded {
        self.element(value)
    }

    fn serialize_unit(self) -> Encoded {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Encoded {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &str, index: u32, _: &str) -> Encoded {
        self.serialize_u32(index)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Encoded {
        if name == Timestamp::SERDE_NAME { self.timestamp(value) } else { value.serialize(self) }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        index: u32,
        _: &str,
        value: &T,
    ) -> Encoded {
        self.serialize_u32(index)?;
        value.serialize(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        index: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, fmt::Error> {
        self.serialize_u32(index)?;
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        index: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, fmt::Error> {
        self.serialize_u32(index)?;
        Ok(self)
    }
}

macro_rules! elements {
    ($($collection:ident { $($method:ident($($name:ty)?) $write:ident),*; $end:ident })*) => {
        $(impl ser::$collection for &mut Encoder {
            type Ok = ();
            type Error = fmt::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Encoded {
                self.$write(value)
            })*

            fn end(self) -> Encoded {
                self.$end()
            }
        })*
    };
}

elements! {
    SerializeSeq { serialize_element() sorted_element; end_collection }
    SerializeTuple { serialize_element() element; end_fields }
    SerializeTupleStruct { serialize_field() element; end_fields }
    SerializeTupleVariant { serialize_field() element; end_fields }
    SerializeMap { serialize_key() sorted_element, serialize_value() element; end_collection }
    SerializeStruct { serialize_field(&str) element; end_fields }
    SerializeStructVariant { serialize_field(&str) element; end_fields }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::ReplicaId;

    #[test]
    fn digest_ignores_the_order_of_a_hash_map() {
        let map = |last: u8| std::collections::HashMap::<_, _>::from_iter((0..20).zip(last..));

        assert_eq!(Digest::of(&map(0)), Digest::of(&map(0)));
        assert_ne!(Digest::of(&map(0)), Digest::of(&map(1)));
    }

    #[test]
    fn exactly_the_equal_timestamps_have_equal_digests() {
        let counts: [&[u64]; 6] = [&[0], &[0, 0, 0], &[2], &[2, 0], &[0, 2], &[2, 0, 2]];
        let causal = counts.map(|counts| counts.iter().copied().collect::<Timestamp>());
        let all = [causal.clone(), causal.map(|ts| ts.with(ReplicaId::SEQUENCER, 2))].concat();

        for a in &all {
            for b in &all {
                assert_eq!(
                    Digest::of(&(0_u64, a)) == Digest::of(&(0_u64, b)),
                    a == b,
                    "{a:?} {b:?}"
                );
            }
        }
    }
}
