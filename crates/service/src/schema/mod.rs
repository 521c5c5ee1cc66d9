//! Derives the schema of a type by observing the calls that its `Deserialize` implementation makes.
//! `chinwag-node` compares schemas to detect that the types of a service have changed.
//!
//! A *place* is a location inside a type, such as `operation.Add.urgent`. A schema has one line for each
//! place, such as `operation.Add.urgent: bool`.
//!
//! The *tracer* is a fake deserializer. In each *run*, it steers the type's `Deserialize` along a path to one
//! place, and records what the type asks for there. Fields and variants are reached directly by name. But to
//! reach an element of a tuple or the value of a map, the tracer must first supply the values before it. For
//! those it tries *samples*, which are fixed example values, until the type accepts one. A place that cannot
//! be reached is [`OPAQUE`], and the other places are still described. The crate `serde-reflection` would
//! need the user to provide the samples.
//!
//! Schemas are stored on disk, and a new sample can change them. So adding a sample requires a new disk
//! format version.
//!
//! `json_schema.rs` uses the same tracer to generate JSON Schemas, and `decisions.rs` to find the operations
//! that no client can send.

// An `as` cast can change a number silently, which would make a stored schema wrong.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod decisions;
mod json_schema;

pub use decisions::Decisions;
pub use json_schema::{JsonSchemas, body_schemas, json_schemas};

use chinwag_proto::service::{Encoding, Service};
use serde::{
    Deserializer,
    de::{
        self, DeserializeOwned, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess,
        Visitor, value::StrDeserializer,
    },
};
use std::{
    any::type_name,
    collections::BTreeMap,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
};

/// The description of a place with an unknown structure.
pub const OPAQUE: &str = "opaque";

/// How many combinations of samples are tried to reach one place.
const RUNS_MAX: usize = 500;

/// Sample strings, for types that parse a number, an identifier, a list position, a time or an address.
const SAMPLE_STRINGS: [&str; 11] = [
    "1",
    "1.0.1",
    "1/1.1.0.1",
    "00000000-0000-4000-8000-000000000001",
    "2001-01-01T00:00:00Z",
    "2001-01-01T00:00:00",
    "2001-01-01",
    "00:00:00",
    "127.0.0.1",
    "127.0.0.1:1",
    "http://a@example.org",
];

/// A sample string that parses as the version of a key in the store. Only the search for required fields
/// tries it, so it does not affect the disk format.
const VERSION_TEXT: &str = "0000000000000001";

/// The lengths of the sample byte strings, which fit common identifiers and hashes.
const SAMPLE_BYTE_LENGTHS: [usize; 5] = [16, 0, 20, 32, 64];

/// Returns the text of the schema of a service.
pub fn describe_service<S: Service>() -> String {
    format!("encoding: {:?}\n{}", S::encoding(), walk_service::<S>(None).text)
}

/// Returns the text of the schema of any type in the compact encoding. Its places begin with `name`.
pub fn describe_type<T: DeserializeOwned>(name: &str) -> String {
    let mut walk = Walk::new(run::<T>, Encoding::Compact);
    walk.visit(name, &[], Vec::new());
    walk.text
}

/// Returns the places of all fields that have a default, such as `operation.Add.urgent`.
pub fn optional_fields<S: Service>() -> Vec<String> {
    walk_service::<S>(Some(Vec::new())).optional_fields.unwrap_or_default()
}

/// Parses the text of a schema into a map from each place to its description.
pub fn parse_places(schema: &str) -> BTreeMap<String, String> {
    let places = schema.lines().filter_map(|line| line.split_once(": "));
    places.map(|(place, description)| (place.into(), description.into())).collect()
}

/// Looks up a place, and follows a `same as` reference if it has one. Returns the resolved place and its
/// description.
pub fn resolve_place<'a>(
    places: &'a BTreeMap<String, String>,
    place: &str,
) -> Option<(&'a str, &'a str)> {
    let (_, text) = places.get_key_value(place)?;
    let (place, text) = places.get_key_value(text.strip_prefix("same as ").unwrap_or(place))?;
    Some((place.as_str(), text.as_str()))
}

