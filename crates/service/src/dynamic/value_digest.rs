//! Computes a digest of a service's value, with which `chinwag doctor` checks that replicas agree. Equal sets
//! and maps must get equal digests whatever their iteration order. [`SequenceOrder`] says for which
//! collections the order matters.
//!
//! Each item of serde's data model is fed to SHA-256 as a tag followed by its content, so that the encoding
//! is prefix-free. A set or map contributes the sorted digests of its entries. A very large one contributes
//! their sum instead, which is less collision-resistant but needs only constant memory.

use chinwag_proto::{
    causal::Timestamp,
    service::Service,
    storage::{
        ReadFailure,
        encoding::{DEPTH_MAX, DataError, is_compact, sequence_order::SequenceOrder},
    },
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
    /// The values differ only in the order within a collection whose type is unknown, so that the order may
    /// or may not matter.
    Reordered,
}

impl ValueDigest {
    /// Computes the digest of [`Service::comparable`] for a value with this value timestamp, which
    /// [`DurableState::value_ts`](chinwag_proto::node::DurableState::value_ts) returns.
    ///
    /// Returns `None` if the service opts out. Fails if the service panics, if its `Serialize` fails, or if
    /// the data exceed [`DEPTH_MAX`]. The time is proportional to the size of the value.
    pub fn compute<S: Service>(value: &S, value_ts: &Timestamp) -> Result<Option<Self>, DataError> {
        const { assert!(S::ERASURE.is_none(), "an erased value has the method `digest`") };

        // Unwinding is safe, because the service gets only a shared reference to the value.
        catch_unwind(AssertUnwindSafe(|| {
            // Cloning a value that is too deep would overflow the stack, which ends the process.
            DigestWriter::run::<S>(Pass::Depth, value)?;

            let Some(data) = value.comparable(value_ts) else { return Ok(None) };
            let (content, has_unknown_order) = DigestWriter::run::<S>(Pass::Content, &data)?;
            if !has_unknown_order {
                return Ok(Some(Self { content, exact: content }));
            }

            let (exact, _) = DigestWriter::run::<S>(Pass::Exact, &data)?;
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

/// The purpose of one traversal of a value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Hashes nothing, and only checks the nesting.
    Depth,
    /// Treats collections of unknown types as sets.
    Content,
    /// Treats collections of unknown types as lists.
    Exact,
}

/// The byte that precedes each item in the input of the hash function.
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

/// The largest set or map for which the digests of the entries are sorted. Above this size, they are summed.
const SORTED_ENTRIES_MAX: usize = 1 << 16;

type WriteResult = Result<(), DataError>;

/// A serializer that feeds a value to the hash function.
struct DigestWriter {
    pass: Pass,
    is_human_readable: bool,
    hasher: Sha256,
    depth: usize,
    /// The type of the innermost field, element or entry that is being written.
    declared: &'static str,
    /// Caches the classification of collection types by name. A list suffices, because a program has few of
    /// them.
    orders: Vec<(&'static str, SequenceOrder)>,
    has_unknown_order: bool,
    /// The index of the next entry, while a timestamp is being written.
    timestamp_index: Option<u64>,
}

impl DigestWriter {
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
            timestamp_index: None,
        };

        writer.write(data)?;
        Ok((writer.hasher.finalize().into(), writer.has_unknown_order))
    }

    fn write<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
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

    fn descend(&mut self) -> WriteResult {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(DataError::too_deep(DEPTH_MAX)) } else { Ok(()) }
    }

    fn nested<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
        self.descend()?;
        self.write(value)?;
        self.depth -= 1;
        Ok(())
    }

    /// Writes only the non-zero entries of a timestamp, each with its index. Equal timestamps can differ in
    /// length, depending on whether a replica applied the update before or after a reconfiguration.
    fn timestamp<T: Serialize + ?Sized>(&mut self, entries: &T) -> WriteResult {
        self.declared = type_name::<Timestamp>();
        self.timestamp_index = Some(0);
        entries.serialize(&mut *self)?;
        self.timestamp_index = None;
        Ok(())
    }

    fn order_of(&mut self, name: &'static str) -> SequenceOrder {
        if let Some((_, order)) = self.orders.iter().find(|(known, _)| ptr::eq(*known, name)) {
            return *order;
        }
        let order = SequenceOrder::from_type_name(name);
        self.orders.push((name, order));
        order
    }

    /// Determines whether order matters in a collection that is serialised through the iterable `I`. A `Vec`
    /// counts as a list only if it is the declared type, because serde and hand-written code also copy sets
    /// into a temporary `Vec`.
    fn order_of_iterable<I>(&mut self) -> SequenceOrder {
        match self.order_of(type_name::<I>()) {
            SequenceOrder::Arbitrary => SequenceOrder::Arbitrary,
            SequenceOrder::Significant | SequenceOrder::Unknown => self.order_of(self.declared),
        }
    }

    /// Starts a collection, as a set or as a list depending on `order` and on the pass.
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
    writer: &'a mut DigestWriter,
    /// For a set or map, the suspended hasher of the surrounding data. Meanwhile the writer's hasher digests
    /// one entry at a time.
    outer: Option<Sha256>,
    entries: Vec<[u8; 32]>,
    /// The sum of the entries' digests, as two 128-bit halves, once there are too many to sort.
    sum: Option<[u128; 2]>,
}

impl Compound<'_> {
    /// Writes an element, or the value of a map entry whose key has just been written.
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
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

    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> WriteResult {
        // The compact encoding skips no fields, so their positions identify them.
        if self.writer.is_human_readable {
            self.writer.put_with_length(Tag::Text, name.as_bytes());
        }
        self.writer.write(value).map_err(|error| error.inside(name))
    }

