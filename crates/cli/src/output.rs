//! Writes output without panicking on a closed pipe, escapes it for a terminal, and puts the name of this
//! program into help texts.

use crate::CliError;
use clap::{Command, builder::StyledStr};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::{
    fmt,
    io::{self, ErrorKind, IsTerminal, Write},
    mem,
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// The program name that all help texts and messages are written with.
const NAME: &str = "chinwag";

/// Returns whether the environment allows colours at a terminal.
pub fn allows_colours() -> bool {
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    !is_dumb && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Returns the name by which this program was started.
pub fn program_name() -> &'static str {
    static FOUND: OnceLock<String> = OnceLock::new();
    FOUND.get_or_init(|| {
        let path = std::env::args_os().next().map(PathBuf::from);
        let name = path.as_deref().and_then(Path::file_stem).map(|name| name.to_string_lossy());
        name.map_or(NAME.into(), Into::into)
    })
}

/// Replaces `chinwag` by this program's name in the commands that a text recommends.
pub fn rename_program(text: &str) -> String {
    let name = program_name();
    text.replace("`chinwag ", &format!("`{name} ")).replace("    chinwag ", &format!("    {name} "))
}

/// Replaces `chinwag` by this program's name in the help of a command and of its subcommands.
pub fn with_program_name(command: Command) -> Command {
    if program_name() == NAME {
        return command;
    }
    rename_in_help(command.name(program_name()))
}

fn rename_in_help(mut command: Command) -> Command {
    let renamed = |text: &StyledStr| {
        text.to_string().replace(&format!("{NAME} "), &format!("{} ", program_name()))
    };
    if let Some(text) = command.get_after_help().map(renamed) {
        command = command.after_help(text);
    }
    command = command.mut_args(|arg| match arg.get_help().map(renamed) {
        Some(text) => arg.help(text),
        None => arg,
    });

    let names: Vec<_> = command.get_subcommands().map(|c| c.get_name().to_owned()).collect();
    for name in names {
        command = command.mut_subcommand(name, rename_in_help);
    }
    command
}

/// Returns the standard output, which escapes control characters if it is a terminal.
pub fn stdout() -> impl Write {
    Escaping::new(io::stdout().lock())
}

/// Returns the standard error, which escapes control characters if it is a terminal.
pub fn stderr() -> impl Write {
    Escaping::new(io::stderr().lock())
}

/// The first failure to write output, which [`check`] reports.
static WRITE_ERROR: OnceLock<String> = OnceLock::new();

/// Writes a line. [`check`] reports a failure at the end, unless the reader closed the pipe.
pub fn line(to: &mut impl Write, text: fmt::Arguments<'_>) {
    record_error(writeln!(to, "{text}"));
}

/// Writes bytes, and treats a failure as [`line()`] does.
pub fn bytes(to: &mut impl Write, bytes: &[u8]) {
    record_error(to.write_all(bytes).and_then(|()| to.flush()));
}

fn record_error(result: io::Result<()>) {
    if let Err(error) = result
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = WRITE_ERROR.set(error.to_string());
    }
}

/// Fails if output was lost for a reason other than a closed pipe.
pub fn check() -> Result<(), CliError> {
    match WRITE_ERROR.get() {
        Some(problem) => Err(CliError::lost_output(problem)),
        None => Ok(()),
    }
}

/// Returns whether it is useless to go on printing, because output was lost or its reader has gone.
pub fn has_ended() -> bool {
    let stdout = io::stdout();
    // `poll` reports a pipe without a reader even if nobody asks for any event.
    let mut events = [PollFd::new(&stdout, PollFlags::empty())];
    let is_closed = poll(&mut events, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
        && events[0].revents().intersects(PollFlags::ERR | PollFlags::HUP);
    is_closed || WRITE_ERROR.get().is_some()
}

/// A writer that keeps text from the cluster from controlling a terminal. A stored value could otherwise
/// clear the screen or set the clipboard. Output to a pipe or a file stays exact.
struct Escaping<W> {
    to: W,
    is_terminal: bool,
    /// The first bytes of a character that the next write may complete.
    incomplete: Vec<u8>,
}

impl<W: IsTerminal> Escaping<W> {
    fn new(to: W) -> Self {
        Self { is_terminal: to.is_terminal(), to, incomplete: Vec::new() }
    }
}

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_terminal {
            return self.to.write(bytes);
        }

        let mut whole = mem::take(&mut self.incomplete);
        whole.extend_from_slice(bytes);
        let last_invalid = whole.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
        self.incomplete = whole.split_off(whole.len() - last_invalid);

        self.to.write_all(&escaped(&whole))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.write_all(&escaped(&mem::take(&mut self.incomplete)))?;
        self.to.flush()
    }
}

/// Escapes control characters as JSON does, so that JSON output keeps its meaning. Also escapes bytes that
/// are not UTF-8, because a terminal can take them for control characters.
fn escaped(bytes: &[u8]) -> Vec<u8> {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if controls_terminal(character) {
                text += &format!("\\u{:04x}", u32::from(character));
            } else {
                text.push(character);
            }
        }
        text += &chunk.invalid().escape_ascii().to_string();
    }
    text.into_bytes()
}

fn controls_terminal(character: char) -> bool {
    match character {
        // The commands lay out their own output with these, and neither can hide other text.
        '\n' | '\t' => false,
        // The marks, embeddings, overrides and isolates of bidirectional text reorder what follows them.
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            true
        }
        _ => character.is_control(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes byte by byte, because a buffer can end within a character.
    fn written(bytes: &[u8], is_terminal: bool) -> Vec<u8> {
        let mut out = Escaping { to: Vec::new(), is_terminal, incomplete: Vec::new() };
        for byte in bytes.chunks(1) {
            out.write_all(byte).unwrap();
        }
        out.flush().unwrap();
        out.to
    }

    #[test]
    fn control_characters_are_escaped_only_for_a_terminal() {
        let value = ["é\x1b[2J\r\u{9b}\u{202e}\t\n".as_bytes(), b"\x9b\xc3"].concat();

        let [terminal, pipe] = [true, false].map(|is_terminal| written(&value, is_terminal));

        assert_eq!(terminal, "é\\u001b[2J\\u000d\\u009b\\u202e\t\n\\x9b\\xc3".as_bytes());
        assert_eq!(pipe, value);
    }
}
