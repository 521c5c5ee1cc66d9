//! Reads the store page by page, and writes its keys as lines of JSON.

use super::line::{Line, Number, Value};
use chinwag_node::session::ClientError;
use chinwag_services::{
    Cursor, ElementPage, Elements, Item, Page, StoreAnswer, StoreQuery, StoreValue,
};
use std::{
    io::{self, Write},
    mem,
};

/// The reason why an export has ended early. Its output is incomplete.
#[derive(Debug, thiserror::Error)]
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

/// Writes the keys that begin with `prefix`, and returns their number. `ask` sends a query to the store.
///
/// A large set, map or list continues in further lines. The result is no snapshot, because a later page can
/// reflect later updates.
pub fn export(
    prefix: &str,
    mut ask: impl FnMut(StoreQuery) -> Result<StoreAnswer, ClientError>,
    mut output: impl Write,
) -> Result<u64, ExportError> {
    let mut keys = 0;
    let mut next = Some(StoreQuery::Scan(Page { prefix: prefix.into(), ..Page::default() }));
    while let Some(query) = next {
        let answer = ask(query.clone())?;
        next = query.next_page(&answer);
        let StoreAnswer::Items(items) = answer else { unreachable!("a scan returns items") };

        for Item { key, values, ttl_ms, earlier_ttls_ms, has_expiring_parts, .. } in items {
            let mut lines =
                KeyLines { key, ttl_ms, earlier_ttls_ms, has_begun: false, output: &mut output };
            if has_expiring_parts || values.iter().any(is_too_large) {
                export_in_pages(&mut lines, has_expiring_parts, &mut ask)?;
            } else {
                lines.write(values)?;
            }
            keys += 1;
        }
    }

    output.flush()?;
    Ok(keys)
}

/// Writes a key whose values do not fit into a page of keys, or whose parts have their own times to live.
fn export_in_pages(
    lines: &mut KeyLines<'_>,
    has_expiring_parts: bool,
    mut ask: impl FnMut(StoreQuery) -> Result<StoreAnswer, ClientError>,
) -> Result<(), ExportError> {
    let key = lines.key.clone();
    let mut values = match ask(StoreQuery::Lookup(key.clone())) {
        Ok(StoreAnswer::Values(values)) => values,
        Ok(_) => unreachable!("a lookup returns values"),
        Err(ClientError::AnswerTooLarge { bytes }) => {
            return Err(ExportError::KeyTooLarge { key, bytes });
        }
        Err(error) => return Err(error.into()),
    };

    if has_expiring_parts || values.iter().any(is_too_large) {
        for after in [None, Some(Cursor::of_counter())] {
            let mut next =
                Some(StoreQuery::Elements(ElementPage { key: key.clone(), after, limit: None }));
            while let Some(query) = next {
                let answer = ask(query.clone())?;
                next = query.next_page(&answer);
                let StoreAnswer::Elements(page) = answer else {
                    unreachable!("it asked for elements")
                };
                lines.write_page(page)?;
            }
        }

        // The pages had all collections of the key, also the small ones.
        values.retain(|value| matches!(value, StoreValue::Text(_) | StoreValue::Bytes(_)));
    }
    Ok(lines.write(values)?)
}

fn is_too_large(value: &StoreValue) -> bool {
    matches!(value, StoreValue::TooLarge(_))
}

/// The writer of the lines of one key.
struct KeyLines<'a> {
    key: String,
    ttl_ms: Option<u64>,
    earlier_ttls_ms: Vec<Option<u64>>,
    has_begun: bool,
    output: &'a mut dyn Write,
}

impl KeyLines<'_> {
    fn write(&mut self, values: Vec<StoreValue>) -> io::Result<()> {
        let mut ttls_ms = self.earlier_ttls_ms.clone().into_iter();
        let mut values = values.into_iter().filter_map(Value::from_stored).peekable();
        let mut line = Vec::new();

        // A line has the time to live of its last value, so an earlier one that expires ends its line.
        while let Some(value) = values.next() {
            let is_last = values.peek().is_none();
            let ttl_ms = match value.is_whole() {
                true if is_last => self.ttl_ms,
                true => ttls_ms.next().flatten(),
                false => None,
            };
            line.push(value);
            if is_last || ttl_ms.is_some() {
                self.write_line(mem::take(&mut line), ttl_ms)?;
            }
        }
        Ok(())
    }

    /// Writes a line for each run of elements with the same time to live.
    fn write_page(&mut self, page: Elements) -> io::Result<()> {
        let mut ttls_ms = page.ttls_ms.into_iter();
        for mut value in page.values.into_iter().filter_map(Value::from_stored) {
            let own: Vec<_> =
                (0..value.element_count()).map(|_| ttls_ms.next().flatten()).collect();
            for run in own.chunk_by(PartialEq::eq) {
                self.write_line(vec![value.take_first(run.len())], run[0])?;
            }
        }
        Ok(())
    }

    fn write_line(&mut self, values: Vec<Value>, ttl_ms: Option<u64>) -> io::Result<()> {
        let ttl_ms = ttl_ms.map(|ms| Number(ms.into()));
        let continued = mem::replace(&mut self.has_begun, true);
        let line = Line { key: self.key.clone(), values, ttl_ms, continued };
        let mut json = serde_json::to_string(&line).expect("texts and numbers can be written");

        // Some readers end a line at these characters, which JSON allows in a text.
        for separator in ['\u{85}', '\u{2028}', '\u{2029}'] {
            json = json.replace(separator, &format!("\\u{:04x}", u32::from(separator)));
        }
        writeln!(self.output, "{json}")
    }
}
