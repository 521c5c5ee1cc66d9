//! Sanitises, truncates and wraps untrusted text. All widths are in terminal columns.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// The columns that `text` takes in a terminal.
pub fn width(text: &str) -> usize {
    UnicodeWidthStr::width(text)
}

/// Returns `text` as one line, without characters that could move the cursor or reverse the reading
/// direction.
///
/// White space becomes single spaces, other control characters become U+FFFD, zero-width characters
/// that reorder text are dropped.
pub fn one_line(text: &str) -> String {
    let visible = text.chars().filter(|c| !is_invisible_format(*c));
    let safe: String = visible
        .map(|c| match c {
            c if c.is_whitespace() => ' ',
            c if c.is_control() => '\u{fffd}',
            // Not allowed in XML, and no terminal shows them.
            '\u{fffe}' | '\u{ffff}' => '\u{fffd}',
            c => c,
        })
        .collect();
    safe.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Bidirectional overrides and isolates, zero-width spaces, byte order marks.
fn is_invisible_format(c: char) -> bool {
    matches!(c, '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

/// Truncates `text` to `max` columns. The result ends in `…` if something was left out.
pub fn shorten(text: &str, max: usize) -> String {
    if width(text) <= max {
        return text.to_owned();
    }
    let (kept, _) = split_at_width(text, max.saturating_sub(1));
    format!("{}…", kept.trim_end())
}

/// Sanitises `text` with [`one_line`] and wraps it to `max` columns, at spaces where possible.
pub fn wrap(text: &str, max: usize) -> Vec<String> {
    let max = max.max(2);
    let mut lines = Vec::new();
    let mut line = String::new();
    for word in one_line(text).split(' ') {
        if !line.is_empty() && width(&line) + 1 + width(word) > max {
            lines.push(std::mem::take(&mut line));
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);

        while width(&line) > max {
            let (head, tail) = split_word(&line, max);
            lines.push(head);
            line = tail;
        }
    }

    if !line.is_empty() {
        lines.push(line);
    }
    lines
}

/// Wraps `text` and keeps the first `lines` lines. The last one ends in `…` if something was left out.
pub fn wrap_at_most(text: &str, max: usize, lines: usize) -> Vec<String> {
    let mut wrapped = wrap(text, max);
    if wrapped.len() > lines {
        wrapped.truncate(lines);
        if let Some(last) = wrapped.last_mut() {
            *last = shorten(&format!("{last} …………"), max.min(width(last) + 2));
        }
    }
    wrapped
}

/// Splits a word that is wider than a line, preferably after punctuation in the second half of the line.
fn split_word(word: &str, max: usize) -> (String, String) {
    let (head, _) = split_at_width(word, max);
    let cut = head
        .char_indices()
        .filter(|(at, c)| *at >= head.len() / 2 && matches!(c, ',' | ';' | '/' | '}' | ']' | '_'))
        .map(|(at, c)| at + c.len_utf8())
        .next_back()
        .unwrap_or(head.len());
    (word[..cut].to_owned(), word[cut..].to_owned())
}

/// Splits `text` after the longest prefix that fits in `max` columns, but after at least one character.
fn split_at_width(text: &str, max: usize) -> (&str, &str) {
    let mut columns = 0;
    for (at, c) in text.char_indices() {
        columns += c.width().unwrap_or(0);
        if columns > max && at > 0 {
            return text.split_at(at);
        }
    }
    (text, "")
}
