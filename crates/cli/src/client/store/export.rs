//! Reads the store page by page, and writes its keys as lines of JSON.
//!
//! A *page* is the part of a long result that fits into one answer. A key has several values if they were
//! written concurrently. `line.rs` defines the format.

use super::line::{Line, Number, Value};
use chinwag_node::client::ClientError;
use chinwag_service::store::{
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
    /// The output cannot be written.
    #[error("cannot write the export: {0}")]
    Output(#[from] io::Error),
}

/// Writes the keys that begin with `prefix`, and returns their number. `ask` sends a query to the store.
///
/// A large set, map or list continues in further lines. The export is not a consistent snapshot, because a
/// later page can reflect later updates.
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
                export_in_pages(&mut lines, values, &mut ask)?;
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
    mut values: Vec<StoreValue>,
    mut ask: impl FnMut(StoreQuery) -> Result<StoreAnswer, ClientError>,
) -> Result<(), ExportError> {
    export_elements(lines, None, &mut ask)?;
    export_elements(lines, Some(Cursor::before_counter()), &mut ask)?;
    if values.iter().any(is_too_large) {
        return export_elements(lines, Some(Cursor::before_values()), &mut ask);
    }

    values.retain(is_whole);
    Ok(lines.write(values)?)
}

/// Writes the elements of a key that follow the cursor `after`, one page at a time.
fn export_elements(
    lines: &mut KeyLines<'_>,
    mut after: Option<Cursor>,
    mut ask: impl FnMut(StoreQuery) -> Result<StoreAnswer, ClientError>,
) -> Result<(), ExportError> {
    let mut first_total = None;
    for pages in 1.. {
        let query =
            StoreQuery::Elements(ElementPage { key: lines.key.clone(), after, limit: None });
        let StoreAnswer::Elements(mut page) = ask(query)? else {
            unreachable!("it asked for elements")
        };

        let total = *first_total.get_or_insert(page.total);
        after = page.next.take();
        let has_whole_values = page.values.iter().all(is_whole);
        lines.write_page(page)?;

        // Read no more pages of texts and bytes than the key had values at first, because concurrent writers
        // can replace the values faster than we read them.
        if after.is_none() || (has_whole_values && pages >= total) {
            break;
        }
    }
    Ok(())
}

/// Returns whether one write replaces the value as a whole, unlike a counter or a collection.
fn is_whole(value: &StoreValue) -> bool {
    matches!(value, StoreValue::Text(_) | StoreValue::Bytes(_))
}

fn is_too_large(value: &StoreValue) -> bool {
    matches!(value, StoreValue::TooLarge(_))
}

/// The writer of the lines of one key.
struct KeyLines<'a> {
    key: String,
    /// The time to live of the last value.
    ttl_ms: Option<u64>,
    /// The times to live of the texts and bytes before the last value.
    earlier_ttls_ms: Vec<Option<u64>>,
    has_begun: bool,
    output: &'a mut dyn Write,
}

impl KeyLines<'_> {
    fn write(&mut self, values: Vec<StoreValue>) -> io::Result<()> {
        let mut ttls_ms = self.earlier_ttls_ms.clone().into_iter();
        let mut values = values.into_iter().filter_map(Value::from_stored).peekable();
        let mut line = Vec::new();

        // A line's time to live applies only to its last value, so each value that expires ends a line.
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

        // JSON allows these characters in a string, but some tools treat them as line breaks.
        for separator in ['\u{85}', '\u{2028}', '\u{2029}'] {
            json = json.replace(separator, &format!("\\u{:04x}", u32::from(separator)));
        }
        writeln!(self.output, "{json}")
    }
}
