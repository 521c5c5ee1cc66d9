//! Turns the pages of an export into lines of JSON, and keeps them until the last page has arrived. So a slow
//! reader holds nothing at the replica, and an export can begin again.
//!
//! A *page* is the part of a long result that fits into one answer. A key has several values if they were
//! written concurrently. `line.rs` defines the format.

use super::line::{Line, Number, Value};
use chinwag_service::store::Part;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use tempfile::SpooledTempFile;

/// An export of up to this many bytes stays in memory, so that it needs no directory for temporary files.
const MEMORY_BYTES_MAX: usize = 4 << 20;

/// The size of each write to the temporary file, and of each read, in bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// The lines of an export so far.
pub struct Spool {
    /// A file without a name, which no other account can open and which disappears with the process.
    file: BufWriter<SpooledTempFile>,
    /// The last line, which is not written yet because the next one may continue its key.
    last: Option<Line>,
    keys: u64,
    bytes: u64,
}

impl Spool {
    pub fn new() -> Self {
        let file = BufWriter::with_capacity(BUFFER_BYTES, SpooledTempFile::new(MEMORY_BYTES_MAX));
        Self { file, last: None, keys: 0, bytes: 0 }
    }

    /// Returns the number of keys so far.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the size of the lines so far, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds the next page, and numbers the lines of each key that has several.
    pub fn add_page(&mut self, parts: Vec<Part>) -> io::Result<()> {
        for mut line in lines_of(parts) {
            if let Some(last) = &mut self.last
                && last.key == line.key
            {
                last.more = true;
                line.part = Some(*last.part.get_or_insert(1) + 1);
                line.continued = true;
            } else {
                self.keys += 1;
            }

            self.write_last()?;
            self.last = Some(line);
        }
        Ok(())
    }

    /// Ends the export, and returns its text.
    pub fn finish(mut self) -> io::Result<impl BufRead> {
        self.write_last()?;
        let mut file = self.file.into_inner()?;
        file.rewind()?;
        Ok(BufReader::with_capacity(BUFFER_BYTES, file))
    }

    fn write_last(&mut self) -> io::Result<()> {
        let Some(line) = self.last.take() else { return Ok(()) };
        let mut json = serde_json::to_string(&line).expect("texts and numbers can be written");

        // JSON allows these characters in a string, but some tools treat them as line breaks.
        if !json.is_ascii() {
            for separator in ['\u{85}', '\u{2028}', '\u{2029}'] {
                json = json.replace(separator, &format!("\\u{:04x}", u32::from(separator)));
            }
        }
        self.bytes += json.len() as u64 + 1;
        writeln!(self.file, "{json}")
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
        lines.push(Line { key, values, ttl_ms, expires_ms, ..Line::default() });
    }
    lines
}
