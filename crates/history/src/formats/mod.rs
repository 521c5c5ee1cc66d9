//! Reads histories from files. `crates/history/tests/histories/README.md` describes each format, with an
//! example.

mod edn;
mod elle;
mod lines;
mod values;

use super::record::{History, HistoryError, OPERATIONS_MAX, Recorder};
use std::str::FromStr;

/// Maximum size of a file in bytes, because it is read as a whole.
pub const FILE_BYTES_MAX: u64 = 4 << 30;

/// A format of histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// JSON with an operation or a transaction on each line: the format of chinwag.
    Lines,
    /// Events of Jepsen, Elle, Knossos and elle-cli on registers, as EDN or JSON.
    Elle,
}

impl Format {
    /// All, with their names.
    pub const ALL: [(&'static str, Format); 2] = [("lines", Format::Lines), ("elle", Format::Elle)];

    /// Returns the name of the format.
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, format)| *format == self).map_or("", |(name, _)| name)
    }

    /// The format that a text seems to have, by its beginning.
    pub fn guess(text: &str) -> Option<Format> {
        let is_comment = |line: &&str| line.is_empty() || line.starts_with(';');
        let line = text.lines().map(str::trim).find(|line| !is_comment(line))?;
        let head = text[text.find(line)?..].chars().take(GUESS_CHARACTERS);
        let head: String = head.filter(|c| !c.is_whitespace()).collect();
        let has = |field: &str| head.contains(&format!("\"{field}\":"));
        if line.starts_with('#') {
            Some(Format::Elle)
        } else if !line.starts_with(['[', '{', '(']) {
            None
        } else if has("process") && has("type") {
            Some(Format::Elle)
        } else if has("session") {
            Some(Format::Lines)
        } else if head.contains(":type") || head.contains(":process") {
            Some(Format::Elle)
        } else {
            None
        }
    }
}

/// Characters of a file by which its format is guessed.
const GUESS_CHARACTERS: usize = 4096;

impl FromStr for Format {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let known = Self::ALL.iter().find(|(known, _)| *known == name);
        let all = || Self::ALL.map(|(name, _)| name).join(", ");
        known.map(|(_, format)| *format).ok_or_else(|| format!("`{name}` is none of {}", all()))
    }
}

/// Reads a history. Errors name the line, and the expected text.
///
/// `initial` is a value that stands for the initial one ([`Recorder::initial_is`]).
pub fn read(text: &str, format: Format, initial: Option<&str>) -> Result<History, HistoryError> {
    let recorder = match format {
        Format::Lines => lines::read(text),
        Format::Elle => elle::read(text),
    }?;
    if recorder.operations() == 0 {
        return Err(line_error(0, "there is no read or write in it"));
    }
    match initial {
        Some(initial) => recorder.initial_is(initial).finish(),
        None => recorder.finish(),
    }
}

/// Fails once a file has more operations than can be checked, so that the rest is not read.
fn check_size(recorder: &Recorder, line: usize) -> Result<(), HistoryError> {
    if recorder.operations() > OPERATIONS_MAX {
        let what = format!("more than {OPERATIONS_MAX} operations, the limit of the checker");
        return Err(HistoryError { line, what });
    }
    Ok(())
}

/// A mistake in a line.
fn line_error(line: usize, what: impl Into<String>) -> HistoryError {
    HistoryError { line, what: what.into() }
}

/// Returns the line of an error. `serde_json` names the next line, and no column, for a line break within a
/// string.
fn json_line(error: &serde_json::Error) -> usize {
    error.line().saturating_sub(usize::from(error.column() == 0))
}

fn json_reason(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let what = text.rsplit_once(" at line ").map_or(text.as_str(), |(what, _)| what);
    match error.column() {
        0 => what.to_owned(),
        column => format!("{what} (column {column})"),
    }
}
