//! Reads the JSON of an ordinary request in one pass.
//!
//! [`json::parse`] defines what a request means, and explains its mistakes. But it builds a tree, and reads
//! the text again to find duplicate fields. This reader accepts only a part of the same language, with the
//! same meaning, and gives up on all else: on every error, and on an object that is not a plain structure or
//! variant, because such a type could drop a field silently.

use chinwag_service::dynamic::json;
use serde::{
    Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, EnumAccess, Error, IntoDeserializer, MapAccess,
        SeqAccess, VariantAccess, Visitor,
    },
    forward_to_deserialize_any,
};
use std::{fmt, str::FromStr};

/// A text of at most this size in bytes never has too many objects for [`json::parse`].
const SHORT_BYTES_MAX: usize = 64 << 10;

/// The largest [`json::tree_bytes`] of a longer text, which is below the limit of [`json::parse`]. Without a
/// limit, many empty objects could become as many large structures.
const TREE_BYTES_MAX: usize = 16 << 20;

/// The message of errors that nobody reads.
const GIVES_UP: &str = "";

/// Returns the result of [`json::parse`], or `None` if the caller must ask that function.
pub fn read<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    if text.len() > SHORT_BYTES_MAX && json::tree_bytes(text) > TREE_BYTES_MAX {
        return None;
    }

    let mut reader = serde_json::Deserializer::from_str(str::from_utf8(text).ok()?);
    let value = T::deserialize(Direct(&mut reader)).ok()?;
    reader.end().ok()?;
    Some(value)
}

/// Wraps a deserializer, a seed, or the access to an array or a variant, so that the rules of this file also
/// hold for the values inside.
struct Direct<T>(T);

/// Passes a value on to a visitor, if it suits what the type has asked for.
struct Expecting<V> {
    visitor: V,
    shape: Shape,
}

#[derive(Clone, Copy)]
enum Shape {
    /// Anything but an object.
    Plain,
    /// A number, or its digits as a string.
    U64,
    I64,
    /// An integer of another size, which clients rarely write as a string.
    OtherInteger,
    /// A structure with these fields.
    Struct(&'static [&'static str]),
}

/// The fields of a structure, each of which must be known, and may occur only once.
struct Fields<A> {
    access: A,
    names: &'static [&'static str],
    /// One bit for each of `names`.
    seen: u64,
}

/// Reads the name of a field, and returns its index among these names.
struct FieldIndex(&'static [&'static str]);

