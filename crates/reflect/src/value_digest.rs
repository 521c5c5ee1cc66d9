//! The digest of a value, with which `doctor` compares replicas. `chinwag-proto` tells sets from lists.
//!
//! The input of SHA-256 is a tag for each item of serde's data model, and then its content. No input is a
//! prefix of another one. A set or map contributes the sorted digests of its entries, because a sum of
//! digests resists collisions less well. Only a large one contributes the sum, which needs no memory.

use chinwag_proto::{
    ReadFailure, Service, Timestamp,
    encoding::{DEPTH_MAX, DataError, is_compact, sequence_order::SequenceOrder},
};
use serde::{Deserialize, Serialize, Serializer, ser};
use sha2::{Digest, Sha256};
use std::{
    any::type_name,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    ptr,
};

/// A collision-resistant digest of the value of a replica. It is independent of the order in sets and maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ValueDigest {
    /// Ignores the order in collections of unknown types.
    content: [u8; 32],
    /// Includes the order in collections of unknown types.
    exact: [u8; 32],
}

/// The result of comparing two digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestComparison {
    /// The values are equal.
    Equal,
    /// The values differ.
    Different,
    /// The values differ only in the order of a collection that can be a list or a set.
    Reordered,
}

impl ValueDigest {
    /// Computes the digest of [`Service::comparable`] for a value with this value timestamp, which
    /// [`Replica::value_ts`](chinwag_proto::Replica::value_ts) returns.
    ///
    /// Returns `None` if the service opts out. Fails if the service panics, if its `Serialize` fails, or if
    /// the data exceed [`DEPTH_MAX`]. The time is proportional to the size of the value.
    pub fn of<S: Service>(value: &S, value_ts: &Timestamp) -> Result<Option<Self>, DataError> {
        const { assert!(S::ERASURE.is_none(), "an erased value has the method `digest`") };
        // Unwinding is safe, because the service gets only a shared reference to the value.
        catch_unwind(AssertUnwindSafe(|| {
            // Cloning a value that is too deep would overflow the stack, which ends the process.
            Writer::run::<S>(Pass::Depth, value)?;
            let Some(data) = value.comparable(value_ts) else { return Ok(None) };
            let (content, has_unknown_order) = Writer::run::<S>(Pass::Content, &data)?;
            if !has_unknown_order {
                return Ok(Some(Self { content, exact: content }));
            }
            let (exact, _) = Writer::run::<S>(Pass::Exact, &data)?;
            Ok(Some(Self { content, exact }))
        }))
        .map_err(ReadFailure::pass_on)
        .unwrap_or_else(|_| Err(DataError::new("the service panicked; see the log of the replica")))
    }

    /// Compares the digests of two values with the same types and the same value timestamp.
    pub fn compare(&self, other: &Self) -> DigestComparison {
        if self.content != other.content {
            DigestComparison::Different
        } else if self.exact != other.exact {
            DigestComparison::Reordered
        } else {
            DigestComparison::Equal
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Hashes nothing, and only checks the nesting.
    Depth,
    Content,
    Exact,
}

#[derive(Clone, Copy)]
enum Tag {
    Bool,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    Float,
    Text,
    Bytes,
    Unit,
    None,
    Some,
    Variant,
    List,
    Set,
    End,
}

/// Maximum number of entries in a set or map whose digests are sorted.
const SORTED_ENTRIES_MAX: usize = 1 << 16;

type Written = Result<(), DataError>;

struct Writer {
    pass: Pass,
    is_human_readable: bool,
    hasher: Sha256,
    depth: usize,
    /// The type of the innermost field, element or entry that is being written.
    declared: &'static str,
    /// The types of collections that were classified. A program has few of them.
    orders: Vec<(&'static str, SequenceOrder)>,
    has_unknown_order: bool,
    /// The position of the next entry, while a timestamp is being written.
    timestamp_place: Option<u64>,
}

impl Writer {
    /// Returns the digest, and whether the data contain a collection of an unknown type.
    fn run<S: Service>(pass: Pass, data: &impl Serialize) -> Result<([u8; 32], bool), DataError> {
        let mut writer = Self {
            pass,
            is_human_readable: !is_compact::<S>(),
            hasher: Sha256::new(),
            depth: 0,
            declared: "",
            orders: Vec::new(),
            has_unknown_order: false,
            timestamp_place: None,
        };
        writer.write(data)?;
        Ok((writer.hasher.finalize().into(), writer.has_unknown_order))
    }

    fn write<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.declared = type_name::<T>();
        value.serialize(self)
    }

    fn put(&mut self, tag: Tag, bytes: &[u8]) {
        if self.pass != Pass::Depth {
            self.hasher.update([tag as u8]);
            self.hasher.update(bytes);
        }
    }

    fn put_with_length(&mut self, tag: Tag, bytes: &[u8]) {
        if self.pass != Pass::Depth {
            self.put(tag, &(bytes.len() as u64).to_le_bytes());
            self.hasher.update(bytes);
        }
    }

    fn variant(&mut self, name: &str) -> &mut Self {
        self.put_with_length(Tag::Variant, name.as_bytes());
        self
    }

    fn descend(&mut self) -> Written {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(DataError::too_deep(DEPTH_MAX)) } else { Ok(()) }
    }

    fn nested<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.descend()?;
        self.write(value)?;
        self.depth -= 1;
        Ok(())
    }

