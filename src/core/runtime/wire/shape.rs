//! The shape of a service's types, so that a changed type with an unchanged version is noticed.
//!
//! Stored data have no field names. If a type changes, old data may be read as something else. `serde` shows
//! the shape of a type to the format that reads it: this format writes the shape down, and gives the type
//! made-up data.

use crate::Service;
pub use crate::ServiceTypes;
use serde::{
    Deserialize, Deserializer,
    de::{
        self, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
        value::U32Deserializer,
    },
    forward_to_deserialize_any,
};
use std::{
    any::TypeId,
    collections::BTreeMap,
    fmt,
    sync::{Mutex, PoisonError},
};

impl ServiceTypes {
    /// The types of this service.
    pub fn of<S: Service>() -> Self {
        Self { version: S::VERSION, fingerprint: fingerprint::<S>() }
    }

    /// Returns whether data of these types can be read as the other types.
    pub fn fits(self, other: Self) -> bool {
        let is_known = self.fingerprint != 0 && other.fingerprint != 0;
        self.version == other.version && (!is_known || self.fingerprint == other.fingerprint)
    }
}

/// Version 1 with an unknown fingerprint.
impl Default for ServiceTypes {
    fn default() -> Self {
        Self { version: 1, fingerprint: 0 }
    }
}

/// Maximum depth to which a type is inspected, because types can be recursive.
const DEPTH_MAX: usize = 12;

/// How often a type is read. Each time, other variants of its enums are seen.
const PASSES_MAX: usize = 256;

/// Returns a number for the shape of the types of a service. Another shape has the same number in one of four
/// billion cases.
pub fn fingerprint<S: Service>() -> u32 {
    // The result is cached, because every session needs it and it takes up to a thousand passes over the
    // types.
    static KNOWN: Mutex<BTreeMap<TypeId, u32>> = Mutex::new(BTreeMap::new());
    let known = || KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let found = known().get(&TypeId::of::<S>()).copied();
    found.unwrap_or_else(|| {
        let made = shape_of::<S>();
        known().insert(TypeId::of::<S>(), made);
        made
    })
}

fn shape_of<S: Service>() -> u32 {
    let mut shape = Shape::default();
    shape.look::<S>();
    shape.look::<S::Op>();
    shape.look::<S::Query>();
    shape.look::<S::Answer>();
    crc32fast::hash(shape.text.as_bytes()).max(1)
}

#[derive(Default)]
struct Shape {
    text: String,
    /// How often each enum was seen, and how many variants it has.
    enums: BTreeMap<&'static str, (usize, usize)>,
    depth: usize,
}

/// The type does not accept made-up data, or contains itself. The shape up to this point counts.
#[derive(Debug)]
struct Stopped;

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("stopped")
    }
}

impl std::error::Error for Stopped {}

impl de::Error for Stopped {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

impl Shape {
    fn look<'de, T: Deserialize<'de>>(&mut self) {
        for _ in 0..PASSES_MAX {
            self.depth = 0;
            self.text += "\n";
            let _ = T::deserialize(&mut *self);
            if self.enums.values().all(|(seen, variants)| seen >= variants) {
                break;
            }
        }
    }

    fn note(&mut self, what: &str) {
        self.text += what;
        self.text += " ";
    }

