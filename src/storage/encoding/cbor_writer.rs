//! Maps serde's data model to CBOR, which `minicbor` writes. `cbor_reader.rs` has the other direction.
//!
//! The mapping is that of JSON, and differs from the serde adapters of the CBOR crates in two points:
//!
//! - `Some` has a tag if its content is null, because `Some(None)` and `Some(())` must not become `None`.
//! - Types such as `Uuid` use their human-readable form, because serde always asks for this form inside
//!   `flatten` and in tagged and untagged enums.

use crate::storage::encoding::{DEPTH_MAX, DataError, sequence_order::SequenceOrder};
use minicbor::{
    Decoder, Encoder,
    data::{Tag, Type},
};
use serde::{Serialize, Serializer, ser};
use std::any::type_name;

/// Marks a `Some` whose content is null or another such `Some`. No standard assigns this number.
pub(super) const SOME: Tag = Tag::new(15);

type WriteResult = Result<(), DataError>;

pub(super) fn append<T: Serialize>(value: &T, out: &mut Vec<u8>) -> WriteResult {
    value.serialize(&mut Writer { out: Encoder::new(out), depth: 0, sorted: &[] })
}

/// Writes equal collections of the `sorted` kinds as equal bytes, whatever their order in memory.
pub(super) fn append_sorted<T: Serialize>(
    value: &T,
    sorted: &[SequenceOrder],
    out: &mut Vec<u8>,
) -> WriteResult {
    value.serialize(&mut Writer { out: Encoder::new(out), depth: 0, sorted })
}

/// A CBOR serializer. It writes arrays and maps of indefinite length, because serde's `flatten` does not know
/// the length in advance.
struct Writer<'a> {
    out: Encoder<&'a mut Vec<u8>>,
    depth: usize,
    /// The kinds of collections whose elements are sorted by their encoded bytes.
    sorted: &'a [SequenceOrder],
}

/// Converts a result of the CBOR encoder to a [`WriteResult`].
fn written<T>(result: Result<T, minicbor::encode::Error<!>>) -> WriteResult {
    result.map(drop).map_err(DataError::new)
}

impl Writer<'_> {
    fn descend(&mut self) -> WriteResult {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(DataError::too_deep(DEPTH_MAX)) } else { Ok(()) }
    }

    fn begin_array(&mut self) -> Result<&mut Self, DataError> {
        self.descend()?;
        written(self.out.begin_array()).map(|()| self)
    }

    fn begin_map(&mut self) -> Result<&mut Self, DataError> {
        self.descend()?;
        written(self.out.begin_map()).map(|()| self)
    }

    /// A variant with content is a map with one entry.
    fn begin_variant(&mut self, name: &str) -> Result<&mut Self, DataError> {
        written(self.begin_map()?.out.str(name)).map(|()| self)
    }

    /// Closes this many nested arrays or maps.
    fn close(&mut self, levels: usize) -> WriteResult {
        self.depth -= levels;
        (0..levels).try_for_each(|_| written(self.out.end()))
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> WriteResult {
        written(self.out.str(name))?;
        value.serialize(self).map_err(|error| error.inside(name))
    }

    /// Returns an empty list for the byte offsets of a collection's elements if they must be sorted, and
    /// otherwise `None`. `collection` is the name of its type.
    fn starts_for(&self, collection: &str) -> Option<Vec<usize>> {
        (!self.sorted.is_empty()
            && self.sorted.contains(&SequenceOrder::from_type_name(collection)))
        .then(Vec::new)
    }

    fn note_start(&self, starts: &mut Option<Vec<usize>>) {
        if let Some(starts) = starts {
            starts.push(self.out.writer().len());
        }
    }

    /// Ends an array or a map. If `starts` has the offsets of its elements, it first sorts them bytewise.
    fn close_collection(&mut self, starts: Option<Vec<usize>>) -> WriteResult {
        if let Some(starts) = starts {
            let bytes = self.out.writer_mut();
            let mut parts: Vec<_> = starts.iter().rev().map(|at| bytes.split_off(*at)).collect();
            parts.sort_unstable();
            bytes.extend(parts.concat());
        }
        self.close(1)
    }

    /// Ends a `Some` whose content begins at `start`, and inserts the tag [`SOME`] if it is needed.
    fn close_some(&mut self, start: usize) -> WriteResult {
        self.depth -= 1;

        let mut content = Decoder::new(&self.out.writer()[start..]);
        let kind = content.datatype()?;
        if kind == Type::Null || (kind == Type::Tag && content.tag()? == SOME) {
            let content = self.out.writer_mut().split_off(start);
            written(self.out.tag(SOME))?;
            self.out.writer_mut().extend(content);
        }
        Ok(())
    }
}