/// Splits a description such as `enum Open, Paid` into its kind and the names of the places inside.
pub fn split_description(description: &str) -> (&str, Vec<String>) {
    let (kind, rest) = description.split_once(' ').unwrap_or((description, ""));
    let names = match kind {
        "struct" | "enum" => rest,
        "option" => "Some",
        "newtype" => "0",
        "list" => "item",
        "map" => "key, value",
        _ => {
            let length = rest.strip_prefix("of ").and_then(|length| length.parse().ok());
            return (kind, (0..length.unwrap_or(0u32)).map(|index| index.to_string()).collect());
        }
    };

    (kind, names.split_terminator(", ").map(str::to_owned).collect())
}

fn walk_service<S: Service>(optional_fields: Option<Vec<String>>) -> Walk {
    let parts: [(_, fn(&mut Tracer)); 4] = [
        ("value", run::<S>),
        ("operation", run::<S::Op>),
        ("query", run::<S::Query>),
        ("answer", run::<S::Answer>),
    ];

    let mut walk = Walk { optional_fields, ..Walk::new(run::<S>, S::encoding()) };
    for (name, run) in parts {
        walk.run = run;
        walk.described.clear();
        walk.visit(name, &[], Vec::new());
    }
    walk
}

fn run<T: DeserializeOwned>(tracer: &mut Tracer) {
    let _ = T::deserialize(tracer);
}

/// A depth-first traversal of all places of a type, which builds the text of its schema.
struct Walk {
    run: fn(&mut Tracer),
    encoding: Encoding,
    /// The paths of the variants that the text leaves out.
    hidden: Vec<Vec<usize>>,
    text: String,
    /// The place at which each type was first described, by its visitor's name and its shape. Structs and
    /// enums stay here. Other types stay only while the walk is inside them, which suffices to end a
    /// recursion.
    described: BTreeMap<(&'static str, String), String>,
    /// The places of the fields that have a default. `None` turns their detection off, because it takes extra
    /// runs.
    optional_fields: Option<Vec<String>>,
}

impl Walk {
    fn new(run: fn(&mut Tracer), encoding: Encoding) -> Self {
        Self {
            run,
            encoding,
            hidden: Vec::new(),
            text: String::new(),
            described: BTreeMap::new(),
            optional_fields: None,
        }
    }

    fn visit(&mut self, place: &str, path: &[usize], choices: Vec<Choice>) {
        let Some((shape, visitor, choices)) = self.reach(path, choices) else {
            self.text += &format!("{place}: {OPAQUE}\n");
            return;
        };

        let key = (visitor, shape.to_string());
        if let Some(first) = self.described.get(&key) {
            self.text += &format!("{place}: same as {first}\n");
            return;
        }

        let paths = (0..).map(|index| [path, &[index]].concat());
        let (parts, paths): (Vec<_>, Vec<_>) = shape
            .parts()
            .into_iter()
            .zip(paths)
            .filter(|(_, path)| !self.hidden.contains(path))
            .unzip();
        self.text += &match shape {
            Shape::Enum(_) => format!("{place}: enum {}\n", parts.join(", ")),
            _ => format!("{place}: {shape}\n"),
        };

        // Do not remember a variant, because the visitors of all variants of an enum have the same type name.
        if !matches!(shape, Shape::TupleVariant(_) | Shape::StructVariant(_)) {
            self.described.insert(key.clone(), place.into());
        }

        for (index, (part, inner)) in parts.iter().zip(&paths).enumerate() {
            if let (Shape::Struct(_) | Shape::StructVariant(_), Some(optional)) =
                (shape, &mut self.optional_fields)
            {
                let without = trace(self.run, self.encoding, path, choices.clone(), Some(index));
                if without.is_none_or(|tracer| !tracer.is_required) {
                    optional.push(format!("{place}.{part}"));
                }
            }
            self.visit(&format!("{place}.{part}"), inner, choices.clone());
        }

        if !matches!(shape, Shape::Struct(_) | Shape::Enum(_)) {
            self.described.remove(&key);
        }
    }

