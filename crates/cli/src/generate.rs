//! Generates shell completions and manual pages.

use crate::{CliError, commands::command_line, output::program_name};
use clap::Args;
use clap_complete::Shell;
use std::{io, path::PathBuf};

/// Options of `chinwag completions`.
#[derive(Args)]
pub struct CompletionsArgs {
    /// The shell.
    shell: Shell,
}

/// Options of `chinwag man`.
#[derive(Args)]
pub struct ManArgs {
    /// The directory that the pages are written to.
    directory: PathBuf,
}

/// Prints completions.
pub fn completions(args: &CompletionsArgs) -> Result<(), CliError> {
    clap_complete::generate(args.shell, &mut command_line(), program_name(), &mut io::stdout());
    Ok(())
}

/// Writes a manual page for the program and one for each of its commands.
pub fn man(args: &ManArgs) -> Result<(), CliError> {
    clap_mangen::generate_to(command_line(), &args.directory)
        .map_err(|error| CliError::usage(format!("{}: {error}", args.directory.display())))
}
