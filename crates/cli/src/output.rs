//! Writes to standard output without a panic if the reader has closed the pipe.

use crate::CliError;
use clap::{Command, builder::StyledStr};
use std::{
    fmt,
    io::{ErrorKind, Write},
    path::{Path, PathBuf},
    sync::OnceLock,
};

/// The name in our texts, which is that of the ready-made program.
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

/// The text with this program's name in the commands that it recommends, such as `chinwag doctor`.
pub fn rename_program(text: &str) -> String {
    let name = program_name();
    text.replace("`chinwag ", &format!("`{name} ")).replace("    chinwag ", &format!("    {name} "))
}

/// The command line with this program's name in its help.
pub fn with_program_name(command: Command) -> Command {
    if program_name() == NAME {
        return command;
    }
    with_name(command.name(program_name()))
}

fn with_name(mut command: Command) -> Command {
    let ours = |text: &StyledStr| {
        text.to_string().replace(&format!("{NAME} "), &format!("{} ", program_name()))
    };
    if let Some(text) = command.get_after_help().map(ours) {
        command = command.after_help(text);
    }
    command = command.mut_args(|arg| match arg.get_help().map(ours) {
        Some(text) => arg.help(text),
        None => arg,
    });
    let names: Vec<_> = command.get_subcommands().map(|c| c.get_name().to_owned()).collect();
    names.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_name))
}

static PROBLEM: OnceLock<String> = OnceLock::new();

/// Writes a line. [`check`] reports a failure at the end, unless the reader closed the pipe.
pub fn line(to: &mut impl Write, text: fmt::Arguments<'_>) {
    note(writeln!(to, "{text}"));
}

/// Writes bytes, and treats a failure as [`line()`] does.
pub fn bytes(to: &mut impl Write, bytes: &[u8]) {
    note(to.write_all(bytes).and_then(|()| to.flush()));
}

fn note(result: std::io::Result<()>) {
    match result {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            let _ = PROBLEM.set(format!("done, but the output is incomplete: {error}"));
        }
        _ => {}
    }
}

/// Fails if output was lost for a reason other than a closed pipe.
pub fn check() -> Result<(), CliError> {
    PROBLEM.get().map_or(Ok(()), |problem| Err(CliError::new(1, problem)))
}
