//! Reads the store page by page, and writes its keys as lines of JSON.
//!
//! A *page* is the part of a long result that fits into one answer. A key has several values if they were
//! written concurrently. `line.rs` defines the format.

use super::line::{Line, Number, Value};
use chinwag_node::client::ClientError;
use chinwag_service::store::{Part, PartPage, Parts};
use std::io::{self, Write};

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
    mut ask: impl FnMut(PartPage) -> Result<Parts, ClientError>,
    mut output: impl Write,
) -> Result<u64, ExportError> {
    let mut keys = 0;
    let mut last_key = None;
    let mut after = None;
    loop {
        let page = ask(PartPage { prefix: prefix.into(), after })?;
        for mut line in lines_of(page.parts) {
            line.continued = last_key.as_ref() == Some(&line.key);
            keys += u64::from(!line.continued);
            write_line(&line, &mut output)?;
            last_key = Some(line.key);
        }

        after = page.next;
        if after.is_none() {
            output.flush()?;
            return Ok(keys);
        }
    }
}

/// Joins the parts of each key. A line's expiry applies only to its last value, so each value that expires
/// ends a line.
fn lines_of(parts: Vec<Part>) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for Part { key, value, ttl_ms, expires_ms } in parts {
        let Some(value) = Value::from_stored(value) else { continue };
        let may_join = expires_ms.is_none() || value.is_whole();
        let earlier = lines.pop_if(|last| may_join && last.key == key && last.expires_ms.is_none());
        let mut values = earlier.map(|line| line.values).unwrap_or_default();
        values.push(value);

        let [ttl_ms, expires_ms] = [ttl_ms, expires_ms].map(|ms| ms.map(|ms| Number(ms.into())));
        lines.push(Line { key, values, ttl_ms, expires_ms, continued: false });
    }
    lines
}

fn write_line(line: &Line, output: &mut impl Write) -> io::Result<()> {
    let mut json = serde_json::to_string(line).expect("texts and numbers can be written");

    // JSON allows these characters in a string, but some tools treat them as line breaks.
    if !json.is_ascii() {
        for separator in ['\u{85}', '\u{2028}', '\u{2029}'] {
            json = json.replace(separator, &format!("\\u{:04x}", u32::from(separator)));
        }
    }
    writeln!(output, "{json}")
}
