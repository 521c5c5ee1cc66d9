//! Checks that the lines of each key in an import are together, complete and in their order. `import.rs`
//! checks the content of each line.
//!
//! A key would otherwise lose data if its file was sorted or divided: its first line replaces the key, and
//! the others add to it. Earlier releases marked those only as `continued`, without `part` and `more`.

use super::line::Line;

const REMEDY: &str = "The lines of a key must stay together and in their order, so use the file as \
    `export` wrote it, or join its pieces";

/// The place of the last line among the lines of its key.
#[derive(Default)]
pub struct LineOrder {
    /// `None` before the first line.
    key: Option<String>,
    /// The `part` that must come next, if the last line has announced `more`.
    expected_part: Option<u64>,
}

impl LineOrder {
    /// Checks that this line may come next.
    pub fn check(&mut self, line: &Line) -> Result<(), String> {
        let Line { key, continued, part, more, .. } = line;
        let continues_last = *continued && self.key.as_ref() == Some(key);

        if !(continues_last && *part == self.expected_part) {
            self.check_end()?;
            if *continued || part.is_some_and(|part| part != 1) {
                return Err(format!(
                    "the line continues the key {key:?}, but does not follow the line that it continues. \
                     {REMEDY}"
                ));
            }
        }

        self.key = Some(key.clone());
        self.expected_part = more.then(|| part.unwrap_or(1) + 1);
        Ok(())
    }

    /// Checks that the last key is complete.
    pub fn check_end(&self) -> Result<(), String> {
        match (&self.key, self.expected_part) {
            (Some(key), Some(part)) => {
                Err(format!("part {part} of the key {key:?} is missing here. {REMEDY}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(key: &str, continued: bool, part: Option<u64>, more: bool) -> Line {
        Line { key: key.into(), continued, part, more, ..Line::default() }
    }

    /// Returns each sequence of up to five of these lines that passes, as the digits of their indices.
    fn accepted(lines: &[Line]) -> Vec<String> {
        let mut accepted = Vec::new();
        for length in 1..=5 {
            for number in 0..lines.len().pow(length) {
                let digit = |place| number / lines.len().pow(place) % lines.len();
                let indices: Vec<_> = (0..length).map(digit).collect();

                let mut order = LineOrder::default();
                let passes = indices.iter().all(|index| order.check(&lines[*index]).is_ok());
                if passes && order.check_end().is_ok() {
                    accepted.push(indices.iter().map(usize::to_string).collect());
                }
            }
        }
        accepted
    }

    #[test]
    fn numbered_lines_pass_only_complete_and_in_order() {
        let lines = [
            line("a", false, Some(1), true),
            line("a", true, Some(2), true),
            line("a", true, Some(3), false),
            line("b", false, Some(1), true),
            line("b", true, Some(2), false),
            line("c", false, None, false),
        ];

        let mut accepted = accepted(&lines);

        accepted.sort();
        let expected = "012 01234 0125 01255 34 34012 3434 34345 345 34534 3455 34555 5 5012 50125 534 \
                        53434 5345 53455 55 55012 5534 55345 555 55534 5555 55555";
        assert_eq!(accepted.join(" "), expected);
    }

    #[test]
    fn unnumbered_line_continues_only_its_own_key() {
        let lines = [
            line("a", false, None, false),
            line("a", true, None, false),
            line("b", false, None, false),
        ];

        let accepted = accepted(&lines);

        assert!(accepted.contains(&"20112".into()));
        assert!(accepted.iter().all(|order| !order.starts_with('1') && !order.contains("21")));
    }
}
