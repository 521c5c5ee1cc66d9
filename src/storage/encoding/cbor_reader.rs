//! Reads the CBOR that `cbor_writer.rs` writes, up to the nesting limits in `mod.rs`. Other forms of CBOR are
//! refused.

use crate::storage::encoding::{DEPTH_MAX, DataError, cbor_writer::SOME};
use minicbor::{Decoder, data::Type};
use serde::{
    Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor,
        value::{MapAccessDeserializer, StrDeserializer},
    },
    forward_to_deserialize_any,
};

/// Decodes one value, and returns it with the remaining bytes.
pub(super) fn take<T: DeserializeOwned>(
    bytes: &[u8],
    depth_max: usize,
) -> Result<(T, &[u8]), DataError> {
    let mut reader = Reader::new(bytes, depth_max);
    let value = T::deserialize(&mut reader)?;
    Ok((value, &bytes[reader.input.position()..]))
}

/// Decodes a `T`, and returns one flag for each integer in the input: whether `T` asked for an integer there,
/// rather than for any value, as `serde_json::Value` does.
///
/// The JSON writer in `chinwag-service` uses the flags to decide which integers to write as strings, because
/// only a typed integer is turned back into a number when it is read.
pub(super) fn typed_integers<T: DeserializeOwned>(bytes: &[u8]) -> Result<Vec<bool>, DataError> {
    let mut reader = Reader { typed_integers: Some(Vec::new()), ..Reader::new(bytes, DEPTH_MAX) };
    T::deserialize(&mut reader)?;
    Ok(reader.typed_integers.unwrap_or_default())
}

/// A scalar, or the beginning or end of a container. Floating-point numbers are given by their bits.
#[derive(Clone, Copy, PartialEq, Hash)]
pub(super) enum Token<'a> {
    Null,
    Bool(bool),
    U64(u64),
    I64(i64),
    U128(u128),
    I128(i128),
    F32(u32),
    F64(u64),
    Text(&'a str),
    Bytes(&'a [u8]),
    Some,
    Array,
    Map,
    End,
}

impl<'a> Token<'a> {
    pub fn read(input: &mut Decoder<'a>) -> Result<Self, DataError> {
        Ok(match input.datatype()? {
            Type::Null => input.null().map(|()| Self::Null)?,
            Type::Bool => Self::Bool(input.bool()?),
            Type::U8 | Type::U16 | Type::U32 | Type::U64 => Self::U64(input.u64()?),
            Type::I8 | Type::I16 | Type::I32 | Type::I64 => Self::I64(input.i64()?),
            Type::Tag if input.probe().tag()? == SOME => input.tag().map(|_| Self::Some)?,
            Type::Tag if input.probe().u128().is_ok() => Self::U128(input.u128()?),
            Type::Tag | Type::Int => Self::I128(input.i128()?),
            Type::F32 => Self::F32(input.f32()?.to_bits()),
            Type::F64 => Self::F64(input.f64()?.to_bits()),
            Type::String => Self::Text(input.str()?),
            Type::Bytes => Self::Bytes(input.bytes()?),
            Type::ArrayIndef => input.array().map(|_| Self::Array)?,
            Type::MapIndef => input.map().map(|_| Self::Map)?,
            Type::Break => {
                input.set_position(input.position() + 1);
                Self::End
            }
            other => return Err(DataError::new(format_args!("unexpected CBOR type {other}"))),
        })
    }
}

struct Reader<'de> {
    input: Decoder<'de>,
    depth: usize,
    depth_max: usize,
    /// For each integer read so far, whether the type asked for an integer rather than for any value. `None`
    /// unless [`typed_integers`] is collecting this list.
    typed_integers: Option<Vec<bool>>,
}

impl<'de> Reader<'de> {
    fn new(bytes: &'de [u8], depth_max: usize) -> Self {
        Self { input: Decoder::new(bytes), depth: 0, depth_max, typed_integers: None }
    }

