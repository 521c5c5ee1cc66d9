//! The values of a file: one after the other, or as the elements of one list.

use super::{HistoryError, json_line, json_reason, line_error};
use serde::{
    Deserialize, Deserializer,
    de::{self, DeserializeOwned},
};
use serde_json::{Map, Value};
use std::fmt;

/// A value and its length in bytes; or the line of a mistake, counted from the first of the value, and the
/// reason.
pub type One<T> = Result<(T, usize), (usize, String)>;

/// How to read one value at the beginning of a text.
pub struct Syntax<T> {
    /// How many bytes there are before the value: white space, separators and comments.
    pub skip: fn(&str) -> Result<usize, String>,
    /// Reads the value.
    pub one: fn(&str) -> One<T>,
}

/// Visits all values with their lines. Fails if a list does not end, or ends before the text does.
pub fn each<T>(
    text: &str,
    syntax: &Syntax<T>,
    mut visit: impl FnMut(usize, T) -> Result<(), HistoryError>,
) -> Result<(), HistoryError> {
    let mut at = 0;
    let mut line = 1;
    let mut close = None;
    let mut is_first = true;
    loop {
        let before = at;
        at += (syntax.skip)(&text[at..]).map_err(|what| line_error(line, what))?;
        line += newlines(&text[before..at]);
        let rest = &text[at..];
        match (rest.chars().next(), close) {
            (Some('['), None) if is_first => close = Some(']'),
            (Some('('), None) if is_first => close = Some(')'),
            (Some(c), Some(end)) if c == end => {
                at += 1;
                at += (syntax.skip)(&text[at..]).map_err(|what| line_error(line, what))?;
                return if text[at..].is_empty() {
                    Ok(())
                } else {
                    Err(line_error(line, "there is more text after the end of the list"))
                };
            }
            (None, Some(end)) => {
                let what =
                    format!("the file ends before the `{end}` of its list: it is not complete");
                return Err(line_error(line, what));
            }
            (None, None) => return Ok(()),
            (Some(_), _) => {
                let (value, length) =
                    (syntax.one)(rest).map_err(|(below, what)| line_error(line + below, what))?;
                visit(line, value)?;
                line += newlines(&rest[..length]);
                at += length;
                is_first = false;
                continue;
            }
        }
        at += 1;
        is_first = false;
    }
}

fn newlines(text: &str) -> usize {
    text.bytes().filter(|byte| *byte == b'\n').count()
}

/// JSON values, with or without commas between them.
pub fn json<T: DeserializeOwned>() -> Syntax<T> {
    Syntax {
        skip: |text| {
            let rest = text.trim_start_matches(|c: char| c.is_ascii_whitespace() || c == ',');
            Ok(text.len() - rest.len())
        },
        one: |text| {
            let mut values = serde_json::Deserializer::from_str(text).into_iter::<T>();
            match values.next() {
                Some(Ok(value)) => Ok((value, values.byte_offset())),
                Some(Err(error)) => Err((json_line(&error).max(1) - 1, json_reason(&error))),
                None => Err((0, "a value is missing".to_owned())),
            }
        },
    }
}

/// Any JSON value whose objects have each field once. `serde_json` alone keeps the last of two equal fields.
pub struct Strict(pub Value);

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl<'de> de::Visitor<'de> for Visitor {
            type Value = Value;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("JSON")
            }

            fn visit_bool<E>(self, truth: bool) -> Result<Value, E> {
                Ok(truth.into())
            }

            fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
                Ok(number.into())
            }

            fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
                Ok(number.into())
            }

            fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
                Ok(number.into())
            }

            fn visit_str<E>(self, text: &str) -> Result<Value, E> {
                Ok(text.into())
            }

            fn visit_unit<E>(self) -> Result<Value, E> {
                Ok(Value::Null)
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
                let mut elements = Vec::new();
                while let Some(Strict(element)) = seq.next_element()? {
                    elements.push(element);
                }
                Ok(elements.into())
            }

            fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
                let mut fields = Map::new();
                while let Some((name, Strict(value))) = map.next_entry::<String, Strict>()? {
                    if fields.contains_key(&name) {
                        return Err(de::Error::custom(format!("duplicate field `{name}`")));
                    }
                    fields.insert(name, value);
                }
                Ok(fields.into())
            }
        }
        deserializer.deserialize_any(Visitor).map(Strict)
    }
}
