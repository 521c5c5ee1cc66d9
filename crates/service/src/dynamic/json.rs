//! Converts the data of a service to and from JSON. Integers of 64 bits or more are written as strings.
//!
//! JavaScript reads every number as a double, which would turn `8816227382550578956` into
//! `8816227382550579000`. Therefore every `u64` and `i64` is written as a string, even a small one: `"7"`. In
//! a request, any integer can be a string or a number.

use crate::dynamic::{
    check_json_fields,
    erased::{Erased, Part, ServiceVTable},
    strict_json::check_unique_fields,
};
use chinwag_proto::{
    service::{Datum, Encoding},
    storage::encoding::typed_integers,
};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{
        DeserializeOwned, DeserializeSeed, EnumAccess, Error, IntoDeserializer, Unexpected,
        VariantAccess, Visitor,
        value::{MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};
use serde_json::{Value, ser::Formatter};
use std::{
    cell::Cell,
    fmt::Display,
    io::{self, Write},
};

/// The limit on the memory that the JSON tree of one request may take, in bytes.
const TREE_BYTES_MAX: usize = 48 << 20;

/// Parses a value, and rejects unknown and duplicate fields. The error gives the path of the field and the
/// problem.
pub fn parse<T: DeserializeOwned + PartialEq + Serialize>(text: &[u8]) -> Result<T, String> {
    // The limit grows with the text, so that a large value can always be sent as an array of bytes, which has
    // at most one element per two characters.
    if tree_bytes(text) > TREE_BYTES_MAX.max(text.len() / 2 * size_of::<Value>()) {
        return Err("the JSON has too many objects and arrays: divide the request".into());
    }

    let text = crate::text::decode(text).map_err(|error| error.to_string())?.as_bytes();
    let tree = || serde_json::from_slice::<Value>(text).map_err(|error| error.to_string());

    // Tracking the path would slow down every request, so only a failure is repeated with it.
    let has_open_object = Cell::new(false);
    let parsed = match T::deserialize(Input { value: tree()?, has_open_object: &has_open_object }) {
        Ok(parsed) => parsed,
        Err(_) => convert(tree()?, &has_open_object)?,
    };

    if has_open_object.get() {
        check_json_fields(text, tree()?, &parsed, |changed| {
            convert(changed, &has_open_object).ok()
        })?;
    } else {
        check_unique_fields(text)?;
    }
    Ok(parsed)
}

/// Reads an operation or a query of a service, as [`parse`] does.
pub fn parse_data<P: Part>(
    service: &'static ServiceVTable,
    text: &[u8],
) -> Result<Erased<P>, String> {
    service.scope(|| parse(text)).map_err(|error| service.without_decisions(error))
}

/// Estimates how many bytes the JSON tree of `text` would take, without parsing it. The tree can be far
/// larger than the text: `{"":0}` takes over 600 bytes.
pub fn tree_bytes(text: &[u8]) -> usize {
    // Count in units of one `Value`. An object or an array allocates room for several of them.
    let mut values = 0;
    let mut rest = text;
    while let [byte, after @ ..] = rest {
        rest = after;
        match byte {
            b'"' => rest = after_string(rest),
            b'{' => values += 20,
            b'[' => values += 4,
            b',' => values += 1,
            _ => {}
        }
    }

    values * size_of::<Value>()
}

/// Skips the rest of a string, with its closing quote.
fn after_string(mut text: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr2(b'"', b'\\', text) {
        if text[at] == b'"' {
            return &text[at + 1..];
        }
        text = text.get(at + 2..).unwrap_or_default();
    }
    &[]
}

fn convert<T: DeserializeOwned>(value: Value, has_open_object: &Cell<bool>) -> Result<T, String> {
    serde_path_to_error::deserialize(Input { value, has_open_object }).map_err(|error| match error
        .path()
        .iter()
        .len()
    {
        0 => error.inner().to_string(),
        _ => format!("`{}`: {}", error.path(), error.inner()),
    })
}

/// Writes a value. Errors: JSON cannot represent the value, for example a map with structures as keys.
pub fn write<T: Serialize>(value: &T) -> Result<Vec<u8>, serde_json::Error> {
    write_with(value, QuotingFormatter::default())
}

/// Writes data of a service as JSON that [`parse_data`] can read back.
///
/// Inside a [`Value`] or a tagged enum, serde would read a quoted integer back as a string. There an integer
/// stays a number, unless JavaScript would round it.
pub fn write_data(
    service: &'static ServiceVTable,
    value: &impl Datum,
) -> Result<Vec<u8>, serde_json::Error> {
    if service.encoding == Encoding::Compact {
        return write(value);
    }

    let typed =
        service.scope(|| typed_integers(value)).map_err(serde_json::Error::custom)?.into_iter();
    write_with(value, QuotingFormatter { is_in_string: false, typed })
}

/// The initial capacity for a text. Most responses of the HTTP API are shorter.
const BUFFER_BYTES: usize = 512;

fn write_with(
    value: &impl Serialize,
    format: QuotingFormatter,
) -> Result<Vec<u8>, serde_json::Error> {
    let mut out = Vec::with_capacity(BUFFER_BYTES);
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut out, format))?;
    Ok(out)
}