    fn close(mut self) -> WriteResult {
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
        $(fn $method(self, value: $type) -> WriteResult {
            self.put(Tag::$tag, &value.to_le_bytes());
            Ok(())
        })*
    };
}

impl<'a> Serializer for &'a mut DigestWriter {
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
        // Only the human-readable form of a timestamp distinguishes the sequencer's entry from the entries of
        // the replicas.
        self.is_human_readable || self.timestamp_index.is_some()
    }

    fn serialize_u64(self, value: u64) -> WriteResult {
        if let Some(index) = self.timestamp_index {
            self.timestamp_index = Some(index + 1);
            if value == 0 {
                return Ok(());
            }
            self.put(Tag::U64, &index.to_le_bytes());
        }
        self.put(Tag::U64, &value.to_le_bytes());
        Ok(())
    }

    fn serialize_bool(self, value: bool) -> WriteResult {
        self.put(Tag::Bool, &[value.into()]);
        Ok(())
    }

    fn serialize_f32(self, value: f32) -> WriteResult {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> WriteResult {
        // Normalise the values that can differ between machines: the bits of a NaN, and the sign of zero.
        // Adding 0.0 turns -0.0 into 0.0.
        let bits = if value.is_nan() { u64::MAX } else { (value + 0.0).to_bits() };
        self.put(Tag::Float, &bits.to_le_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> WriteResult {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> WriteResult {
        self.put_with_length(Tag::Text, value.as_bytes());
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> WriteResult {
        self.put_with_length(Tag::Bytes, value);
        Ok(())
    }

    fn serialize_unit(self) -> WriteResult {
        self.put(Tag::Unit, &[]);
        Ok(())
    }

    fn serialize_none(self) -> WriteResult {
        self.put(Tag::None, &[]);
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> WriteResult {
        self.put(Tag::Some, &[]);
        self.nested(value)
    }

    fn serialize_unit_struct(self, _: &str) -> WriteResult {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> WriteResult {
        self.variant(variant).serialize_unit()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &str, value: &T) -> WriteResult {
        if name == Timestamp::SERDE_NAME { self.timestamp(value) } else { self.write(value) }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> WriteResult {
        self.variant(variant).nested(value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a>, DataError> {
        let order = self.order_of(self.declared);
        self.begin(order)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> WriteResult {
        let order = self.order_of_iterable::<I>();
        let mut compound = self.begin(order)?;
        for element in elements {
            compound.element(&element)?;
        }
        compound.close()
    }

    /// Structs with `flatten` and JSON objects are serialised through this method, and the order of their
    /// entries does not matter.
    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a>, DataError> {
        self.begin(SequenceOrder::Arbitrary)
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> WriteResult {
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

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &str,)? value: &T) -> WriteResult {
                self.$write($($name,)? value)
            }

            fn end(self) -> WriteResult {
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

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> WriteResult {
        self.writer.write(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> WriteResult {
        self.element(value)
    }

    fn end(self) -> WriteResult {
        self.close()
    }
}
