//! Reads TOML, with errors that are safe to log.
//!
//! The TOML parser quotes lines and values in its errors, so this module redacts them. Even a file that
//! should have no secrets may contain one, because an operator can pass the wrong file.

use serde::de::DeserializeOwned;
use std::{io, path::Path};

/// An error quotes a name only if each of its words is shorter than this. Every access token is at least this
/// long, so none can leak.
const WORD_LENGTH_LIMIT: usize = 16;

/// Parses a file with secrets. An error has the line number and the reason, and no text of the file.
pub fn from_secret_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    parse(text, |_| false)
}

/// Parses a config file. An error has the line number and the reason. It also quotes the key or a misspelled
/// name, if that consists of ordinary words.
#[inline(never)] // So that later crates share the large instance for `Config`.
pub fn from_toml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let is_word = |word: &str| {
        (1..WORD_LENGTH_LIMIT).contains(&word.len())
            && word.bytes().all(|c| c.is_ascii_alphabetic())
    };
    parse(text, |name| name.split(['_', '.', '-']).all(is_word))
}

fn parse<T: DeserializeOwned>(text: &str, may_show: impl Fn(&str) -> bool) -> Result<T, String> {
    toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.split('\n').count();
        let reason = redact(error.message(), &may_show);

        let key = before.rsplit('\n').next().and_then(|line| line.split_once('='));
        match key.map(|(key, _)| key.trim()).filter(|key| may_show(key)) {
            Some(key) => format!("line {line}: {key}: {reason}"),
            None => format!("line {line}: {reason}"),
        }
    })
}

/// Removes the found value from a message such as `invalid type: string "a", expected a sequence`.
fn redact(message: &str, may_show: impl Fn(&str) -> bool) -> String {
    let end = message.rfind(", expected ").unwrap_or(message.len());
    let (found, expected) = message.split_at(end);
    let Some((kind, quoted)) = found.split_once(['`', '"']) else { return message.into() };

    let is_typo = kind.starts_with("unknown ") && may_show(quoted.trim_end_matches('`'));
    if is_typo || kind == "missing field " {
        return message.into();
    }
    let kind = if kind.trim().is_empty() { "invalid value" } else { kind.trim_end() };
    format!("{kind}{expected}")
}

/// Returns the path of a file with secrets, for an error. Hides a path that does not exist and looks like a
/// secret, because operators sometimes give the content of the file instead of its name.
pub fn secret_file_name(path: &Path) -> String {
    let text = path.display().to_string();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_random = name.split(['.', '-', '_']).any(|word| word.len() >= WORD_LENGTH_LIMIT);
    if (is_random || text.contains("-----") || text.contains(['\n', '='])) && !path.exists() {
        return "(a path that looks like a secret; name a file instead)".into();
    }
    text
}

/// Reports a file as missing if a directory is at its path. Kubernetes and Docker mount an empty directory in
/// place of a file that does not exist, and keep it there even after the file has been created.
pub fn reject_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        let reason = "the file is missing, and a directory is in its place. If it is mounted into a \
                      container, provide the file, and then recreate the pod or container";
        return Err(io::Error::new(io::ErrorKind::NotFound, reason));
    }
    Ok(())
}