    /// Returns the shape at the end of `path`, the name of its serde visitor, and the samples that led there.
    fn reach(
        &self,
        path: &[usize],
        choices: Vec<Choice>,
    ) -> Option<(Shape, &'static str, Vec<Choice>)> {
        let tracer = trace(self.run, self.encoding, path, choices, None)?;
        tracer.found.map(|(shape, visitor)| (shape, visitor, tracer.choices))
    }
}

/// Tries combinations of samples until a run reaches the end of `path`, and returns that run. It starts with
/// `choices`, the samples that reached the enclosing place.
fn trace(
    run: fn(&mut Tracer),
    encoding: Encoding,
    path: &[usize],
    mut choices: Vec<Choice>,
    omitted: Option<usize>,
) -> Option<Tracer> {
    for _ in 0..RUNS_MAX {
        let path = path.iter().rev().copied().collect();
        let mut tracer = Tracer { encoding, path, choices, omitted, ..Tracer::default() };
        // A panic is another way to reject a sample.
        let _ = catch_unwind(AssertUnwindSafe(|| run(&mut tracer)));
        tracer.choices.truncate(tracer.chosen);

        if tracer.found.is_some() {
            return Some(tracer);
        }
        choices = next_choices(tracer.choices)?;
    }
    None
}

/// Returns the next combination of samples, if there is one.
fn next_choices(mut choices: Vec<Choice>) -> Option<Vec<Choice>> {
    while choices.pop_if(|last| last.index + 1 >= last.count).is_some() {}
    choices.last_mut()?.index += 1;
    Some(choices)
}

/// The names of a struct's fields or of an enum's variants.
type Names = &'static [&'static str];

/// The kind of data that a type asks its deserializer for at one place.
#[derive(Clone, Copy)]
enum Shape {
    Scalar(&'static str),
    Option,
    Newtype,
    List,
    Map,
    Tuple(usize),
    TupleVariant(usize),
    Struct(Names),
    StructVariant(Names),
    Enum(Names),
}

impl Shape {
    /// Returns the names of the places directly inside this one.
    fn parts(self) -> Vec<String> {
        let names: Names = match self {
            Self::Scalar(_) => &[],
            Self::Option => &["Some"],
            Self::Newtype => &["0"],
            Self::List => &["item"],
            Self::Map => &["key", "value"],
            Self::Tuple(length) | Self::TupleVariant(length) => {
                return (0..length).map(|index| index.to_string()).collect();
            }
            Self::Struct(names) | Self::StructVariant(names) | Self::Enum(names) => names,
        };
        names.iter().map(|name| name.escape_default().to_string()).collect()
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar(name) => f.write_str(name),
            Self::Option => f.write_str("option"),
            Self::Newtype => f.write_str("newtype"),
            Self::List => f.write_str("list"),
            Self::Map => f.write_str("map"),
            Self::Tuple(length) | Self::TupleVariant(length) => write!(f, "tuple of {length}"),
            Self::Struct(_) | Self::StructVariant(_) => {
                write!(f, "struct {}", self.parts().join(", "))
            }
            Self::Enum(_) => write!(f, "enum {}", self.parts().join(", ")),
        }
    }
}

/// The selection of sample number `index` among `count` alternatives.
#[derive(Clone, Copy)]
struct Choice {
    index: usize,
    count: usize,
}

/// The deserializer for one run along a path.
#[derive(Default)]
struct Tracer {
    encoding: Encoding,
    /// The remaining steps of the path in reverse order. Each is the index of a field, a variant or an
    /// element.
    path: Vec<usize>,
    /// True while the tracer supplies a sample for a value that is not on the path.
    is_sample: bool,
    /// Whether to try `true` and `Some` as samples too. Schemas are traced without them.
    is_varied: bool,
    /// The enums of the present sample that are not complete yet.
    open_enums: Vec<&'static str>,
    choices: Vec<Choice>,
    /// How many of `choices` this run has used.
    chosen: usize,
    /// The shape at the end of the path, and the name of its visitor. The name only identifies a type within
    /// this program, because it depends on modules and on the compiler.
    found: Option<(Shape, &'static str)>,
    /// The name of the last struct or enum before the end of the run.
    name: &'static str,
    /// To test whether a field is required: its index in the struct at the end of the path. The run supplies
    /// all other fields.
    omitted: Option<usize>,
    /// True if the struct failed to deserialize without the `omitted` field.
    is_required: bool,
}

/// The error that ends a run, because it has reached its place or the type has rejected a sample.
#[derive(Debug, thiserror::Error)]
#[error("the tracing of the type has stopped")]
struct Stop;

impl de::Error for Stop {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

impl Tracer {
    /// Takes one step along the path, and returns the index of the part to enter, or `None` inside a sample.
    /// At the end of the path, records the shape and stops the run.
    fn step(&mut self, shape: Shape, visitor: &'static str) -> Result<Option<usize>, Stop> {
        if self.is_sample {
            return Ok(None);
        }
        if self.path.is_empty() {
            self.found.get_or_insert((shape, visitor));
        }
        self.path.pop().map(Some).ok_or(Stop)
    }

