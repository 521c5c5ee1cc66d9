//! The commands of a chinwag program: replicas, clients, and everything that operators need.
//!
//! If you install this crate, you get the program `chinwag`, which replicates a key-value store.
//! `chinwag cluster` starts three replicas on your machine, and `chinwag --help` lists all commands.
//!
//! To get these commands for data of your own, add the crates `chinwag`, `chinwag-cli` and `serde` to a
//! project, implement [`Service`], and call [`run`]:
//!
//! ```no_run
//! # use chinwag_proto::service as chinwag;
//! use chinwag::{AppliedUpdate, Service};
//! use serde::{Deserialize, Serialize};
//!
//! /// How often a page was read.
//! #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
//! struct Visits(u64);
//!
//! impl Service for Visits {
//!     type Op = u32;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, update: AppliedUpdate<'_, u32>) {
//!         self.0 = self.0.wrapping_add(u64::from(*update.op));
//!     }
//!
//!     fn answer(&self, (): &()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     chinwag_cli::run::<Visits>()
//! }
//! ```
//!
//! Start its replicas with `cargo run -- cluster`. In another terminal, `cargo run -- update 3` then adds
//! three visits. Operations, queries and answers are JSON, unless you use [`run_with_syntax`].
//!
//! The commands are compiled with this crate, so an edit of the service compiles only the service again.

// `commands.rs` lists all commands, and is the place to start. Their code is in:
//
// - `server/`: `serve` and `gateway`.
// - `cluster/`: a local cluster for experiments, whose links use `relay.rs`.
// - `client/`: reading and writing data.
// - `admin/`: `status`, `doctor`, members, settings and keys.
// - `data/`: data directories and backups.
// - `bench/`, `check.rs` and `generate.rs`: benchmarks, testing a service, and completions and manual pages.
//
// All commands share `services.rs` (the program's services), `error.rs` (exit codes), `output.rs` and
// `logs.rs`.

/// Prints a line like the standard macro, but does not panic if the output is closed, as in
/// `chinwag status | head -1`. The command then still runs to its end. At a terminal, it escapes control
/// characters.
macro_rules! println {
    ($($arguments:tt)*) => {
        $crate::output::line(&mut $crate::output::stdout(), format_args!($($arguments)*))
    };
}
/// Prints to standard error, with the name of this program in the commands that the text recommends.
macro_rules! eprintln {
    ($($arguments:tt)*) => {{
        let text = $crate::output::rename_program(&format!($($arguments)*));
        $crate::output::line(&mut $crate::output::stderr(), format_args!("{text}"))
    }};
}

mod admin;
#[cfg(feature = "bench")]
mod bench;
#[cfg(feature = "check")]
mod check;
mod client;
mod cluster;
mod commands;
mod data;
mod error;
mod generate;
mod logs;
mod output;
#[doc(hidden)]
pub mod relay;
mod server;
mod services;

pub use client::syntax::Syntax;

use chinwag_node::config::Config;
use chinwag_proto::service::Service;
use chinwag_service::dynamic::erased::ServiceVTable;
use error::CliError;
use services::ErasedSyntax;
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Arc, atomic::AtomicBool},
};

/// Runs the program of a service: a replica, a local cluster, clients, and all commands for operators.
///
/// Operations, queries and answers are JSON on the command line. Returns the exit code for `main`.
/// The [crate's front page](crate) has an example.
pub fn run<S: Service>() -> ExitCode {
    run_program(vec![ErasedSyntax::json(ServiceVTable::for_service::<S>())])
}

/// Runs the program of a service that implements [`Syntax`] for its command line.
pub fn run_with_syntax<S: Syntax>() -> ExitCode {
    run_program(vec![ErasedSyntax::new::<S>()])
}

/// Runs the program `chinwag`, which has the ready-made services. Only its `main.rs` calls this function.
#[doc(hidden)]
pub fn run_ready_made() -> ExitCode {
    run_program(services::ready_made())
}

fn run_program(services: Vec<ErasedSyntax>) -> ExitCode {
    services::register(services);
    let log = logs::FinishOnDrop;

    // A command that has failed keeps its code, because that says more than the loss of its output.
    let result = commands::run().and_then(|code| {
        if code == ExitCode::SUCCESS {
            output::check()?;
        }
        Ok(code)
    });
    result.unwrap_or_else(move |error| {
        if logs::takes_errors() {
            let message = output::rename_program(&error.to_string());
            tracing::error!(exit_code = error.code, "{message}");
        } else {
            // Flush the log, so that the error is the last line.
            drop(log);
            eprintln!("{}: {error}", output::program_name());
        }
        ExitCode::from(error.code)
    })
}

/// Reads the config file of a command. `keys` overrides its key ring. The addresses of the current members
/// are cached beside the file.
fn config_with(path: &Path, keys: Option<&PathBuf>) -> Result<Config, CliError> {
    let mut config = read_config(path)?;
    config.members_file = Some(path.with_added_extension("members"));
    config.key_file = keys.cloned().or(config.key_file);
    Ok(config)
}

fn read_config(path: &Path) -> Result<Config, CliError> {
    Config::read(path).map_err(CliError::usage)
}

/// Returns the number of words after `--` on the command line. These are always literal.
fn literal_word_count() -> usize {
    std::env::args_os().skip_while(|word| word != "--").skip(1).count()
}

/// Returns whether the last word of a command stands for standard input or output, and not for a file.
fn is_standard_stream(path: &Path) -> bool {
    path == Path::new("-") && literal_word_count() == 0
}

/// Returns a new flag that SIGTERM and SIGINT set to request a shutdown. Further signals are ignored, so that
/// the process can save its data before it exits.
fn stop_flag() -> Result<Arc<AtomicBool>, CliError> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&stop)).map_err(CliError::failed)?;
    }
    Ok(stop)
}

/// Returns a new flag that SIGHUP sets to request a reload of credentials, instead of ending the process.
fn reload_flag() -> Result<Arc<AtomicBool>, CliError> {
    let reload = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::clone(&reload))
        .map_err(CliError::failed)?;
    Ok(reload)
}
