//! Reads the text files that the command line names. `-` is standard input.

use std::{
    fs::File,
    io::{ErrorKind, Read, stdin},
    path::Path,
};

/// The name of standard input on the command line.
pub const STANDARD_INPUT: &str = "-";

/// Returns the stem for the names of output files about this input.
pub fn stem(path: &Path) -> String {
    match path.file_stem() {
        Some(stem) if stem != STANDARD_INPUT => stem.to_string_lossy().into_owned(),
        _ => "stdin".to_owned(),
    }
}

/// An expected text file: its description, and the maximum size.
#[derive(Clone, Copy, Debug)]
pub struct InputKind {
    /// The kind of file, such as "a history".
    pub what: &'static str,
    /// Advice on where to find such a file, or how to create one.
    pub remedy: &'static str,
    /// The maximum size, in bytes.
    pub bytes_max: u64,
}

impl InputKind {
    /// Reads the text, without the byte order mark that some editors put before it. Errors do not name the
    /// file.
    pub fn read(self, path: &Path) -> Result<String, String> {
        let Self { what, remedy, bytes_max } = self;
        let told = |error: std::io::Error| match error.kind() {
            ErrorKind::NotFound => format!("there is no such file; {remedy}"),
            _ => error.to_string(),
        };
        let open = || -> std::io::Result<Box<dyn Read>> {
            if path == Path::new(STANDARD_INPUT) {
                return Ok(Box::new(stdin()));
            }
            Ok(Box::new(File::open(path)?))
        };
        if path.is_dir() {
            return Err(format!("it is a directory, and {what} is a file"));
        }
        let mut bytes = Vec::new();
        open().and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes)).map_err(told)?;
        if bytes.len() as u64 > bytes_max {
            return Err(format!("larger than {} MiB, which is the limit", bytes_max >> 20));
        }
        let text = String::from_utf8(bytes).map_err(|error| {
            let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
            format!("line {line}: {what} must be valid UTF-8")
        })?;
        let text = match text.strip_prefix('\u{feff}') {
            Some(rest) => rest.to_owned(),
            None => text,
        };
        if text.trim().is_empty() {
            Err(format!("it is empty: there is no {} in it", bare(what)))
        } else {
            Ok(text)
        }
    }
}

/// Removes the article from a description.
fn bare(what: &str) -> &str {
    what.split_once(' ').map_or(what, |(_, rest)| rest)
}
