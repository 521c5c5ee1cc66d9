//! Writes output without panicking on a closed pipe, and puts the name of this program into help texts.

use crate::CliError;
use clap::{Command, builder::StyledStr};
use std::{
    fmt,
    io::{ErrorKind, Write},
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// The program name that all help texts and messages are written with.
const NAME: &str = "chinwag";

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

fn record_error(result: std::io::Result<()>) {
    if let Err(error) = result
        && error.kind() != ErrorKind::BrokenPipe
    {
        let _ = WRITE_ERROR.set(format!("done, but the output is incomplete: {error}"));
    }
}

/// Fails if output was lost for a reason other than a closed pipe.
pub fn check() -> Result<(), CliError> {
    match WRITE_ERROR.get() {
        Some(problem) => Err(CliError::failed(problem)),
        None => Ok(()),
    }
}