    /// Writes only the positive entries of a timestamp, each with its position, because replicas that applied
    /// an update before and after a replacement store its timestamp with different lengths.
    fn timestamp<T: Serialize + ?Sized>(&mut self, entries: &T) -> Written {
        self.declared = type_name::<Timestamp>();
        self.timestamp_place = Some(0);
        entries.serialize(&mut *self)?;
        self.timestamp_place = None;
        Ok(())
    }

    fn order_of(&mut self, name: &'static str) -> SequenceOrder {
        if let Some((_, order)) = self.orders.iter().find(|(known, _)| ptr::eq(*known, name)) {
            return *order;
        }
        let order = SequenceOrder::of(name);
        self.orders.push((name, order));
        order
    }

    /// Classifies a collection that presents itself as an `I`. A `Vec` counts as a list only if it is the
    /// declared type, because serde and hand-written code also copy sets into a temporary `Vec`.
    fn order_of_iterable<I>(&mut self) -> SequenceOrder {
        match self.order_of(type_name::<I>()) {
            SequenceOrder::Arbitrary => SequenceOrder::Arbitrary,
            SequenceOrder::Significant | SequenceOrder::Unknown => self.order_of(self.declared),
        }
    }

    fn begin(&mut self, order: SequenceOrder) -> Result<Compound<'_>, DataError> {
        self.descend()?;
        self.has_unknown_order |= order == SequenceOrder::Unknown;
        let is_set = match (self.pass, order) {
            (Pass::Depth, _) | (_, SequenceOrder::Significant) => false,
            (Pass::Exact, SequenceOrder::Unknown) => false,
            (Pass::Content, SequenceOrder::Unknown) | (_, SequenceOrder::Arbitrary) => true,
        };
        self.put(if is_set { Tag::Set } else { Tag::List }, &[]);
        let outer = is_set.then(|| mem::take(&mut self.hasher));
        Ok(Compound { writer: self, outer, entries: Vec::new(), sum: None })
    }

    fn begin_list(&mut self) -> Result<Compound<'_>, DataError> {
        self.begin(SequenceOrder::Significant)
    }
}

/// A struct, tuple or collection that is being written.
struct Compound<'a> {
    writer: &'a mut Writer,
    /// For a set or map, the hasher of the surrounding data. The writer's hasher then has only one entry.
    outer: Option<Sha256>,
    entries: Vec<[u8; 32]>,
    /// The sum of the digests that have left `entries`, in two halves.
    sum: Option<[u128; 2]>,
}

impl Compound<'_> {
    /// Writes an element, or the value that ends an entry.
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.writer.write(value)?;
        if self.outer.is_some() {
            self.entries.push(self.writer.hasher.finalize_reset().into());
        }
        if self.sum.is_some() || self.entries.len() > SORTED_ENTRIES_MAX {
            let sum = self.sum.get_or_insert_default();
            for entry in self.entries.drain(..) {
                for (sum, half) in sum.iter_mut().zip(entry.as_chunks().0) {
                    *sum = sum.wrapping_add(u128::from_le_bytes(*half));
                }
            }
        }
        Ok(())
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Written {
        // The compact encoding skips no fields, so their positions identify them.
        if self.writer.is_human_readable {
            self.writer.put_with_length(Tag::Text, name.as_bytes());
        }
        self.writer.write(value).map_err(|error| error.inside(name))
    }

    fn close(mut self) -> Written {
        if let Some(outer) = self.outer {
            self.writer.hasher = outer;
            self.entries.sort_unstable();
            self.writer.put_with_length(Tag::Bytes, self.entries.as_flattened());
            for half in self.sum.into_iter().flatten() {
                self.writer.put(Tag::U128, &half.to_le_bytes());
            }
        }
        self.writer.put(Tag::End, &[]);
        self.writer.depth -= 1;
        Ok(())
    }
}

