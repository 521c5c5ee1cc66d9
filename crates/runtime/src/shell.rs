//! Writes the words of the commands that our messages recommend.

/// Quotes a text so that a shell passes it on unchanged, and a terminal gets no control character.
pub fn shell_word(text: &str) -> String {
    if !text.contains(|c: char| c.is_control() || c == '\'') {
        return format!("'{text}'");
    }
    format!("$'{}'", text.as_bytes().escape_ascii())
}