macro_rules! scalars {
    ($($method:ident $write:ident $type:ty;)*) => {
        $(fn $method(self, value: $type) -> WriteResult {
            written(self.out.$write(value))
        })*
    };
}

impl Serializer for &mut Writer<'_> {
    type Ok = ();
    type Error = DataError;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool bool bool;
        serialize_i8 i8 i8;
        serialize_i16 i16 i16;
        serialize_i32 i32 i32;
        serialize_i64 i64 i64;
        serialize_i128 i128 i128;
        serialize_u8 u8 u8;
        serialize_u16 u16 u16;
        serialize_u32 u32 u32;
        serialize_u64 u64 u64;
        serialize_u128 u128 u128;
        serialize_f32 f32 f32;
        serialize_f64 f64 f64;
        serialize_str str &str;
        serialize_bytes bytes &[u8];
    }

    fn serialize_char(self, value: char) -> WriteResult {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_unit(self) -> WriteResult {
        written(self.out.null())
    }

    fn serialize_none(self) -> WriteResult {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> WriteResult {
        let start = self.out.writer().len();
        self.descend()?;
        value.serialize(&mut *self)?;
        self.close_some(start)
    }

    fn serialize_unit_struct(self, _: &str) -> WriteResult {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> WriteResult {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> WriteResult {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> WriteResult {
        self.begin_map()?.field(variant, value)?;
        self.close(1)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, DataError> {
        self.begin_array()
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> WriteResult {
        let mut starts = self.begin_array()?.starts_for(type_name::<I>());
        for element in elements {
            self.note_start(&mut starts);
            element.serialize(&mut *self)?;
        }
        self.close_collection(starts)
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> WriteResult {
        let mut starts = self.begin_map()?.starts_for(type_name::<I>());
        for (key, value) in entries {
            self.note_start(&mut starts);
            key.serialize(&mut *self)?;
            value.serialize(&mut *self)?;
        }
        self.close_collection(starts)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, DataError> {
        self.begin_array()
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, DataError> {
        self.begin_array()
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Result<Self, DataError> {
        self.begin_variant(variant)?.begin_array()
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, DataError> {
        self.begin_map()
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, DataError> {
        self.begin_map()
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Result<Self, DataError> {
        self.begin_variant(variant)?.begin_map()
    }
}

macro_rules! collections {
    ($($trait:ident [$($method:ident)*] closes $levels:literal;)*) => {
        $(impl ser::$trait for &mut Writer<'_> {
            type Ok = ();
            type Error = DataError;

            $(fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
                value.serialize(&mut **self)
            })*

            fn end(self) -> WriteResult {
                self.close($levels)
            }
        })*
    };
}

collections! {
    SerializeSeq [serialize_element] closes 1;
    SerializeTuple [serialize_element] closes 1;
    SerializeTupleStruct [serialize_field] closes 1;
    SerializeTupleVariant [serialize_field] closes 2;
    SerializeMap [serialize_key serialize_value] closes 1;
}

impl ser::SerializeStruct for &mut Writer<'_> {
    type Ok = ();
    type Error = DataError;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> WriteResult {
        self.field(name, value)
    }

    fn end(self) -> WriteResult {
        self.close(1)
    }
}

impl ser::SerializeStructVariant for &mut Writer<'_> {
    type Ok = ();
    type Error = DataError;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> WriteResult {
        self.field(name, value)
    }

    fn end(self) -> WriteResult {
        self.close(2)
    }
}