macro_rules! expect {
    ($($method:ident $shape:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.0.deserialize_any(Expecting { visitor, shape: Shape::$shape })
        })*
    };
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Direct<D> {
    type Error = D::Error;

    expect! {
        deserialize_any Plain
        deserialize_u64 U64
        deserialize_i64 I64
        deserialize_u8 OtherInteger
        deserialize_u16 OtherInteger
        deserialize_u32 OtherInteger
        deserialize_u128 OtherInteger
        deserialize_i8 OtherInteger
        deserialize_i16 OtherInteger
        deserialize_i32 OtherInteger
        deserialize_i128 OtherInteger
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_any(Expecting { visitor, shape: Shape::Struct(fields) })
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_option(Expecting { visitor, shape: Shape::Plain })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_enum(name, variants, Expecting { visitor, shape: Shape::Plain })
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, D::Error> {
        Err(Error::custom(GIVES_UP))
    }

    forward_to_deserialize_any! {
        bool f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map identifier
    }
}

macro_rules! pass_on {
    ($($method:ident($($value:ident: $type:ty)?))*) => {
        $(fn $method<E: Error>(self $(, $value: $type)?) -> Result<V::Value, E> {
            self.visitor.$method($($value)?)
        })*
    };
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Expecting<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.visitor.expecting(f)
    }

    pass_on! {
        visit_unit()
        visit_none()
        visit_bool(value: bool)
        visit_u64(value: u64)
        visit_i64(value: i64)
        visit_f64(value: f64)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        match self.shape {
            Shape::Plain | Shape::Struct(_) => self.visitor.visit_str(text),
            Shape::U64 => self.visitor.visit_u64(canonical_integer(text)?),
            Shape::I64 => self.visitor.visit_i64(canonical_integer(text)?),
            Shape::OtherInteger => Err(E::custom(GIVES_UP)),
        }
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<V::Value, D::Error> {
        self.visitor.visit_some(Direct(content))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_seq(Direct(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        let Shape::Struct(names) = self.shape else { return Err(Error::custom(GIVES_UP)) };
        self.visitor.visit_map(Fields { access, names, seen: 0 })
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_enum(Direct(variant))
    }
}

/// Parses an integer without a plus sign or leading zeros.
fn canonical_integer<N: FromStr + ToString, E: Error>(text: &str) -> Result<N, E> {
    match text.parse::<N>() {
        Ok(number) if number.to_string() == text => Ok(number),
        Ok(_) | Err(_) => Err(E::custom(GIVES_UP)),
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Direct<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, content: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Direct(content))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Direct<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(Direct(seed))
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Direct<A> {
    type Error = A::Error;
    type Variant = Direct<A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (name, content) = self.0.variant_seed(seed)?;
        Ok((name, Direct(content)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Direct<A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Direct(seed))
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, A::Error> {
        self.0.tuple_variant(len, Expecting { visitor, shape: Shape::Plain })
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.0.struct_variant(fields, Expecting { visitor, shape: Shape::Struct(fields) })
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Fields<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        let Some(index) = self.access.next_key_seed(FieldIndex(self.names))? else {
            return Ok(None);
        };
        if index >= u64::BITS as usize || self.seen & (1 << index) != 0 {
            return Err(Error::custom(GIVES_UP));
        }

        self.seen |= 1 << index;
        seed.deserialize(self.names[index].into_deserializer()).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.access.next_value_seed(Direct(seed))
    }
}

impl<'de> DeserializeSeed<'de> for FieldIndex {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, name: D) -> Result<usize, D::Error> {
        name.deserialize_str(self)
    }
}

impl Visitor<'_> for FieldIndex {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<usize, E> {
        self.0.iter().position(|known| *known == name).ok_or_else(|| E::custom(GIVES_UP))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::typed_json::Typed;
    use chinwag_node::protocol::{ErasedOp, ServiceVTable};
    use chinwag_service::store::Store;
    use serde::{Deserialize, Serialize};
    use std::collections::BTreeMap;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Id(u64);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Note {
        #[serde(alias = "body")]
        text: Option<String>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Any {
        Unit,
        Id(Id),
        Pair(i64, Option<Id>),
        Notes { small: u8, all: Vec<Note>, is_new: bool, share: f64 },
        Map(BTreeMap<u8, u8>),
    }

    const PLAIN: [&str; 5] = [
        r#""Unit""#,
        r#"{"Unit":null}"#,
        r#" {"Id": "10"} "#,
        r#"{"Pair":["-1",2]}"#,
        r#"{"Notes":{"small":1,"all":[{"text":"\u00e4\""},{"body":null},{}],"is_new":true,"share":0.5}}"#,
    ];

    #[test]
    fn plain_requests_are_read_directly() {
        let changes = r#"[{"put":{"key":"a","value":"1"}},{"delete":"b"},
            {"write":{"key":"c","value":{"bytes":"/wA="},"ttl_ms":"5"}}]"#;
        let batch = format!(r#"{{"batch":{{"conditions":[],"changes":{changes}}}}}"#);
        let store = ServiceVTable::for_service::<Store>();

        let op = store.scope(|| read::<Typed<ErasedOp>>(batch.as_bytes()));

        assert_eq!(op, Some(Typed(json::parse_data(store, batch.as_bytes()).unwrap())));
        for text in PLAIN.map(str::as_bytes) {
            assert_eq!(read::<Any>(text), Some(json::parse(text).unwrap()));
        }
    }

    #[test]
    fn edited_request_has_its_ordinary_meaning_or_none() {
        let insertions = [
            "",
            "0",
            "-",
            "+",
            "\"",
            ",",
            "[",
            "]",
            "{",
            "}",
            r#""x":null"#,
            r#""x":1,"#,
            r#""text":null,"#,
        ];
        let others = [r#"{"Map":{"1":1,"1":2}}"#, r#"{"Unit":null,"Id":1}"#, r#"{0:null}"#];

        for text in PLAIN.into_iter().chain(others) {
            for (at, removed) in (0..text.len()).flat_map(|at| [(at, 0), (at, 1)]) {
                for inserted in insertions {
                    let edited = [&text[..at], inserted, &text[at + removed..]].concat();

                    if let Some(found) = read::<Any>(edited.as_bytes()) {
                        assert_eq!(json::parse(edited.as_bytes()), Ok(found), "{edited}");
                    }
                }
            }
        }
    }

    #[test]
    fn too_many_objects_are_left_to_the_limit() {
        let notes = |count| format!("[{}{{}}]", "{},".repeat(count));
        let (short, long) = (notes(SHORT_BYTES_MAX / 3 - 2), notes(100_000));

        assert!(json::parse::<Vec<Note>>(short.as_bytes()).is_ok());
        assert_eq!(read::<Vec<Note>>(long.as_bytes()), None);
    }
}
