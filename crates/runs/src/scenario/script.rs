//! The text of a scenario: paragraphs of commands, each followed by its output.

use super::{Command, ProtocolVariant, Run, StopReason, SystemUnderTest};

/// Lines of a scenario, and characters of a line, that are read at most.
const LINES_MAX: usize = 5_000;
const COLUMNS_MAX: usize = 2_000;

/// A scenario as it was written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Script {
    /// The paragraphs of the scenario.
    pub blocks: Vec<Block>,
    /// Seeded bugs that the scenario finds, each with the property that they break, or "the output differs".
    pub mutants: Vec<(String, String)>,
}

/// A paragraph: commands and their expected output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// Commands and comments as they were written, each with the number of its line.
    pub lines: Vec<(usize, String)>,
    /// The output of the commands.
    pub expected: Vec<String>,
}

/// A paragraph that prints something else than is expected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    /// The line of its last command.
    pub line: usize,
    /// That command.
    pub command: String,
    /// The expected output.
    pub expected: Vec<String>,
    /// The actual output.
    pub printed: Vec<String>,
}

/// The beginning of a comment that names a seeded bug.
const MUTANT: &str = "# mutant: ";

/// The separator between commands and their output.
const SEPARATOR: &str = "----";

impl Script {
    /// Reads a scenario. An error names the line and the remedy.
    pub fn read(text: &str) -> Result<Self, String> {
        let mut script = Self::default();
        let mut block = Block::default();
        let mut printed = false;
        for (number, line) in (1..).zip(text.lines()) {
            if number > LINES_MAX || line.chars().count() > COLUMNS_MAX {
                let limits = format!("{LINES_MAX} lines of {COLUMNS_MAX} characters");
                return Err(format!("line {number}: too long; a scenario has up to {limits}"));
            }
            let line = line.trim_end();
            match line {
                "" => {
                    script.blocks.extend(block.not_empty());
                    block = Block::default();
                    printed = false;
                }
                SEPARATOR => printed = true,
                line if printed => block.expected.push(line.into()),
                line => block.lines.push((number, line.into())),
            }
            if let Some(mutant) = line.strip_prefix(MUTANT) {
                let pair = mutant.split_once(" => ");
                let (name, by) = pair.ok_or(format!("line {number}: no ` => ` and property"))?;
                script.mutants.push((name.into(), by.into()));
            }
        }
        script.blocks.extend(block.not_empty());
        Ok(script)
    }

    /// Runs the scenario until it ends or must stop.
    ///
    /// Returns the script with its actual output, and the reason for an early end, if any. A violated
    /// property ends the script and is part of the output.
    pub fn run(
        &self,
        by: ProtocolVariant,
        system_under_test: impl SystemUnderTest,
    ) -> Result<(Self, Option<StopReason>), String> {
        self.execute(&mut Run::new(by, system_under_test))
    }

    /// Returns whether the scenario has no command.
    pub fn has_no_command(&self) -> bool {
        self.blocks.iter().all(|block| block.commands().next().is_none())
    }

    /// Returns whether the scenario itself enables a seeded bug.
    pub fn enables_bug(&self) -> bool {
        let mut lines = self.blocks.iter().flat_map(|block| &block.lines);
        lines.any(|(_, line)| line.starts_with("bug "))
    }

    /// Returns the comment before the first command.
    pub fn description(&self) -> Vec<String> {
        let lines =
            self.blocks.iter().flat_map(|block| &block.lines).map(|(_, line)| line.as_str());
        let comments = lines.take_while(|line| line.starts_with('#'));
        let says = comments.filter(|line| !line.starts_with(MUTANT));
        let words: Vec<_> = says.map(|line| line.trim_start_matches(['#', ' '])).collect();
        Some(words.join(" ")).filter(|words| !words.is_empty()).into_iter().collect()
    }

    pub(super) fn execute<F: SystemUnderTest>(
        &self,
        run: &mut Run<F>,
    ) -> Result<(Self, Option<StopReason>), String> {
        let mut printed = Self { blocks: Vec::new(), ..self.clone() };
        for block in &self.blocks {
            let lines = block.lines.clone();
            printed.blocks.push(Block { lines, expected: Vec::new() });
            let output = &mut printed.blocks.last_mut().expect("it was just added").expected;
            for (number, line) in block.commands() {
                let at = |reason| format!("line {number}: {line}: {reason}");
                let command = Command::read(line).map_err(at)?;
                run.line(line);
                let stop = run.execute(&command, output).err();
                if let Some(StopReason::Violated(property_names)) = &stop {
                    output.extend(property_names.iter().map(|s| format!("VIOLATED: {s}")));
                }
                match stop {
                    Some(StopReason::InvalidCommand(reason)) => return Err(at(reason)),
                    Some(StopReason::Diverged(reason)) => {
                        return Ok((printed, Some(StopReason::Diverged(at(reason)))));
                    }
                    Some(stop) => return Ok((printed, Some(stop))),
                    None => {}
                }
            }
        }
        Ok((printed, None))
    }

    /// Describes the first difference between the outputs of two scripts.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let show = |lines: &[String]| lines.join("\n  ");
        let differs = self.mismatches(other).into_iter().next();
        let shown = differs.map(|Mismatch { line, expected, printed, .. }| {
            format!("line {line}: expected\n  {}\nprinted\n  {}", show(&expected), show(&printed))
        });
        let missing = || self.blocks.len() != other.blocks.len();
        shown.or_else(|| missing().then(|| "it ended early".into()))
    }

    /// Returns all paragraphs whose output differs in the other script.
    pub fn mismatches(&self, other: &Self) -> Vec<Mismatch> {
        let pairs = self.blocks.iter().zip(&other.blocks);
        let differ = pairs.filter(|(a, b)| a.expected != b.expected);
        let mismatch = |(a, b): (&Block, &Block)| {
            let (line, command) = a.lines.last().cloned().unwrap_or_default();
            let expected = a.expected.clone();
            let printed = b.expected.clone();
            Mismatch { line, command, expected, printed }
        };
        differ.map(mismatch).collect()
    }

    /// Returns whether the text contains any expected output.
    pub fn has_expected_output(&self) -> bool {
        self.blocks.iter().any(|block| !block.expected.is_empty())
    }

    /// Returns the scenario as text.
    pub fn write(&self) -> String {
        let blocks: Vec<_> = self.blocks.iter().map(Block::write).collect();
        blocks.join("\n")
    }
}

impl Block {
    fn not_empty(self) -> Option<Self> {
        (!self.lines.is_empty()).then_some(self)
    }

    fn commands(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.lines.iter().map(|(number, line)| (*number, line.as_str()));
        lines.filter(|(_, line)| !line.starts_with('#'))
    }

    fn write(&self) -> String {
        let mut lines: Vec<_> = self.lines.iter().map(|(_, line)| line.as_str()).collect();
        if !self.expected.is_empty() {
            lines.push(SEPARATOR);
            lines.extend(self.expected.iter().map(String::as_str));
        }
        lines.join("\n") + "\n"
    }
}
