//! Export of the store as JSON lines, for the clients and the HTTP API. `import.rs` reads the lines. A
//! backup, in contrast, is an exact copy of a replica.

use super::Client;
use chinwag_node::session::ClientError;
use chinwag_services::{ElementPage, Item, Page, Store, StoreAnswer, StoreQuery, StoreValue};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{
    collections::BTreeMap,
    io::{self, Write},
    mem,
};

/// The reason why an export has ended early. Its output is incomplete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// A query has failed.
    #[error(transparent)]
    Request(#[from] ClientError),
    /// The concurrent texts or bytes of this key together exceed the size of an answer.
    #[error(
        "the concurrent values of key {key:?} have {bytes} bytes, which do not fit into one answer. Replace \
         them with a write, or raise `value_bytes_max` above a quarter of this size"
    )]
    KeyTooLarge {
        /// The key.
        key: String,
        /// The size of the answer with all its values, in bytes.
        bytes: u64,
    },
    /// The output cannot be written.
    #[error("cannot write the export: {0}")]
    Output(#[from] io::Error),
}

impl Client<Store> {
    /// Writes one line of JSON for each key that begins with `prefix`, and returns the number of keys.
    ///
    /// A large set, map or list continues in further lines. The export reads page by page, so it is no
    /// snapshot: a later key can reflect later updates. A value that expires has its whole time to live.
    pub fn export(&mut self, prefix: &str, mut output: impl Write) -> Result<u64, ExportError> {
        let mut export = Export::new(prefix);
        while let Some(query) = export.query() {
            let answer = self.query(query).map_err(|error| export.explain(error))?;
            output.write_all(&export.on_answer(answer))?;
        }
        output.flush()?;
        Ok(export.keys)
    }
}

#[cfg(feature = "tokio")]
impl super::AsyncClient<Store> {
    /// Writes the keys that begin with `prefix` as [`Client::export`] does, and returns their number.
    pub async fn export(
        &self,
        prefix: &str,
        output: impl tokio::io::AsyncWrite,
    ) -> Result<u64, ExportError> {
        use std::{future::poll_fn, pin::pin};

        let mut output = pin!(output);
        let mut export = Export::new(prefix);
        while let Some(query) = export.query() {
            let answer = self.query(query).await.map_err(|error| export.explain(error))?;
            let lines = export.on_answer(answer);
            let mut rest = &lines[..];
            while !rest.is_empty() {
                match poll_fn(|context| output.as_mut().poll_write(context, rest)).await? {
                    0 => return Err(ExportError::Output(io::ErrorKind::WriteZero.into())),
                    written => rest = &rest[written..],
                }
            }
        }
        poll_fn(|context| output.as_mut().poll_flush(context)).await?;
        Ok(export.keys)
    }
}

/// The decisions of an export, without I/O. It keeps no values between two queries, so an export that waits
/// for its reader needs little memory.
#[derive(Clone)]
pub(crate) struct Export {
    prefix: String,
    /// The query for the next page of keys, which follows `large`.
    scan: Option<StoreQuery>,
    large: Option<LargeKey>,
    keys: u64,
}

/// A key whose values do not fit into a page of keys.
#[derive(Clone)]
struct LargeKey {
    lines: KeyLines,
    query: StoreQuery,
    /// Whether the key has values beside its collections, which follow the last page of elements.
    has_rest: bool,
}

/// The writer of the lines of one key.
#[derive(Clone)]
struct KeyLines {
    key: String,
    ttl_ms: Option<u64>,
    earlier_ttls_ms: Vec<Option<u64>>,
    has_begun: bool,
}

impl Export {
    pub fn new(prefix: &str) -> Self {
        Self { prefix: prefix.into(), scan: Some(scan(prefix, None)), large: None, keys: 0 }
    }

    /// Returns the next query, or `None` at the end.
    pub fn query(&self) -> Option<StoreQuery> {
        self.large.as_ref().map(|large| &large.query).or(self.scan.as_ref()).cloned()
    }

    /// Returns the key if [`Export::query`] reads a single one.
    pub fn key(&self) -> Option<&str> {
        self.large.as_ref().map(|large| &large.lines.key[..])
    }

    /// Returns the error of the export after [`Export::query`] has failed.
    fn explain(&self, error: ClientError) -> ExportError {
        match (error, self.key()) {
            (ClientError::AnswerTooLarge { bytes }, Some(key)) => {
                ExportError::KeyTooLarge { key: key.into(), bytes }
            }
            (error, _) => error.into(),
        }
    }

    /// Handles the answer to [`Export::query`], and returns the next lines.
    pub fn on_answer(&mut self, answer: StoreAnswer) -> Vec<u8> {
        let mut output = Vec::new();
        if let Some(large) = self.large.take() {
            self.large = large.on_answer(answer, &mut output);
            return output;
        }
        self.scan = self.scan.take().and_then(|query| query.next_page(&answer));
        let StoreAnswer::Items(items) = answer else { return output };
        for Item { key, values, ttl_ms, earlier_ttls_ms, .. } in items {
            self.keys += 1;
            let mut lines = KeyLines { key, ttl_ms, earlier_ttls_ms, has_begun: false };
            if values.iter().any(is_mark) {
                self.scan = Some(scan(&self.prefix, Some(lines.key.clone())));
                let query = StoreQuery::Get(lines.key.clone());
                self.large = Some(LargeKey { lines, query, has_rest: false });
                break;
            }
            lines.write(values, &mut output);
        }
        output
    }
}