/// A JSON formatter that puts quotes around integers of 64 bits or more.
#[derive(Default)]
struct QuotingFormatter {
    /// True inside a string. An integer that is the key of an object is already quoted.
    is_in_string: bool,
    /// For each remaining integer in output order, whether its type can read it back from a string. Once this
    /// list is exhausted, the answer is yes for every integer.
    typed: std::vec::IntoIter<bool>,
}

impl QuotingFormatter {
    fn integer<N: Copy + Display + TryInto<i64>>(
        &mut self,
        to: &mut (impl Write + ?Sized),
        number: N,
    ) -> io::Result<()> {
        let is_long = self.typed.next().unwrap_or(true) && size_of::<N>() >= size_of::<u64>();
        let is_exact =
            number.try_into().is_ok_and(|n| n.unsigned_abs() < 1 << f64::MANTISSA_DIGITS);

        let quote = if !self.is_in_string && (is_long || !is_exact) { "\"" } else { "" };
        write!(to, "{quote}{number}{quote}")
    }
}

macro_rules! write_integers {
    ($($method:ident $type:ty;)*) => {
        $(fn $method<W: Write + ?Sized>(&mut self, to: &mut W, value: $type) -> io::Result<()> {
            self.integer(to, value)
        })*
    };
}

impl Formatter for QuotingFormatter {
    write_integers! {
        write_u8 u8; write_u16 u16; write_u32 u32; write_u64 u64; write_u128 u128;
        write_i8 i8; write_i16 i16; write_i32 i32; write_i64 i64; write_i128 i128;
    }

    /// The bytes of a byte string have no entries in `typed`.
    fn write_byte_array<W: Write + ?Sized>(&mut self, to: &mut W, bytes: &[u8]) -> io::Result<()> {
        serde_json::ser::CompactFormatter.write_byte_array(to, bytes)
    }

    fn begin_string<W: Write + ?Sized>(&mut self, to: &mut W) -> io::Result<()> {
        self.is_in_string = true;
        to.write_all(b"\"")
    }

    fn end_string<W: Write + ?Sized>(&mut self, to: &mut W) -> io::Result<()> {
        self.is_in_string = false;
        to.write_all(b"\"")
    }
}

/// A deserializer that accepts a string wherever the type expects an integer, including the keys of objects.
struct Input<'a> {
    value: Value,
    /// Set once a type has taken an object as a map, or as any value. Only such a type can drop a field
    /// silently, because a structure passes its unknown fields to `deserialize_ignored_any`.
    has_open_object: &'a Cell<bool>,
}

/// The only field of an object, as the variant of an enum.
struct Variant<'a> {
    name: Input<'a>,
    content: Input<'a>,
}

