//! The format of an export: lines of JSON, each with values of one key.

use chinwag_service::store::StoreValue;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::collections::BTreeMap;

/// A line of an export.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    pub key: String,
    pub values: Vec<Value>,
    /// The time to live of the last value in the line, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<Number>,
    /// The time at which that value expires, in milliseconds since 1970. It takes precedence over `ttl_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<Number>,
    /// Whether the line adds to the earlier lines of its key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continued: bool,
    /// The number of the line among those of its key, from 1, if the key has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<u64>,
    /// Whether a further line of the key follows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
}

/// When a value expires.
#[derive(Clone, Copy)]
pub enum Expiry {
    /// At this time, in milliseconds since 1970.
    At(u64),
    /// This many milliseconds after its import.
    After(u64),
}

impl Line {
    /// Returns when the value with this index expires. The line must have been checked.
    pub fn expiry_of(&self, index: usize) -> Option<Expiry> {
        let ms = |number: &Option<Number>| u64::try_from(number.as_ref()?.0).ok();
        let expiry = ms(&self.expires_ms).map(Expiry::At).or(ms(&self.ttl_ms).map(Expiry::After));
        expiry.filter(|_| index + 1 == self.values.len())
    }
}

/// A [`StoreValue`] without the positions of list elements, because an import assigns new ones.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Value {
    Text(String),
    Bytes(#[serde(with = "chinwag_service::store::binary")] Vec<u8>),
    Counter(Number),
    Set(Vec<String>),
    Map(BTreeMap<String, String>),
    List(Vec<String>),
}

/// An integer that is written as text, as in the HTTP API, and is read from text or from a number.
#[derive(Clone)]
pub struct Number(pub i128);

impl Value {
    /// Returns whether one write replaces the value as a whole.
    pub fn is_whole(&self) -> bool {
        matches!(self, Self::Text(_) | Self::Bytes(_))
    }

    /// Converts a stored value. Returns `None` for the placeholder of a value that was too large to send.
    pub fn from_stored(value: StoreValue) -> Option<Self> {
        Some(match value {
            StoreValue::Text(text) => Self::Text(text),
            StoreValue::Bytes(bytes) => Self::Bytes(bytes),
            StoreValue::Counter(sum) => Self::Counter(Number(sum)),
            StoreValue::Set(elements) => Self::Set(elements),
            StoreValue::Map(fields) => Self::Map(fields),
            StoreValue::List(items) => {
                Self::List(items.into_iter().map(|(_, text)| text).collect())
            }
            StoreValue::TooLarge(_) => return None,
        })
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = serde_json::Value::deserialize(deserializer)?;
        let text = json.as_str().map_or_else(|| json.to_string(), str::to_owned);
        text.parse()
            .map(Self)
            .map_err(|_| de::Error::custom(format!("{json} is not a whole number")))
    }
}