impl LargeKey {
    /// Returns the key with its next query, or `None` after its last line.
    fn on_answer(mut self, answer: StoreAnswer, output: &mut Vec<u8>) -> Option<Self> {
        let key = self.lines.key.clone();
        let next_page = self.query.next_page(&answer);
        self.query = match answer {
            StoreAnswer::Values(values) if !self.has_rest && values.iter().any(is_mark) => {
                self.has_rest = values.iter().any(is_single);
                StoreQuery::Elements(ElementPage { key, after: None, limit: None })
            }
            StoreAnswer::Elements(page) => {
                self.lines.write(page.values, output);
                next_page.or(self.has_rest.then_some(StoreQuery::Get(key)))?
            }
            StoreAnswer::Values(mut values) => {
                values.retain(|value| !self.has_rest || is_single(value));
                self.lines.write(values, output);
                return None;
            }
            StoreAnswer::Keys(_)
            | StoreAnswer::Changes(_)
            | StoreAnswer::Entries(_)
            | StoreAnswer::Items(_) => return None,
        };
        Some(self)
    }
}

impl KeyLines {
    fn write(&mut self, values: Vec<StoreValue>, output: &mut Vec<u8>) {
        let mut ttls_ms = self.earlier_ttls_ms.clone().into_iter();
        let mut values = values.into_iter().filter_map(Value::of).peekable();
        let mut line = Vec::new();
        // A line has the time to live of its last value, so an earlier one that expires ends its line.
        while let Some(value) = values.next() {
            let is_last = values.peek().is_none();
            let ttl_ms = match value.can_expire() {
                true if is_last => self.ttl_ms,
                true => ttls_ms.next().flatten(),
                false => None,
            };
            line.push(value);
            if is_last || ttl_ms.is_some() {
                self.write_line(mem::take(&mut line), ttl_ms, output);
            }
        }
    }

    fn write_line(&mut self, values: Vec<Value>, ttl_ms: Option<u64>, output: &mut Vec<u8>) {
        let ttl_ms = ttl_ms.map(|ms| Number(ms.into()));
        let continued = mem::replace(&mut self.has_begun, true);
        let line = Line { key: self.key.clone(), values, ttl_ms, continued };
        let mut json = serde_json::to_string(&line).expect("texts and numbers can be written");
        // Some readers end a line at these characters, which JSON allows in a text.
        for separator in ['\u{85}', '\u{2028}', '\u{2029}'] {
            json = json.replace(separator, &format!("\\u{:04x}", u32::from(separator)));
        }
        output.extend(json.bytes().chain(*b"\n"));
    }
}

fn scan(prefix: &str, after: Option<String>) -> StoreQuery {
    StoreQuery::Scan(Page { prefix: prefix.into(), after, limit: None })
}

fn is_mark(value: &StoreValue) -> bool {
    matches!(value, StoreValue::TooLarge(_))
}

fn is_single(value: &StoreValue) -> bool {
    matches!(value, StoreValue::Text(_) | StoreValue::Bytes(_) | StoreValue::Counter(_))
}

/// A line of an export. Its schema is that of `Line<i128>`, because a [`Number`] shows no structure.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Line<N = Number> {
    pub key: String,
    pub values: Vec<Value<N>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<N>,
    /// Whether the line adds to the earlier lines of its key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continued: bool,
}

/// A [`StoreValue`] without the places of a list, which an import makes anew.
#[derive(Serialize, Deserialize)]
#[serde(rename = "LineValue", rename_all = "snake_case")]
pub(crate) enum Value<N = Number> {
    Text(String),
    Bytes(#[serde(with = "chinwag_services::binary")] Vec<u8>),
    Counter(N),
    Set(Vec<String>),
    Map(BTreeMap<String, String>),
    List(Vec<String>),
}

/// An integer that is written as text, as in the HTTP API, and is read from text or from a number.
pub(crate) struct Number(pub i128);

impl Value {
    pub fn can_expire(&self) -> bool {
        matches!(self, Self::Text(_) | Self::Bytes(_))
    }

    fn of(value: StoreValue) -> Option<Self> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_proto::RequestId;
    use chinwag_services::{Elements, Version};

    #[test]
    fn large_key_keeps_its_text_and_the_later_keys() {
        let version = Version::of_write(RequestId::in_model(0, 1));
        let item = |key: &str, values| Item {
            key: key.into(),
            version,
            values,
            ttl_ms: Some(5),
            earlier_ttls_ms: Vec::new(),
        };
        let marked = vec![StoreValue::TooLarge(1), "t".into()];
        let set = StoreValue::Set(vec!["e".into()]);
        let mut export = Export::new("");

        let lines = [
            StoreAnswer::Items(vec![item("a", marked.clone()), item("b", vec!["u".into()])]),
            StoreAnswer::Values(marked),
            StoreAnswer::Elements(Elements { values: vec![set.clone()], total: 1, next: None }),
            StoreAnswer::Values(vec![set, "t".into()]),
        ]
        .map(|answer| String::from_utf8(export.on_answer(answer)).unwrap());

        let expected = [
            r#"{"key":"a","values":[{"set":["e"]}]}"#,
            r#"{"key":"a","values":[{"text":"t"}],"ttl_ms":"5","continued":true}"#,
        ];
        assert_eq!(lines.concat(), expected.join("\n") + "\n");
        assert_eq!(export.query(), Some(scan("", Some("a".into()))));
    }
}
