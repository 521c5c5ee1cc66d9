//! Output to the terminal, and the format of numbers.

use crate::cli::CommonArgs;
use chinwag_diagrams::{Run, TextStyle, text};
use std::{
    io::{Error, ErrorKind, IsTerminal, Write, stderr, stdout},
    path::Path,
    sync::{Mutex, PoisonError},
};

/// The first error in writing a result. Once it is set, nothing more is written to standard output.
static WRITE_ERROR: Mutex<Option<Error>> = Mutex::new(None);

/// Prints text for the user, with the width and colours that the options and the terminal allow.
#[derive(Debug)]
pub struct Console {
    /// True if progress lines and diagrams are suppressed.
    pub quiet: bool,
    colour: bool,
    ascii: bool,
    width: usize,
    /// True if text goes to standard error, because standard output carries the JSON result.
    uses_stderr: bool,
}

/// The emphasis of a piece of text.
#[derive(Clone, Copy, Debug)]
pub enum Style {
    /// An expected result, in green.
    Good,
    /// An unexpected result, in red.
    Bad,
    /// A warning or an inconclusive result, in yellow.
    Warn,
    /// Headings.
    Bold,
    /// Secondary information.
    Dim,
}

/// The number of columns if the output is not a terminal.
const DEFAULT_WIDTH: usize = 100;

impl Console {
    /// Returns the console for these options and this terminal.
    pub fn new(common: &CommonArgs) -> Self {
        let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        let columns = || terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
        let uses_stderr = common.json.as_deref().is_some_and(is_standard_output);
        let is_terminal = if uses_stderr { stderr().is_terminal() } else { stdout().is_terminal() };

        Console {
            quiet: common.quiet,
            uses_stderr,
            colour: is_terminal && !is_dumb && !no_color && !common.no_color,
            ascii: common.ascii,
            width: common.width.or_else(columns).unwrap_or(DEFAULT_WIDTH).clamp(60, 200),
        }
    }

    /// Writes a line for the user.
    ///
    /// If the reader has closed standard output, further lines are dropped. The exit code still reports the
    /// result.
    pub fn print_line(&self, line: &str) {
        if self.uses_stderr {
            let _ = writeln!(stderr(), "{line}"); // Without a stderr there is nobody to tell.
            return;
        }
        print(line);
    }

    /// Returns the reason why output was lost, unless the reader closed the pipe.
    pub fn write_error(&self) -> Option<String> {
        let first_error = WRITE_ERROR.lock().unwrap_or_else(PoisonError::into_inner);
        let first_error =
            first_error.as_ref().filter(|error| error.kind() != ErrorKind::BrokenPipe);
        first_error.map(|error| format!("the output is incomplete: {error}"))
    }

    /// Prints a paragraph, wrapped to the console's width.
    pub fn paragraph(&self, words: &str) {
        let mut line = String::new();
        for word in words.split_whitespace() {
            if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > self.width {
                self.print_line(&std::mem::take(&mut line));
            }
            line += if line.is_empty() { "" } else { " " };
            line += word;
        }
        self.print_line(&line);
    }

    /// Prints a warning to standard error.
    pub fn warn(&self, line: &str) {
        let _ = writeln!(stderr(), "warning: {line}"); // Without a stderr there is nobody to warn.
    }

    /// Prints an error to standard error.
    pub fn error(&self, line: &str) {
        let _ = writeln!(stderr(), "error: {line}"); // As above.
    }

    /// Returns the text in colour, if colours are enabled.
    pub fn style(&self, style: Style, text: &str) -> String {
        let code = match style {
            Style::Good => "32",
            Style::Bad => "1;31",
            Style::Warn => "33",
            Style::Bold => "1",
            Style::Dim => "2",
        };
        if self.colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Prints a run as a sequence diagram.
    pub fn draw(&self, run: &Run) {
        let style = TextStyle { width: self.width, colour: self.colour, ascii: self.ascii };
        self.print_line(text(run, &style).trim_end());
    }
}

/// Writes a line to standard output, unless an earlier one could not be written.
pub fn print(line: &str) {
    let mut first_error = WRITE_ERROR.lock().unwrap_or_else(PoisonError::into_inner);
    if first_error.is_none() {
        *first_error = writeln!(stdout(), "{line}").err();
    }
}

/// Notes that a result could not be written, so that the exit code says so.
pub fn record_write_error(reason: String) {
    let mut first_error = WRITE_ERROR.lock().unwrap_or_else(PoisonError::into_inner);
    first_error.get_or_insert_with(|| Error::other(reason));
}

/// Returns whether a path from the command line stands for standard output.
pub fn is_standard_output(file: &Path) -> bool {
    file == Path::new("-") || file == Path::new("/dev/stdout")
}

/// Formats a number with thousands separators: `1,234,567`.
pub fn count(n: u64) -> String {
    let digits = n.to_string();
    let mut grouped = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped
}

/// Formats a number with its noun: `1 model`, `2 models`.
pub fn plural(n: usize, noun: &str) -> String {
    if n == 1 { format!("1 {noun}") } else { format!("{} {noun}s", count(n as u64)) }
}

/// Formats a duration given in seconds: `12 ms`, `3.4 s`, `5m08s`.
pub fn seconds(s: f64) -> String {
    match s {
        s if s < 1.0 => format!("{:.0} ms", s * 1000.0),
        s if s < 100.0 => format!("{s:.1} s"),
        s => format!("{}m{:02}s", s as u64 / 60, s as u64 % 60),
    }
}

/// Formats a size in binary units: `512 MiB`, `12.5 GiB`.
pub fn bytes(n: u64) -> String {
    match n {
        n if n < 10 << 20 => format!("{} KiB", n >> 10),
        n if n < 10 << 30 => format!("{} MiB", n >> 20),
        n => format!("{:.1} GiB", n as f64 / f64::from(1 << 30)),
    }
}