    /// Reads a token. If it begins a container, [`Reader::leave`] must follow the content.
    fn enter(&mut self) -> Result<Token<'de>, DataError> {
        let token = Token::read(&mut self.input)?;
        match (token, &mut self.typed_integers) {
            (Token::Some | Token::Array | Token::Map, _) => self.descend()?,
            (Token::U64(_) | Token::I64(_) | Token::U128(_) | Token::I128(_), Some(all)) => {
                all.push(false)
            }
            _ => {}
        }
        Ok(token)
    }

    fn descend(&mut self) -> Result<(), DataError> {
        self.depth += 1;
        if self.depth > self.depth_max { Err(DataError::too_deep(self.depth_max)) } else { Ok(()) }
    }

    fn leave(&mut self, token: Token<'_>) -> Result<(), DataError> {
        let has_end = matches!(token, Token::Array | Token::Map);
        if has_end && Token::read(&mut self.input)? != Token::End {
            return Err(DataError::new("the data have more elements than the type"));
        }

        self.depth -= usize::from(has_end || token == Token::Some);
        Ok(())
    }

    /// Reads the beginning of an option: [`Token::Null`] or [`Token::Some`].
    fn enter_option(&mut self) -> Result<Token<'de>, DataError> {
        match self.input.datatype()? {
            Type::Null => self.enter(),
            Type::Tag if self.input.probe().tag()? == SOME => self.enter(),
            // An untagged `Some` consumes no bytes, but still counts as a level of nesting. Otherwise a
            // recursive type could descend forever.
            _ => self.descend().map(|()| Token::Some),
        }
    }

    /// Notes that the type asked for an integer when it read the most recent one.
    fn mark_typed(&mut self) {
        if let Some([.., last]) = self.typed_integers.as_deref_mut() {
            *last = true;
        }
    }

    fn is_at_end(&self) -> bool {
        matches!(self.input.datatype(), Ok(Type::Break))
    }
}

macro_rules! integers {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DataError> {
            self.deserialize_any(visitor).inspect(|_| self.mark_typed())
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = DataError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DataError> {
        let token = self.enter()?;
        let value = match token {
            Token::Null => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::U64(value) => visitor.visit_u64(value),
            Token::I64(value) => visitor.visit_i64(value),
            Token::U128(value) => visitor.visit_u128(value),
            Token::I128(value) => visitor.visit_i128(value),
            Token::F32(bits) => visitor.visit_f32(f32::from_bits(bits)),
            Token::F64(bits) => visitor.visit_f64(f64::from_bits(bits)),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Some => visitor.visit_some(&mut *self),
            Token::Array => visitor.visit_seq(&mut *self),
            Token::Map => visitor.visit_map(Entries { reader: self, key_offset: 0 }),
            Token::End => Err(DataError::new("a value is missing")),
        }?;

        self.leave(token)?;
        Ok(value)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DataError> {
        if self.enter_option()? == Token::Null {
            return visitor.visit_none();
        }

        let value = visitor.visit_some(&mut *self)?;
        self.leave(Token::Some)?;
        Ok(value)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, DataError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, DataError> {
        let token = self.enter()?;
        let value = match token {
            Token::Text(variant) => visitor.visit_enum(StrDeserializer::new(variant)),
            Token::Map => visitor
                .visit_enum(MapAccessDeserializer::new(Entries { reader: self, key_offset: 0 })),
            _ => Err(DataError::new(format_args!("expected a variant of `{name}`"))),
        }?;

        self.leave(token)?;
        Ok(value)
    }

    integers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    forward_to_deserialize_any! {
        bool f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct
        identifier ignored_any
    }
}

impl<'de> SeqAccess<'de> for Reader<'de> {
    type Error = DataError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DataError> {
        if self.is_at_end() { Ok(None) } else { seed.deserialize(self).map(Some) }
    }
}

/// Presents the entries of a CBOR map to serde.
struct Entries<'a, 'de> {
    reader: &'a mut Reader<'de>,
    /// The byte offset of the most recent key, for error messages.
    key_offset: usize,
}

impl Entries<'_, '_> {
    /// Adds the most recent key to an error's path.
    fn locate(&self, error: DataError) -> DataError {
        let key = &self.reader.input.input()[self.key_offset..];
        error.inside(Decoder::new(key).str().unwrap_or_default())
    }
}

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = DataError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, DataError> {
        self.key_offset = self.reader.input.position();
        self.reader.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, DataError> {
        seed.deserialize(&mut *self.reader).map_err(|error| self.locate(error))
    }
}