    /// Inspects a nested type, unless it is too deep.
    fn inside<T>(
        &mut self,
        look: impl FnOnce(&mut Self) -> Result<T, Stopped>,
    ) -> Result<T, Stopped> {
        if self.depth == DEPTH_MAX {
            return Err(Stopped);
        }
        self.depth += 1;
        let found = look(self);
        self.depth -= 1;
        self.note(")");
        found
    }
}

macro_rules! plain {
    ($($method:ident $visit:ident $value:expr;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stopped> {
            self.note(stringify!($visit));
            visitor.$visit($value)
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Shape {
    type Error = Stopped;

    plain! {
        deserialize_bool visit_bool false;
        deserialize_i8 visit_i8 0;
        deserialize_i16 visit_i16 0;
        deserialize_i32 visit_i32 0;
        deserialize_i64 visit_i64 0;
        deserialize_i128 visit_i128 0;
        deserialize_u8 visit_u8 0;
        deserialize_u16 visit_u16 0;
        deserialize_u32 visit_u32 0;
        deserialize_u64 visit_u64 0;
        deserialize_u128 visit_u128 0;
        deserialize_f32 visit_f32 0.0;
        deserialize_f64 visit_f64 0.0;
        deserialize_char visit_char 'a';
        // Text that is also JSON, for `Json`.
        deserialize_str visit_str "null";
        deserialize_string visit_str "null";
        deserialize_bytes visit_bytes &[];
        deserialize_byte_buf visit_bytes &[];
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stopped> {
        visitor.visit_unit()
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Stopped> {
        Err(Stopped)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stopped> {
        self.note("option (");
        self.inside(|shape| visitor.visit_some(shape))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stopped> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stopped> {
        self.note("(");
        self.inside(|shape| visitor.visit_newtype_struct(shape))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stopped> {
        self.note("list (");
        self.inside(|shape| visitor.visit_seq(Parts { shape, left: 1 }))
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Stopped> {
        self.note("(");
        self.inside(|shape| visitor.visit_seq(Parts { shape, left: len }))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Stopped> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stopped> {
        self.note("map (");
        self.inside(|shape| visitor.visit_map(Parts { shape, left: 1 }))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stopped> {
        self.note(&format!("{fields:?} ("));
        self.inside(|shape| visitor.visit_seq(Parts { shape, left: fields.len() }))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stopped> {
        let (seen, count) = self.enums.entry(name).or_insert((0, variants.len()));
        let place = *seen % (*count).max(1);
        *seen += 1;
        self.note(&format!("{variants:?} {place} ("));
        self.inside(|shape| visitor.visit_enum(Variant { shape, place: place as u32 }))
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    forward_to_deserialize_any! { identifier ignored_any }
}

struct Parts<'a> {
    shape: &'a mut Shape,
    left: usize,
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Stopped;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Stopped> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.shape).map(Some)
    }
}

impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = Stopped;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Stopped> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Stopped> {
        seed.deserialize(&mut *self.shape)
    }
}

struct Variant<'a> {
    shape: &'a mut Shape,
    place: u32,
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = Stopped;
    type Variant = &'a mut Shape;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self::Variant), Stopped> {
        let place: U32Deserializer<Stopped> = de::IntoDeserializer::into_deserializer(self.place);
        Ok((seed.deserialize(place)?, self.shape))
    }
}

impl<'de> VariantAccess<'de> for &mut Shape {
    type Error = Stopped;

    fn unit_variant(self) -> Result<(), Stopped> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Stopped> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stopped> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Stopped> {
        self.deserialize_struct("", fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape<T: for<'de> Deserialize<'de>>() -> String {
        let mut shape = Shape::default();
        shape.look::<T>();
        shape.text
    }

    #[derive(Deserialize)]
    enum Tree {
        #[expect(dead_code, reason = "only the shape counts")]
        Leaf(u8),
        #[expect(dead_code, reason = "only the shape counts")]
        Branch(Vec<Tree>, Box<Tree>),
    }

    #[test]
    fn shape_covers_every_variant_of_a_recursive_type() {
        let text = shape::<Tree>();
        assert!(text.contains("0 ( visit_u8") && text.contains("1 ( ( list"), "{text}");
    }

    #[test]
    fn shape_depends_on_order_names_and_types() {
        #[allow(dead_code, reason = "only the shape counts")]
        #[derive(Deserialize)]
        enum A {
            _One(u8),
            _Two { _a: u16 },
        }
        #[allow(dead_code, reason = "only the shape counts")]
        #[derive(Deserialize)]
        #[serde(rename = "A")]
        enum Sorted {
            _Two { _a: u16 },
            _One(u8),
        }
        #[allow(dead_code, reason = "only the shape counts")]
        #[derive(Deserialize)]
        #[serde(rename = "A")]
        enum Wider {
            _One(u8),
            _Two { _a: u32 },
        }
        let all = [shape::<A>(), shape::<Sorted>(), shape::<Wider>()];
        assert!(all[0] != all[1] && all[1] != all[2] && all[0] != all[2], "{all:#?}");
        assert_eq!(shape::<A>(), all[0]);
    }
}