impl Input<'_> {
    fn visit<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, serde_json::Error> {
        let inner = |value| Input { value, has_open_object: self.has_open_object };
        match self.value {
            Value::Array(items) => {
                let mut items = SeqDeserializer::new(items.into_iter().map(inner));
                let value = visitor.visit_seq(&mut items)?;
                items.end().map(|()| value)
            }
            Value::Object(fields) => {
                let fields =
                    fields.into_iter().map(|(key, value)| (inner(key.into()), inner(value)));
                let mut fields = MapDeserializer::new(fields);
                let value = visitor.visit_map(&mut fields)?;
                fields.end().map(|()| value)
            }
            plain => plain.deserialize_any(visitor),
        }
    }
}

impl<'de> IntoDeserializer<'de, serde_json::Error> for Input<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident $type:ty;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            match &self.value {
                Value::String(text) => match text.parse::<$type>() {
                    // Accept only the canonical form. Otherwise the key "01" of a map would overwrite the key
                    // "1".
                    Ok(number) if number.to_string() == *text => visitor.$visit(number),
                    _ => Err(Error::invalid_value(Unexpected::Str(text), &visitor)),
                },
                _ => self.deserialize_any(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for Input<'_> {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        if self.value.is_object() {
            self.has_open_object.set(true);
        }
        self.visit(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.visit(visitor)
    }

    integers! {
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
        deserialize_u128 visit_u128 u128;
        deserialize_i8 visit_i8 i8;
        deserialize_i16 visit_i16 i16;
        deserialize_i32 visit_i32 i32;
        deserialize_i64 visit_i64 i64;
        deserialize_i128 visit_i128 i128;
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        match self.value {
            Value::Object(fields) if fields.len() == 1 => {
                let (name, content) = fields.into_iter().next().expect("it has one field");
                let [name, content] = [name.into(), content]
                    .map(|value| Input { value, has_open_object: self.has_open_object });
                visitor.visit_enum(Variant { name, content })
            }
            other => other.deserialize_enum(name, variants, visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(Error::custom("unknown field"))
    }

    forward_to_deserialize_any! {
        bool f32 f64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map identifier
    }
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = serde_json::Error;
    type Variant = Input<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Input<'a>), Self::Error> {
        Ok((seed.deserialize(self.name)?, self.content))
    }
}

/// Serde's own `MapAccessDeserializer` would read the fields of a variant as a map, and so set
/// `has_open_object` for nearly every request.
impl<'de> VariantAccess<'de> for Input<'_> {
    type Error = serde_json::Error;

