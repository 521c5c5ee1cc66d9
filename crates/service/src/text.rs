//! Decodes the text that users save or pipe: settings, tokens, certificates, imports and JSON.

use std::io::{self, Read};

/// The error for bytes that are not text in UTF-8.
#[derive(Debug, thiserror::Error)]
#[error("not valid UTF-8 at byte {0}: save the text as UTF-8")]
pub struct NotUtf8(usize);

/// Returns the text of these bytes, without the byte-order mark with which Windows programs begin it.
pub fn decode(bytes: &[u8]) -> Result<&str, NotUtf8> {
    let text = str::from_utf8(bytes).map_err(|error| NotUtf8(error.valid_up_to() + 1))?;
    Ok(text.trim_start_matches('\u{feff}'))
}

/// Reads all of the input, and [decodes](decode) it.
pub fn read(mut input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    let text = decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(text.to_owned())
}
