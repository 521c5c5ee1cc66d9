//! Lines that two texts share, and lines that only one of them has.

use super::Mismatch;
use similar::{Algorithm, ChangeTag};

/// Maximum number of line pairs to compare. Longer texts count as having no common lines.
const PAIRS_MAX: usize = 4_000_000;

/// The texts that contain a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiffSide {
    /// The line is in both texts.
    Both,
    /// Only expected.
    Expected,
    /// Only printed.
    Printed,
}

impl Mismatch {
    /// Returns all lines in order, each with the texts that contain it. As many as possible are common lines.
    pub fn lines(&self) -> Vec<(DiffSide, &str)> {
        let texts = [&self.expected, &self.printed];
        let [a, b] = texts.map(|of| of.iter().map(String::as_str).collect::<Vec<_>>());
        if a.len().saturating_mul(b.len()) > PAIRS_MAX {
            let expected = a.into_iter().map(|line| (DiffSide::Expected, line));
            return expected.chain(b.into_iter().map(|line| (DiffSide::Printed, line))).collect();
        }
        let differences = similar::capture_diff_slices(Algorithm::Myers, &a, &b);
        let changes = differences.iter().flat_map(|difference| difference.iter_changes(&a, &b));
        let whose = |tag| match tag {
            ChangeTag::Equal => DiffSide::Both,
            ChangeTag::Delete => DiffSide::Expected,
            ChangeTag::Insert => DiffSide::Printed,
        };
        changes.map(|change| (whose(change.tag()), change.value())).collect()
    }

    /// Returns the different lines in two columns. `…` stands for equal lines.
    pub fn columns(&self) -> [String; 2] {
        [DiffSide::Expected, DiffSide::Printed].map(|own| {
            let mut shown: Vec<&str> = Vec::new();
            for (whose, line) in self.lines() {
                match whose {
                    DiffSide::Both if shown.last() != Some(&"…") => shown.push("…"),
                    whose if whose == own => shown.push(line),
                    _ => {}
                }
            }
            if shown.iter().any(|line| *line != "…") { shown.join("\n") } else { String::new() }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mismatch(expected: &[&str], printed: &[&str]) -> Mismatch {
        let lines = |of: &[&str]| of.iter().map(|line| (*line).to_owned()).collect();
        let expected = lines(expected);
        let printed = lines(printed);
        Mismatch { line: 1, command: "show 0".into(), expected, printed }
    }

    #[test]
    fn diff_pairs_common_lines_and_separates_the_rest() {
        let differs = mismatch(&["a", "b", "c"], &["a", "x", "c", "d"]);
        use DiffSide::{Both, Expected, Printed};
        let lines = [(Both, "a"), (Expected, "b"), (Printed, "x"), (Both, "c"), (Printed, "d")];
        assert_eq!(differs.lines(), lines);
        assert_eq!(differs.columns(), ["…\nb\n…", "…\nx\n…\nd"]);
        assert_eq!(mismatch(&[], &["a"]).columns(), ["", "a"]);
        assert_eq!(mismatch(&["a", "b"], &["a"]).columns(), ["…\nb", ""]);
    }
}