    fn unit_variant(self) -> Result<(), Self::Error> {
        <()>::deserialize(self)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<S::Value, Self::Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Self::Error> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.visit(visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::StoreOp;
    use std::{collections::BTreeMap, fmt::Debug};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Id(u64);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Everything {
        Nothing,
        Newtype(Id),
        Tuple(i64, Option<u64>, String),
        Struct { small: u32, large: u128, float: f64, map: BTreeMap<u64, Vec<i128>> },
    }

    fn assert_round_trip<T: Debug + PartialEq + Serialize + DeserializeOwned>(
        value: T,
        text: &str,
    ) {
        assert_eq!(String::from_utf8(write(&value).unwrap()).unwrap(), text);
        assert_eq!(parse::<T>(text.as_bytes()).unwrap(), value);
    }

    #[test]
    fn long_integers_are_text_everywhere() {
        assert_round_trip(Everything::Nothing, r#""Nothing""#);
        assert_round_trip(
            Everything::Newtype(Id(u64::MAX)),
            r#"{"Newtype":"18446744073709551615"}"#,
        );
        assert_round_trip(
            Everything::Tuple(-1, Some(2), "3".into()),
            r#"{"Tuple":["-1","2","3"]}"#,
        );
        assert_round_trip(Everything::Tuple(0, None, "\"".into()), r#"{"Tuple":["0",null,"\""]}"#);

        let map = BTreeMap::from([(7, vec![i128::MIN])]);
        assert_round_trip(
            Everything::Struct { small: 5, large: u128::MAX, float: 0.5, map },
            concat!(
                r#"{"Struct":{"small":5,"large":"340282366920938463463374607431768211455","float":0.5,"#,
                r#""map":{"7":["-170141183460469231731687303715884105728"]}}}"#,
            ),
        );
    }

    #[test]
    fn too_many_objects_are_refused_before_parsing() {
        let objects = format!("[{}0]", r#"{"":0},"#.repeat(80_000));

        assert!(parse::<u8>(objects.as_bytes()).unwrap_err().contains("too many objects"));
        assert!(parse::<String>(&write(&format!("\"{objects}")).unwrap()).is_ok());
    }

    #[test]
    fn integers_in_json_values_stay_numbers() {
        let value = (1_u8, serde_json::json!([2, u64::MAX]), 3_u64);
        let typed = typed_integers(&value).unwrap().into_iter();

        let written = write_with(&value, QuotingFormatter { is_in_string: false, typed }).unwrap();

        assert_eq!(written, br#"[1,[2,"18446744073709551615"],"3"]"#);
    }

    #[test]
    fn integers_in_requests_can_be_numbers() {
        let found: Everything = parse(br#"{"Tuple":[-1,2,"3"]}"#).unwrap();
        assert_eq!(found, Everything::Tuple(-1, Some(2), "3".into()));
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Note {
        #[serde(alias = "body", skip_serializing_if = "Option::is_none")]
        text: Option<String>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Notes {
            all: Vec<Note>,
        },
        Flat {
            #[serde(flatten)]
            note: Note,
        },
        Any {
            json: Value,
        },
        #[serde(untagged)]
        Bare {
            size: u8,
        },
    }

    #[test]
    fn ignored_input_is_refused_at_any_depth() {
        for (text, expected) in [
            (r#"{"kind":"Notes","all":[{},{"txt":null}]}"#, "`/all/1/txt`: unknown field"),
            (r#"{"kind":"Flat","txt":"a"}"#, "`/txt`: unknown field"),
            (r#"{"size":1,"a/b":2}"#, "`/a~1b`: unknown field"),
            (r#"{"kind":"Any","json":[{"a":1,"a":2}]}"#, "duplicate field `a`"),
            (r#"{"size":1} {"size":2}"#, "trailing characters"),
        ] {
            let problem = parse::<Tagged>(text.as_bytes()).unwrap_err();
            assert!(problem.starts_with(expected), "{text}: {problem}");
        }

        assert_eq!(parse::<Vec<Note>>(br#"[{"txt":1}]"#).unwrap_err(), "`[0].txt`: unknown field");
        assert!(parse::<BTreeMap<u8, u8>>(br#"{"1":1,"01":2}"#).is_err());
    }

    #[test]
    fn structures_are_checked_without_experiments() {
        let put = r#"{"batch":{"changes":[{"put":{"key":"k","value":"v"}}]}}"#;
        let has_open_object = Cell::new(false);

        convert::<StoreOp>(serde_json::from_str(put).unwrap(), &has_open_object).unwrap();
        let [unknown, duplicate] = [r#""other":1,"key""#, r#""key":"k","key""#].map(|fields| {
            parse::<StoreOp>(put.replace(r#""key""#, fields).as_bytes()).unwrap_err()
        });

        assert!(!has_open_object.get());
        assert!(unknown.contains("unknown field"), "{unknown}");
        assert!(duplicate.starts_with("duplicate field `key`"), "{duplicate}");
    }

    #[test]
    fn aliases_and_omitted_fields_are_known() {
        for text in [
            r#"{"kind":"Notes","all":[{"body":"a"},{"text":null}]}"#,
            r#"{"kind":"Flat","text":null}"#,
            r#"{"kind":"Any","json":{"txt":1}}"#,
        ] {
            parse::<Tagged>(text.as_bytes()).unwrap();
        }
    }

    #[test]
    fn error_names_the_place_and_the_problem() {
        let problem = |text: &str| parse::<Everything>(text.as_bytes()).unwrap_err();
        let number = problem(r#"{"Tuple":["a",null,""]}"#);
        assert_eq!(number, "`Tuple[0]`: invalid value: string \"a\", expected i64");
        assert_eq!(problem("{"), "EOF while parsing an object at line 1 column 1");
        assert!(
            problem(r#"{"Add":1}"#).contains("unknown variant `Add`, expected one of `Nothing`")
        );
        assert!(problem(r#"{"Nothing":null,"Newtype":1}"#).contains("expected"));
    }
}