    /// Selects one of `count` samples for a scalar.
    fn scalar(&mut self, name: &'static str, count: usize) -> Result<usize, Stop> {
        self.step(Shape::Scalar(name), "").map(|_| self.choose(count))
    }

    /// Returns which of `count` samples to supply next: the one that `choices` prescribes, or else the first.
    fn choose(&mut self, count: usize) -> usize {
        if self.chosen == self.choices.len() {
            self.choices.push(Choice { index: 0, count });
        }
        self.chosen += 1;
        self.choices[self.chosen - 1].index
    }

    /// Enters a compound type, and returns the elements to supply to it.
    fn parts(&mut self, shape: Shape, visitor: &'static str) -> Result<Parts<'_>, Stop> {
        let target = self.step(shape, visitor)?;
        let count = match (shape, target) {
            (_, Some(target)) => target + 1,
            (Shape::List, None) => self.choose(3),
            (Shape::Map, None) => 0,
            (_, None) => shape.parts().len(),
        };
        Ok(Parts { tracer: self, next: 0, count, target })
    }

    /// Enters a struct. At the end of the path, tests whether the `omitted` field is required, if one is set.
    fn fields<'de, V: Visitor<'de>>(
        &mut self,
        shape: Shape,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        if let Some(omitted) = self.omitted
            && !self.is_sample
            && self.path.is_empty()
        {
            self.is_sample = true;
            let mut others =
                OtherFields { tracer: self, names, omitted, next: 0, is_complete: false };
            let is_refused = visitor.visit_map(&mut others).is_err();
            if others.is_complete {
                self.found = Some((shape, ""));
                self.is_required = is_refused;
            }
            return Err(Stop);
        }

        let parts = self.parts(shape, type_name::<V>())?;
        match parts.target {
            Some(index) => {
                visitor.visit_map(Named { tracer: self, name: names.get(index).copied() })
            }
            None => visitor.visit_seq(parts),
        }
    }
}

macro_rules! scalars {
    ($($method:ident $name:literal $visit:ident $samples:expr;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
            let samples = $samples;
            visitor.$visit(samples[self.scalar($name, samples.len())?])
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Tracer {
    type Error = Stop;

    scalars! {
        deserialize_i8 "i8" visit_i8 [1, 0];
        deserialize_i16 "i16" visit_i16 [1, 0];
        deserialize_i32 "i32" visit_i32 [1, 0];
        deserialize_i64 "i64" visit_i64 [1, 0];
        deserialize_i128 "i128" visit_i128 [1, 0];
        deserialize_u8 "u8" visit_u8 [1, 0];
        deserialize_u16 "u16" visit_u16 [1, 0];
        deserialize_u32 "u32" visit_u32 [1, 0];
        deserialize_u64 "u64" visit_u64 [1, 0];
        deserialize_u128 "u128" visit_u128 [1, 0];
        deserialize_f32 "f32" visit_f32 [1.0];
        deserialize_f64 "f64" visit_f64 [1.0];
        deserialize_char "char" visit_char ['a'];
        deserialize_bytes "bytes" visit_borrowed_bytes SAMPLE_BYTE_LENGTHS.map(|length| &[1; 64][..length]);
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_bool(self.scalar("bool", 1 + usize::from(self.is_varied))? == 1)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let index =
            self.scalar("text", SAMPLE_STRINGS.len() + usize::from(self.omitted.is_some()))?;
        visitor.visit_borrowed_str(SAMPLE_STRINGS.get(index).unwrap_or(&VERSION_TEXT))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_str(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        match self.scalar(OPAQUE, 1 + SAMPLE_STRINGS.len())? {
            0 => visitor.visit_u64(1),
            index => visitor.visit_borrowed_str(SAMPLE_STRINGS[index - 1]),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.unit_variant()?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        match self.step(Shape::Option, type_name::<V>())? {
            Some(_) => visitor.visit_some(self),
            None if self.is_varied && self.choose(2) == 1 => visitor.visit_some(self),
            None => visitor.visit_none(),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.step(Shape::Newtype, type_name::<V>())?;
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_seq(self.parts(Shape::List, type_name::<V>())?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        visitor.visit_seq(self.parts(Shape::Tuple(length), type_name::<V>())?)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_map(self.parts(Shape::Map, type_name::<V>())?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.name = name;
        self.fields(Shape::Struct(names), names, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.name = name;
        if let Some(index) = self.step(Shape::Enum(names), type_name::<V>())? {
            return visitor.visit_enum(Named { tracer: self, name: names.get(index).copied() });
        }

        // A sample of a recursive enum must use another variant, or it would never end.
        if self.open_enums.contains(&type_name::<V>()) {
            return Err(Stop);
        }

        self.open_enums.push(type_name::<V>());
        let name = names.get(self.choose(names.len())).copied();
        let sample = visitor.visit_enum(Named { tracer: self, name });
        self.open_enums.pop();
        sample
    }

    fn is_human_readable(&self) -> bool {
        self.encoding == Encoding::SelfDescribing
    }

    serde::forward_to_deserialize_any! { identifier ignored_any }
}

/// The elements of a list or a tuple, or the key and the value of a map. All but `target` are samples.
struct Parts<'a> {
    tracer: &'a mut Tracer,
    next: usize,
    count: usize,
    target: Option<usize>,
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Stop;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Stop> {
        if self.next == self.count {
            return Ok(None);
        }
        self.tracer.is_sample = self.target != Some(self.next);
        self.next += 1;
        seed.deserialize(&mut *self.tracer).map(Some)
    }
}

impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = Stop;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Stop> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Stop> {
        self.next_element_seed(seed)?.ok_or(Stop)
    }
}

/// Supplies a sample for every field of a struct except the `omitted` one.
struct OtherFields<'a> {
    tracer: &'a mut Tracer,
    names: Names,
    omitted: usize,
    next: usize,
    /// Whether the struct has accepted all samples.
    is_complete: bool,
}

impl<'de> MapAccess<'de> for OtherFields<'_> {
    type Error = Stop;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Stop> {
        self.next += usize::from(self.next == self.omitted);
        let name = self.names.get(self.next);
        self.next += 1;
        self.is_complete = name.is_none();
        name.map(|name| seed.deserialize(StrDeserializer::new(name))).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Stop> {
        seed.deserialize(&mut *self.tracer)
    }
}

/// One field of a struct, or one variant of an enum.
struct Named<'a> {
    tracer: &'a mut Tracer,
    name: Option<&'static str>,
}

impl<'de> MapAccess<'de> for Named<'_> {
    type Error = Stop;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Stop> {
        seed.deserialize(StrDeserializer::new(self.name.take().ok_or(Stop)?)).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Stop> {
        seed.deserialize(&mut *self.tracer)
    }
}

impl<'de, 'a> EnumAccess<'de> for Named<'a> {
    type Error = Stop;
    type Variant = &'a mut Tracer;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self::Variant), Stop> {
        Ok((seed.deserialize(StrDeserializer::<Stop>::new(self.name.ok_or(Stop)?))?, self.tracer))
    }
}

impl<'de> VariantAccess<'de> for &mut Tracer {
    type Error = Stop;

    fn unit_variant(self) -> Result<(), Stop> {
        self.scalar("unit", 1).map(drop)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Stop> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_seq(self.parts(Shape::TupleVariant(length), "")?)
    }

    fn struct_variant<V: Visitor<'de>>(self, names: Names, visitor: V) -> Result<V::Value, Stop> {
        self.fields(Shape::StructVariant(names), names, visitor)
    }
}