macro_rules! integers {
    ($($method:ident $type:ty, $tag:ident;)*) => {
        $(fn $method(self, value: $type) -> Written {
            self.put(Tag::$tag, &value.to_le_bytes());
            Ok(())
        })*
    };
}

impl<'a> Serializer for &'a mut Writer {
    type Ok = ();
    type Error = DataError;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    integers! {
        serialize_i8 i8, I8;
        serialize_i16 i16, I16;
        serialize_i32 i32, I32;
        serialize_i64 i64, I64;
        serialize_i128 i128, I128;
        serialize_u8 u8, U8;
        serialize_u16 u16, U16;
        serialize_u32 u32, U32;
        serialize_u128 u128, U128;
    }

    fn is_human_readable(&self) -> bool {
        // Only the readable form of a timestamp tells the ordered updates from the entry of a replica.
        self.is_human_readable || self.timestamp_place.is_some()
    }

    fn serialize_u64(self, value: u64) -> Written {
        if let Some(place) = self.timestamp_place {
            self.timestamp_place = Some(place + 1);
            if value == 0 {
                return Ok(());
            }
            self.put(Tag::U64, &place.to_le_bytes());
        }
        self.put(Tag::U64, &value.to_le_bytes());
        Ok(())
    }

    fn serialize_bool(self, value: bool) -> Written {
        self.put(Tag::Bool, &[value.into()]);
        Ok(())
    }

    fn serialize_f32(self, value: f32) -> Written {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Written {
        // Processors differ in the bits of a NaN, and `max` can return 0.0 or -0.0. Their sum is 0.0.
        let bits = if value.is_nan() { u64::MAX } else { (value + 0.0).to_bits() };
        self.put(Tag::Float, &bits.to_le_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> Written {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Written {
        self.put_with_length(Tag::Text, value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Written {
        self.put_with_length(Tag::Bytes, value);
        Ok(())
    }

    fn serialize_unit(self) -> Written {
        self.put(Tag::Unit, &[]);
        Ok(())
    }

    fn serialize_none(self) -> Written {
        self.put(Tag::None, &[]);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        self.put(Tag::Some, &[]);
        self.nested(value)
    }

    fn serialize_unit_struct(self, _: &str) -> Written {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Written {
        self.variant(variant).serialize_unit()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Written {
        if name == Timestamp::SERDE_NAME { self.timestamp(value) } else { self.write(value) }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Written {
        self.variant(variant).nested(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a>, DataError> {
        let order = self.order_of(self.declared);
        self.begin(order)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Written {
        let order = self.order_of_iterable::<I>();
        let mut compound = self.begin(order)?;
        for element in elements {
            compound.element(&element)?;
        }
        compound.close()
    }

    /// Structs with `flatten` and JSON objects take this way, and neither has an order.
    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a>, DataError> {
        self.begin(SequenceOrder::Arbitrary)
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Written {
        let order = self.order_of_iterable::<I>();
        let mut compound = self.begin(order)?;
        for (key, value) in entries {
            compound.writer.write(&key)?;
            compound.element(&value)?;
        }
        compound.close()
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a>, DataError> {
        self.begin_list()
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Compound<'a>, DataError> {
        self.begin_list()
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Result<Compound<'a>, DataError> {
        self.variant(variant).begin_list()
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Compound<'a>, DataError> {
        self.begin_list()
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Result<Compound<'a>, DataError> {
        self.variant(variant).begin_list()
    }
}

macro_rules! compounds {
    ($($trait:ident $method:ident($($name:ident)?) $write:ident;)*) => {
        $(impl ser::$trait for Compound<'_> {
            type Ok = ();
            type Error = DataError;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> Written {
                self.$write($($name,)? value)
            }

            fn end(self) -> Written {
                self.close()
            }
        })*
    };
}

compounds! {
    SerializeSeq serialize_element() element;
    SerializeTuple serialize_element() element;
    SerializeTupleStruct serialize_field() element;
    SerializeTupleVariant serialize_field() element;
    SerializeStruct serialize_field(name) field;
    SerializeStructVariant serialize_field(name) field;
}

impl ser::SerializeMap for Compound<'_> {
    type Ok = ();
    type Error = DataError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Written {
        self.writer.write(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.element(value)
    }

    fn end(self) -> Written {
        self.close()
    }
}
