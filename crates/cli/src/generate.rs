//! Generates shell completions and manual pages.

use crate::{Failure, output::program_name};
use clap::{Args, Command};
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
pub fn completions(args: &CompletionsArgs, mut program: Command) -> Result<(), Failure> {
    clap_complete::generate(args.shell, &mut program, program_name(), &mut io::stdout());
    Ok(())
}

/// Writes a page for the program and one for each of its commands.
pub fn man(args: &ManArgs, program: Command) -> Result<(), Failure> {
    clap_mangen::generate_to(program, &args.directory)
        .map_err(|error| Failure::operator(format!("{}: {error}", args.directory.display())))
}
